"""The requirements of PEP 249, and the differences that follow ``sqlite3``."""

from __future__ import annotations

import datetime as dt
import inspect
import time
from collections.abc import Iterator
from typing import Any

import pytest

import dqlite
import dqlite.dbapi as driver

FRUITS = ["apple", "banana", "cherry", "grape", "lemon", "melon"]


@pytest.fixture
def conn(url: str) -> Iterator[driver.Connection]:
    connection = driver.connect(url)
    yield connection
    connection.close()


@pytest.fixture
def cur(conn: driver.Connection) -> driver.Cursor:
    cursor = conn.cursor()
    cursor.execute("create table fruit(name varchar(20))")
    return cursor


@pytest.fixture
def fruits(cur: driver.Cursor) -> driver.Cursor:
    cur.executemany("insert into fruit values (?)", [(name,) for name in FRUITS])
    return cur


# The module


def test_module_globals() -> None:
    assert driver.apilevel == "2.0"
    assert driver.threadsafety in range(4)
    assert driver.paramstyle in {"qmark", "numeric", "named", "format", "pyformat"}


def test_package_is_a_dbapi_module() -> None:
    names = ["apilevel", "threadsafety", "paramstyle", "connect", "Warning", "Error"]
    names += ["Binary", "Date", "Time", "Timestamp", "DateFromTicks", "TimeFromTicks"]
    names += ["TimestampFromTicks", "STRING", "BINARY", "NUMBER", "DATETIME", "ROWID"]
    for name in names:
        assert name in dqlite.__all__
        if name != "connect":  # with explicit transactions
            assert getattr(dqlite, name) == getattr(driver, name)


def test_exception_hierarchy() -> None:
    assert issubclass(driver.Warning, Exception)
    assert issubclass(driver.Error, Exception)
    assert not issubclass(driver.Warning, driver.Error)
    assert issubclass(driver.InterfaceError, driver.Error)
    assert issubclass(driver.DatabaseError, driver.Error)
    for name in (
        "DataError",
        "OperationalError",
        "IntegrityError",
        "InternalError",
        "ProgrammingError",
        "NotSupportedError",
    ):
        assert issubclass(getattr(driver, name), driver.DatabaseError), name


def test_exceptions_are_connection_attributes(conn: driver.Connection) -> None:
    for name in (
        "Warning",
        "Error",
        "InterfaceError",
        "DatabaseError",
        "DataError",
        "OperationalError",
        "IntegrityError",
        "InternalError",
        "ProgrammingError",
        "NotSupportedError",
    ):
        assert getattr(conn, name) is getattr(driver, name), name


def test_type_constructors(cur: driver.Cursor) -> None:
    ticks = time.mktime((2002, 12, 25, 13, 45, 30, 0, 0, -1))
    assert driver.Date(2002, 12, 25) == driver.DateFromTicks(ticks) == dt.date(2002, 12, 25)
    assert driver.Time(13, 45, 30) == driver.TimeFromTicks(ticks) == dt.time(13, 45, 30)
    moment = driver.Timestamp(2002, 12, 25, 13, 45, 30)
    assert moment == driver.TimestampFromTicks(ticks)
    cur.execute("create table made(d date, t time, w timestamp, b blob)")
    row = ("2002-12-25", "13:45:30", "2002-12-25 13:45:30", b"some\0thing")
    cur.execute(
        "insert into made values (?, ?, ?, ?)",
        (driver.Date(2002, 12, 25), driver.Time(13, 45, 30), moment, driver.Binary(b"some\0thing")),
    )
    assert cur.execute("select * from made").fetchone() == row
    assert cur.execute("select ?", (driver.Binary(b""),)).fetchone() == (b"",)


def test_type_objects(cur: driver.Cursor) -> None:
    cur.execute("create table kinds(n, r, s, b, w datetime, f boolean)")
    cur.execute("insert into kinds values (1, 1.5, 'x', x'00', '2001-02-03', 1)")
    cur.execute("select * from kinds")
    codes = [column[1] for column in cur.description or ()]
    expected = [
        driver.NUMBER,
        driver.NUMBER,
        driver.STRING,
        driver.BINARY,
        driver.DATETIME,
        driver.NUMBER,
    ]
    assert codes == expected
    assert codes[0] == driver.ROWID
    assert codes[2] != driver.NUMBER


# The connection


def test_commit_and_rollback_without_transaction(conn: driver.Connection) -> None:
    conn.commit()
    conn.rollback()
    conn.commit()


def test_commit_and_rollback(conn: driver.Connection, url: str) -> None:
    conn.execute("create table fruit(name)")
    conn.execute("insert into fruit values ('kept')")
    conn.commit()
    conn.execute("insert into fruit values ('forgotten')")
    conn.rollback()
    other = driver.connect(url)
    assert other.execute("select name from fruit").fetchall() == [("kept",)]
    other.close()


def test_close_rolls_back(url: str) -> None:
    first = driver.connect(url)
    first.execute("create table fruit(name)")
    first.execute("insert into fruit values ('forgotten')")
    first.close()
    second = driver.connect(url)
    assert second.execute("select name from fruit").fetchall() == []
    second.close()


def test_cursors_share_a_transaction(conn: driver.Connection) -> None:
    first, second = conn.cursor(), conn.cursor()
    first.execute("create table fruit(name)")
    first.execute("insert into fruit values ('melon')")
    assert second.execute("select name from fruit").fetchall() == [("melon",)]
    assert first.connection is second.connection is conn


def test_closed_connection(conn: driver.Connection) -> None:
    cursor = conn.cursor()
    conn.close()
    conn.close()
    for use in (
        conn.commit,
        conn.rollback,
        conn.cursor,
        lambda: conn.execute("select 1"),
        lambda: cursor.execute("select 1"),
        lambda: cursor.executemany("insert into t values (?)", [(1,)]),
    ):
        with pytest.raises(driver.Error):
            use()


# The cursor


def test_description(cur: driver.Cursor) -> None:
    assert cur.description is None
    cur.execute("insert into fruit values ('melon')")
    assert cur.description is None
    cur.execute("select name from fruit")
    assert cur.description is not None
    assert len(cur.description) == 1
    assert len(cur.description[0]) == 7
    assert cur.description[0][0].lower() == "name"
    assert cur.description[0][1] == driver.STRING


def test_rowcount(cur: driver.Cursor) -> None:
    assert cur.rowcount == -1
    cur.execute("insert into fruit values ('melon')")
    assert cur.rowcount == 1
    cur.execute("select name from fruit")
    assert cur.rowcount in {-1, 1}
    cur.execute("delete from fruit where name = 'none'")
    assert cur.rowcount == 0


def test_parameter_styles(cur: driver.Cursor) -> None:
    nasty = 'it\'s \\ a "fruit"; drop table fruit --'
    cur.execute("insert into fruit values (?)", [nasty])
    cur.execute("insert into fruit values (:name)", {"name": nasty})
    assert cur.execute("select name from fruit").fetchall() == [(nasty,), (nasty,)]


def test_executemany(cur: driver.Cursor) -> None:
    cur.executemany("insert into fruit values (?)", [("a",), ("b",)])
    assert cur.rowcount == 2
    cur.executemany("insert into fruit values (:n)", ({"n": name} for name in "cd"))
    cur.execute("select name from fruit order by name")
    assert cur.fetchall() == [("a",), ("b",), ("c",), ("d",)]
    cur.executemany("insert into fruit values (?)", [])
    assert cur.rowcount == 0


def test_executemany_rejects_select(cur: driver.Cursor) -> None:
    with pytest.raises(driver.ProgrammingError):
        cur.executemany("select ?", [(1,)])


def test_fetchone(fruits: driver.Cursor) -> None:
    fruits.execute("select name from fruit order by name")
    assert [fruits.fetchone() for _ in range(7)] == [*((name,) for name in FRUITS), None]
    assert fruits.fetchone() is None


def test_fetchmany(fruits: driver.Cursor) -> None:
    select = "select name from fruit order by name"
    assert fruits.arraysize == 1
    assert len(fruits.execute(select).fetchmany()) == 1
    fruits.arraysize = 4
    assert [len(fruits.fetchmany()) for _ in range(3)] == [4, 1, 0]
    fruits.execute(select)
    assert [row[0] for row in fruits.fetchmany(10)] == FRUITS
    assert fruits.fetchmany(10) == []
    assert fruits.fetchmany(0) == []


def test_fetchall(fruits: driver.Cursor) -> None:
    fruits.execute("select name from fruit order by name")
    one, two = fruits.fetchone(), fruits.fetchmany(2)
    assert [one, *two, *fruits.fetchall()] == [(name,) for name in FRUITS]
    assert fruits.fetchall() == []
    assert fruits.execute("select name from fruit where 0").fetchall() == []


def test_cursor_is_an_iterator(fruits: driver.Cursor) -> None:
    fruits.execute("select name from fruit order by name")
    assert iter(fruits) is fruits
    assert [name for (name,) in fruits] == FRUITS
    with pytest.raises(StopIteration):
        next(fruits)


def test_null_is_none(cur: driver.Cursor) -> None:
    cur.execute("insert into fruit values (?)", (None,))
    assert cur.execute("select name from fruit").fetchall() == [(None,)]


def test_setinputsizes_and_setoutputsize(cur: driver.Cursor) -> None:
    cur.setinputsizes((25,))
    cur.setoutputsize(1000)
    cur.setoutputsize(2000, 0)
    assert cur.execute("select ?", ("a" * 3000,)).fetchone() == ("a" * 3000,)


def test_lastrowid(cur: driver.Cursor) -> None:
    assert cur.lastrowid is None
    cur.execute("insert into fruit(rowid, name) values (7, 'melon')")
    assert cur.lastrowid == 7
    cur.execute("update fruit set name = 'other'")
    assert cur.lastrowid == 7


def test_closed_cursor(cur: driver.Cursor) -> None:
    cur.close()
    cur.close()
    for use in (
        lambda: cur.execute("select 1"),
        lambda: cur.executemany("insert into fruit values (?)", []),
        cur.fetchone,
        cur.fetchall,
        cur.fetchmany,
        lambda: next(cur),
    ):
        with pytest.raises(driver.Error):
            use()


# Differences from PEP 249, as in ``sqlite3`` unless stated otherwise


@pytest.mark.parametrize("sql", [None, "create table other(x)", "insert into fruit values (1)"])
def test_fetch_without_result(cur: driver.Cursor, sql: str | None) -> None:
    """PEP 249 requires an error."""
    if sql is not None:
        cur.execute(sql)
    assert cur.fetchone() is None
    assert cur.fetchmany(3) == []
    assert cur.fetchall() == []


def test_use_after_close_is_interface_error(conn: driver.Connection) -> None:
    """``sqlite3`` raises ProgrammingError; here all wrong use is one class."""
    cursor = conn.cursor()
    cursor.close()
    with pytest.raises(driver.InterfaceError, match="cursor is closed"):
        cursor.execute("select 1")
    conn.close()
    with pytest.raises(driver.InterfaceError, match="closed"):
        conn.execute("select 1")


@pytest.mark.parametrize(
    ("method", "arguments"), [("callproc", ("lower", ("A",))), ("nextset", ()), ("scroll", (1,))]
)
def test_unsupported_optional_methods(
    cur: driver.Cursor, method: str, arguments: tuple[Any, ...]
) -> None:
    """``sqlite3`` does not have these methods."""
    with pytest.raises(driver.NotSupportedError, match=method):
        getattr(cur, method)(*arguments)


def test_ddl_begins_no_transaction(conn: driver.Connection) -> None:
    """In PEP 249 the first statement begins a transaction; ``autocommit=False`` does that."""
    conn.execute("create table fruit(name)")
    assert not conn.in_transaction
    conn.autocommit = False
    conn.execute("select * from fruit")
    assert conn.in_transaction


def test_rowcount_after_with_clause(cur: driver.Cursor) -> None:
    """``sqlite3`` returns -1."""
    cur.execute("with n(x) as (values ('a'), ('b')) insert into fruit select x from n")
    assert cur.rowcount == 2


def test_positional_only_arguments() -> None:
    for method in (driver.Cursor.execute, driver.Cursor.executemany):
        kinds = [p.kind for p in inspect.signature(method).parameters.values()]
        assert kinds[:3] == [inspect.Parameter.POSITIONAL_ONLY] * 3


def test_all_modules_share_exceptions() -> None:
    assert driver.Error is dqlite.Error
    assert driver.IntegrityError is dqlite.IntegrityError
