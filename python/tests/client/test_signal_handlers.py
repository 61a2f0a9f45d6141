"""Signal handlers and finalizers that use the connection or the pool of the call they interrupt."""

from __future__ import annotations

import asyncio
import contextlib
import gc
import inspect
import signal
import sys
import threading
import weakref
from concurrent.futures import ThreadPoolExecutor
from itertools import product

import pytest

import dqlite
import dqlite.aio
import dqlite.dbapi
import dqlitedbapi

HOUR = 3600.0
NESTED = "in the middle of a call"


class Interruption(threading.Event):
    """Replaces `Relay.flows`: the next request waits until a signal handler has run."""

    def __init__(self) -> None:
        super().__init__()
        self._once = threading.Lock()

    def wait(self, timeout=None):
        if self._once.acquire(blocking=False):
            signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)
        return super().wait(timeout)


@pytest.fixture
def during_next_request(relay):
    """Run a function as a signal handler while the next request waits for its reply."""
    before = signal.getsignal(signal.SIGUSR1)

    def arrange(work):
        flows = relay.flows = Interruption()

        def handler(*_):
            flows.set()
            work()

        signal.signal(signal.SIGUSR1, handler)

    yield arrange
    signal.signal(signal.SIGUSR1, before)


def outcome_of(call, seen):
    """Return a function that appends the result or the error of `call` to `seen`."""

    def run(*_):
        try:
            seen.append(call())
        except dqlite.Error as error:
            seen.append(error)

    return run


def open_transaction(relay, database):
    conn = dqlite.dbapi.connect(relay, statement_timeout=HOUR)
    conn.execute(f"create table {database}(a)")
    conn.execute(f"insert into {database} values (1)")
    return conn


CALLS = {
    "commit": lambda conn: conn.commit(),
    "rollback": lambda conn: conn.rollback(),
    "execute": lambda conn: conn.execute("select 1"),
    "executemany": lambda conn: conn.executemany("delete from missing where ?", [(1,)]),
    "transaction": lambda conn: conn.transaction().start(),
}


@pytest.mark.parametrize("in_block", [False, True])
@pytest.mark.parametrize("name", CALLS)
def test_nested_call_fails_and_the_interrupted_one_goes_on(
    relay, database, during_next_request, name, in_block
):
    seen = []
    with contextlib.closing(open_transaction(relay, database)) as conn:
        with conn.transaction() if in_block else contextlib.nullcontext():
            during_next_request(outcome_of(lambda: CALLS[name](conn), seen))
            conn.execute(f"insert into {database} values (2)")
        conn.commit()
        assert conn.fetchval(f"select sum(a) from {database}") == 3

    (error,) = seen
    assert isinstance(error, dqlite.InterfaceError)
    assert NESTED in str(error)
    assert error.outcome == "not_sent"


def test_commit_without_transaction_does_nothing_in_handler(relay, during_next_request):
    seen = []
    with dqlite.connect(relay, timeout=HOUR) as conn:
        during_next_request(outcome_of(conn.commit, seen))
        assert conn.fetchval("select 1") == 1
    assert seen == [None]


@pytest.mark.parametrize("is_many", [False, True])
def test_uncaught_error_of_handler_is_not_taken_for_that_of_the_write(
    relay, database, during_next_request, is_many
):
    """The handler's error would allow a retry, which would store the row twice."""

    def fail():
        text = "another database is locked"
        raise dqlite.BusyError(text, 5, outcome="refused", retry="here")

    with dqlite.connect(relay, database=database, timeout=HOUR) as conn:
        conn.execute("create table t(a)")

        def sets():
            during_next_request(fail)
            yield (1,)

        with pytest.raises(dqlite.OutcomeUnknownError, match="signal handler") as caught:
            if is_many:
                conn.executemany("insert into t values (?)", sets())
            else:
                conn.execute("insert into t values (?)", next(sets()))

        assert (caught.value.outcome, caught.value.retry) == ("unknown", "no")
        assert isinstance(caught.value.__cause__, dqlite.BusyError)
        assert conn.fetchval("select count(*) from t") <= 1


def test_commit_that_a_failing_handler_interrupts_is_ambiguous(
    relay, database, during_next_request
):
    with contextlib.closing(open_transaction(relay, database)) as conn:
        during_next_request(lambda: conn.execute("select 1"))
        with pytest.raises(dqlite.AmbiguousCommitError, match=NESTED):
            conn.commit()
        assert conn.fetchval("select 1") == 1


def test_finalizer_in_the_middle_of_a_call_fails(url):
    seen = []
    with dqlite.connect(url, timeout=HOUR) as conn:

        class Saver:
            __del__ = outcome_of(lambda: conn.fetchval("select 2"), seen)

        garbage = [Saver()]
        conn.set_trace_callback(lambda _sql: garbage.clear())
        assert conn.fetchval("select 1") == 1
        Saver()

    assert NESTED in str(seen[0])
    assert seen[1] == 2


def test_half_of_a_batch_cannot_be_committed(conn):
    conn.execute("create table t(a unique)")
    conn.begin()
    seen = []
    commit = outcome_of(conn.commit, seen)
    conn.set_trace_callback(lambda sql: "(2)" in sql and commit())

    with pytest.raises(dqlite.IntegrityError):
        conn.execute_batch([f"insert into t values ({a})" for a in (1, 2, 1)])

    conn.commit()
    assert NESTED in str(seen[0])
    assert conn.fetchval("select count(*) from t") == 0


def test_write_cannot_come_between_the_statements_of_executemany(url):
    """The write would begin the transaction that `executemany` is about to begin."""
    seen = []
    with contextlib.closing(dqlite.dbapi.connect(url)) as conn:
        conn.execute("create table t(a)")
        with at_call_of("perform", outcome_of(lambda: conn.execute("delete from t"), seen)):
            conn.executemany("insert into t values (?)", [(1,)])
        assert conn.fetchval("select count(*) from t") == 1
    assert NESTED in str(seen[0])


def test_executemany_takes_its_sets_from_its_own_connection(conn):
    numbers = "with recursive n(i) as (select 1 union all select i+1 from n limit 20000) "

    class Lazy:
        def __iter__(self):
            return (tuple(row) for row in conn.execute(f"{numbers} select i from n"))

    conn.execute("create table t(a)")
    assert conn.executemany("insert into t values (?)", Lazy()).rowcount == 20000


def test_handler_during_first_connect_of_dqlitedbapi_fails(server, database):
    seen = []
    with contextlib.closing(dqlitedbapi.connect(server.address, database=database)) as conn:
        nested = outcome_of(lambda: conn.execute("select 2"), seen)
        with at_call_of("set_up", nested):
            assert conn.execute("select 1").fetchall() == [(1,)]
    assert NESTED in str(seen[0])


@contextlib.contextmanager
def at_call_of(name, work):
    """Run `work` once at the start of a function, which is where Python runs signal handlers."""

    def profile(frame, event, _argument):
        if event == "call" and frame.f_code.co_name == name:
            sys.setprofile(None)
            work()

    sys.setprofile(profile)
    try:
        yield
    finally:
        sys.setprofile(None)


def test_pool_closes_in_handler_and_the_statement_finishes(
    relay, database, conn, during_next_request
):
    conn.execute("create table t(a)")
    pool = dqlite.ConnectionPool(relay, database=database, min_size=2)

    during_next_request(pool.close)
    assert pool.execute("insert into t values (1)").rowcount == 1

    assert pool.closed
    assert pool.get_size() == 0
    assert conn.fetchval("select count(*) from t") == 1


POOL_STEPS = ["_granted", "borrow", "put_back", "remove_idle"]


@pytest.mark.parametrize(
    ("place", "timeout"),
    # At `open_by`, the thread is in no call of the connection, so `close` waits for its timeout.
    [*product(POOL_STEPS, [None, HOUR]), ("open_by", None), ("open_by", 0.01)],
)
def test_pool_closes_at_any_step_of_its_own_call(url, place, timeout):
    pool = dqlite.ConnectionPool(url, min_size=2)

    with at_call_of(place, lambda: pool.close(timeout)), contextlib.suppress(dqlite.InterfaceError):
        assert pool.fetchval("select 1") == 1

    assert pool.closed
    assert pool.get_size() == 0


def in_signal_handler(work):
    def handler(_number, _frame):
        signal.signal(signal.SIGUSR1, before)
        work()

    before = signal.signal(signal.SIGUSR1, handler)
    signal.raise_signal(signal.SIGUSR1)


def in_del(work):
    class Finalized:
        def __del__(self):
            work()

    Finalized()


def in_weakref_finalize(work):
    weakref.finalize(set(), work)


def in_ordinary_code(work):
    work()


INTERRUPTIONS = [in_signal_handler, in_del, in_weakref_finalize, in_ordinary_code]


@pytest.fixture
def idle_thread():
    """A second thread, to which a connection could have been passed."""
    with ThreadPoolExecutor(1) as threads:
        threads.submit(int).result()
        yield threads


@pytest.mark.usefixtures("idle_thread")
def test_handler_closes_pool_at_each_step_of_a_statement(url):
    def is_closed_at(step):
        steps = iter(range(step, -1, -1))

        def profile(frame, event, _argument):
            is_in_pool = "pool" in frame.f_code.co_filename.rpartition("/")[2]
            if is_in_pool and event in {"call", "return", "c_return"} and next(steps) == 0:
                sys.setprofile(None)
                in_signal_handler(pool.close)

        with dqlite.ConnectionPool(url) as pool:
            sys.setprofile(profile)
            with contextlib.suppress(dqlite.InterfaceError):
                assert pool.fetchval("select 1") == 1
            sys.setprofile(None)
            return pool.closed

    step = 0
    while is_closed_at(step):
        step += 1
    assert step > 20


@pytest.mark.usefixtures("idle_thread")
@pytest.mark.parametrize("interrupt", INTERRUPTIONS)
def test_close_does_not_wait_for_its_own_connection_between_calls(url, interrupt):
    pool = dqlite.ConnectionPool(url, max_size=1)
    own = pool.acquire()

    interrupt(pool.close)
    assert pool.closed
    assert own.fetchval("select 1") == 1
    pool.release(own)
    assert pool.get_size() == 0


@pytest.mark.usefixtures("idle_thread")
@pytest.mark.parametrize("error", [SystemExit, ValueError])
def test_exception_at_the_start_of_a_block_does_not_make_close_wait(url, error):
    def profile(frame, event, _argument):
        if event == "call" and frame.f_code.co_name == "__enter__":
            raise error  # as a signal handler can; that also removes this function

    def work():
        with pool:
            sys.setprofile(profile)
            pool.fetchval("select 1")

    pool = dqlite.ConnectionPool(url)
    with pytest.raises(error):
        work()

    gc.collect()  # the traceback has kept the connection
    assert pool.get_size() == 0


def test_nested_acquire_keeps_no_variable_of_its_caller_alive(url):
    def work(pool, timeout):
        dropped = set()
        reference = weakref.ref(dropped)
        with pool.acquire(), contextlib.suppress(dqlite.PoolTimeoutError):
            pool.acquire(timeout)
        del dropped
        return reference()

    with dqlite.ConnectionPool(url, max_size=1) as pool:
        assert work(pool, 0.01) is None


def test_connection_belongs_to_the_thread_that_has_used_it_last(url, idle_thread):
    pool = dqlite.ConnectionPool(url)
    conn = idle_thread.submit(pool.acquire).result()
    assert conn.fetchval("select 1") == 1

    pool.close()
    assert conn.fetchval("select 2") == 2
    pool.release(conn)
    assert pool.get_size() == 0


def test_handler_does_not_wait_for_a_connection_that_its_thread_is_returning(url, idle_thread):
    pool = dqlite.ConnectionPool(url)
    conn = idle_thread.submit(pool.acquire).result()

    with at_call_of("_clean", pool.close):
        pool.release(conn)
    assert pool.closed
    assert pool.get_size() == 0


def test_handler_with_a_timeout_closes_the_connection_of_its_transaction_at_once(url):
    pool = dqlite.ConnectionPool(url)
    with pool.acquire() as own, pytest.raises(dqlite.ClosedError), own.transaction():
        in_signal_handler(lambda: pool.close(HOUR))
        assert own.closed


def test_handler_with_a_timeout_waits_for_a_connection_that_was_passed_on(url, until, idle_thread):
    pool = dqlite.ConnectionPool(url)
    passed_on = pool.acquire()
    idle_thread.submit(until, lambda: pool.closed)
    result = idle_thread.submit(passed_on.fetchval, "select 1")
    idle_thread.submit(pool.release, passed_on)

    in_signal_handler(lambda: pool.close(HOUR))
    assert result.result() == 1


def test_handler_waits_in_acquire_until_the_timeout_between_calls(url):
    seen = []
    with dqlite.ConnectionPool(url, max_size=1) as pool, pool.acquire():
        in_signal_handler(outcome_of(lambda: pool.acquire(0.01), seen))

    assert isinstance(seen[0], dqlite.PoolTimeoutError)
    assert "within 0.01 s" in str(seen[0])


def test_handler_waits_in_acquire_for_a_connection_that_it_has_passed_on(url, until, idle_thread):
    def pass_on_and_acquire():
        passed_on, is_acquiring = pool.acquire(), threading.Event()
        idle_thread.submit(until, is_acquiring.is_set)
        idle_thread.submit(passed_on.fetchval, "select 1")
        idle_thread.submit(pool.release, passed_on)
        is_acquiring.set()
        pool.release(pool.acquire())

    with dqlite.ConnectionPool(url, max_size=1) as pool:
        in_signal_handler(pass_on_and_acquire)
        assert pool.get_idle_size() == 1


def test_handler_waits_for_the_connection_of_another_thread(url, until, idle_thread):
    pool = dqlite.ConnectionPool(url)
    other = idle_thread.submit(pool.acquire).result()
    idle_thread.submit(until, lambda: pool.closed)
    idle_thread.submit(pool.release, other)

    in_signal_handler(pool.close)
    assert pool.get_size() == 0


@pytest.mark.parametrize("has_block", [True, False])
def test_handler_does_not_wait_for_its_loan_that_a_thread_has_used(url, idle_thread, has_block):
    pool = dqlite.ConnectionPool(url)
    own = pool.acquire().__enter__() if has_block else pool.acquire()
    assert idle_thread.submit(own.fetchval, "select 1").result() == 1

    in_signal_handler(pool.close)
    assert own.fetchval("select 2") == 2
    pool.release(own)
    assert pool.get_size() == 0


def test_close_with_a_timeout_does_not_wait_for_the_loan_that_it_interrupts(url):
    pool = dqlite.ConnectionPool(url)
    with at_call_of("_prepare", lambda: pool.close(HOUR)), pytest.raises(dqlite.InterfaceError):
        pool.fetchval("select 1")
    assert pool.get_size() == 0


def test_long_close_names_the_borrower(url, until, idle_thread, caplog, monkeypatch):
    monkeypatch.setattr("dqlite._core.lending.LONG_CLOSE_S", 0.01)
    pool = dqlite.ConnectionPool(url)
    other = idle_thread.submit(pool.acquire).result()
    name = idle_thread.submit(lambda: threading.current_thread().name).result()

    idle_thread.submit(until, lambda: "close() of a pool has waited" in caplog.text)
    idle_thread.submit(pool.release, other)
    pool.close()
    assert f"which the thread {name!r} has borrowed" in caplog.text


def test_close_waits_for_other_threads_only(url, until):
    pool = dqlite.ConnectionPool(url)
    own, passed_on = pool.acquire().__enter__(), pool.acquire()
    is_used = threading.Event()

    def work():
        with passed_on:
            passed_on.fetchval("select 1")
            is_used.set()
            until(lambda: pool.closed)
            return passed_on.fetchval("select 2")

    with ThreadPoolExecutor(1) as threads:
        result = threads.submit(work)
        assert is_used.wait(60)
        pool.close()
        assert pool.get_size() == 1
        assert result.result() == 2

    assert own.fetchval("select 3") == 3
    pool.release(own)
    assert pool.get_size() == 0


def test_close_right_after_a_waiting_thread_was_served(url, until):
    pool = dqlite.ConnectionPool(url, max_size=1)
    held = pool.acquire()
    with ThreadPoolExecutor(1) as threads:
        waiting = threads.submit(pool.acquire)
        until(lambda: pool.get_stats()["waiting"] == 1)

        # The return hands the connection to the waiter, which wakes up in a closed pool.
        with at_call_of("notify_all", pool.close):
            pool.release(held)
        with pytest.raises(dqlite.InterfaceError, match="closed"):
            waiting.result()

    assert pool.get_size() == 0


@pytest.mark.parametrize("max_size", [1, 2])
def test_handler_borrows_another_connection_or_fails(relay, during_next_request, max_size):
    seen = []
    with dqlite.ConnectionPool(relay, max_size=max_size, acquire_timeout=HOUR) as pool:
        during_next_request(outcome_of(lambda: pool.fetchval("select 2"), seen))
        assert pool.fetchval("select 1") == 1
        assert pool.fetchval("select 3") == 3

    if max_size == 1:
        assert isinstance(seen[0], dqlite.PoolTimeoutError)
        assert "borrowed all of them" in str(seen[0])
    else:
        assert seen == [2]


def test_block_does_not_wait_for_its_own_connection(url):
    with dqlite.ConnectionPool(url, max_size=1, acquire_timeout=HOUR) as pool:
        refused = pytest.raises(dqlite.PoolTimeoutError, match="borrowed all of them")
        with pool.acquire() as conn, conn.transaction(), refused:
            pool.acquire()
        assert pool.fetchval("select 1") == 1


def test_worker_thread_waits_for_a_block_that_another_thread_leaves(url, until):
    """A web framework runs the two halves of a generator in any of its threads."""
    with dqlite.ConnectionPool(url, max_size=1) as pool, ThreadPoolExecutor(1) as worker:
        block = contextlib.ExitStack()
        worker.submit(lambda: block.enter_context(pool.acquire())).result()
        second = worker.submit(pool.fetchval, "select 1")

        until(lambda: pool.get_stats()["waiting"] == 1)
        block.close()
        assert second.result() == 1


def test_connection_that_a_handler_returns_is_not_lent_again(relay, during_next_request):
    with dqlite.ConnectionPool(relay, max_size=1) as pool:
        conn = pool.acquire()
        during_next_request(lambda: pool.release(conn))
        with pytest.raises(dqlite.Error):
            conn.fetchval("select 1")

        assert pool.get_size() == 0
        assert pool.fetchval("select 2") == 2


def test_handler_does_not_wait_for_the_leader_search_of_its_thread(relay, during_next_request):
    seen = []
    with dqlite.ConnectionPool(relay, min_size=0, connect_timeout=HOUR, timeout=HOUR) as pool:
        during_next_request(outcome_of(lambda: pool.fetchval("select 2"), seen))
        assert pool.fetchval("select 1") == 1
    assert seen == [2]


@pytest.mark.parametrize("end", ["commit", "rollback"])
def test_refused_end_leaves_the_block_open(relay, database, during_next_request, end):
    seen = []
    with dqlite.connect(relay, database=database, timeout=HOUR) as conn:
        conn.execute("create table t(a)")
        with conn.transaction() as block:
            during_next_request(outcome_of(getattr(block, end), seen))
            conn.execute("insert into t values (1)")

        assert NESTED in str(seen[0])
        assert not conn.in_transaction
        assert conn.fetchval("select count(*) from t") == 1


@pytest.mark.parametrize("name", ["executescript", "transaction"])
def test_other_calls_cannot_come_between_the_statements_of_executemany(conn, name):
    conn.execute("create table t(a)")
    nested = CALLS.get(name, lambda conn: conn.executescript("insert into t values (2)"))
    seen = []
    with at_call_of("perform_sets", outcome_of(lambda: nested(conn), seen)):
        conn.executemany("insert into t values (?)", [(1,)])

    assert NESTED in str(seen[0])
    assert conn.fetchval("select sum(a) from t") == 1


@pytest.mark.parametrize("is_many", [False, True])
def test_exception_at_any_step_of_the_lock_leaves_it_free(conn, is_many):
    conn.execute("create table t(a)")

    def is_interrupted_at(step):
        steps = iter(range(step, -1, -1))

        def profile(frame, event, _argument):
            is_in_lock = frame.f_code.co_filename.endswith("connection_lock.py")
            if is_in_lock and event in {"call", "c_return"} and next(steps) == 0:
                raise KeyboardInterrupt

        sys.setprofile(profile)
        try:
            if is_many:
                conn.executemany("insert into t values (?)", [(1,)])
            else:
                conn.fetchval("select 1")
        except KeyboardInterrupt:
            return True
        finally:
            sys.setprofile(None)
        return False

    step = 0
    with ThreadPoolExecutor(1) as other:
        while is_interrupted_at(step):
            conn.rollback()
            assert other.submit(conn.fetchval, "select 1", timeout=10).result() == 1
            step += 1
    assert step > 3


def empty_block(conn, **options):
    with conn.transaction(**options):
        pass


BLOCKS = {
    "commit": empty_block,
    "rollback": lambda conn: empty_block(conn, force_rollback=True),
    "readonly": lambda conn: empty_block(conn, readonly=True),
    "run_transaction": lambda conn: conn.run_transaction(lambda _: None),
}


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
@pytest.mark.parametrize("name", BLOCKS)
def test_exception_at_any_step_of_a_block_leaves_no_transaction(conn, name):
    """Later writes would join that transaction, and never be committed."""
    # No code can guard the first instruction of the exit of a `with` statement.
    exit_name = "__aexit__" if name == "run_transaction" else "__exit__"
    files = ("transaction.py", "executor.py", "_lock.py", "enclosing.py", "session_state.py")

    def is_interrupted_at(step):
        steps = iter(range(step, -1, -1))

        def profile(frame, event, _argument):
            code = frame.f_code
            is_exit = code.co_name == exit_name and code.co_filename.endswith("transaction.py")
            is_generator = code.co_flags & inspect.CO_GENERATOR
            is_step = code.co_filename.endswith(files) and not is_exit and not is_generator
            if is_step and event in {"call", "c_return"} and next(steps) == 0:
                raise KeyboardInterrupt

        sys.setprofile(profile)
        try:
            BLOCKS[name](conn)
        except KeyboardInterrupt:
            return True
        finally:
            sys.setprofile(None)
        return False

    step = 0
    with ThreadPoolExecutor(1) as other:
        while is_interrupted_at(step):
            assert (conn.in_transaction, conn._core.readonly) == (False, 0), step  # noqa: SLF001
            assert other.submit(conn.fetchval, "select 1", timeout=10).result() == 1, step
            step += 1
    assert step > 50


def test_connection_that_another_thread_has_not_used_yet_survives_close(url, idle_thread):
    pool = dqlite.ConnectionPool(url)
    passed_on = pool.acquire()
    pool.close()

    assert idle_thread.submit(passed_on.fetchval, "select 1").result() == 1
    idle_thread.submit(pool.release, passed_on).result()
    assert pool.get_size() == 0


@pytest.mark.parametrize("call", ["acquire", "close"])
def test_pool_waits_for_a_block_that_the_main_thread_has_passed_on(url, until, call):
    with dqlite.ConnectionPool(url, max_size=1) as pool, ThreadPoolExecutor(1) as worker:
        block = contextlib.ExitStack()
        conn = block.enter_context(pool.acquire())

        def work():
            with block:
                until(lambda: pool.closed or pool.get_stats()["waiting"] == 1)
                return conn.fetchval("select 1")

        result = worker.submit(work)
        if call == "acquire":
            pool.release(pool.acquire(HOUR))
        else:
            pool.close(HOUR)
        assert result.result() == 1


ROWS = 5000
LARGE = f"""with recursive n(i) as (select 1 union all select i + 1 from n limit {ROWS})
    select i, zeroblob(1000) from n"""

CURSOR_CALLS = {
    "execute": lambda cursor: cursor.execute("select 1"),
    "executemany": lambda cursor: cursor.executemany("delete from missing where ?", [(1,)]),
    "executescript": lambda cursor: cursor.executescript("select 1"),
    "close": lambda cursor: cursor.close(),
}


@contextlib.contextmanager
def at_wait_for_rows(work):
    """Run `work` once when a reader is about to wait for more rows."""

    def profile(_frame, event, function):
        if event == "c_call" and function.__name__ == "wait_more":
            sys.setprofile(None)
            work()

    sys.setprofile(profile)
    try:
        yield
    finally:
        sys.setprofile(None)


@pytest.mark.parametrize("name", CURSOR_CALLS)
def test_refused_call_of_a_cursor_keeps_its_rows(conn, name):
    seen = []
    cursor = conn.execute(LARGE)
    with at_wait_for_rows(outcome_of(lambda: CURSOR_CALLS[name](cursor), seen)):
        assert len(cursor.fetchall()) == ROWS
    assert NESTED in str(seen[0])


def test_finalizer_closes_another_cursor_during_a_read(conn):
    other, cursor = conn.execute(LARGE), conn.execute(LARGE)
    with at_wait_for_rows(other.close):
        assert len(cursor.fetchall()) == ROWS
    assert other.closed


@pytest.mark.parametrize("fetch", ["fetchall", "fetch_arrow"])
def test_fetch_fails_if_another_thread_closes_its_cursor(conn, fetch):
    cursor = conn.execute(LARGE)
    with (
        ThreadPoolExecutor(1) as other,
        at_wait_for_rows(lambda: other.submit(cursor.close).result()),
        pytest.raises(dqlite.InterfaceError, match="dropped before it was read"),
    ):
        getattr(cursor, fetch)()
    assert conn.fetchval("select 1") == 1


async def test_fetch_fails_if_another_task_closes_its_cursor(url):
    endless = "with recursive n(i) as (select 1 union all select i + 1 from n) select i from n"
    async with dqlite.aio.connect(url) as conn:
        cursor = await conn.execute(endless)
        reader = asyncio.ensure_future(cursor.fetchall())
        await asyncio.sleep(0)

        await cursor.close()
        with pytest.raises(dqlite.InterfaceError, match="dropped before it was read"):
            await asyncio.wait_for(reader, 20)
        assert await conn.fetchval("select 1") == 1


ENDS = {
    "commit": lambda conn: conn.commit(),
    "rollback": lambda conn: conn.rollback(),
    "sql": lambda conn: conn.execute("end"),
    "script": lambda conn: conn.executescript("select 1; commit"),
}


@pytest.mark.parametrize("end", ENDS)
@pytest.mark.parametrize("place", ["source", "progress", "between"])
def test_half_of_an_atomic_load_cannot_be_ended(conn, place, end):
    conn.execute("create table t(a)")
    seen = []
    try_to_end = outcome_of(lambda: ENDS[end](conn), seen)

    def rows():
        for _ in range(3000):
            if place == "source" and conn.in_transaction:
                try_to_end()
            yield (bytes(1000),)
        text = "bad row"
        raise ValueError(text)

    between = at_call_of("inserted", try_to_end) if place == "between" else contextlib.nullcontext()
    with between, pytest.raises(ValueError, match="bad row"):
        conn.bulk_load(
            "t", rows(), atomic=True, progress=try_to_end if place == "progress" else None
        )

    assert seen
    assert all(NESTED in str(error) for error in seen)
    assert conn.fetchval("select count(*) from t") == 0


def test_source_and_progress_of_a_load_use_its_connection(url):
    with contextlib.closing(dqlite.dbapi.connect(url)) as conn:
        conn.executescript("create table t(a, b); create table log(rows)")

        def progress(rows):
            conn.execute("insert into log values (?)", (rows,))
            conn.commit()

        rows = (row for row in conn.execute(LARGE))
        assert conn.bulk_load("t", rows, progress=progress, atomic=False) == ROWS
        assert not conn.in_transaction
        assert conn.fetchval("select max(rows) from log") == ROWS


@pytest.mark.parametrize("name", CALLS)
def test_no_call_comes_between_the_statements_of_a_script(conn, name):
    conn.execute("create table t(a)")
    seen = []
    with at_call_of("_count_changes", outcome_of(lambda: CALLS[name](conn), seen)):
        conn.executescript("begin; insert into t values (1); rollback")

    assert NESTED in str(seen[0])
    assert conn.fetchval("select count(*) from t") == 0


def test_no_call_comes_between_the_steps_of_run_transaction(conn):
    conn.execute("create table t(a)")
    seen = []
    with at_call_of("store_token", outcome_of(conn.commit, seen)):
        conn.run_transaction(lambda conn: conn.execute("insert into t values (1)"))

    assert NESTED in str(seen[0])
    assert conn.fetchval("select count(*) from t") == 1


@pytest.mark.parametrize(("name", "value"), [("autocommit", True), ("isolation_level", None)])
def test_setting_stays_if_its_commit_is_refused(relay, database, during_next_request, name, value):
    seen = []
    with contextlib.closing(open_transaction(relay, database)) as conn:
        before = getattr(conn, name)
        during_next_request(outcome_of(lambda: setattr(conn, name, value), seen))
        conn.execute("select 1")

        assert NESTED in str(seen[0])
        assert getattr(conn, name) == before


@pytest.mark.parametrize("end", ["commit", "rollback", "release s", 'rollback to "S"; -- x'])
def test_callback_of_a_load_ends_only_its_own_savepoints(conn, end):
    conn.execute("create table t(a)")
    seen = []

    def progress(_rows):
        conn.executescript("savepoint s; delete from t; rollback to [S]; release savepoint 's'")
        with conn.transaction(force_rollback=True):
            conn.execute("delete from t")
        outcome_of(getattr(block, end, lambda: conn.execute(end)), seen)()

    with conn.transaction() as block:
        conn.execute("savepoint s")
        conn.bulk_load("t", [(bytes(1000),)] * 3000, atomic=True, progress=progress)

    assert seen
    assert all(NESTED in str(error) for error in seen)
    assert conn.fetchval("select count(*) from t") == 3000


def test_atomic_load_stops_if_a_conflict_of_its_callback_rolls_back(url):
    with contextlib.closing(dqlite.dbapi.connect(url)) as conn:
        conn.executescript("create table t(a); create table u(a not null)")
        progress = outcome_of(lambda: conn.execute("insert or rollback into u values (null)"), [])

        with pytest.raises(dqlite.OperationalError, match="must be rolled back"):
            conn.bulk_load("t", [(bytes(1000),)] * 3000, atomic=True, progress=progress)
        with pytest.raises(dqlite.IntegrityError, match="NOT NULL"):
            conn.commit()
        assert conn.fetchval("select count(*) from t") == 0


async def test_atomic_load_stops_if_its_asynchronous_source_rolls_back(url):
    async with dqlite.aio.connect(url) as conn:
        await conn.execute("create table t(a)")

        async def rows():
            await conn.execute("rollback")
            yield (1,)

        with pytest.raises(dqlite.OperationalError, match="source has ended"):
            await conn.bulk_load("t", rows(), atomic=True)
        assert await conn.fetchval("select count(*) from t") == 0


WRITE = "insert into t values (1)"
WRITES = {
    "batch": lambda conn: conn.execute_batch([WRITE]),
    "script": lambda conn: conn.executescript(WRITE),
    "many": lambda conn: conn.executemany(WRITE, [()]),
    "load": lambda conn: conn.bulk_load("t", [(1,)]),
    "function": lambda conn: conn.run_transaction(lambda conn: conn.execute(WRITE)),
}


@pytest.mark.parametrize("install", ["add_query_logger", "set_trace_callback"])
@pytest.mark.parametrize("name", WRITES)
def test_logger_runs_statements_during_a_call_in_a_block(conn, name, install):
    conn.execute("create table t(a)")
    seen = []

    def log(query):
        if getattr(query, "sql", query) != "select 7":
            seen.append(conn.fetchval("select 7"))

    with conn.transaction():
        getattr(conn, install)(log)
        WRITES[name](conn)

    assert set(seen) == {7}
    conn.remove_query_logger(log)
    conn.set_trace_callback(None)
    assert conn.fetchval("select count(*) from t") == 1


def test_timeout_of_a_pool_names_the_connection_of_its_own_thread(url):
    with dqlite.ConnectionPool(url, max_size=1, acquire_timeout=0.01) as pool:
        named = pytest.raises(dqlite.PoolTimeoutError, match="borrowed a connection itself")
        with pool.acquire(HOUR), named:
            pool.execute("select 1")
