"""Leases, with frozen holders, lost replies and a killed leader."""

from __future__ import annotations

import asyncio
import os
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress

import pytest

import dqlite
import dqlite.aio
from dqlite.aio._discovery.dial_bridge import DialBridgeThread
from dqlite.testing import free_addresses

HOUR = 3600
TTL = 0.4
RENEWALS = "SELECT renewals FROM _dqlite_leases"

HOLDER = """
import os, signal, sys, dqlite
url, pause = sys.argv[1:]
with dqlite.connect(url) as conn, conn.lease("scheduler", ttl=0.4) as lease:
    try:
        if pause == "before":
            print(lease.token, flush=True)
            os.kill(os.getpid(), signal.SIGSTOP)
        with lease.transaction():
            conn.execute("INSERT INTO log VALUES ('frozen')")
            if pause == "inside":
                print(lease.token, flush=True)
                os.kill(os.getpid(), signal.SIGSTOP)
    except dqlite.LeaseLostError:
        print("lost")
"""

FORKING_HOLDER = """
import os, sys, dqlite
with dqlite.connect(sys.argv[1]) as conn, conn.lease("a", ttl=3600) as lease:
    if os.fork() == 0:
        print("child", lease.is_held)
        sys.exit()
    os.wait()
    with lease.transaction():
        print("parent", lease.is_held)
"""

BUSY_HOLDER = """
import ctypes, os, sys, dqlite
pool = dqlite.ConnectionPool(sys.argv[1])
with pool.lease("parent", ttl=0.4):
    if os.fork() == 0:
        with pool.lease("child", ttl=0.4), pool.queue("q", ttl=0.4).get():
            ctypes.PyDLL(None).getchar()  # keeps the GIL
        sys.exit()
    ctypes.PyDLL(None).getchar()
    assert os.wait()[1] == 0
"""


def test_tokens_rise_and_release_wakes_the_waiter(conn, url):
    def wait() -> int:
        with dqlite.ConnectionPool(url) as pool, pool.lease("a", ttl=HOUR) as second:
            with second.transaction() as borrowed:
                borrowed.execute("CREATE TABLE t (n)")
            return second.token

    with ThreadPoolExecutor() as threads:
        with conn.lease("a", ttl=HOUR) as first, conn.lease("b") as other:
            assert (first.token, other.token, first.is_held) == (1, 1, True)
            waiter = threads.submit(wait)
            with pytest.raises(TimeoutError, match="another holder"), conn.lease("a", timeout=0.1):
                pass
            assert not waiter.done()
        assert waiter.result() == 2
    assert not first.is_held
    with pytest.raises(dqlite.LeaseLostError), first.transaction():
        pytest.fail("a released lease has begun a transaction")


@pytest.mark.parametrize("pause", ["before", "inside"])
def test_frozen_holder_cannot_commit(tmp_path, pause):
    (address,) = free_addresses(1)
    with dqlite.Node(address, tmp_path, idle_in_transaction_timeout=0) as node:
        node.wait_ready(30)
        url = f"dqlite://{address}/app"
        with dqlite.connect(url) as conn:
            conn.execute("CREATE TABLE log (who)")
            command = [sys.executable, "-c", HOLDER, url, pause]
            with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as holder:
                try:
                    assert holder.stdout.readline() == "1\n"
                    os.waitpid(holder.pid, os.WUNTRACED)
                    with conn.lease("scheduler", ttl=HOUR) as lease:
                        assert lease.token == 2
                        holder.send_signal(signal.SIGCONT)
                        assert holder.communicate()[0] == "lost\n"
                        with lease.transaction():  # the former holder has not released it
                            conn.execute("INSERT INTO log VALUES ('successor')")
                finally:
                    holder.kill()
            assert [row[0] for row in conn.fetch("SELECT who FROM log")] == ["successor"]


def test_forked_child_leaves_the_lease_to_its_parent(url):
    printed = subprocess.check_output([sys.executable, "-c", FORKING_HOLDER, url], text=True)
    assert printed == "child False\nparent True\n"


def test_renewals_need_no_gil_also_with_tls_and_after_a_fork(tmp_path, until):
    secret = tmp_path / "secret"
    secret.write_bytes(subprocess.check_output([dqlite.node.EXECUTABLE, "secret", "new"]))
    secret.chmod(0o600)
    with dqlite.Node(*free_addresses(1), tmp_path / "n", secret_file=secret) as node:
        node.wait_ready(30)
        with dqlite.connect(node.url) as conn:
            conn.queue("q").put("x")
            command = [sys.executable, "-c", BUSY_HOLDER, node.url]
            with subprocess.Popen(command, stdin=subprocess.PIPE) as holder:
                until(lambda: conn.fetchval("SELECT due_at > started_at + 600 FROM _dqlite_jobs"))
                until(lambda: len(conn.fetch(f"{RENEWALS} WHERE renewals >= 4")) == 2)
    assert holder.returncode == 0


def test_renewals_use_the_custom_stream(conn, database, until):
    streams = []

    async def dial(address):
        streams.append(address)
        return await asyncio.open_connection(*address.split(":"))

    with (
        closing(DialBridgeThread(dial, 30, [conn.address])) as bridge,
        dqlite.connect(bridge, database=database) as other,
    ):
        with other.lease("a", ttl=HOUR):  # opens the connection that waits
            before = len(streams)
        with other.lease("a", ttl=TTL):
            until(lambda: conn.fetchval(RENEWALS))
    assert len(streams) > before


def test_transaction_raises_the_caught_error_that_has_ended_it(conn):
    conn.execute("CREATE TABLE t (v UNIQUE ON CONFLICT ROLLBACK)")
    with (
        conn.lease("a", ttl=HOUR) as lease,
        pytest.raises(dqlite.IntegrityError, match="this earlier error"),
        lease.transaction(),
        pytest.raises(dqlite.IntegrityError),
    ):
        conn.execute("INSERT INTO t VALUES (1), (1)")


def test_transaction_longer_than_the_ttl_keeps_the_lease(conn, relay, database, until):
    with dqlite.connect(relay, database=database) as other, ThreadPoolExecutor() as threads:

        def wait() -> None:
            with other.lease("a", ttl=HOUR):
                pass

        with conn.lease("a", ttl=3) as lease:
            with lease.transaction():
                waiter = threads.submit(wait)
                until(lambda: b"WHERE 0" in relay.heard)  # it is queuing for the write lock
                time.sleep(1)  # the rest of the ttl
            with lease.transaction():
                assert not waiter.done()
        waiter.result()


def test_take_whose_reply_is_lost_gives_one_token(conn, relay, database):
    with conn.lease("a"):
        pass
    relay.swallows_after = b"REPLACE INTO _dqlite_lease_holders"
    with dqlite.connect(relay, database=database) as other, other.lease("a", ttl=HOUR) as lease:
        assert (lease.token, relay.swallows_after) == (2, None)


def test_servers_that_cannot_wait_are_polled(conn, relay, database, until):
    relay.hides_capabilities = True
    with dqlite.connect(relay, database=database) as other, ThreadPoolExecutor() as threads:
        with conn.lease("a", ttl=HOUR):
            waiter = threads.submit(other.lease("a").__enter__)
            until(lambda: b"_dqlite_leases" in relay.heard)
        assert waiter.result().token == 2


@pytest.mark.cluster
def test_failover_does_not_take_the_lease_away(own_trio, until):
    url = own_trio.url("app")
    with dqlite.connect(url) as conn, dqlite.connect(url) as other, ThreadPoolExecutor() as threads:
        with conn.lease("a", ttl=8) as lease:
            waiter = threads.submit(other.lease("a").__enter__)
            own_trio.kill_leader()
            before = until(lambda: conn.fetchrow(RENEWALS))[0]
            until(lambda: conn.fetchval(RENEWALS) > before)
            with lease.transaction():
                assert not waiter.done()
        assert waiter.result().token == 2


async def test_lease_of_a_task_is_renewed_and_cancelled_waiter_leaves_nothing(url):
    async def hold(pool, name):
        async with pool.lease(name, ttl=HOUR) as lease, lease.transaction():
            return lease.token

    async with dqlite.aio.connect(url) as conn, dqlite.create_pool(url) as pool:
        async with conn.lease("short", ttl=TTL):
            async for rows in conn.watch(RENEWALS):
                if rows[0][0] >= 2:
                    break
        async with conn.lease("a", ttl=HOUR):
            with pytest.raises(asyncio.TimeoutError):
                await asyncio.wait_for(hold(pool, "a"), 0.1)
        assert sorted(await asyncio.gather(*(hold(pool, "a") for _ in range(3)))) == [2, 3, 4]


def test_wrong_use_is_refused(conn):
    for name, ttl in [("", 1), ("x" * 1025, 1), ("a", 0.01), ("a", float("nan")), ("a", 1e9)]:
        with pytest.raises(dqlite.ProgrammingError):
            conn.lease(name, ttl=ttl)
    with conn.transaction(), pytest.raises(dqlite.ProgrammingError, match="inside a transaction"):
        conn.lease("a").__enter__()


def test_short_calls_take_over_from_a_dead_holder(conn, url, until):
    def take() -> int | None:
        with suppress(dqlite.StatementTimeoutError), conn.lease("a", timeout=0) as lease:
            return lease.token
        return None

    with dqlite.connect(url) as holder:
        holder.lease("a", ttl=2).__enter__()
        assert take() is None
    assert until(take) == 2


def test_timeout_also_ends_the_wait_for_the_write_lock(conn, url):
    with conn.lease("a"):
        pass
    with dqlite.connect(url, busy_timeout=HOUR, timeout=HOUR) as other, conn.transaction():
        with pytest.raises(dqlite.StatementTimeoutError, match="write lock"):
            other.lease("a", ttl=HOUR, timeout=0.1).__enter__()
        assert other.lease("a").holder() is None


def test_others_read_and_watch_the_value_of_the_holder(conn, url):
    with dqlite.connect(url) as other, other.lease("leader").watch() as watch:
        assert watch.next() == []
        with conn.lease("leader", ttl=HOUR) as lease:
            lease.publish({"address": "h1"})
            (holder,) = watch.next()
            assert holder == other.lease("leader").holder()
            assert (holder.token, holder.value) == (1, {"address": "h1"})
        assert watch.next() == []
        with conn.lease("leader", ttl=HOUR):
            assert watch.next()[0].value is None
            with pytest.raises(dqlite.LeaseLostError):
                lease.publish("a former holder")


def test_holder_is_told_of_its_loss(conn):
    with conn.lease("a", ttl=HOUR) as kept, conn.lease("b", ttl=TTL) as lost:
        conn.execute("UPDATE _dqlite_leases SET holder = 1 WHERE name = 'b'")
        assert (lost.wait_until_lost(), kept.wait_until_lost(0.01)) == (True, False)
