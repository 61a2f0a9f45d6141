"""A library that imports ``sqlite3`` works with a connection that it is given."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest

import dqlite.dbapi
import dqlitedbapi

SCHEMA = "CREATE TABLE t (a INTEGER PRIMARY KEY, b UNIQUE NOT NULL CHECK (b > 0))"


@pytest.fixture(params=["dqlite", "dqlite.dbapi", "dqlitedbapi"])
def given(request: pytest.FixtureRequest, url: str) -> Iterator[Any]:
    address, _, database = url.removeprefix("dqlite://").partition("/")
    connect: dict[str, Any] = {
        "dqlite": lambda: dqlite.connect(url),
        "dqlite.dbapi": lambda: dqlite.dbapi.connect(url),
        "dqlitedbapi": lambda: dqlitedbapi.connect(address, database=database),
    }
    with closing(connect[request.param]()) as conn:
        yield conn


@pytest.mark.parametrize(
    "sql",
    [
        "ALTER TABLE t ADD COLUMN b",
        "SELECT * FROM nowhere",
        "INSERT INTO t VALUES (1, 2)",
        "INSERT INTO t VALUES (2, 1)",
        "INSERT INTO t VALUES (2, NULL)",
        "INSERT INTO t VALUES (2, 0)",
        "INSERT INTO t VALUES ('text', 2)",
        "SELECT ?",
    ],
)
def test_error_has_class_and_code_of_sqlite3(given: Any, sql: str) -> None:
    def error_of(conn: Any) -> Any:
        conn.execute(SCHEMA)
        conn.execute("INSERT INTO t VALUES (1, 1)")
        with pytest.raises(sqlite3.Error) as caught:
            conn.execute(sql)
        return caught.value

    with closing(sqlite3.connect(":memory:")) as conn:
        theirs = error_of(conn)
    ours = error_of(given)
    assert isinstance(ours, type(theirs))
    if hasattr(theirs, "sqlite_errorcode"):  # errors of SQLite itself, since Python 3.11
        assert ours.sqlite_errorcode == theirs.sqlite_errorcode
        assert ours.sqlite_errorname == theirs.sqlite_errorname


def test_use_after_close_is_a_programming_error_of_sqlite3(given: Any) -> None:
    cursor = given.execute("SELECT 1")
    cursor.close()
    with pytest.raises(sqlite3.ProgrammingError, match="closed"):
        cursor.fetchall()
    given.close()
    with pytest.raises(sqlite3.ProgrammingError, match="closed"):
        given.execute("SELECT 1")


@pytest.mark.parametrize("text_factory", [str, bytes])
def test_row_of_sqlite3_is_accepted_as_row_factory(url: str, text_factory: Any) -> None:
    with closing(dqlite.dbapi.connect(url)) as conn:
        conn.row_factory, conn.text_factory = sqlite3.Row, text_factory
        assert dict(conn.execute("SELECT 1 AS one").fetchone()) == {"one": 1}
        assert conn.row_factory is sqlite3.Row


def test_too_many_variables_is_the_error_of_sqlite3(url: str) -> None:
    values = [1] * 250_001
    sql = f"SELECT 1 IN ({','.join('?' * len(values))}) AS found"
    with closing(dqlite.dbapi.connect(url)) as conn:
        with pytest.raises(sqlite3.OperationalError, match="more than 250000") as caught:
            conn.execute(sql, values)
        assert conn.execute(sql.replace("?,", "", 1), values[1:]).fetchall() == [(1,)]
    assert caught.value.args == ("too many SQL variables",)
    assert isinstance(caught.value, dqlite.ProgrammingError)


def test_pragma_that_sets_a_value_has_no_description(url: str) -> None:
    with closing(dqlite.dbapi.connect(url)) as conn:
        assert conn.execute("PRAGMA user_version = 5").description is None
        assert conn.execute("PRAGMA user_version").fetchall() == [(5,)]
