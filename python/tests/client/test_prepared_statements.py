"""Prepared statements and results of several parameter sets."""

from __future__ import annotations

import pytest

import dqlite
import dqlite.rows


def test_prepared_statements(conn):
    conn.execute("create table t(id integer primary key, a)")
    insert = conn.prepare("insert into t(a) values (?)")
    assert insert.execute("x").lastrowid == 1
    assert insert.execute(["y"]).lastrowid == 2
    assert insert.executemany([["z"], ["u"]]).rowcount == 2
    find = conn.prepare("select id, a from t where id >= :from order by id")
    assert find.parameters == ["from"]
    assert find.sql.startswith("select")
    assert find.fetchrow({"from": 2}) == (2, "y")
    assert [tuple(row) for row in find.fetch({"from": 3})] == [(3, "z"), (4, "u")]
    assert find.fetchval({"from": 1}, column=1) == "x"
    assert [row["a"] for row in find.cursor({"from": 1})] == ["x", "y", "z", "u"]
    find.close()
    find.close()
    with pytest.raises(dqlite.ProgrammingError, match="one statement"):
        conn.prepare("select 1; select 2")


def test_fetchmany_returns_all_rows(conn):
    conn.execute("create table t(id integer primary key, a)")
    sets = [["x"], ["y"]]
    rows = conn.fetchmany("insert into t(a) values (?) returning id, a", sets)
    assert [tuple(row) for row in rows] == [(1, "x"), (2, "y")]
    assert rows[0]["a"] == "x"
    assert conn.fetchmany("update t set a = ?", sets) == []


def test_row_factory_of_prepared_statement(conn):
    assert conn.with_row_factory(dqlite.rows.dict_row) is conn
    assert conn.execute("select 1 as n").fetchone() == {"n": 1}
    cursor = conn.cursor().with_row_factory(dqlite.rows.scalar_row)
    assert cursor.execute("select 7, 8").fetchall() == [7]
    assert conn.execute("select 2 as n").fetchone() == {"n": 2}
