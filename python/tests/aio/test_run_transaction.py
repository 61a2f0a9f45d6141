"""Transactions that run again until they have taken effect exactly once."""

from __future__ import annotations

import time

import pytest

import dqlite
import dqlite.aio
from dqlite._core.transaction_retry import UNSET, TransactionAttempts, new_token


def fault(outcome, retry, cls=dqlite.OperationalError):
    return cls("x", outcome=outcome, retry=retry)


def pause_after(retries, error):
    try:
        return retries.pause_after(error, error)
    except dqlite.Error:
        return None


@pytest.mark.parametrize(
    ("error", "without", "with_token"),
    [
        (fault("not_sent", "elsewhere"), True, True),
        (fault("not_sent", "no"), False, False),
        (fault("refused", "transaction"), True, True),
        (fault("refused", "no"), False, False),
        (fault("unknown", "no", dqlite.AmbiguousCommitError), False, True),
        (fault("unknown", "no", dqlite.ConnectionLostError), False, False),
        (dqlite.InterfaceError("x"), False, False),
    ],
)
def test_retries_only_safe_errors(error, without, with_token):
    for has_token, expected in ((False, without), (True, with_token)):
        retries = TransactionAttempts(8, 30, "t" if has_token else None, UNSET)
        assert (pause_after(retries, error) is not None) is expected


def test_attempts_and_time_are_limited():
    busy = fault("refused", "transaction")
    retries = TransactionAttempts(8, 3600, None, UNSET)
    pauses = [pause_after(retries, busy) for _ in range(8)]
    assert pauses[-1] is None
    assert all(0 <= pause <= 1 for pause in pauses[:-1])
    retries = TransactionAttempts(8, 0.001, None, UNSET)
    time.sleep(0.002)
    assert pause_after(retries, busy) is None
    with pytest.raises(dqlite.ProgrammingError, match="attempts"):
        TransactionAttempts(0, 30, None, UNSET)


async def test_tokens_older_than_a_week_are_removed(url):
    """One transaction in 256 removes them, so 6,000 miss that once in 10^10 runs."""
    stored = "select count(*) from _dqlite_tokens where token = cast(? as blob)"
    age = "update _dqlite_tokens set at = at - ? * 86400 where token = cast(? as blob)"

    async def nothing(_conn):
        pass

    async def on_threads(token):
        sync.run_transaction(lambda _conn: None, token=token)

    async with dqlite.aio.connect(url) as conn:
        with dqlite.connect(url) as sync:
            await on_threads("recent")
            sync.execute(age, 6, "recent")
            sync.execute("insert into _dqlite_tokens values (cast('undated' as blob), 0)")
            for run in (on_threads, lambda token: conn.run_transaction(nothing, token=token)):
                await run("old")
                sync.execute(age, 8, "old")
                for _ in range(6000):
                    await run(new_token())
                    if not sync.fetchval(stored, "old"):
                        break
                assert (sync.fetchval(stored, "old"), sync.fetchval(stored, "recent")) == (0, 1)
                assert sync.fetchval(stored, "undated") == 1


def test_stop_iteration_of_the_function_reaches_the_caller(conn):
    with pytest.raises(StopIteration):
        conn.run_transaction(lambda conn: next(conn.execute("select 1 where 0")))
    assert not conn.in_transaction


async def test_transaction_of_a_returned_connection_is_refused(url):
    async with dqlite.create_pool(url, max_size=1) as pool:
        async with pool.acquire() as conn:
            unstarted = conn.transaction()
        with pytest.raises(dqlite.InterfaceError, match="released"):
            await unstarted.start()
    with dqlite.ConnectionPool(url, max_size=1) as pool:
        with pool.acquire() as conn:
            started = conn.transaction(readonly=True)
            started.start()
        with pool.transaction() as conn:
            conn.execute("create table t(a)")
            with pytest.raises(dqlite.InterfaceError, match="released"):
                started.commit()
            conn.execute("insert into t values (1)")
            assert conn.in_transaction


async def test_result_and_arguments(url):
    async def add(conn, first, second):
        await conn.execute("insert into t values (?)", first + second)
        return first + second

    async with dqlite.create_pool(url) as pool:
        await pool.execute("create table t(a)")
        assert await pool.run_transaction(add, 2, 3) == 5
        assert await pool.run_transaction(add, 4, 5, token="order 1") == 9
        with pytest.raises(dqlite.AlreadyAppliedError) as caught:
            await pool.run_transaction(add, 4, 5, token="order 1")
        assert caught.value.token == b"order 1"
        assert await pool.run_transaction(add, 4, 5, token=b"order 1", if_applied="done") == "done"
        assert await pool.run_transaction(add, 6, 7, token=new_token()) == 13
        assert [row["a"] for row in await pool.fetch("select a from t")] == [5, 9, 13]
        with pytest.raises(dqlite.ProgrammingError, match="a token has"):
            await pool.run_transaction(add, 1, 1, token="")


async def test_exceptions_are_raised(url):
    async def fail(conn):
        await conn.execute("insert into t values (1)")
        raise KeyError

    async with dqlite.aio.connect(url) as conn:
        await conn.execute("create table t(a unique)")
        with pytest.raises(KeyError):
            await conn.run_transaction(fail)

        async def twice(conn):
            await conn.executemany("insert into t values (?)", [[1], [1]])

        with pytest.raises(dqlite.IntegrityError):
            await conn.run_transaction(twice, token=new_token())
        assert await conn.fetchval("select count(*) from t") == 0


async def test_token_makes_lost_commit_exactly_once(relay, database):
    runs = 0

    async def add(conn):
        nonlocal runs
        runs += 1
        await conn.execute("insert into t values (?)", runs)
        relay.swallows = runs == 1
        return runs

    async with dqlite.aio.connect(relay, database=database) as conn:
        await conn.execute("create table t(a)")
        with pytest.raises(dqlite.AmbiguousCommitError):
            await conn.run_transaction(add)
        assert await conn.fetchval("select count(*) from t") == 1
        runs = 0
        assert await conn.run_transaction(add, token=new_token()) == 1
        assert await conn.fetchval("select count(*) from t") == 2


ENDLESS = "with recursive n(i) as (select 1 union all select i + 1 from n) select count(*) from n"


async def test_timeout_limits_slow_statement(url):
    """Statements have no timeout of their own here."""

    async def count(conn):
        await conn.fetchval(ENDLESS)

    async with dqlite.create_pool(url, timeout=None) as pool:
        with pytest.raises(dqlite.StatementTimeoutError):
            await pool.run_transaction(count, timeout=0.5)
        assert await pool.fetchval("select 1") == 1
    with dqlite.ConnectionPool(url, timeout=None) as pool:
        with pytest.raises(dqlite.StatementTimeoutError):
            pool.run_transaction(lambda conn: conn.fetchval(ENDLESS), timeout=0.5)
        assert pool.fetchval("select 1") == 1


async def test_silent_leader_leaves_time_for_another(own_trio):
    """BEGIN does not use up the time of the whole call."""

    async def add(conn):
        await conn.execute("insert into t values (1)")

    async with dqlite.aio.connect(own_trio.addresses, database="app") as conn:
        await conn.execute("create table t(a)")
        with dqlite.connect(own_trio.addresses, database="app") as sync:
            assert sync.fetchval("select 1") == 1
            leader = own_trio.pause()
            try:
                await conn.run_transaction(add, timeout=40)
                sync.run_transaction(lambda c: c.execute("insert into t values (2)"), timeout=40)
            finally:
                own_trio.resume(leader)
            assert sync.fetchval("select count(*) from t") == 2
