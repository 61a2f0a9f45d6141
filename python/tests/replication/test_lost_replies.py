"""A write whose reply is lost in a failover returns that reply, is sent again, or is refused.

The relay loses a request or its reply, and another node leads before the client notices.
"""

import asyncio
import os
import signal

import pytest
import trio as trio_library

import dqlite
import dqlite.aio
import dqlite.dbapi
import dqliteclient
import dqlitedbapi
from dqlite.testing import free_addresses

pytestmark = pytest.mark.cluster

INSERT = "INSERT INTO t (x) VALUES ('marked')"
either_way = pytest.mark.parametrize("arrives", [True, False], ids=["committed", "absent"])


@pytest.fixture
def stored(trio, database):
    """Creates a table whose last id is 6, and returns a function that lists the later rows."""
    with dqlite.connect(trio.url(database)) as conn:
        conn.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, x)")
        conn.execute("INSERT INTO t VALUES (6, 'old')")
        yield lambda: [row["x"] for row in conn.fetch("SELECT x FROM t WHERE id > 6")]


@pytest.fixture
def relay(failing_relay, stored):
    return failing_relay


@pytest.fixture
def url(relay, database):
    return relay.url(database)


@either_way
def test_write_takes_effect_once_and_has_its_numbers(relay, conn, stored, arrives):
    relay.lose(b"marked", arrives=arrives)
    cursor = conn.execute(INSERT)

    assert (cursor.lastrowid, cursor.rowcount, conn.session_number) == (7, 1, 2)
    assert tuple(conn.fetchrow("SELECT last_insert_rowid(), changes()")) == (7, 1)
    assert stored() == ["marked"]


def test_exception_of_init_does_not_hide_an_unknown_outcome(relay, url, stored):
    failures = [OSError("the settings cannot be read"), None]

    def init(_new):
        if failure := failures.pop():
            raise failure

    with dqlite.ConnectionPool(url, max_size=1, init=init) as pool:
        relay.lose(b"marked", arrives=True)
        with pytest.raises(dqlite.OutcomeUnknownError) as caught:
            pool.execute(INSERT)

    assert isinstance(caught.value.__cause__, OSError)
    assert stored() == ["marked"]


@either_way
def test_returning_gives_its_rows(relay, conn, stored, arrives):
    relay.lose(b"marked", arrives=arrives)
    cursor = conn.execute(f"{INSERT} RETURNING id, x")

    assert [tuple(row) for row in cursor] == [(7, "marked")]
    assert cursor.lastrowid == 7
    assert stored() == ["marked"]


@either_way
def test_batch_gives_all_results(relay, conn, stored, arrives):
    relay.lose(b"marked", arrives=arrives)
    insert, count = conn.execute_batch([INSERT, "SELECT count(*) FROM t"])

    assert (insert.lastrowid, count.rows[0][0]) == (7, 2)
    assert stored() == ["marked"]


@pytest.mark.parametrize(
    ("lost", "arrives"), [(b"COMMIT", True), (b"COMMIT", False), (b"second", True)]
)
def test_executemany_of_a_list_takes_effect_once(relay, conn, stored, lost, arrives):
    relay.lose(lost, arrives=arrives)
    assert conn.executemany("INSERT INTO t (x) VALUES (?)", [["first"], ["second"]]).rowcount == 2
    assert stored() == ["first", "second"]


def test_executemany_of_an_iterator_is_refused(relay, conn, stored):
    relay.lose(b"COMMIT", arrives=False)
    with pytest.raises(dqlite.ConnectionFailedError) as caught:
        conn.executemany("INSERT INTO t (x) VALUES (?)", iter([["first"], ["second"]]))

    assert (caught.value.outcome, caught.value.retry) == ("refused", "transaction")
    assert stored() == []


def test_write_that_has_failed_after_some_rows_raises_its_own_error(relay, conn, stored):
    relay.lose(b"marked", arrives=True)
    with pytest.raises(dqlite.IntegrityError):
        conn.execute("INSERT OR FAIL INTO t VALUES (7, 'marked'), (6, 'duplicate')")
    assert stored() == ["marked"]


def test_commit_that_has_taken_effect_succeeds(relay, conn, stored):
    relay.lose(b"COMMIT", arrives=True)
    with conn.transaction():
        conn.execute(INSERT)

    assert not conn.in_transaction
    assert stored() == ["marked"]


def test_absent_commit_is_refused_and_cannot_be_repeated(relay, url, stored):
    conn = dqlite.dbapi.connect(url)
    conn.execute(INSERT)
    relay.lose(b"COMMIT", arrives=False)
    with pytest.raises(dqlite.ConnectionFailedError, match="nothing was committed") as caught:
        conn.commit()

    assert not isinstance(caught.value, dqlite.OutcomeUnknownError)
    assert caught.value.__context__.outcome == "refused"
    assert (caught.value.outcome, caught.value.retry) == ("refused", "transaction")
    with pytest.raises(dqlite.OperationalError, match="cannot be repeated"):
        conn.commit()
    conn.close()
    assert stored() == []


@either_way
def test_run_transaction_needs_no_token(relay, conn, stored, arrives):
    runs = []
    relay.lose(b"COMMIT", arrives=arrives)
    conn.run_transaction(lambda conn: runs.append(conn.execute(INSERT)))

    assert len(runs) == (1 if arrives else 2)
    assert stored() == ["marked"]


def test_reply_above_one_kibibyte_is_reported_as_committed(relay, conn, stored):
    relay.lose(b"marked", arrives=True)
    with pytest.raises(dqlite.ConnectionLostError) as caught:
        conn.execute(f"{INSERT} RETURNING zeroblob(2000)")

    assert "the write has committed" in str(caught.value)
    assert "may have run" not in str(caught.value)
    assert (caught.value.outcome, caught.value.retry) == ("unknown", "no")
    assert stored() == ["marked"]
    with pytest.raises(dqlite.OperationalError, match="last_insert_rowid"):
        conn.fetchval("SELECT last_insert_rowid()")


def test_absent_write_that_has_called_a_function_is_refused(relay, conn, stored):
    calls = []
    conn.create_function("note", 0, lambda: calls.append(1) or "marked")
    relay.lose(b"marked", arrives=False)
    with pytest.raises(dqlite.OperationalError) as caught:
        conn.execute("INSERT INTO t (x) VALUES (note())")

    assert (caught.value.outcome, caught.value.retry) == ("refused", "no")
    assert (calls, stored()) == ([1], [])


@either_way
def test_write_stays_unknown_while_its_leader_stays(relay, conn, stored, arrives):
    relay.before_loss = lambda: None
    relay.lose(b"marked", arrives=arrives)
    with pytest.raises(dqlite.ConnectionLostError) as caught:
        conn.execute(INSERT)

    assert (caught.value.outcome, caught.value.retry) == ("unknown", "no")
    assert stored() == ["marked"] * arrives


def test_write_stays_unknown_without_reconnect(relay, url, stored):
    with dqlite.connect(url, reconnect=False) as conn:
        relay.lose(b"marked", arrives=True)
        with pytest.raises(dqlite.ConnectionLostError):
            conn.execute(INSERT)
    assert stored() == ["marked"]


def test_failure_of_on_connect_does_not_hide_the_doubt(relay, conn):
    conn.on_connect = lambda new: new.execute("SELECT * FROM missing")
    relay.lose(b"marked", arrives=True)
    with pytest.raises(dqlite.ConnectionLostError) as caught:
        conn.execute(INSERT)
    assert caught.value.outcome == "unknown"


def test_reply_comes_before_the_loss_of_temporary_tables(relay, conn):
    conn.execute("CREATE TEMP TABLE scratch (x)")
    relay.lose(b"marked", arrives=True)
    assert conn.execute(INSERT).lastrowid == 7

    with pytest.raises(dqlite.ConnectionFailedError, match="scratch"):
        conn.execute("SELECT 1")
    assert conn.fetchval("SELECT last_insert_rowid()") == 7


@either_way
@pytest.mark.parametrize("library", ["asyncio", "trio"])
def test_fast_path_of_tasks_gives_rows_and_row_id(relay, url, stored, arrives, library):
    async def write():
        async with dqlite.aio.connect(url) as conn:
            relay.lose(b"marked", arrives=arrives)
            cursor = await conn.execute(f"{INSERT} RETURNING x")
            return cursor.lastrowid, [row["x"] for row in await cursor.fetchall()]

    result = asyncio.run(write()) if library == "asyncio" else trio_library.run(write)
    assert result == (7, ["marked"])
    assert stored() == ["marked"]


@either_way
async def test_pool_of_tasks_needs_no_token(relay, url, stored, arrives):
    async with dqlite.create_pool(url, min_size=1, max_size=1) as pool:
        relay.lose(b"COMMIT", arrives=arrives)
        await pool.run_transaction(lambda conn: conn.execute(INSERT))
    assert stored() == ["marked"]


async def test_statements_that_wait_behind_the_lost_one_keep_their_order(relay, url, stored):
    async with dqlite.aio.connect(url) as conn:
        relay.lose(b"marked", arrives=False)
        insert = "INSERT INTO t (x) VALUES (?)"
        await asyncio.gather(*(conn.execute(insert, x) for x in ("first", "marked", "last")))
    assert stored() == ["first", "marked", "last"]


def test_published_dbapi_follows_a_handover(trio, database, stored):
    conn = dqlitedbapi.connect(trio.leader().address, database=database)
    conn.execute(INSERT)
    trio.flip_leader()
    conn.execute(INSERT)
    conn.close()
    assert stored() == ["marked", "marked"]


async def test_published_client_follows_a_handover(trio, database, stored):
    async with dqliteclient.DqliteConnection(trio.leader().address, database=database) as conn:
        await conn.execute(INSERT)
        await asyncio.to_thread(trio.flip_leader)
        assert await conn.execute(INSERT) == (8, 1)
    assert stored() == ["marked", "marked"]


class TestOneNode:
    """A cluster of one node keeps its term when it restarts."""

    @pytest.fixture
    def node(self, tmp_path):
        with dqlite.Node(free_addresses(1)[0], tmp_path / "node", restart="never") as node:
            yield node

    @pytest.fixture
    def relay(self, node, relay_of, tmp_path):
        relay = relay_of(tmp_path / "relay", node.address)
        relay.before_loss = lambda: self.restart(node)
        yield relay
        relay.close()

    @staticmethod
    def restart(node):
        os.kill(node.pid, signal.SIGKILL)
        node.stop()
        node.start()

    @either_way
    def test_write_survives_a_kill(self, relay, conn, arrives):
        conn.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, x)")
        relay.lose(b"marked", arrives=arrives)

        assert conn.execute(INSERT).lastrowid == 1
        assert conn.fetchval("SELECT count(*) FROM t") == 1

    def test_idle_connection_goes_on_after_a_restart(self, node):
        with dqlite.connect(node.address) as conn:
            conn.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, x)")
            conn.execute(INSERT)
            self.restart(node)
            assert conn.fetchval("INSERT INTO t (x) VALUES (last_insert_rowid()) RETURNING x") == 1

    def test_write_without_a_next_leader_raises_its_first_error(self, node, relay, url):
        with dqlite.connect(url, connect_timeout=1) as conn:
            conn.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, x)")
            relay.before_loss = node.stop
            relay.lose(b"marked", arrives=True)
            with pytest.raises(dqlite.ConnectionLostError) as caught:
                conn.execute(INSERT)
        assert caught.value.outcome == "unknown"


@pytest.mark.parametrize("is_many", [False, True], ids=["execute", "executemany"])
def test_absent_write_does_not_run_on_the_emptied_table_of_on_connect(relay, url, is_many):
    delete = "DELETE FROM t WHERE id > ? AND id NOT IN kept"

    def set_up(new):
        new.execute("CREATE TEMP TABLE kept (id)")

    with dqlite.connect(url, on_connect=set_up) as conn:
        conn.execute("INSERT INTO kept VALUES (6)")
        relay.lose(b"DELETE", arrives=False)
        with pytest.raises(dqlite.OperationalError):
            conn.executemany(delete, [[0]]) if is_many else conn.execute(delete, [0])

        # That error has only said that nothing was committed, so the program may try again.
        with pytest.raises(dqlite.ConnectionFailedError, match="rows written"):
            conn.execute(delete, [0])
        assert conn.fetchval("SELECT count(*) FROM t") == 1


async def test_rollback_ends_a_transaction_whose_session_ends_while_it_waits(
    trio, database, stored
):
    async with dqlite.aio.connect(trio.url(database), consistency="leader") as conn:
        await conn.execute("BEGIN")
        leader = trio.wait_for_leader()
        trio.pause(leader)
        try:
            query = asyncio.ensure_future(conn.fetchval("SELECT count(*) FROM t"))
            await asyncio.sleep(0)
            query.cancel()
            await asyncio.wait([query])
            await conn.execute("ROLLBACK")
        finally:
            trio.resume(leader)

        assert not conn.in_transaction
        await conn.execute(INSERT)
    assert stored() == ["marked"]


def test_first_write_of_a_loan_is_not_repeated_without_its_temporary_rows(relay, url, stored):
    def init(conn):
        conn.execute("CREATE TEMP TABLE keep (id)")

    with dqlite.ConnectionPool(url, max_size=1, init=init) as pool:
        pool.execute(INSERT)
        pool.execute("INSERT INTO keep SELECT id FROM t")
        relay.lose(b"NOT IN", arrives=False)
        with pytest.raises(dqlite.OperationalError) as caught:
            pool.execute("DELETE FROM t WHERE id NOT IN (SELECT id FROM keep)")

    assert (caught.value.outcome, caught.value.retry) == ("refused", "no")
    assert stored() == ["marked"]


def test_on_connect_is_not_repeated_for_the_loss_of_another_connection(trio, database):
    calls = []

    def on_connect(_conn):
        calls.append(1)
        text = "another connection was lost"
        raise dqlite.ConnectionFailedError(text, stage="lost")

    with pytest.raises(dqlite.ConnectionFailedError, match="another connection"):
        dqlite.connect(trio.url(database), on_connect=on_connect)
    assert calls == [1]
