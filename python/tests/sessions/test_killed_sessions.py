"""Nothing repeats the work of a session that an administrator has ended."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest
import sqlalchemy as sa
from sqlalchemy import orm

import dqlite
import dqlite.aio
import dqlite.dbapi
import dqlite.sqlalchemy
from dqlite import wire

INSERT = "INSERT INTO t VALUES (1)"
ENDLESS = "WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x FROM c) SELECT {} FROM c"


@pytest.fixture
def kill(server, database, conn, until):
    """Ends the session of the application "victim", once it has this state."""
    conn.execute("CREATE TABLE t (x)")

    def find(state):
        with dqlite.Client(server.address) as client:
            own = [it for it in client.sessions() if it.database == database]
        return [it.id for it in own if it.application == "victim" and it.state == state]

    def end(state="idle in transaction"):
        (session,) = until(lambda: find(state))
        host, _, port = server.address.rpartition(":")
        with socket.create_connection((host, int(port)), 30) as operator:
            operator.sendall(wire.encode("HANDSHAKE", version=1))
            operator.sendall(wire.encode("END_SESSION", id=session, kill=1))
            assert operator.recv(4096)

    return end


@pytest.fixture
def victim(url):
    with dqlite.connect(url, name="victim") as connection:
        yield connection


def count(conn):
    return conn.fetchval("SELECT count(*) FROM t")


def swallow_errors(conn):
    for _ in range(2):
        with contextlib.suppress(dqlite.Error):
            conn.execute(INSERT)


NEXT_STEPS = {
    "commit": lambda _conn: None,
    "write": lambda conn: conn.execute(INSERT),
    "query": lambda conn: conn.fetch("SELECT * FROM t"),
    "many": lambda conn: conn.executemany("INSERT INTO t VALUES (?)", [[1], [2]]),
    "batch": lambda conn: conn.execute_batch([INSERT, INSERT]),
}


@pytest.mark.parametrize("mode", ["immediate", "deferred", "concurrent"])
@pytest.mark.parametrize("step", [*NEXT_STEPS.values(), swallow_errors], ids=[*NEXT_STEPS, "catch"])
def test_killed_transaction_runs_once(victim, conn, kill, mode, step):
    runs = []

    def work(transaction):
        runs.append(transaction.execute(INSERT))
        if len(runs) == 1:
            kill()
        step(transaction)

    with pytest.raises(dqlite.SessionKilledError) as caught:
        victim.run_transaction(work, mode=mode, token=dqlite.new_token())

    assert (len(runs), count(conn), caught.value.retryable) == (1, 0, False)
    victim.execute(INSERT)
    assert count(conn) == 1


@pytest.mark.parametrize("has_noticed", [False, True])
@pytest.mark.parametrize("step", NEXT_STEPS)
async def test_killed_transaction_of_a_task_runs_once(url, conn, kill, step, has_noticed):
    runs = []

    async def work(transaction):
        runs.append(await transaction.execute(INSERT))
        if len(runs) == 1:
            # A blocked event loop sends the next request before it reads the node's last message.
            await asyncio.to_thread(kill) if has_noticed else kill()
        if step != "commit":
            await NEXT_STEPS[step](transaction)

    async with dqlite.aio.create_pool(url, name="victim", min_size=1, max_size=1) as pool:
        with pytest.raises(dqlite.SessionKilledError):
            await pool.run_transaction(work)
        assert (len(runs), count(conn)) == (1, 0)
        await pool.execute(INSERT)


def test_killed_transaction_does_not_begin_again(victim, conn, kill):
    victim.execute("BEGIN")
    kill()
    with pytest.raises(dqlite.SessionKilledError):
        victim.execute(INSERT)

    victim.execute("ROLLBACK")
    assert count(victim) == count(conn) == 0


@pytest.mark.cluster
@pytest.mark.parametrize("step", ["commit", "write", "query"])
def test_transaction_killed_on_the_near_node_does_not_move(trio, database, step):
    near = next(node for node in trio.nodes if node.address != trio.leader().address)
    runs = []

    def work(transaction):
        runs.append(count(transaction))
        if len(runs) == 1:
            with trio.client() as client:
                own = [it for it in client.sessions() if it.database == database]
            (session,) = (it for it in own if it.state == "idle in transaction")
            assert session.node == near.address
            command = [sys.executable, "-m", "dqlite", "kill", session.node, str(session.id)]
            subprocess.run(command, check=True, capture_output=True)
        NEXT_STEPS[step](transaction)

    with dqlite.connect(trio.url(database)) as conn:
        conn.execute("CREATE TABLE t (x)")
    with near.connect(database, consistency="fresh") as victim:
        with pytest.raises(dqlite.SessionKilledError):
            victim.run_transaction(work, mode="deferred")
        assert (len(runs), count(victim)) == (1, 0)


def test_commit_of_pep_249_reports_the_kill(url, conn, kill):
    with contextlib.closing(dqlite.dbapi.connect(url, name="victim")) as victim:
        victim.execute(INSERT)
        kill()
        with pytest.raises(dqlite.SessionKilledError):
            victim.commit()

        victim.rollback()
        assert count(victim) == count(conn) == 0


@pytest.mark.parametrize("catches", [False, True])
def test_killed_transaction_of_sqlalchemy_runs_once(server, database, conn, kill, catches):
    runs = []

    def work(session):
        runs.append(session.execute(sa.text(INSERT)))
        if len(runs) == 1:
            kill()
        if catches:
            with contextlib.suppress(sa.exc.OperationalError):
                session.execute(sa.text(INSERT))

    engine = sa.create_engine(f"dqlite://{server.address}/{database}?name=victim")
    with pytest.raises(sa.exc.OperationalError) as caught:
        dqlite.sqlalchemy.run_transaction(orm.sessionmaker(engine), work)
    engine.dispose()

    assert isinstance(caught.value.orig, dqlite.SessionKilledError)
    assert (len(runs), count(conn)) == (1, 0)


@pytest.mark.parametrize("head", ["", "INSERT INTO t "])
def test_killed_statement_is_not_sent_again(victim, conn, kill, head):
    with ThreadPoolExecutor() as threads:
        statement = threads.submit(victim.execute, head + ENDLESS.format("count(*)"))
        kill("active")
        with pytest.raises(dqlite.SessionKilledError):
            statement.result()
    assert count(victim) == count(conn) == 0


def test_reader_that_has_paused_learns_of_the_kill_and_blocks_no_writer(victim, conn, kill):
    runs = []

    def work(transaction):
        runs.append(transaction.execute(INSERT))
        if len(runs) == 1:
            cursor = transaction.cursor()
            cursor.execute(ENDLESS.format("zeroblob(1e5)"))
            kill("active")
            conn.execute("INSERT INTO t VALUES (2)")
            cursor.fetchall()

    with pytest.raises(dqlite.SessionKilledError):
        victim.run_transaction(work)
    assert conn.fetchval("SELECT group_concat(x) FROM t") == "2"


def test_kill_outside_a_transaction_fails_no_borrower(url, conn, kill):
    with dqlite.ConnectionPool(url, name="victim", min_size=1, max_size=1) as pool:
        pool.execute(INSERT)
        kill("idle")
        pool.execute(INSERT)
    assert count(conn) == 2


@pytest.mark.parametrize("step", ["commit", "write", "wrapped"])
def test_killed_job_is_a_dead_letter(victim, conn, kill, step):
    def work(job):
        with job, job.transaction():
            victim.execute(INSERT)
            kill()
            try:
                NEXT_STEPS.get(step, NEXT_STEPS["write"])(victim)
            except dqlite.Error as error:
                if step == "wrapped":
                    raise LookupError from error
                raise

    queue = victim.queue("jobs", backoff=0)
    number = queue.put(1)
    with pytest.raises(LookupError if step == "wrapped" else dqlite.SessionKilledError):
        work(queue.get())

    record = queue.find(number)
    assert (record.state, record.attempt, count(conn)) == ("dead", 1, 0)
    assert queue.retry(number)
    assert queue.get().id == number


@pytest.mark.parametrize("has_group", [False, True])
async def test_worker_of_tasks_runs_a_killed_job_once(url, conn, kill, has_group):
    if has_group and sys.version_info < (3, 11):
        pytest.skip("needs TaskGroup")
    runs = []

    async def work_in_group(job):
        async with asyncio.TaskGroup() as group:
            group.create_task(work(job))

    async def work(job):
        async with job.transaction() as transaction:
            runs.append(await transaction.execute(INSERT))
            if len(runs) == 1:
                await asyncio.to_thread(kill)

    async with dqlite.aio.create_pool(url, name="victim") as pool:
        queue = pool.queue("jobs", backoff=0)
        number = await queue.put(1)
        await dqlite.aio.run_worker({queue: work_in_group if has_group else work}, burst=True)
        assert ((await queue.find(number)).state, len(runs), count(conn)) == ("dead", 1, 0)
