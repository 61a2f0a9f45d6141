"""Each write rounds a DecimalField as PostgreSQL does. Usage: decimals.py HOST NAME."""

import sys
from decimal import Decimal

import django
from django.conf import settings
from django.db import connection, models
from django.db.models import Case, F, OuterRef, Subquery, Value, When
from django.db.models.functions import Coalesce, Random
from django.test.utils import CaptureQueriesContext

HOST, NAME = sys.argv[1:]

settings.configure(DATABASES={"default": {"ENGINE": "dqlite.django", "NAME": NAME, "HOST": HOST}})
django.setup()


class ExactField(models.DecimalField):
    """Keeps more than 15 digits, as text."""

    def get_internal_type(self):
        return "TextField"

    def get_db_prep_value(self, value, *_, **__):
        return None if value is None else str(value)


class Account(models.Model):  # noqa: DJ008 - never shown
    balance = models.DecimalField(max_digits=20, decimal_places=2, null=True)
    coins = ExactField(max_digits=40, decimal_places=18, null=True)

    class Meta:
        app_label = "shop"


class Savings(Account):  # noqa: DJ008 - never shown
    class Meta:
        app_label = "shop"


ACCOUNTS = Account.objects
BALANCE = F("balance")


def opened(balance):
    Savings.objects.all().delete()
    ACCOUNTS.all().delete()
    return ACCOUNTS.create(balance=balance)


def has(expected):
    """Ask by a filter, because Django also rounds what it reads."""
    return ACCOUNTS.filter(balance=expected).count() == ACCOUNTS.count() == 1


def guarded_withdrawals_empty_the_account():
    opened("0.30")
    dime = Decimal("0.10")
    covered = ACCOUNTS.filter(balance__gte=dime)
    assert [covered.update(balance=BALANCE - dime) for _ in range(4)] == [1, 1, 1, 0]
    assert has(0)


def expressions_have_the_results_of_postgresql():
    half = Decimal("0.5")
    for before, change, after in [
        ("2.01", BALANCE * half, "1.01"),
        ("-2.01", BALANCE * half, "-1.01"),
        ("0.25", BALANCE * half, "0.13"),
        ("100.00", BALANCE - Decimal("99.995"), "0.01"),
        ("1.00", BALANCE * Decimal("0.0049999"), "0.00"),
        ("80000000000.07", BALANCE * half, "40000000000.04"),
        ("12345678901234567", BALANCE + 1, "12345678901234568"),
        ("5.00", BALANCE / 2 + 1, "3.50"),
        ("2.00", BALANCE / 3, "0.67"),
        ("1.00", Value(1.005), "1.01"),
        ("1.00", Decimal("-0.125"), "-0.13"),
        (None, BALANCE + 1, None),
    ]:
        opened(before)
        ACCOUNTS.update(balance=change)
        assert has(after), (before, change)


def each_way_to_write_rounds():
    def save(account, value):
        account.balance = value
        account.save()

    def bulk_update(account, value):
        account.balance = value
        ACCOUNTS.bulk_update([account], ["balance"])

    def case(account, value):
        ACCOUNTS.update(balance=Case(When(pk=account.pk, then=value), default=BALANCE))

    def subquery(_, value):
        same = ACCOUNTS.filter(pk=OuterRef("pk")).annotate(new=BALANCE * 0 + value)
        ACCOUNTS.update(balance=Subquery(same.values("new")))

    def insert(_, value):
        opened(value)

    def upsert(account, value):
        options = {"update_conflicts": True, "unique_fields": ["pk"], "update_fields": ["balance"]}
        ACCOUNTS.bulk_create([Account(pk=account.pk, balance=value)], **options)

    def through_child(account, value):
        account.delete()
        Savings.objects.create(balance=1)
        Savings.objects.update(balance=value)

    for write in save, bulk_update, case, subquery, insert, upsert, through_child:
        for value in Decimal("1.005"), Value(Decimal("2.01")) * Decimal("0.5"):
            write(opened(1), value)
            assert has("1.01"), (write, value)


def each_row_gets_its_own_random_number():
    ACCOUNTS.bulk_create(Account() for _ in range(20))
    ACCOUNTS.update(balance=Random() * 1000)
    assert ACCOUNTS.values("balance").distinct().count() > 1


def subquery_is_sent_and_run_once():
    opened(1)
    same = ACCOUNTS.filter(pk=OuterRef("pk")).values("balance")
    with CaptureQueriesContext(connection) as queries:
        ACCOUNTS.update(balance=Coalesce(Subquery(same), Decimal(0)) + 1)

    assert has(2)
    assert queries[0]["sql"].count('FROM "shop_account"') == 1


def column_of_another_type_is_not_rounded():
    account = opened(1)
    account.coins = Decimal("1.123456789012345678")
    ACCOUNTS.bulk_update([account], ["coins"])
    ACCOUNTS.update(coins=F("coins"))
    assert ACCOUNTS.get().coins == "1.123456789012345678"


with connection.schema_editor() as editor:
    editor.create_model(Account)
    editor.create_model(Savings)

guarded_withdrawals_empty_the_account()
expressions_have_the_results_of_postgresql()
each_way_to_write_rounds()
each_row_gets_its_own_random_number()
subquery_is_sent_and_run_once()
column_of_another_type_is_not_rounded()
