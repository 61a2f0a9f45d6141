"""Job queues, with killed and frozen workers, lost replies and a killed leader."""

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
import sqlalchemy

import dqlite
import dqlite.aio
import dqlite.aio.dbapi
import dqlite.dbapi
import dqlitedbapi

HOUR = 3600

WORKER = """
import os, signal, sys, dqlite
with dqlite.connect(sys.argv[1]) as conn:
    job = conn.queue("q", ttl=0.4).get()
    print(job.attempt, flush=True)
    os.kill(os.getpid(), signal.SIGSTOP)
    try:
        with job.transaction():
            conn.execute("INSERT INTO log VALUES ('frozen')")
    except dqlite.LeaseLostError:
        print("lost")
"""

FORKING_WORKER = """
import os, sys, dqlite
url, owner, block, end = sys.argv[1:]
queue = getattr(dqlite, owner)(url).queue("q")
job = queue.get()
try:
    with job if block == "job" else job.transaction():
        if os.fork() == 0:
            exec(end)
        else:
            os.wait()
finally:
    job.release()
"""


def drain(queue) -> list:
    payloads = []
    while job := queue.get(timeout=0):
        with job:
            payloads.append(job.payload)
    return payloads


def logged(conn) -> list:
    return sorted(row[0] for row in conn.fetch("SELECT * FROM log"))


def test_put_takes_part_in_the_transaction(conn, url):
    queue = conn.queue("q")
    with dqlite.connect(url, busy_timeout=HOUR) as other:
        worker = other.queue("q")
        for _ in range(2):  # without the table, and with it
            with conn.transaction(force_rollback=True):
                queue.put("rolled back")
                assert worker.get(timeout=0.05) is None
            with conn.transaction():
                queue.put("committed")
            assert drain(worker) == ["committed"]
    implicit = dqlite.dbapi.connect(url)
    implicit.queue("q").put("rolled back")
    implicit.rollback()
    implicit.close()
    assert drain(queue) == []


@pytest.mark.parametrize("kind", ["own", "legacy", "manual", "sqlalchemy", "dqlitedbapi"])
def test_completion_as_first_write_takes_part_in_the_transaction(conn, url, database, kind):
    job_id = conn.queue("q").put("x")
    if kind == "sqlalchemy":
        engine = sqlalchemy.create_engine(f"sqlite+{url}", poolclass=sqlalchemy.NullPool)
        other = engine.raw_connection()
    elif kind == "dqlitedbapi":
        other = dqlitedbapi.connect(conn.address, database=database)
    else:
        other = dqlite.dbapi.connect(url, **({"autocommit": False} if kind == "manual" else {}))
    with closing(other):
        job = (other if kind == "own" else conn).queue("q").get()
        for end, state in (other.rollback, "running"), (other.commit, "done"):
            if kind == "dqlitedbapi":
                other.execute("BEGIN")
            job.complete(connection=other)
            end()
            assert conn.queue("q").find(job_id).state == state


async def test_completion_begins_an_implicit_transaction_of_asyncio(url):
    async with dqlite.aio.connect(url) as conn, dqlite.aio.dbapi.connect(url) as other:
        queue = conn.queue("q")
        await queue.put("x")
        job = await queue.get()
        for end, state in (other.rollback, "running"), (other.commit, "done"):
            await job.complete(connection=other)
            await end()
            assert (await queue.find(job.id)).state == state


def test_completion_is_lost_with_its_implicit_transaction(conn, relay, database):
    job_id = conn.queue("q").put("x")
    job = conn.queue("q").get()
    with closing(dqlite.connect(relay, database=database, autocommit=False)) as other:
        relay.swallows_after = b"result = ?4"
        with pytest.raises(dqlite.OperationalError):
            job.complete(connection=other)
    assert conn.queue("q").find(job_id).state == "running"


@pytest.mark.parametrize("autocommit", [False, dqlite.dbapi.LEGACY_TRANSACTION_CONTROL])
def test_plain_completion_joins_an_open_transaction_and_begins_none(conn, url, autocommit):
    job_id = conn.queue("q").put("x")
    with closing(dqlite.dbapi.connect(url, autocommit=autocommit)) as worker:
        job = worker.queue("q").get()
        worker.queue("other").put("begins a transaction")
        job.complete()
        worker.rollback()
        assert conn.queue("q").find(job_id).state == "running"
        job.complete()
    assert conn.queue("q").find(job_id).state == "done"


def test_end_of_a_block_begins_no_implicit_transaction(conn, url):
    job_id = conn.queue("q").put("x")
    with closing(dqlite.dbapi.connect(url)) as worker:
        assert drain(worker.queue("q")) == ["x"]
    assert conn.queue("q").find(job_id).state == "done"


@pytest.mark.parametrize(
    "case",
    [
        ("connect", "job", "sys.exit()"),
        ("connect", "transaction", "sys.exit()"),
        ("ConnectionPool", "job", "1 / 0"),
        ("ConnectionPool", "job", "pass"),
        ("ConnectionPool", "transaction", "pass"),
    ],
    ids="-".join,
)
def test_forked_child_leaves_the_job_to_its_parent(conn, url, case):
    job_id = conn.queue("q").put("x")
    subprocess.run([sys.executable, "-c", FORKING_WORKER, url, *case], check=True)
    assert conn.queue("q").find(job_id)[1:5] == ("done", "x", 0, 1)


def test_forked_child_can_run_the_block_of_a_job(url):
    with dqlite.ConnectionPool(url) as pool:
        queue = pool.queue("q")
        queue.put("x")
        job = queue.get()
        if (child := os.fork()) == 0:
            try:
                with job:
                    pass
            finally:
                os._exit(0)
        os.waitpid(child, 0)
        assert queue.find(job.id).state == "done"


def test_payloads_priorities_delays_and_keys(conn):
    queue = conn.queue("q")
    payloads = [{"to": ["é", 1.5, None]}, "12", b"\0\xff", None, True, 7]
    for payload in payloads:
        queue.put(payload)
    queue.put("later", priority=9, delay=HOUR)
    queue.put("last", priority=-1)
    assert queue.put("first", priority=5, key="k") is not None
    assert queue.put("duplicate", key="k") is None
    conn.queue("other").put("elsewhere", key="k")
    assert drain(queue) == ["first", *payloads, "last"]
    record = queue.find(queue.put("soon", key="k", delay=0.1))
    job = queue.get()
    assert job.payload == "soon"
    assert queue.find(job.id).started_at >= record.due_at > record.created_at


def test_failed_job_is_retried_and_then_a_dead_letter(conn):
    conn.execute("CREATE TABLE log (attempt)")
    queue = conn.queue("q", attempts=2, backoff=0.05)
    job_id = queue.put("x")
    queue.get().release()
    for attempt in (1, 2):
        job = queue.get()
        with suppress(ZeroDivisionError), job.transaction():
            conn.execute("INSERT INTO log VALUES (?)", job.attempt)
            raise ZeroDivisionError(attempt)
    (dead,) = queue.dead_letters()
    assert (dead.id, dead.attempt, dead.error) == (job_id, 2, "ZeroDivisionError: 2")
    assert (logged(conn), queue.get(timeout=0)) == ([], None)
    assert queue.retry(job_id)
    queue.get().reject("useless")
    assert queue.retry(job_id)
    queue.get().complete({"sent": 1})
    assert not queue.retry(job_id)
    assert (queue.find(job_id).state, queue.find(job_id).result) == ("done", {"sent": 1})


def test_history_is_bounded(conn):
    queue = conn.queue("q", history=3, max_dead=2)
    ids = [queue.put(number) for number in range(10)]
    for number in range(10):
        job = queue.get()
        job.complete() if number % 2 else job.reject("even")
    assert [number for number in range(10) if queue.find(ids[number])] == [5, 6, 7, 8, 9]


@pytest.mark.parametrize("end", ["reject", "cancel"])
def test_dead_letter_stays_until_it_is_deleted(conn, end):
    queue = conn.queue("q")
    first, second = queue.put("first"), queue.put("second")
    for _ in range(2):
        queue.get().reject("refused")

    # The second one stands for the last of 20,000 dead letters of an older version.
    conn.execute("UPDATE _dqlite_jobs SET history = 10000")
    conn.execute("UPDATE _dqlite_jobs SET position = 20000 WHERE id = ?", second)
    third = queue.put("third")
    queue.get().reject("refused") if end == "reject" else queue.cancel(third)

    assert [job.id for job in queue.dead_letters()] == [third, second, first]
    assert queue.delete(first)
    assert queue.find(first) is None


def test_schedule_fires_once_for_all_who_define_it(conn, url):
    with dqlite.connect(url) as other:
        queues = [conn.queue("q"), other.queue("q")]
        for queue in queues * 2:
            queue.schedule("tick", "t", every=0.1, offset=0.03)
            with queue.get() as job:
                assert job.payload == "t"
    assert conn.fetchval("SELECT count(*) FROM _dqlite_jobs WHERE state = 'done'") == 4
    times = [row[0] for row in conn.fetch("SELECT started_at FROM _dqlite_jobs WHERE attempt")]
    assert len({(millis - 30) // 100 for millis in times}) == 4
    assert conn.fetchval("SELECT due_at % 100 FROM _dqlite_jobs WHERE state = 'waiting'") == 30
    assert [queues[0].unschedule("tick") for _ in range(2)] == [True, False]
    assert queues[0].get(timeout=0.15) is None


@pytest.mark.parametrize("fate", [signal.SIGCONT, signal.SIGKILL])
def test_job_of_a_frozen_or_killed_worker_happens_once(conn, url, fate):
    conn.execute("CREATE TABLE log (who)")
    queue = conn.queue("q", backoff=0)
    queue.put("x")
    command = [sys.executable, "-c", WORKER, url]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as worker:
        try:
            assert worker.stdout.readline() == "1\n"
            os.waitpid(worker.pid, os.WUNTRACED)
            if fate == signal.SIGKILL:
                worker.kill()
            job = queue.get()
            assert job.attempt == 2
            worker.send_signal(fate)
            assert worker.communicate()[0] == ("lost\n" if fate == signal.SIGCONT else "")
        finally:
            worker.kill()
    with job.transaction():
        conn.execute("INSERT INTO log VALUES ('successor')")
    assert logged(conn) == ["successor"]


def test_claim_is_renewed_and_a_long_transaction_commits(conn, url, until):
    queue = conn.queue("q", ttl=0.2)
    job_id = queue.put("x")
    job = queue.get()
    claimed = queue.find(job_id).due_at
    until(lambda: queue.find(job_id).due_at > claimed)
    with dqlite.connect(url) as other, ThreadPoolExecutor() as threads:
        with job.transaction():
            rival = threads.submit(other.queue("q").get, timeout=0.6)
            time.sleep(0.5)
        assert rival.result() is None
    assert (queue.find(job_id).state, queue.find(job_id).attempt) == ("done", 1)


def test_locked_database_costs_no_attempt(tmp_path, addresses, until):
    (address,) = addresses(1)
    with dqlite.Node(address, tmp_path, busy_timeout_ms=0) as node:
        node.wait_ready(30)
        with node.connect("app") as writer, node.connect("app") as conn:
            job_id = conn.queue("q").put("x")
            job, statements = conn.queue("q", ttl=HOUR).get(), []
            conn.busy_timeout = 0
            conn.set_trace_callback(statements.append)

            def work() -> None:
                with job.transaction():
                    pass

            with ThreadPoolExecutor() as threads:
                with writer.transaction():
                    worker = threads.submit(work)
                    until(lambda: len(statements) > 2 or worker.done())  # BEGIN and two tries
                    writer.execute("CREATE TABLE t (n)")
                worker.result()
            assert conn.queue("q").find(job_id)[1:5] == ("done", "x", 0, 1)


@pytest.mark.parametrize("request_text", [b"RETURNING id, attempt", b"COMMIT", b"result = ?4"])
def test_lost_reply_neither_loses_nor_repeats_a_job(conn, relay, database, request_text):
    conn.execute("CREATE TABLE log (attempt)")
    job_id = conn.queue("q").put("x")
    with dqlite.connect(relay, database=database) as worker:
        relay.swallows_after = request_text
        job = worker.queue("q", ttl=HOUR).get()
        if request_text == b"result = ?4":
            job.complete()
        else:
            with job.transaction():
                worker.execute("INSERT INTO log VALUES (?)", job.attempt)
            assert logged(conn) == [1]
    assert relay.swallows_after is None
    assert conn.queue("q").find(job_id)[1:5] == ("done", "x", 0, 1)


def test_lost_commit_fails_the_attempt(conn, relay, database):
    job_id = conn.queue("q").put("x")
    with dqlite.connect(relay, database=database) as worker:
        job = worker.queue("q", ttl=HOUR).get()
        relay.poison_once = b"COMMIT"
        with pytest.raises(dqlite.OperationalError) as raised, job.transaction():
            pass
    assert raised.value.outcome == "refused"
    assert conn.queue("q").find(job_id).state == "waiting"


def test_waiting_worker_gets_the_first_job_of_a_database(conn, relay, database, until):
    with dqlite.connect(relay, database=database) as worker, ThreadPoolExecutor() as threads:
        waiter = threads.submit(worker.queue("q").get, timeout=HOUR)
        until(lambda: b"_dqlite_jobs" in relay.heard)
        conn.queue("q").put("x")
        assert waiter.result().payload == "x"


def test_idle_worker_does_not_poll(conn, relay, database):
    conn.queue("q").put("later", delay=HOUR)
    with dqlite.connect(relay, database=database) as worker:
        queue = worker.queue("q")
        assert queue.get(timeout=0) is None
        before = len(relay.heard)
        assert queue.get(timeout=1) is None
        assert len(dqlite.wire.decode(bytes(relay.heard[before:]), "requests")) <= 8


@pytest.mark.long
@pytest.mark.cluster
def test_each_job_happens_once_across_a_failover(own_trio, until):
    url, count = own_trio.url("app"), 60
    with dqlite.ConnectionPool(url) as pool:
        pool.execute("CREATE TABLE log (number)")
        with pool.transaction() as conn:
            for number in range(count):
                conn.queue("q").put(number)
        queue = pool.queue("q", backoff=0, attempts=100)

        def work() -> None:
            while until(lambda: pool.fetchrow("SELECT count(*) FROM log"))[0] < count:
                if job := queue.get(timeout=0.2):
                    if (job.payload, job.attempt) == (count // 2, 1):
                        own_trio.kill_leader()
                    with suppress(dqlite.OperationalError), job.transaction() as conn:
                        conn.execute("INSERT INTO log VALUES (?)", job.payload)

        with ThreadPoolExecutor() as threads:
            for worker in [threads.submit(work) for _ in range(4)]:
                worker.result()
        assert logged(pool) == list(range(count))


async def test_waiting_tasks_share_the_connection_of_the_producer(url):
    async def work(queue):
        job = await queue.get()
        async with job.transaction() as borrowed:
            await borrowed.execute("INSERT INTO log VALUES (?)", job.payload)

    async with dqlite.aio.connect(url) as conn, dqlite.create_pool(url, max_size=1) as pool:
        await conn.execute("CREATE TABLE log (number)")
        with pytest.raises(asyncio.TimeoutError):
            await asyncio.wait_for(conn.queue("q").get(), 0.05)
        workers = asyncio.gather(*(work(owner.queue("q")) for owner in (conn, pool) * 3))
        for number in range(6):
            await (conn, pool)[number % 2].queue("q").put(number)
        await workers
        assert sorted(row[0] for row in await conn.fetch("SELECT * FROM log")) == list(range(6))


def test_close_ends_a_wait_and_leaves_nothing(url, resources, until):
    before = resources()
    with ThreadPoolExecutor() as threads:
        with dqlite.connect(url) as conn:
            queue = conn.queue("q", ttl=HOUR)
            queue.put("x")
            job = queue.get()
            waiter = threads.submit(queue.get)
        assert isinstance(waiter.exception(), dqlite.ClosedError)
    until(lambda: resources() <= before)
    assert job.attempt == 1


def test_wrong_use_is_refused(conn):
    queue = conn.queue("q")
    for payload in (b"x" * (1 << 20) + b"x", object(), float("nan")):
        with pytest.raises(dqlite.DataError):
            queue.put(payload)
    for wrong in (
        lambda: conn.queue(""),
        lambda: conn.queue("q", attempts=0),
        lambda: conn.queue("q", history=-1),
        lambda: queue.put(1, delay=float("nan")),
        lambda: queue.put(1, priority="high"),
        lambda: queue.schedule("s", every=0),
    ):
        with pytest.raises(dqlite.ProgrammingError):
            wrong()
    with conn.transaction(), pytest.raises(dqlite.ProgrammingError, match="inside a transaction"):
        queue.get()
    job_id = queue.put("x")
    job = queue.get()
    assert queue.delete(job_id)
    with pytest.raises(dqlite.LeaseLostError):
        job.complete()
