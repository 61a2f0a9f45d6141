"""``redirect_sqlite3``: subclasses of ``Connection`` and ``Cursor`` behave as on a file."""

from __future__ import annotations

import _sqlite3
import abc
import gc
import sqlite3
import subprocess
import sys
from contextlib import closing

import pytest

import dqlite.dbapi
from dqlite.redirect import redirect_sqlite3


def cursor_class():
    class Eager(sqlite3.Cursor):
        __slots__ = ("_closed", "_rows")  # our cursors have these names too

        def __init__(self, connection):
            sqlite3.Cursor.__init__(self, connection)
            self._closed, self._rows = "mine", []

        def execute(self, sql, values=()):
            result = sqlite3.Cursor.execute(self, sql.replace("%s", "?"), values)
            self._rows = super().fetchall()
            return result

        @property
        def label(self):
            return self._closed

        def fetchall(self):
            return self._rows

    return Eager


def connection_class():
    class Counting(sqlite3.Connection):
        def __init__(self, *args, **kwargs):
            super().__init__(*args, **kwargs)
            self.timeout, self.commits = "mine", 0
            self.row_factory = sqlite3.Row
            self.create_function("twice", 1, lambda value: value * 2)

        def commit(self):
            self.commits += 1
            sqlite3.Connection.commit(self)

    return Counting


EARLY = {"cursor": cursor_class(), "connection": connection_class()}


@pytest.fixture(autouse=True)
def _redirected(url, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with redirect_sqlite3({"app.db": url}):
        yield


@pytest.fixture(params=["file.db", "app.db"])
def path(request):
    """A local path, to show what is expected, and the redirected one."""
    return request.param


@pytest.mark.parametrize("is_early", [False, True])
def test_cursor_subclass(path, is_early):
    kind = EARLY["cursor"] if is_early else cursor_class()
    with closing(sqlite3.connect(path)) as connection:
        connection.row_factory = lambda cursor, row: (cursor.label, cursor.description[0][0], row)
        cursor = connection.cursor(factory=kind)
        assert type(cursor) is kind
        assert cursor.connection is connection

        assert cursor.executescript("CREATE TABLE t (a)") is cursor
        assert cursor.execute("INSERT INTO t VALUES (%s)", [7]) is cursor
        assert (cursor.lastrowid, cursor.rowcount, connection.in_transaction) == (1, 1, True)
        assert cursor.execute("SELECT a FROM t").fetchall() == [("mine", "a", (7,))]

        cursor.close()
        with pytest.raises(sqlite3.Error, match="closed"):
            cursor.execute("SELECT 1")


@pytest.mark.parametrize("is_early", [False, True])
def test_connection_subclass(path, conn, is_early):
    kind = EARLY["connection"] if is_early else connection_class()
    with closing(sqlite3.connect(path, isolation_level="IMMEDIATE", factory=kind)) as connection:
        assert type(connection) is kind
        assert (connection.isolation_level, connection.timeout) == ("IMMEDIATE", "mine")

        connection.executescript("CREATE TABLE t (a)")
        connection.executemany("INSERT INTO t VALUES (twice(?))", [[1], [2]])
        connection.commit()
        with pytest.raises(ZeroDivisionError), connection as entered:
            entered.execute("DELETE FROM t")
            _ = 1 / 0

        cursor = connection.execute("SELECT a FROM t")
        assert ([row["a"] for row in cursor], connection.commits) == ([2, 4], 1)
        assert entered is cursor.connection is connection
        assert connection.cursor(cursor_class()).execute("SELECT %s AS b", [3]).fetchall()[0]["b"]

    with pytest.raises(sqlite3.Error, match="closed"):
        connection.execute("SELECT 1")
    assert conn.fetchval("SELECT count(*) FROM sqlite_master") == (path == "app.db")


def test_classes_can_be_called_directly(path):
    with closing(sqlite3.connect(path)) as connection:
        connection.row_factory = sqlite3.Row
        assert cursor_class()(connection).execute("SELECT 1").fetchall() == [(1,)]
        assert [row["a"] for row in connection.cursor(sqlite3.Cursor).execute("SELECT 1 a")] == [1]

        cursor = sqlite3.Connection.cursor(connection)
        assert sqlite3.Cursor.execute(cursor, "SELECT 1 AS a").fetchone()["a"] == 1
        assert sqlite3.Cursor.fetchall(connection.execute("SELECT 2"))[0][0] == 2
        with pytest.raises(TypeError, match="must return a cursor"):
            connection.cursor(lambda _: None)


def test_classes_and_local_objects_keep_their_identity():
    with closing(connection_class()("app.db")), closing(sqlite3.connect("file.db")) as local:
        assert type(local) is sqlite3.Connection is _sqlite3.Connection
        assert type(local.cursor()) is sqlite3.Cursor is _sqlite3.Cursor
        assert type(local.execute("SELECT 1")) is sqlite3.Cursor


@pytest.mark.parametrize("base", [type, abc.ABCMeta])
def test_subclass_with_its_own_metaclass_and_without_a_dictionary(path, base):
    defined = []

    class Recording(base):
        def __init__(self, name, *args):
            super().__init__(name, *args)
            defined.append(name)

    class Own(sqlite3.Connection, metaclass=Recording):
        __slots__ = ()

    class OwnCursor(sqlite3.Cursor, metaclass=Recording):
        __slots__ = ()

    with closing(sqlite3.connect(path, factory=Own)) as connection:
        assert list(connection.cursor(OwnCursor).execute("SELECT 1")) == [(1,)]
    assert defined == ["Own", "OwnCursor"]


def test_subclass_that_has_served_a_file_before_the_first_redirect(url, conn):
    # Python has filled the slots of these classes, and has cached the methods in the loop.
    program = f"""
import sqlite3
from sqlite3 import Cursor
from dqlite.redirect import redirect_sqlite3

class Base(sqlite3.Connection): pass
class Own(Base): pass
class OwnCursor(Cursor):
    def execute(self, sql): return Cursor.execute(self, sql)

def work(rounds):
    for number in range(rounds):
        source, target = sqlite3.connect(":memory:"), Own("app.db" if rounds == 1 else ":memory:")
        source.execute("CREATE TABLE t AS SELECT 7 AS a")
        source.backup(target)
        assert list(target.cursor(OwnCursor).execute("SELECT a FROM t")) == [(7,)]

work(100)
redirect_sqlite3({{"app.db": {url!r}}})
work(100)
work(1)
"""
    subprocess.run([sys.executable, "-c", program], check=True)
    assert conn.fetchval("SELECT a FROM t") == 7


def test_subclass_stays_with_the_cluster_after_the_redirect(url, conn):
    with redirect_sqlite3({"other.db": url}):
        connection = connection_class()("other.db")
    with closing(connection):
        connection.cursor(cursor_class()).execute("CREATE TABLE t AS SELECT twice(2) AS a")
    assert conn.fetchval("SELECT a FROM t") == 4


def test_row_takes_its_columns_from_a_subclass(path):
    class Dicts(sqlite3.Cursor):
        def fetchall(self):
            return [dict(sqlite3.Row(self, row)) for row in super().fetchall()]

    with closing(connection_class()(path)) as connection:
        connection.row_factory = None
        cursor = connection.cursor(Dicts)
        assert cursor.execute("SELECT 1 AS a").fetchall() == [{"a": 1}]
        assert cursor.execute('SELECT 1 AS "b""", 2 AS c').fetchall() == [{'b"': 1, "c": 2}]

        connection.row_factory = lambda cursor, row: dict(sqlite3.Row(cursor, row))
        assert connection.execute("SELECT 1 AS a").fetchall() == [{"a": 1}]


def test_row_factory_of_a_class_has_no_effect(path):
    class Own(sqlite3.Connection):
        row_factory = sqlite3.Row

    with closing(Own(path)) as connection:
        assert connection.execute("SELECT 1").fetchall() == [(1,)]


def test_cursor_class_of_dqlite_is_still_accepted():
    with closing(sqlite3.connect("app.db")) as connection:
        assert connection.cursor(dqlite.dbapi.Cursor).execute("SELECT 1").fetchall() == [(1,)]


def test_c_code_gets_an_error_from_a_subclass_instead_of_a_file():
    with closing(connection_class()("app.db")) as connection:
        with pytest.raises(sqlite3.ProgrammingError, match="closed database"):
            _sqlite3.Cursor(connection).execute("CREATE TABLE t (a)")
        assert tuple(sqlite3.Row(connection.cursor(), (1,))) == (1,)


def test_dropped_subclass_releases_the_write_lock_without_a_collection(conn):
    gc.disable()
    try:
        connection = type("Own", (sqlite3.Connection,), {})("app.db")
        connection.execute("BEGIN IMMEDIATE")
        with pytest.warns(ResourceWarning):
            del connection
        conn.execute("CREATE TABLE t (a)")
    finally:
        gc.enable()


def test_factory_may_derive_from_the_class_of_a_redirected_connection():
    with closing(sqlite3.connect("app.db")) as connection:
        kind = type("Derived", (type(connection),), {"__hash__": None})

    with closing(sqlite3.connect("app.db", factory=kind)) as connection:
        assert (type(connection), connection.execute("SELECT 1").fetchone()) == (kind, (1,))
