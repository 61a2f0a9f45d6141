"""Shows each row of the tables of differences in docs/from-postgresql.md on one database.

usage: postgresql_differences.py DATABASE

DATABASE is an entry of DATABASES as JSON. The program prints the first cell of each row, and fails
if this database has another result than the row's function expects of it.
"""

import datetime as dt
import json
import sys
import uuid
from contextlib import closing, suppress
from decimal import Decimal
from zoneinfo import ZoneInfo

import django
from django.conf import settings
from django.contrib.postgres.aggregates import ArrayAgg
from django.contrib.postgres.fields import ArrayField
from django.contrib.postgres.indexes import GinIndex
from django.contrib.postgres.search import SearchVector
from django.db import DatabaseError, connection, models, transaction
from django.db.models import Avg, F, Q, Value
from django.db.models.functions import (
    Cast,
    ExtractHour,
    Greatest,
    Least,
    Lower,
    Now,
    TruncDay,
    Upper,
)

settings.configure(DATABASES={"default": json.loads(sys.argv[1])})
django.setup()

IS_POSTGRESQL = connection.vendor == "postgresql"
ERROR = "error"
ROWS = []


class Item(models.Model):  # noqa: DJ008 - never shown
    name = models.CharField(max_length=5, default="")
    stock = models.IntegerField(null=True)
    sold = models.PositiveIntegerField(default=0)
    price = models.DecimalField(max_digits=20, decimal_places=2, null=True)
    weight = models.FloatField(null=True)
    details = models.JSONField(null=True)
    code = models.UUIDField(null=True)
    address = models.GenericIPAddressField(null=True)
    created = models.DateTimeField(null=True)
    opens = models.TimeField(null=True)
    lasts = models.DurationField(null=True)

    class Meta:
        app_label = "shop"


ITEMS = Item.objects


def row(first_cell, *, postgresql, here):
    """Register a function that yields calls, with the results of these calls on each database."""
    return lambda calls: ROWS.append((first_cell, calls, postgresql if IS_POSTGRESQL else here))


def result_of(call):
    try:
        return call()
    except (DatabaseError, ValueError, transaction.TransactionManagementError) as error:
        print(f"  {type(error).__name__}: {error}"[:150], file=sys.stderr)
        return ERROR


def add(field, *values):
    ITEMS.bulk_create(Item(**{field: value}) for value in values)


def ordered(field):
    return list(ITEMS.order_by(field).values_list(field, flat=True))


def computed(expression):
    return ITEMS.annotate(result=expression).values_list("result", flat=True).first()


def stored(field, value):
    return ITEMS.values_list(field, flat=True).get(pk=ITEMS.create(**{field: value}).pk)


def raw(sql, params=None, using=connection):
    with using.cursor() as cursor:
        cursor.execute(sql, params)
        return cursor.fetchone()[0] if cursor.description else None


def new_table(*, constraints=(), indexes=(), **fields):
    options = {"app_label": "shop", "constraints": constraints, "indexes": indexes}
    members = {"__module__": __name__, "Meta": type("Meta", (), options), **fields}
    model = type(f"Table{uuid.uuid4().hex}", (models.Model,), members)
    with connection.schema_editor() as editor:
        editor.create_model(model)
    return model


def impatient_connection():
    other = connection.copy()
    if IS_POSTGRESQL:
        other.settings_dict["OPTIONS"]["options"] = "-c lock_timeout=100"
    else:
        other.settings_dict["OPTIONS"].update(busy_timeout=0.1, transaction_mode="IMMEDIATE")
    return closing(other)


@row("`contains`, `startswith`, `endswith`", postgresql=[0, 0, 0, 0], here=[1, 1, 1, 0])
def _():
    add("name", "Tea")
    for lookup in "contains", "startswith", "endswith":
        yield ITEMS.filter(**{f"name__{lookup}": "tea"}).count
    yield ITEMS.filter(name__regex="tea").count


@row("`Lower`, `Upper`", postgresql=["öl", "ÜB"], here=["Öl", "üB"])
def _():
    add("name", "")
    yield lambda: computed(Lower(Value("ÖL")))
    yield lambda: computed(Upper(Value("üb")))


@row("the order of text", postgresql=[["a", "ä", "B"]], here=[["B", "a", "ä"]])
def _():
    add("name", "a", "B", "ä")
    yield lambda: ordered("name")


@row("the order of NULL", postgresql=[[1, None], 1], here=[[None, 1], 1])
def _():
    add("stock", 1, None)
    yield lambda: ordered("stock")
    yield lambda: ITEMS.order_by(F("stock").asc(nulls_last=True))[0].stock


@row("the order of IP addresses", postgresql=["9.0.0.1"], here=["10.0.0.1"])
def _():
    add("address", "9.0.0.1", "10.0.0.1")
    yield lambda: ordered("address")[0]


@row("`Greatest`, `Least` with a NULL", postgresql=[1, 1], here=[None, None])
def _():
    add("stock", None)
    yield lambda: computed(Greatest("stock", 1))
    yield lambda: computed(Least("stock", 1))


@row(
    "a decimal of more than 15 digits",
    postgresql=[Decimal("123456789012345.67")],
    here=[Decimal("123456789012346.00")],
)
def _():
    yield lambda: stored("price", Decimal("123456789012345.67"))


@row("decimals in raw SQL, or after a division", postgresql=[1, 1], here=[0, 0])
def _():
    add("price", Decimal("0.10"))
    yield ITEMS.extra(where=["price + 0.2 = 0.3"]).count
    yield ITEMS.alias(total=F("price") / 1 + Decimal("0.20")).filter(total=Decimal("0.30")).count


@row("a division by zero", postgresql=[ERROR], here=[None])
def _():
    add("stock", 1)
    yield lambda: computed(F("stock") / 0)


@row("`Cast`", postgresql=[ERROR, 2, 36, "5.00"], here=[0, 1, 32, "5"])
def _():
    ITEMS.create(name="tea", weight=1.7, code=uuid.uuid4(), price=5)
    yield lambda: computed(Cast("name", models.IntegerField()))
    yield lambda: computed(Cast("weight", models.IntegerField()))
    yield lambda: len(computed(Cast("code", models.TextField())))
    yield lambda: computed(Cast("price", models.TextField()))


@row("`Now()`", postgresql=[True], here=[False])
def _():
    add("name", "")
    yield lambda: any(computed(Now()).microsecond % 1000 for _ in range(20))


@row("`Extract` of a `Trunc`, outside UTC", postgresql=[23], here=[1])
def _():
    add("created", dt.datetime(2030, 1, 2, 12, tzinfo=dt.UTC))
    zone = ZoneInfo("Europe/Berlin")
    yield lambda: computed(ExtractHour(TruncDay("created", tzinfo=zone), tzinfo=zone))


@row("NaN in a `FloatField`", postgresql=["nan"], here=["None"])
def _():
    yield lambda: str(stored("weight", float("nan")))


@row("equality of JSON objects", postgresql=[1, 1], here=[0, 1])
def _():
    add("details", {"a": 1, "b": 2})
    yield ITEMS.filter(details={"b": 2, "a": 1}).count
    yield ITEMS.filter(details__b=2, details__a=1).count


@row(
    "too long a text, too large an integer, a NUL",
    postgresql=[ERROR, ERROR, ERROR],
    here=["coffee", 2**31, "a\0b"],
)
def _():
    yield lambda: stored("name", "coffee")
    yield lambda: stored("stock", 2**31)
    yield lambda: stored("name", "a\0b")


@row("`bulk_create` with `ignore_conflicts`", postgresql=[ERROR, ERROR, 0], here=[1, 1, 0])
def _():
    for wrong in None, -1:
        yield lambda it=wrong: len(ITEMS.bulk_create([Item(sold=it)], ignore_conflicts=True))
    yield ITEMS.count


@row(
    "`UniqueConstraint` with `deferrable`, `include` or `nulls_distinct`",
    postgresql=[ERROR, ERROR, ERROR],
    here=[2, 2, 2],
)
def _():
    deferred = models.Deferrable.DEFERRED
    for option in {"deferrable": deferred}, {"include": ["id"]}, {"nulls_distinct": False}:
        unique = models.UniqueConstraint(fields=["seat"], name=next(iter(option)), **option)
        table = new_table(seat=models.IntegerField(), constraints=[unique])
        yield lambda it=table: len(it.objects.bulk_create([it(seat=1), it(seat=1)]))


@row("`AlterField`, on a table with an index or trigger of `RunSQL`", postgresql=[2], here=[0])
def _():
    table = new_table(name=models.CharField(max_length=5))
    name = table._meta.db_table  # noqa: SLF001 - documented
    raw(f"CREATE INDEX mine ON {name} (name)")
    if IS_POSTGRESQL:
        action = "EXECUTE FUNCTION suppress_redundant_updates_trigger()"
        count = """SELECT (SELECT count(*) FROM pg_class WHERE relname = 'mine')
            + (SELECT count(*) FROM pg_trigger WHERE tgname = 'own')"""
    else:
        action = "BEGIN SELECT 1; END"
        count = "SELECT count(*) FROM sqlite_master WHERE name IN ('mine', 'own')"
    raw(f"CREATE TRIGGER own BEFORE UPDATE ON {name} FOR EACH ROW {action}")
    assert raw(count) == 2

    longer = models.CharField(max_length=9)
    longer.set_attributes_from_name("name")
    with connection.schema_editor() as editor:
        editor.alter_field(table, table._meta.get_field("name"), longer)  # noqa: SLF001
    yield lambda: raw(count)


@row("the id of an insert that was rolled back", postgresql=[False], here=[True])
def _():
    with transaction.atomic():
        first = ITEMS.create().pk
        transaction.set_rollback(True)
    yield lambda: ITEMS.create().pk == first


@row("a caught error of raw SQL in `atomic()`", postgresql=[0], here=[1])
def _():
    with transaction.atomic():
        ITEMS.create()
        with suppress(DatabaseError):
            raw("UPDATE shop_item SET sold = -1")
    yield ITEMS.count


@row(
    "values from a cursor",
    postgresql=[True, Decimal, uuid.UUID, dt.timedelta, dt.datetime],
    here=[False, float, str, int, str],
)
def _():
    now, hour = dt.datetime.now(dt.timezone.utc), dt.timedelta(hours=1)
    ITEMS.create(created=now, price=Decimal("1.50"), code=uuid.uuid4(), lasts=hour)
    yield lambda: raw("SELECT created FROM shop_item").tzinfo is not None
    for column in "price", "code", "lasts", "max(created)":
        yield lambda it=column: type(raw(f"SELECT {it} FROM shop_item"))


@row("a write beside a block that has written", postgresql=[None], here=[ERROR])
def _():
    add("name", "tea", "milk")
    with impatient_connection() as other, transaction.atomic():
        ITEMS.filter(name="tea").update(stock=1)
        yield lambda: raw("UPDATE shop_item SET stock = 2 WHERE name = 'milk'", using=other)


@row("`select_for_update()`", postgresql=[ERROR, None], here=[2, ERROR])
def _():
    add("name", "tea", "milk")
    yield lambda: len(ITEMS.select_for_update())
    with impatient_connection() as other, transaction.atomic():
        ITEMS.select_for_update(skip_locked=True).get(name="tea")
        yield lambda: raw("UPDATE shop_item SET stock = 2 WHERE name = 'milk'", using=other)


@row("`django.contrib.postgres`", postgresql=[[1], "'tea':1", True, True], here=[ERROR] * 4)
def _():
    ITEMS.create(name="tea", stock=1)
    yield lambda: ITEMS.aggregate(all=ArrayAgg("stock"))["all"]
    yield lambda: computed(SearchVector("name"))
    yield lambda: bool(new_table(tags=ArrayField(models.IntegerField())).objects.create(tags=[1]))

    index = GinIndex(fields=["details"], name="gin", fastupdate=False)
    yield lambda: bool(new_table(details=models.JSONField(), indexes=[index]))


@row("PostgreSQL's own SQL", postgresql=[1, True, True, True, None], here=[ERROR] * 5)
def _():
    yield lambda: raw("SELECT '1'::integer")
    yield lambda: raw("SELECT 'a' ILIKE 'A'")
    yield lambda: raw("SELECT 1 = ANY(%s)", [[1]])
    yield lambda: raw("SELECT pg_try_advisory_lock(1)")
    yield lambda: raw("NOTIFY orders")


@row("`db_collation` with a name of PostgreSQL", postgresql=[True], here=[ERROR])
def _():
    yield lambda: bool(new_table(name=models.TextField(db_collation="C")))


@row("`contains` and `contained_by` of JSON", postgresql=[1, 1], here=[ERROR, ERROR])
def _():
    add("details", {"a": 1})
    yield ITEMS.filter(details__contains={"a": 1}).count
    yield ITEMS.filter(details__contained_by={"a": 1}).count


@row('`distinct("name")`', postgresql=[1], here=[ERROR])
def _():
    add("name", "tea", "tea")
    yield lambda: len(ITEMS.distinct("name"))


@row("a slice or `order_by` in a part of `union()`", postgresql=[1, 1], here=[ERROR, ERROR])
def _():
    add("name", "tea")
    names = ITEMS.values("name")
    yield lambda: len(names[:1].union(names))
    yield lambda: len(names.order_by("name").union(names))


@row("`Avg` of times, `Extract` of a duration", postgresql=[True, 2], here=[ERROR, ERROR])
def _():
    ITEMS.create(opens=dt.time(8), lasts=dt.timedelta(hours=2))
    yield lambda: bool(ITEMS.aggregate(it=Avg("opens"))["it"])
    yield lambda: computed(ExtractHour("lasts"))


@row("backreferences and look-around in `regex`", postgresql=[1, 1], here=[ERROR, ERROR])
def _():
    add("name", "tee")
    yield ITEMS.filter(name__regex=r"(e)\1").count
    yield ITEMS.filter(name__regex=r"t(?=e)").count


@row("a filter of 1,000 `Q` objects", postgresql=[0, 0], here=[ERROR, 0])
def _():
    yield ITEMS.filter(Q(*(Q(stock=it) for it in range(1000)), _connector=Q.OR)).count
    yield ITEMS.filter(stock__in=range(1000)).count


@row("a schema change inside your own `atomic()`", postgresql=[True], here=[ERROR])
def _():
    with transaction.atomic():
        yield lambda: bool(new_table())


def main():
    with connection.schema_editor() as editor:
        editor.create_model(Item)

    wrong = []
    for first_cell, calls, expected in ROWS:
        print(first_cell)
        results = [result_of(call) for call in calls()]
        if results != expected:
            wrong.append(f"{first_cell}: {results} instead of {expected}")
        raw("DELETE FROM shop_item")

    sys.exit("\n".join(wrong) or None)


main()
