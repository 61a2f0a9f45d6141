"""Outcomes of lost replies in transactions that savepoints began."""

from __future__ import annotations

import pytest

import dqlite


def test_lost_reply_to_the_outermost_release_is_an_unknown_commit(relay, conn):
    conn.execute("create table t(a)")
    with dqlite.connect(relay, database=conn.database) as cut:
        cut.execute("savepoint outer_one")
        cut.execute("insert into t values (1)")
        relay.swallows = True
        with pytest.raises(dqlite.AmbiguousCommitError) as caught:
            cut.execute("release outer_one")
    assert caught.value.outcome == dqlite.Outcome.UNKNOWN
    assert conn.fetchval("select count(*) from t") == 1


def test_lost_reply_to_an_inner_release_is_refused(relay, conn):
    conn.execute("create table t(a)")
    with dqlite.connect(relay, database=conn.database) as cut:
        cut.execute("savepoint outer_one")
        cut.execute("savepoint inner_one")
        cut.execute("insert into t values (1)")
        relay.swallows = True
        with pytest.raises(dqlite.Error) as caught:
            cut.execute("release inner_one")
    assert caught.value.outcome == dqlite.Outcome.REFUSED
    assert conn.fetchval("select count(*) from t") == 0
