"""An idempotency token counts as used only when its transaction is committed."""

from concurrent.futures import ThreadPoolExecutor
from threading import Event

import pytest

import dqlite
from dqlite.testing import Cluster


@pytest.mark.cluster
def test_token_of_a_commit_in_flight_proves_nothing(tmp_path):
    with (
        Cluster(tmp_path, network_latency_ms=100, restart="never") as cluster,
        dqlite.connect(cluster.url("app")) as first,
        dqlite.connect(cluster.url("app")) as second,
        ThreadPoolExecutor() as threads,
    ):
        second.run_transaction(lambda conn: conn.execute("CREATE TABLE t (x)"), token="table")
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
            second.run_transaction(pay, token="order", attempts=1, if_applied="paid before")
        assert isinstance(payment.exception(), dqlite.OperationalError)
