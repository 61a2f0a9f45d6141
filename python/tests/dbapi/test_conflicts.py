"""Conflict clauses outside a transaction."""

from __future__ import annotations

import sqlite3
from contextlib import closing

import pytest

import dqlite
import dqlite.dbapi


@pytest.mark.parametrize("conflict", ["FAIL", "ABORT", "ROLLBACK"])
def test_conflict_outside_a_transaction_keeps_what_sqlite_keeps(url, conflict):
    def kept(conn):
        conn.execute("CREATE TABLE t (a UNIQUE)")
        with pytest.raises(sqlite3.IntegrityError):
            conn.execute(f"INSERT OR {conflict} INTO t VALUES (1), (2), (1), (3)")
        return conn.execute("SELECT a FROM t").fetchall()

    with closing(sqlite3.connect(":memory:", isolation_level=None)) as local:
        expected = kept(local)
    with closing(dqlite.dbapi.connect(url, isolation_level=None)) as conn:
        assert kept(conn) == expected
    with dqlite.connect(url) as other:
        assert other.fetchval("SELECT count(*) FROM t") == len(expected)
