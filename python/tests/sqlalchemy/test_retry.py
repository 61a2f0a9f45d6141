"""`run_transaction` and `run_async_transaction`: lost answers, tokens, and a killed leader."""

from __future__ import annotations

import asyncio
import contextlib
import threading
from collections.abc import Iterator
from typing import Any

import pytest
import sqlalchemy as sa
from sqlalchemy import event, exc, orm
from sqlalchemy.ext.asyncio import AsyncSession, async_sessionmaker, create_async_engine

import dqlite
import dqlite.sqlalchemy
from dqlite.sqlalchemy import run_async_transaction, run_transaction
from dqlite.sqlalchemy import url as sa_url


class Base(orm.DeclarativeBase):
    pass


class Order(Base):
    __tablename__ = "orders"
    id: orm.Mapped[int] = orm.mapped_column(primary_key=True)
    name: orm.Mapped[str]
    lines: orm.Mapped[list[Line]] = orm.relationship()


class Line(Base):
    __tablename__ = "lines"
    id: orm.Mapped[int] = orm.mapped_column(primary_key=True)
    order_id: orm.Mapped[int] = orm.mapped_column(sa.ForeignKey(Order.id))


@pytest.fixture
def engine(relay: Any, database: str) -> Iterator[sa.Engine]:
    """An engine whose connections go through the relay."""
    dqlite.sqlalchemy.register_node(relay, "relay")
    engine = sa.create_engine(f"dqlite:///{database}?node=relay")
    Base.metadata.create_all(engine)
    yield engine
    engine.dispose()


@pytest.fixture
def sessions(engine: sa.Engine) -> Any:
    return orm.sessionmaker(engine, expire_on_commit=False)


def names(sessions: Any) -> list[str]:
    with sessions() as session:
        return list(session.scalars(sa.select(Order.name)))


class Work:
    """Adds an order, and loses one answer in the first attempt."""

    def __init__(self, relay: Any, lost: str | None = None) -> None:
        self.relay, self.lost, self.calls = relay, lost, 0

    def __call__(self, session: orm.Session, name: str) -> str:
        self.calls += 1
        session.execute(sa.text("SELECT 1"))  # the connection repeats a lost BEGIN itself
        order = Order(name=name)
        session.add(order)
        if self.lost == "statement" and self.calls == 1:
            self.relay.swallows = True
        session.flush()
        if self.lost == "commit" and self.calls == 1:
            self.relay.swallows = True
        return order.name


async def run_with_asyncio(sessions: Any, work: Any, *args: Any, **options: Any) -> Any:
    engine = sessions.kw["bind"]
    url = engine.url.set(drivername="dqlite+aio")
    other = create_async_engine(url, execution_options=engine.get_execution_options())

    async def coroutine(session: AsyncSession, *args: Any) -> Any:
        return await session.run_sync(work, *args)

    try:
        made = async_sessionmaker(other, expire_on_commit=False)
        return await run_async_transaction(made, coroutine, *args, **options)
    finally:
        await other.dispose()


async def run_with_threads(sessions: Any, work: Any, *args: Any, **options: Any) -> Any:
    return await asyncio.to_thread(run_transaction, sessions, work, *args, **options)


both = pytest.mark.parametrize("run", [run_with_threads, run_with_asyncio])


@both
async def test_transaction_returns_result(sessions: Any, relay: Any, run: Any) -> None:
    assert await run(sessions, Work(relay), "ann") == "ann"
    assert names(sessions) == ["ann"]


@both
async def test_lost_statement_repeats_transaction(sessions: Any, relay: Any, run: Any) -> None:
    work = Work(relay, "statement")
    assert await run(sessions, work, "ann") == "ann"
    assert (work.calls, names(sessions)) == (2, ["ann"])


@both
async def test_lost_commit_with_token_takes_effect_once(
    sessions: Any, relay: Any, run: Any
) -> None:
    work = Work(relay, "commit")
    assert await run(sessions, work, "ann", token=dqlite.new_token()) == "ann"
    assert (work.calls, names(sessions)) == (1, ["ann"])


@both
async def test_lost_commit_returns_the_objects_of_a_commit(sessions, relay, run):
    await run(sessions, Work(relay), "ann")

    def rename(session):
        old, new = session.get(Order, 1), Order(name="bob", lines=[Line()])
        old.name = "anna"
        session.add(new)
        session.flush()
        relay.swallows = True
        return old, new

    commits = []

    def rename_and_listen(session):
        event.listen(session, "after_commit", commits.append)
        return rename(session)

    old, new = await run(sessions, rename_and_listen, token="t")
    assert len(commits) == 1
    assert (old.name, new.name, [line.order_id for line in new.lines]) == ("anna", "bob", [2])

    # A transient object would be inserted again.
    with sessions.begin() as session:
        session.add_all([old, new])
    assert names(sessions) == ["anna", "bob"]


@both
async def test_lost_commit_returns_deleted_and_renumbered_objects(sessions, relay, run):
    for name in "ann", "bob":
        await run(sessions, Work(relay), name)

    def replace(session):
        deleted, moved = session.get(Order, 1), session.get(Order, 2)
        session.delete(deleted)
        moved.id = 3
        session.flush()
        relay.swallows = True
        return deleted, moved

    deleted, moved = await run(sessions, replace, token="t")
    assert (deleted.name, sa.inspect(moved).identity) == ("ann", (3,))


def test_lost_commit_replaces_a_connection_with_temporary_objects(engine, sessions, relay):
    @event.listens_for(engine, "connect")
    def create(driver, _record):
        driver.execute("CREATE TEMP TABLE own (x)")
        driver.commit()

    engine.dispose()
    assert run_transaction(sessions, Work(relay, "commit"), "ann", token="t") == "ann"
    with engine.connect() as connection:
        assert connection.exec_driver_sql("SELECT count(*) FROM own").scalar() == 0


COUNTER = sa.Table("counter", sa.MetaData(), sa.Column("n", sa.Integer))

# SQLAlchemy warns if a session rolls back after one of its connections has committed.
commits_in_part = pytest.mark.filterwarnings("ignore:transaction already deassociated")


@pytest.fixture
def second_engine(server, database):
    engine = sa.create_engine(f"dqlite://{server.address}/{database}_2?session_mode=concurrent")
    COUNTER.create(engine)
    yield engine
    engine.dispose()


@commits_in_part
def test_committed_work_is_not_repeated_for_a_second_database(engine, second_engine):
    """SQLAlchemy commits the two in any order, so one call proves little."""
    sessions = orm.sessionmaker(engine, binds={COUNTER: second_engine})

    def work(session, name, rivals):
        session.add(Order(name=name))
        session.scalar(sa.select(sa.func.count().label(name)).select_from(COUNTER))
        session.execute(COUNTER.insert().values(n=1))
        if rivals:
            with rivals.pop().begin() as rival:
                rival.execute(COUNTER.insert().values(n=2))

    calls = [f"call{number}" for number in range(16)]
    for name in calls:
        with contextlib.suppress(exc.OperationalError):
            run_transaction(sessions, work, name, [second_engine])
    assert names(sessions) == calls


@commits_in_part
def test_read_of_a_second_database_prevents_no_retry(engine, second_engine, relay):
    sessions, work = orm.sessionmaker(engine, binds={COUNTER: second_engine}), Work(relay)

    def read_and_add(session):
        session.execute(COUNTER.select())
        work(session, "ann")
        if work.calls == 1:
            relay.cut()

    run_transaction(sessions, read_and_add, token="t")
    assert (work.calls, names(sessions)) == (2, ["ann"])


@commits_in_part
def test_proven_commit_outlasts_a_second_database_that_was_only_read(engine, relay, database):
    """The order of the commits varies here, too."""
    second = sa.create_engine(f"dqlite:///{database}_2?node=relay&session_mode=concurrent")
    COUNTER.create(second)
    sessions = orm.sessionmaker(engine, binds={COUNTER: second})

    def lose_answer(_connection):
        relay.swallows = True

    def lose_session(connection):
        driver = connection.connection.driver_connection
        driver._core.session.terminate()  # noqa: SLF001 - as a failover does

    def work(session, name):
        session.execute(COUNTER.select())
        session.add(Order(name=name))
        reading = session.connection(bind_arguments={"bind": second})
        event.listen(session.connection(), "commit", lose_answer)
        event.listen(session.connection(), "commit", lambda _: lose_session(reading))
        return name

    calls = [f"call{number}" for number in range(12)]
    assert [run_transaction(sessions, work, name, token=name) for name in calls] == calls
    assert names(sessions) == calls
    second.dispose()


def conflict():
    error = dqlite.BusyError("database is locked", outcome="refused", retry="transaction")
    return exc.OperationalError(None, None, error)


@pytest.mark.parametrize("token", [None, "t"])
@pytest.mark.parametrize("is_bound", [False, True])
def test_retry_does_not_continue_a_transaction_that_no_pool_resets(engine, relay, token, is_bound):
    errors = [conflict()]

    def fail_once(_connection):
        if errors:
            raise errors.pop()

    lax = sa.create_engine(engine.url, pool_reset_on_return=None)
    event.listen(lax, "commit", fail_once)
    with lax.connect() as connection:
        sessions = orm.sessionmaker(connection if is_bound else lax)
        run_transaction(sessions, Work(relay), "ann", token=token)
    lax.dispose()
    assert names(orm.sessionmaker(engine)) == ["ann"]


def test_handler_that_fails_in_an_open_savepoint_keeps_its_error(sessions):
    def refuse(_session):
        raise KeyError

    def work(session):
        session.begin_nested()
        session.add(Order(name="ann"))

    event.listen(sessions, "before_commit", refuse)
    with pytest.raises(KeyError):
        run_transaction(sessions, work)


@pytest.mark.parametrize("name", ["after_commit", "after_transaction_end"])
def test_failed_commit_of_a_handler_is_raised_after_a_proven_commit(sessions, relay, name):
    errors = [conflict()]

    def fail(session, ended=None):
        if errors and (ended is None or ended.parent is None):
            if ended is not None:
                session.begin()
            raise errors.pop()

    event.listen(sessions, name, fail)
    with pytest.raises(exc.OperationalError, match="the work is committed"):
        run_transaction(sessions, Work(relay, "commit"), "ann", token="t")
    assert names(sessions) == ["ann"]


def test_lost_statement_of_a_handler_before_the_commit_is_repeated(sessions, relay):
    audit = Work(relay, "statement")
    event.listen(sessions, "before_commit", lambda session: audit(session, "audit"))

    run_transaction(sessions, Work(relay), "ann")
    assert (audit.calls, names(sessions)) == (2, ["ann", "audit"])


@both
async def test_commit_that_never_arrives_is_repeated(sessions, relay, run):
    work = Work(relay)

    def add(session):
        relay.poison_once = b"COMMIT" if work.calls == 0 else None
        return work(session, "ann")

    assert await run(sessions, add, token="t") == "ann"
    assert (work.calls, names(sessions)) == (2, ["ann"])


@pytest.mark.parametrize("expires", [False, True])
def test_lost_commit_keeps_new_objects_in_the_callers_session(engine, relay, expires):
    order = Order(name="ann")

    def add(session):
        session.add(order)
        session.flush()
        relay.swallows = True

    with orm.Session(engine, expire_on_commit=expires) as session:
        run_transaction(session, add, token="t")
        assert not session.in_transaction()
        assert sa.inspect(order).expired == expires
        order.name = "anna"
        session.commit()
    assert names(orm.sessionmaker(engine)) == ["anna"]


@both
@pytest.mark.parametrize("end", ["rollback", "commit"])
async def test_token_outlasts_the_end_of_the_first_transaction(sessions, run, end):
    def work(session):
        getattr(session, end)()
        session.add(Order(name="ann"))

    await run(sessions, work, token="t")
    assert await run(sessions, work, token="t", if_applied="before") == "before"
    assert names(sessions) == ["ann"]


@both
async def test_work_that_ends_with_a_rollback_uses_no_token(sessions, relay, run):
    await run(sessions, orm.Session.rollback, token="t")
    assert await run(sessions, Work(relay), "ann", token="t") == "ann"


@both
@pytest.mark.parametrize("mode", ["immediate", "concurrent", "auto"])
async def test_work_is_a_transaction_also_with_autocommit(engine, relay, run, mode):
    sessions = orm.sessionmaker(engine.execution_options(isolation_level="AUTOCOMMIT"))

    def fail(session):
        Work(relay)(session, "bob")
        raise KeyError

    with pytest.raises(KeyError):
        await run(sessions, fail, mode=mode, token="t")
    await run(sessions, Work(relay), "ann", mode=mode, token="t")
    assert names(sessions) == ["ann"]


@both
async def test_lost_commit_without_token_raises(sessions: Any, relay: Any, run: Any) -> None:
    work = Work(relay, "commit")
    with pytest.raises(exc.OperationalError) as raised:
        await run(sessions, work, "ann")
    assert isinstance(raised.value.orig, dqlite.AmbiguousCommitError)
    assert work.calls == 1


@both
async def test_used_token_is_reported(sessions: Any, relay: Any, run: Any) -> None:
    await run(sessions, Work(relay), "ann", token="order 1")
    with pytest.raises(dqlite.AlreadyAppliedError):
        await run(sessions, Work(relay), "ann", token="order 1")
    assert await run(sessions, Work(relay), "ann", token="order 1", if_applied=None) is None
    assert names(sessions) == ["ann"]


@both
async def test_exception_rolls_back_once(sessions: Any, relay: Any, run: Any) -> None:
    work = Work(relay)

    def fail(session: orm.Session) -> None:
        work(session, "ann")
        raise KeyError

    with pytest.raises(KeyError):
        await run(sessions, fail)
    assert (work.calls, names(sessions)) == (1, [])


@both
@pytest.mark.parametrize(("mode", "attempts"), [("deferred", 2), ("auto", 1)])
async def test_lost_read_is_repeated(
    sessions: Any, relay: Any, run: Any, mode: str, attempts: int
) -> None:
    """Outside a transaction, the connection repeats the read alone."""
    await run(sessions, Work(relay), "ann")
    calls = []

    def read(session: orm.Session) -> int:
        calls.append(session.scalar(sa.text("SELECT 1")))
        relay.swallows = len(calls) == 1
        return session.scalar(sa.select(sa.func.count()).select_from(Order))

    assert await run(sessions, read, mode=mode) == 1
    assert len(calls) == attempts


def test_open_session_can_be_reused(sessions: Any, relay: Any) -> None:
    with sessions() as session:
        for name in ("ann", "bob"):
            assert run_transaction(session, Work(relay, "statement"), name) == name
    assert names(sessions) == ["ann", "bob"]


def test_failing_commit_handler_is_not_repeated(sessions: Any, relay: Any) -> None:
    """The handler runs after the commit, so a repetition would add a second order."""
    work = Work(relay)

    def fail(_session: orm.Session) -> None:
        statement = "SELECT 1"
        locked = dqlite.BusyError("database is locked", outcome="refused", retry="transaction")
        raise exc.OperationalError(statement, {}, locked)

    event.listen(sessions, "after_commit", fail)
    with pytest.raises(exc.OperationalError):
        run_transaction(sessions, work, "ann")
    event.remove(sessions, "after_commit", fail)
    assert (work.calls, names(sessions)) == (1, ["ann"])


def test_locked_database_repeats_transaction(sessions: Any, relay: Any, server: Any) -> None:
    engine = sessions.kw["bind"]
    impatient = sa.create_engine(f"{engine.url}&busy_timeout=0")
    holder = dqlite.connect(f"dqlite://{server.address}/{engine.url.database}")
    holder.begin()
    timer = threading.Timer(0.3, holder.commit)
    timer.start()
    made = orm.sessionmaker(impatient, expire_on_commit=False)
    assert run_transaction(made, Work(relay), "ann", attempts=100) == "ann"
    timer.join()
    holder.close()
    impatient.dispose()


@pytest.mark.long
@pytest.mark.cluster
@pytest.mark.timeout(120)
async def test_failover_loses_and_repeats_nothing(own_trio: Any, until: Any) -> None:
    """Threads and tasks add orders while two leaders are killed."""
    engine = sa.create_engine(sa_url(own_trio.addresses))
    other = create_async_engine(sa_url(own_trio.addresses, aio=True))
    Base.metadata.create_all(engine)
    sessions, async_sessions = orm.sessionmaker(engine), async_sessionmaker(other)
    added: list[str] = []
    is_over = threading.Event()

    def add(session: orm.Session, name: str) -> None:
        session.add(Order(name=name))

    async def add_async(session: AsyncSession, name: str) -> None:
        session.add(Order(name=name))

    def in_thread(thread: int) -> None:
        number = 0
        while not is_over.is_set():
            name, number = f"thread {thread}, {number}", number + 1
            run_transaction(sessions, add, name, token=name, attempts=50)
            added.append(name)

    async def in_task(task: int) -> None:
        number = 0
        while not is_over.is_set():
            name, number = f"task {task}, {number}", number + 1
            await run_async_transaction(async_sessions, add_async, name, token=name, attempts=50)
            added.append(name)

    def kill_leaders() -> None:
        for _ in range(2):
            killed, before = own_trio.kill_leader(), len(added)
            until(lambda killed=killed: killed.restarts > 0, 30)
            until(lambda before=before: len(added) > before + 50, 30)
        is_over.set()

    workers = [asyncio.to_thread(in_thread, number) for number in range(2)]
    tasks = [in_task(number) for number in range(2)]
    await asyncio.gather(asyncio.to_thread(kill_leaders), *workers, *tasks)
    assert sorted(names(sessions)) == sorted(added)
    await other.dispose()
    engine.dispose()


@pytest.mark.parametrize("query", ["session_mode=concurrent", "isolation_level=concurrent"])
def test_concurrent_sessions_insert_at_once(engines: Any, conn: Any, query: str) -> None:
    engine = engines(query)
    Base.metadata.create_all(engine)
    with orm.Session(engine) as first, orm.Session(engine) as second:
        for session in first, second, first:
            session.add_all([Order(name="a"), Order(name="b")])
            session.flush()
        second.commit()
        first.scalars(sa.select(Order).with_for_update()).all()
        with dqlite.Client(engines.target) as client:
            assert [it.database for it in client.sessions() if it.holds_lock] == [conn.database]
        first.commit()
    assert conn.fetchval("SELECT group_concat(id) FROM orders") == "1,2,3,4,5,6"


@pytest.mark.parametrize("mode", ["concurrent", "CONCURRENT"])
def test_retry_after_a_conflict_holds_the_lock(engines: Any, url: str, mode: Any) -> None:
    engine, refused = engines(), []
    Base.metadata.create_all(engine)

    def work(session: orm.Session) -> None:
        session.add(Order(name=str(session.query(Order).count())))
        session.flush()
        with dqlite.connect(url, busy_timeout=0) as other:
            try:
                other.execute("INSERT INTO orders (name) VALUES ('other')")
            except dqlite.BusyError:
                refused.append(True)

    sessions = orm.sessionmaker(engine)
    run_transaction(sessions, work, mode=mode)
    assert (names(sessions), refused) == (["other", "1"], [True])


@pytest.mark.cluster
@pytest.mark.parametrize("engines", ["dqlite", "sqlite-aio"], indirect=True)
@pytest.mark.parametrize("arrives", [True, False], ids=["committed", "absent"])
def test_failover_during_the_commit_needs_no_token(
    engines: Any, failing_relay: Any, database: str, arrives: bool
) -> None:
    dqlite.sqlalchemy.register_node(failing_relay, "failing")
    engines.target = f"dqlite:///{database}?node=failing"
    engine, runs = engines(), []
    with engine.begin() as connection:
        connection.exec_driver_sql("CREATE TABLE marks (x)")

    def work(session: orm.Session) -> None:
        runs.append(session.execute(sa.text("INSERT INTO marks VALUES (1)")))

    failing_relay.lose(b"COMMIT", arrives=arrives)
    run_transaction(orm.sessionmaker(engine), work)

    assert len(runs) == (1 if arrives else 2)
    with engine.connect() as connection:
        assert connection.exec_driver_sql("SELECT count(*) FROM marks").scalar() == 1


@pytest.mark.parametrize("engines", ["dqlite"], indirect=True)
def test_lost_session_in_a_call_of_the_driver_is_retried(
    engines: Any, relay: Any, conn: dqlite.Connection, database: str
) -> None:
    conn.execute("CREATE TABLE marks (x)")
    dqlite.sqlalchemy.register_node(relay, "relay")
    engines.target = f"dqlite:///{database}?node=relay"

    def work(session: orm.Session) -> None:
        session.execute(sa.text("INSERT INTO marks VALUES (1)"))
        dqlite.sqlalchemy.driver_connection(session).queue("mail").put("welcome")

    relay.lose(b"welcome", arrives=True)
    run_transaction(orm.sessionmaker(engines()), work)

    assert relay.swallows_after is None
    assert conn.fetchval("SELECT count(*) FROM marks") == 1
    assert conn.fetchval("SELECT count(*) FROM _dqlite_jobs") == 1
