"""``sqlite+dqlite://`` gives the same results as ``sqlite://`` with a file."""

from __future__ import annotations

import datetime as dt
import decimal
import enum
import sqlite3
import uuid
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import sqlalchemy as sa
from alembic.autogenerate import compare_metadata
from alembic.migration import MigrationContext
from alembic.operations import Operations
from sqlalchemy import event, exc
from sqlalchemy.dialects import sqlite
from sqlalchemy.dialects.sqlite.aiosqlite import AsyncAdapt_aiosqlite_connection
from sqlalchemy.ext.asyncio import create_async_engine

import dqlite
import dqlite.aio.dbapi
from dqlite.sqlalchemy import url as sa_url

both = pytest.mark.parametrize("engines", ["sqlite", "sqlite-aio"], indirect=True)

ZONE = dt.timezone(dt.timedelta(hours=2))
NOON = dt.datetime(2025, 1, 1, 12, tzinfo=ZONE)
Colour = enum.Enum("Colour", ["RED", "BLUE"])
VALUES = {
    "aware": (sa.DateTime(timezone=True), NOON),
    "naive": (sa.DateTime, dt.datetime(2025, 1, 1, 12, 0, 0, 7)),
    "stamp": (sa.TIMESTAMP(timezone=True), NOON),
    "day": (sa.Date, NOON.date()),
    "time": (sa.Time(timezone=True), NOON.timetz()),
    "short": (sqlite.DATETIME(truncate_microseconds=True), NOON),
    "span": (sa.Interval, dt.timedelta(days=3, microseconds=1)),
    "flag": (sa.Boolean(create_constraint=True, name="is_flag"), True),
    "price": (sa.Numeric(8, 2), decimal.Decimal("1.25")),
    "part": (sa.Float, 0.1),
    "big": (sa.BigInteger, 2**63 - 1),
    "blob": (sa.LargeBinary, b"\x00\xff"),
    "document": (sa.JSON, {"a": [1, None]}),
    "uuid": (sa.Uuid, uuid.UUID(int=7)),
    "colour": (sa.Enum(Colour), Colour.RED),
}

metadata = sa.MetaData()
things = sa.Table(
    "things", metadata, *(sa.Column(name, kind) for name, (kind, _) in VALUES.items())
)
parent = sa.Table(
    "parent",
    metadata,
    sa.Column("id", sa.BigInteger().with_variant(sa.Integer, "sqlite"), primary_key=True),
    sa.Column("name", sa.String(10), unique=True, sqlite_on_conflict_unique="IGNORE"),
    sa.CheckConstraint("name <> ''", name="named").ddl_if(dialect="sqlite"),
    sa.Index("short_names", "name", sqlite_where=sa.text("length(name) < 3")),
    sqlite_autoincrement=True,
)
child = sa.Table(
    "child",
    metadata,
    sa.Column("parent", sa.ForeignKey("parent.id", ondelete="CASCADE"), primary_key=True),
    sqlite_with_rowid=False,
)
TRIGGER = "CREATE TRIGGER born AFTER INSERT ON parent BEGIN INSERT INTO child VALUES (new.id); END"
event.listen(child, "after_create", sa.DDL(TRIGGER).execute_if(dialect="sqlite"))


def rows(connection: sa.Connection, statement: Any) -> list[str]:
    """Return the rows in a form that tells 1, 1.0 and True apart."""
    statement = sa.text(statement) if isinstance(statement, str) else statement
    return [repr(row) for row in connection.execute(statement)]


def schema(connection: sa.Connection) -> Any:
    return rows(connection, "SELECT type, name, sql FROM sqlite_master ORDER BY name")


def reflection(connection: sa.Connection) -> Any:
    found = sa.MetaData()
    found.reflect(connection)
    indexes = [index for table in found.sorted_tables for index in table.indexes]
    ddl = [*map(sa.schema.CreateTable, found.sorted_tables), *map(sa.schema.CreateIndex, indexes)]
    return [str(statement.compile(connection)) for statement in ddl]


def stored_values(connection: sa.Connection) -> Any:
    given = {name: value for name, (_, value) in VALUES.items()}
    connection.execute(things.insert(), [given, dict.fromkeys(given)])
    stored = sa.select(*(sa.func.quote(column) for column in things.c))
    equal = things.select().where(things.c.aware == NOON, things.c.time == NOON.timetz())
    return [rows(connection, query) for query in (stored, things.select(), equal)]


def values_of_other_programs(connection: sa.Connection) -> Any:
    for value in ("2", "1.5", "'text'", "''", "x'00'", "'2025-01-01T12:00:00Z'"):
        connection.exec_driver_sql(f"INSERT INTO things (naive, day) VALUES ({value}, {value})")
    return rows(connection, "SELECT naive, day, flag FROM things")


def variants_and_triggers(connection: sa.Connection) -> Any:
    key = connection.execute(parent.insert().values(name="ann")).inserted_primary_key
    ignored = connection.execute(parent.insert().values(name="ann")).rowcount
    with pytest.raises(exc.IntegrityError, match="named"):
        connection.execute(parent.insert().values(name=""))
    upsert = sqlite.insert(parent).values(id=1, name="bob")
    upsert = upsert.on_conflict_do_update(["id"], set_={"name": upsert.excluded.name})
    return (
        key,
        ignored,
        rows(connection, upsert.returning(parent)),
        rows(connection, child.select()),
    )


def orphans(connection: sa.Connection) -> Any:
    connection.execute(parent.insert().values(name="ann"))
    connection.execute(child.insert().values(parent=9))
    connection.execute(parent.delete())
    return rows(connection, child.select())


def ddl_commits_itself(connection: sa.Connection) -> Any:
    connection.exec_driver_sql("CREATE TABLE kept (x)")
    connection.execute(parent.insert().values(name="undone"))
    connection.rollback()
    return schema(connection), rows(connection, parent.select())


def isolation_levels(connection: sa.Connection) -> Any:
    default = connection.get_isolation_level()
    connection.execution_options(isolation_level="READ UNCOMMITTED")
    return default, connection.get_isolation_level(), connection.default_isolation_level


def migration(connection: sa.Connection) -> Any:
    connection.execute(parent.insert().values(name="ann"))
    context = MigrationContext.configure(connection, opts={"compare_type": True})
    differences = [str(difference) for difference in compare_metadata(context, metadata)]
    with Operations(context).batch_alter_table("parent") as batch:
        batch.alter_column("name", type_=sa.String(50))
        batch.add_column(sa.Column("seen", sa.DateTime))
    columns = rows(connection, "PRAGMA table_info(parent)")
    return type(context.impl), differences, columns, rows(connection, child.select())


Program = Callable[[sa.Connection], Any]


def result(program: Program, engine: sa.Engine) -> Any:
    metadata.create_all(engine)
    with engine.connect() as connection:
        return program(connection)


@both
@pytest.mark.parametrize(
    "program",
    [
        schema,
        reflection,
        stored_values,
        values_of_other_programs,
        variants_and_triggers,
        ddl_commits_itself,
        isolation_levels,
        migration,
    ],
)
def test_program_gets_the_result_of_sqlite(engines: Any, program: Program, tmp_path: Path) -> None:
    file = sa.create_engine(f"sqlite:///{tmp_path}/app.db", poolclass=sa.NullPool)
    assert result(program, engines()) == result(program, file)


@both
@pytest.mark.filterwarnings("ignore:The default .* is deprecated:DeprecationWarning")
def test_native_datetime_gets_the_result_of_sqlite(engines: Any, tmp_path: Path) -> None:
    def dates(connection: sa.Connection) -> Any:
        connection.execute(things.insert().values(day=NOON.date(), stamp=NOON.replace(tzinfo=None)))
        columns = things.c.day, things.c.stamp
        return rows(connection, sa.select(*columns, *map(sa.func.quote, columns)))

    options = {"native_datetime": True, "connect_args": {"detect_types": sqlite3.PARSE_DECLTYPES}}
    file = sa.create_engine(f"sqlite:///{tmp_path}/app.db", poolclass=sa.NullPool, **options)
    assert result(dates, engines(**options)) == result(dates, file)


@both
def test_names_are_those_of_sqlite(engines: Any) -> None:
    engine = engines()
    assert (engine.name, engine.driver) == ("sqlite", "dqlite")
    assert engine.dialect.is_async == engines.is_async
    with engine.connect() as connection:
        adapter = connection.connection.dbapi_connection
        assert isinstance(adapter, AsyncAdapt_aiosqlite_connection) == engines.is_async


@both
def test_timeout_is_the_wait_for_the_write_lock(engines: Any) -> None:
    for engine in (engines("timeout=90"), engines(connect_args={"timeout": 90})):
        with engine.connect() as connection:
            assert connection.exec_driver_sql("PRAGMA busy_timeout").scalar() == 90_000
    with engines("timeout=0&uri=true&check_same_thread=false").connect() as connection:
        assert connection.exec_driver_sql("PRAGMA busy_timeout").scalar() == 0


@both
@pytest.mark.parametrize("query", ["ddl_types=safe", "timeout=none"])
def test_options_of_the_other_dialect_are_rejected(engines: Any, query: str) -> None:
    with pytest.raises(exc.ArgumentError, match=query.partition("=")[0]):
        engines(query).connect()


@both
def test_foreign_keys_are_enforced_unless_the_url_switches_them_off(
    engines: Any, tmp_path: Path
) -> None:
    with pytest.raises(exc.IntegrityError, match="FOREIGN KEY"):
        result(orphans, engines())

    file = sa.create_engine(f"sqlite:///{tmp_path}/app.db", poolclass=sa.NullPool)
    assert result(orphans, engines("foreign_keys=0")) == result(orphans, file)


@both
def test_local_reads_find_own_writes(engines: Any) -> None:
    engine = engines("consistency=local")
    metadata.create_all(engine)
    with engine.connect() as connection:
        connection.execute(parent.insert().values(name="ann"))
        connection.commit()
        assert connection.scalar(sa.select(parent.c.name)) == "ann"


async def test_async_creator_supplies_the_connection(url: str) -> None:
    engine = create_async_engine(
        "sqlite+dqlite://unused", async_creator=lambda: dqlite.aio.dbapi.connect(url)
    )
    async with engine.connect() as connection:
        assert await connection.scalar(sa.select(7)) == 7
    await engine.dispose()


def test_url_function_makes_the_url() -> None:
    expected = sa.make_url("sqlite+dqlite://h1:1/app?host=h2:2")
    assert sa_url("dqlite://h1:1,h2:2/app", sqlite=True) == expected
    assert sa_url("sqlite+dqlite://h1:1,h2:2/app", aio=True) == expected
