"""Queries compute decimals as PostgreSQL does. Usage: arithmetic.py HOST NAME."""

import random
import sys
from decimal import ROUND_HALF_UP, Decimal

import django
from django.conf import settings
from django.db import connection, models
from django.db.models import (
    Avg,
    Case,
    ExpressionWrapper,
    F,
    Func,
    Max,
    OuterRef,
    Q,
    Subquery,
    Sum,
    When,
    Window,
)
from django.db.models.functions import Cast, Coalesce, Mod, Round
from django.test.utils import CaptureQueriesContext

HOST, NAME = sys.argv[1:]

settings.configure(DATABASES={"default": {"ENGINE": "dqlite.django", "NAME": NAME, "HOST": HOST}})
django.setup()


class Order(models.Model):  # noqa: DJ008 - never shown
    total = models.DecimalField(max_digits=13, decimal_places=2)

    class Meta:
        app_label = "shop"


class Booking(models.Model):  # noqa: DJ008 - never shown
    net = models.DecimalField(max_digits=13, decimal_places=2)
    percent = models.IntegerField(default=19)
    deposit = models.DecimalField(max_digits=13, decimal_places=2, default=0)
    tax = models.GeneratedField(
        expression=F("net") * F("percent") / 100,
        output_field=models.DecimalField(max_digits=13, decimal_places=2),
        db_persist=True,
    )
    points = models.GeneratedField(
        expression=F("net") / 4, output_field=models.IntegerField(), db_persist=True
    )
    coins = models.DecimalField(max_digits=30, decimal_places=18, default=Decimal("595.87"))
    all_coins = models.GeneratedField(
        expression=F("coins") * 1,
        output_field=models.DecimalField(max_digits=30, decimal_places=18),
        db_persist=True,
    )

    class Meta:
        app_label = "shop"
        constraints = (models.CheckConstraint(name="half", condition=Q(deposit__lte=F("net") / 2)),)


class Payment(models.Model):  # noqa: DJ008 - never shown
    order = models.ForeignKey(Order, models.CASCADE)
    amount = models.DecimalField(max_digits=13, decimal_places=2)
    count = models.BigIntegerField(default=1)
    rate = models.DecimalField(max_digits=5, decimal_places=3, default=1)

    class Meta:
        app_label = "shop"


class Rate(models.Model):  # noqa: DJ008 - never shown
    """Declares fewer places than its table has."""

    rate = models.DecimalField(max_digits=5, decimal_places=2)

    class Meta:
        app_label = "shop"
        db_table = "shop_payment"
        managed = False


CENT = Decimal("0.01")
ORDERS, PAYMENTS = Order.objects.order_by("pk"), Payment.objects.order_by("pk")
OF_ORDER = Payment.objects.filter(order=OuterRef("pk"))


def orders_that_are_paid_in_parts_owe_nothing():
    dice = random.Random(1)
    for _ in range(60):
        limit = 10 ** dice.randint(2, 11)
        parts = [Decimal(dice.randrange(limit)).scaleb(-2) for _ in range(dice.randint(2, 5))]
        order = ORDERS.create(total=sum(parts))
        PAYMENTS.bulk_create(Payment(order=order, amount=it, count=3, rate="1.075") for it in parts)

    grouped = OF_ORDER.values("order").annotate(paid=Sum("amount")).values("paid")
    by_name = OF_ORDER.annotate(paid=Func("amount", function="Sum")).values("paid")
    for paid in Subquery(grouped), Coalesce(grouped, Decimal(0)), by_name:
        orders = ORDERS.annotate(paid=paid).annotate(owed=F("total") - F("paid"))
        assert orders.filter(paid=F("total")).count() == orders.filter(owed=0).count() == 60, paid
        assert {str(order.owed) for order in orders} == {"0.00"}
        assert str(orders.aggregate(it=Sum("owed"))["it"]) == "0.00"

    by_order = Payment.objects.values("order", "order__total").annotate(paid=Sum("amount"))
    assert by_order.filter(paid=F("order__total")).count() == 60


def each_result_is_equal_to_its_parameter():
    third = Case(When(count=3, then=F("amount")), default=Decimal(0))
    for expression, compute in [
        (F("amount") + Decimal("0.2"), lambda it: it.amount + Decimal("0.2")),
        (F("amount") * F("count") - third, lambda it: it.amount * 2),
        (F("amount") * F("rate"), lambda it: it.amount * it.rate),
        (-F("amount") % 1 + 1, lambda it: -it.amount % 1 + 1),
        (Mod("amount", Decimal("0.05")), lambda it: it.amount % Decimal("0.05")),
    ]:
        payments = PAYMENTS.annotate(result=expression)
        for payment in payments[:40]:
            assert str(payment.result) == str(compute(payment))
            assert payments.filter(pk=payment.pk, result=compute(payment)).exists()


def results_have_the_places_of_their_fields():
    PAYMENTS.all().delete()
    ORDERS.all().delete()
    order = ORDERS.create(total=5)
    PAYMENTS.bulk_create(Payment(order=order, amount=it) for it in ("0.10", "0.20", "5.00"))

    found = PAYMENTS.aggregate(sum=Sum("amount"), most=Max("amount"))
    assert (str(found["sum"]), str(found["most"])) == ("5.30", "5.00")
    assert str(PAYMENTS[:2].aggregate(it=Sum("amount"))["it"]) == "0.30"

    nothing = F("amount") * 3 - Decimal("0.1") - Decimal("0.2")
    assert str(PAYMENTS.annotate(it=-nothing).first().it) == "0.00"

    running = PAYMENTS.annotate(so_far=Window(Sum("amount"), order_by="pk"))
    assert [str(it.so_far) for it in running] == ["0.10", "0.30", "5.30"]
    assert running.filter(so_far=Decimal("0.3")).count() == 1


def results_with_unknown_places_keep_their_digits():
    assert ORDERS.annotate(half=F("total") / 2).get().half == Decimal("2.5")
    assert ORDERS.annotate(part=F("total") / 3 + 1).get().part == Decimal("2.66666666666667")
    assert PAYMENTS.aggregate(it=Avg("amount") * 1)["it"] == Decimal("1.76666666666667")

    doubles, eighths = (Order.objects.values_list(it) for it in (F("total") * 2, F("total") / 8))
    assert sorted(doubles.union(eighths)) == [(Decimal("0.625"),), (10,)]


def sum_is_rounded_once():
    with CaptureQueriesContext(connection) as queries:
        PAYMENTS.aggregate(it=Sum(F("amount") * F("count") + F("rate")))
    assert queries[0]["sql"].count("round(") == 1


def halves_round_away_from_zero():
    Booking.objects.bulk_create(Booking(net=Decimal(it).scaleb(-2)) for it in range(1, 1001))
    tenth = F("net") * Decimal("0.10")
    rounded = Booking.objects.annotate(
        product=Round(tenth, 2),
        quotient=Round(-F("net") / 10, 2),
        cast=Cast(tenth, models.DecimalField(max_digits=13, decimal_places=2)),
    )
    for it in rounded:
        expected = (it.net / 10).quantize(CENT, ROUND_HALF_UP)
        assert (it.product, -it.quotient, it.cast) == (expected, expected, expected), it.net


def schemas_compute_as_queries_do():
    for it in Booking.objects.all():
        assert it.tax == (it.net * 19 / 100).quantize(CENT, ROUND_HALF_UP), it.net
    assert Booking.objects.get(net="2.50", tax="0.48")
    assert str(Booking.objects.filter(net__lte="0.10").aggregate(it=Sum("tax"))["it"]) == "0.11"

    booking = Booking(net=Decimal(5), deposit=Decimal("2.50"))
    booking.validate_constraints()
    booking.save()


def columns_decide_how_to_divide_and_to_store():
    tens = Booking.objects.filter(net=10)
    tax = ExpressionWrapper(Coalesce("net", 0) * F("percent") / 100, models.DecimalField())
    assert tens.annotate(it=tax).get().it == Decimal("1.9")
    assert tens.aggregate(it=Sum("net", output_field=models.FloatField()) / 4)["it"] == 2.5
    assert tens.aggregate(it=Sum("percent", output_field=models.DecimalField()) / 4)["it"] == 4

    third = Cast(F("net") / 3, models.DecimalField(max_digits=9, decimal_places=0))
    assert tens.annotate(it=third).filter(it=3, points=3).exists()

    tens.update(percent=F("net") / 4)
    assert repr(tens.get().percent) == "3"


def many_places_are_not_scaled():
    tens = Booking.objects.filter(net=10, all_coins="595.87")
    tens.update(coins="12.5")
    assert Booking.objects.annotate(it=Mod("coins", 1)).get(net=10).it == Decimal("0.5")


def empty_subquery_is_null():
    none = OF_ORDER.filter(count__in=[]).values("amount")
    for paid in Round(Subquery(none), 1), Mod(Subquery(none), 1):
        orders = ORDERS.annotate(owed=F("total") - Coalesce(paid, Decimal(0)))
        assert orders.get(owed__gt=0).owed == 5


def sum_of_a_union_has_all_places():
    parts = (Order.objects.annotate(it=F("total") * it).values("it") for it in (1, Decimal("1e-4")))
    assert next(parts).union(*parts).aggregate(sum=Sum("it"))["sum"] == Decimal("5.0005")


def table_of_another_program_keeps_its_places():
    PAYMENTS.update(rate="0.001")
    assert Rate.objects.aggregate(it=Sum("rate"))["it"] == Decimal("0.003")


def whole_numbers_keep_their_digits():
    first, second, _ = PAYMENTS
    first.count, second.count = F("amount") * 15, 2**62 + 1
    PAYMENTS.bulk_update([first, second], ["count"])
    assert list(PAYMENTS.values_list("count", flat=True)) == [2, 2**62 + 1, 1]

    cents = Cast(F("total") * 100, models.DecimalField(max_digits=20, decimal_places=0))
    assert ORDERS.annotate(it=Cast(cents, models.CharField())).get().it == "500"


with connection.schema_editor() as editor:
    editor.create_model(Order)
    editor.create_model(Payment)
    editor.create_model(Booking)

orders_that_are_paid_in_parts_owe_nothing()
each_result_is_equal_to_its_parameter()
results_have_the_places_of_their_fields()
results_with_unknown_places_keep_their_digits()
sum_is_rounded_once()
halves_round_away_from_zero()
schemas_compute_as_queries_do()
columns_decide_how_to_divide_and_to_store()
many_places_are_not_scaled()
empty_subquery_is_null()
sum_of_a_union_has_all_places()
table_of_another_program_keeps_its_places()
whole_numbers_keep_their_digits()
