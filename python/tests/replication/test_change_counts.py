"""``changes()`` and ``total_changes()`` after writes that shared a commit with others."""

from __future__ import annotations

import pytest


@pytest.mark.parametrize("begin", ["begin", "begin immediate", "savepoint s", "select 1"])
def test_counts_are_read_in_any_transaction(server, conn, begin):
    pid = server.pid
    conn.execute("create table t(x)")
    conn.execute_batch(["insert into t values (1)", "insert into t values (2), (3)"])
    conn.execute(begin)
    assert tuple(conn.fetchrow("select changes(), total_changes()")) == (2, 3)
    assert conn.fetch("select name from temp.sqlite_schema") == []
    conn.rollback()
    assert server.pid == pid


def test_counts_follow_each_write(conn):
    conn.execute("create table t(x)")
    counts = conn.prepare("select changes(), total_changes()")
    for rows, total in (1, 1), (2, 3), (3, 6), (1, 7):
        conn.execute_batch(["insert into t values " + ", ".join(["(1)"] * rows)])
        assert tuple(counts.fetchrow()) == (rows, total)


def test_trigger_sees_its_own_changes(conn):
    conn.executescript("""
        create table t(x); create table log(n); create table other(x);
        create trigger logs after insert on other begin
            insert into log values (changes());
            insert into log values (changes());
        end""")
    conn.execute_batch(["insert into t values (1), (2), (3)"])
    conn.execute("insert into other values (1)")
    assert [n for (n,) in conn.fetch("select n from log")] == [3, 1]
