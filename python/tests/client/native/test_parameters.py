"""Parameters of the compiled core: which value each parameter takes."""

from __future__ import annotations

import pytest

import dqlite


def test_dollar_numbers_take_the_value_of_that_number(conn):
    conn.execute("create table account(owner, note)")
    conn.executemany("insert into account values ($2, $1)", [("old", "ada"), ("x", "new")])
    conn.execute("update account set note = $2 where owner = $1", ["ada", "new"])
    assert conn.fetch("select owner, note from account") == [("ada", "new"), ("new", "x")]
    assert conn.fetchrow("select $3, $1, $2, $3", 1, 2, 3) == (3, 1, 2, 3)
    assert conn.fetchrow("select $2, $1", {"1": "a", "2": "b"}) == ("b", "a")


def test_dollar_numbers_decide_how_many_values_are_needed(conn):
    with pytest.raises(dqlite.ProgrammingError, match="uses 2, and there is 1 supplied"):
        conn.fetchval("select $2", 1)
    assert conn.fetchval("select $2", 1, 2) == 2


def test_contradicting_parameter_numbers_are_refused(conn):
    with pytest.raises(dqlite.ProgrammingError, match="number all of them"):
        conn.fetchrow("select $2, ?", 1, 2)
