"""A token or a row counts as a duplicate only when its transaction is committed."""

from concurrent.futures import ThreadPoolExecutor
from operator import methodcaller
from threading import Event

import pytest

import dqlite
from dqlite.testing import Cluster


def repeat_token(conn):
    conn.run_transaction(print, token="order", attempts=1, if_applied="paid before")


def repeat_row(conn):
    conn.executemany("INSERT INTO t VALUES (?)", [[1], [2]])


@pytest.mark.cluster
@pytest.mark.parametrize("repeat", [repeat_token, repeat_row])
def test_commit_in_flight_is_no_duplicate(tmp_path, repeat):
    with (
        Cluster(tmp_path, network_latency_ms=100, restart="never") as cluster,
        dqlite.connect(cluster.url("app")) as first,
        dqlite.connect(cluster.url("app"), reconnect=False) as second,
        ThreadPoolExecutor() as threads,
    ):
        second.run_transaction(methodcaller("execute", "CREATE TABLE t (x UNIQUE)"), token="table")
        leader = cluster.leader()
        has_lock = Event()

        def pay(conn):
            conn.execute("INSERT INTO t VALUES (1)")
            for follower in set(cluster.nodes) - {leader}:
                cluster.kill(follower)
            has_lock.set()

        payment = threads.submit(first.run_transaction, pay, token="order", attempts=1)
        assert has_lock.wait(45)

        # The second call gets the write lock, and with it a state that no majority will store.
        with pytest.raises(dqlite.OperationalError):
            repeat(second)
        assert isinstance(payment.exception(), dqlite.OperationalError)
