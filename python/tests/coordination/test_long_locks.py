"""Leases and jobs survive transactions that hold the write lock for longer than their ttl."""

from __future__ import annotations

import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

import dqlite
from dqlite import _native

TTL = 0.4
RENEWAL_TIMEOUT = 1.0


@pytest.fixture
def waiting_writers(server, database):
    """Return how many sessions write without the write lock. A renewal has no `waits_for`."""

    def count():
        sessions = dqlite.Client(server.address).sessions()
        active = [it for it in sessions if it.database == database and it.state == "active"]
        return sum(it.statement.startswith("UPDATE") and not it.holds_lock for it in active)

    return count


@pytest.fixture
def two_migrations(conn, relay, waiting_writers, until):
    """Run a rival during the second of two transactions, between which the holder was warned."""

    def run(warning, rival):
        # The holder is between two tries while the lock is free for a moment.
        with conn.transaction():
            until(waiting_writers)
            relay.flows.clear()
            relay.cut()
            until(lambda: not waiting_writers())
            conn.execute(warning)

        with ThreadPoolExecutor() as threads:
            with conn.transaction():
                relay.flows.set()
                until(waiting_writers)
                result = threads.submit(rival)
                # The renewal times out, and the next one queues behind the rival.
                time.sleep(RENEWAL_TIMEOUT + 0.4)
            return result.result()

    return run


def test_warned_worker_keeps_its_job_in_a_second_migration(url, relay, database, two_migrations):
    with dqlite.connect(relay, database=database) as worker, dqlite.connect(url) as rival:
        queue = worker.queue("q", ttl=TTL)
        job_id = queue.put("x")
        job = queue.get()

        warning = "UPDATE _dqlite_jobs SET warned = 1, due_at = 0"
        assert two_migrations(warning, lambda: rival.queue("q").get(timeout=2)) is None

        job.complete()
        assert (queue.find(job_id).state, queue.find(job_id).attempt) == ("done", 1)


def test_warned_holder_keeps_its_lease_in_a_second_migration(url, relay, database, two_migrations):
    def take():
        with suppress(dqlite.StatementTimeoutError), rival.lease("l", timeout=3) as taken:
            return taken.token

    with (
        dqlite.connect(relay, database=database) as holder,
        dqlite.connect(url) as rival,
        holder.lease("l", ttl=2 * RENEWAL_TIMEOUT) as lease,
    ):
        warning = "UPDATE _dqlite_lease_holders SET warned_at = 0"
        assert two_migrations(warning, take) is None
        lease.publish("still here")


def test_job_waits_longer_for_the_lock_than_for_a_leader(conn, url, monkeypatch):
    monkeypatch.setattr(_native, "REPEAT_TIMEOUT", 0.1)
    with dqlite.connect(url, busy_timeout=0.05) as worker, dqlite.connect(url) as rival:
        queue = worker.queue("q", ttl=TTL)
        job_id = queue.put("x")
        job = queue.get()

        def work():
            with job.transaction():
                pass

        with ThreadPoolExecutor() as threads:
            with conn.transaction():
                working = threads.submit(work)
                stolen = threads.submit(rival.queue("q").get, timeout=3 * TTL)
                time.sleep(2 * TTL)
            working.result()
            assert stolen.result() is None

        assert (queue.find(job_id).state, queue.find(job_id).attempt) == ("done", 1)


def test_failed_block_does_not_wait_long_for_its_own_transaction(url, monkeypatch):
    monkeypatch.setattr(_native, "REPEAT_TIMEOUT", 0.1)

    def work():
        with queue.get():
            conn.execute("BEGIN IMMEDIATE")
            raise KeyError

    with dqlite.connect(url, busy_timeout=0.05) as conn:
        queue = conn.queue("q")
        queue.put("x")
        with pytest.raises(KeyError):
            work()
        assert conn.in_transaction
