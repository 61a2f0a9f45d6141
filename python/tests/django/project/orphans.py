"""A migration checks the foreign keys that it may have harmed. Usage: orphans.py HOST NAME.

The table `unrelated` has an orphan from the start, so a check of all tables would name it.
"""

import sys

import django
from django.conf import settings
from django.db import DatabaseError, connection, migrations, models, transaction
from django.db.migrations.executor import MigrationExecutor
from django.db.migrations.operations.base import OperationCategory
from django.db.migrations.state import ProjectState

HOST, NAME = sys.argv[1:]

settings.configure(DATABASES={"default": {"ENGINE": "dqlite.django", "NAME": NAME, "HOST": HOST}})
django.setup()

ID = ("id", models.AutoField(primary_key=True))
SHOP = [
    migrations.CreateModel("Note", [ID]),
    migrations.CreateModel("Customer", [ID, ("code", models.CharField(max_length=9))]),
    migrations.AddConstraint(
        "Customer", models.UniqueConstraint(fields=["code"], name="unique_code")
    ),
    migrations.CreateModel("Sale", [ID, ("buyer", models.ForeignKey("Customer", models.CASCADE))]),
    migrations.RunSQL("""
        INSERT INTO shop_customer VALUES (1, 'ann'), (2, 'bob');
        INSERT INTO shop_sale VALUES (1, 1);
        ALTER TABLE shop_sale ADD seller REFERENCES shop_customer (id);
        CREATE TABLE country (code text);
        CREATE UNIQUE INDEX by_code ON country (code);
        CREATE TABLE "a ""city"" " (id integer PRIMARY KEY, country REFERENCES COUNTRY (code));
        INSERT INTO country VALUES ('cz');
        INSERT INTO "a ""city"" " VALUES (1, 'cz');
        CREATE TABLE owner (id integer PRIMARY KEY, name text);
        CREATE TABLE unrelated (id integer PRIMARY KEY, owner REFERENCES owner (id));
    """),
]
TRIGGER = "CREATE TRIGGER purge AFTER INSERT ON shop_note BEGIN DELETE FROM shop_customer; END"
NEW_NOTE = "INSERT INTO shop_note DEFAULT VALUES"


def migrate(state, operations, *, atomic=True):
    migration = migrations.Migration(f"step_{next(NUMBERS)}", "shop")
    migration.operations, migration.atomic = operations, atomic
    return MigrationExecutor(connection).apply_migration(state.clone(), migration)


def refusal(operation, *, atomic=True):
    """Return the error of a migration."""
    try:
        migrate(STATE, [operation], atomic=atomic)
    except DatabaseError as error:
        return str(error)
    raise AssertionError(operation)


def sql(*statements):
    return migrations.RunSQL(list(statements))


def python(work):
    return migrations.RunPython(lambda apps, _: work(apps.get_model("shop", "Sale").objects))


def alteration(work):
    """Return an operation of a package that says of itself that it only alters the schema."""
    operation = python(work)
    operation.category = OperationCategory.ALTERATION
    return operation


def through_cursor(call, *args):
    return python(lambda _: getattr(connection.cursor(), call)(*args))


def orphans_are_found():
    rebuild = [
        "CREATE TABLE new (id integer PRIMARY KEY, code text)",
        "INSERT INTO new SELECT * FROM shop_customer WHERE id > 1",
        "DROP TABLE shop_customer",
        "ALTER TABLE new RENAME TO shop_customer",
    ]
    swap = [
        "PRAGMA legacy_alter_table = ON",
        "ALTER TABLE shop_customer RENAME TO former",
        "ALTER TABLE shop_note RENAME TO shop_customer",
        "PRAGMA legacy_alter_table = OFF",
    ]
    under_another_name = [
        "ALTER TABLE shop_sale RENAME TO away",
        "UPDATE away SET buyer_id = 9",
        "ALTER TABLE away RENAME TO shop_sale",
    ]
    for operation in [
        sql("DELETE FROM shop_customer WHERE id = 1"),
        sql("DELETE FROM shop_customer"),
        sql("UPDATE shop_customer SET id = id + 10"),
        sql("REPLACE INTO shop_customer VALUES (3, 'ann')"),
        sql("WITH it AS (SELECT 9) INSERT INTO shop_sale SELECT 2, *, NULL FROM it"),
        python(lambda sales: sales.create(buyer_id=9)),
        python(lambda sales: sales.update(buyer_id=9)),
        through_cursor("executemany", "UPDATE shop_sale SET buyer_id = %(to)s", [{"to": 9}]),
        sql(NEW_NOTE, TRIGGER, NEW_NOTE),
        sql("DROP TABLE shop_customer"),
        sql(*rebuild),
        sql("DROP TABLE shop_customer", "CREATE TABLE shop_customer (id integer PRIMARY KEY)"),
        sql(*swap),
        sql(*under_another_name),
        sql("ALTER TABLE shop_sale ADD note REFERENCES shop_note (id) DEFAULT 9"),
        sql(
            "ALTER TABLE shop_sale DROP seller",
            "ALTER TABLE shop_sale ADD seller REFERENCES shop_customer (id) DEFAULT 9",
        ),
    ]:
        assert "row in table 'shop_sale'" in refusal(operation), operation

    assert "foreign key mismatch" in refusal(sql("DROP INDEX by_code"))


def all_tables_are_checked_after_an_unseen_write():
    def write(_):
        connection.connection.execute(NEW_NOTE)

    def write_in_batch(_):
        connection.connection.execute_batch([("SELECT 1", []), (NEW_NOTE, [])])

    for work in write, write_in_batch:
        assert "row in table 'unrelated'" in refusal(python(work)), work

    def write_on_next_connection(_):
        connection.close()
        connection.cursor().execute(NEW_NOTE)

    assert "row in table 'unrelated'" in refusal(alteration(write_on_next_connection), atomic=False)


def second_run_finds_what_the_first_has_committed():
    def add_sale(sales):
        if not sales.filter(buyer_id=9).exists():
            sales.create(buyer_id=9)

    for _ in range(2):
        assert "invalid foreign key" in refusal(python(add_sale), atomic=False)
    connection.cursor().execute("DELETE FROM shop_sale WHERE buyer_id = 9")


def other_tables_are_not_checked():
    def in_blocks(sales):
        for _ in range(2):
            with transaction.atomic():
                sales.create(buyer_id=sales.select_for_update().earliest("id").buyer_id)

    state = migrate(STATE, [alteration(in_blocks)], atomic=False)
    migrate(
        state,
        [
            python(in_blocks),
            migrations.AddField("Note", "text", models.TextField(default="")),
            migrations.AlterField("Customer", "code", models.CharField(max_length=20)),
            sql("INSERT INTO owner VALUES (1, 'ann')", "UPDATE owner SET name = 'bob'"),
            sql("ALTER TABLE unrelated ADD note text", "ALTER TABLE owner ADD note text"),
            sql("CREATE INDEX by_owner ON unrelated (owner)", "DROP INDEX by_owner"),
            sql("ALTER TABLE unrelated RENAME TO other", "ALTER TABLE owner RENAME TO holder"),
        ],
    )


NUMBERS = iter(range(100))
STATE = migrate(ProjectState(), SHOP)
with connection.constraint_checks_disabled():
    connection.cursor().execute("INSERT INTO unrelated VALUES (1, 9)")

orphans_are_found()
all_tables_are_checked_after_an_unseen_write()
second_run_finds_what_the_first_has_committed()
other_tables_are_not_checked()
