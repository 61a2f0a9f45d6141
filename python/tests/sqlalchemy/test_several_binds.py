"""`run_transaction` with a session that has a second database, in each order of the commits."""

from __future__ import annotations

from typing import Any

import pytest
import sqlalchemy as sa
from sqlalchemy import event, exc, orm
from sqlalchemy.ext.asyncio import AsyncEngine, AsyncSession
from sqlalchemy.util import await_only

import dqlite
import dqlite.sqlalchemy
from dqlite.sqlalchemy import run_async_transaction, run_transaction

FIRST = sa.Table("first", sa.MetaData(), sa.Column("n", sa.Integer))
SECOND = sa.Table("second", sa.MetaData(), sa.Column("n", sa.Integer))

# SQLAlchemy warns if a session rolls back after one of its connections has committed.
pytestmark = pytest.mark.filterwarnings("ignore:.*transaction already deassociated")


class Binds:
    """Two databases behind one relay. The first is the default bind."""

    def __init__(self, engines: Any, relay: Any, database: str) -> None:
        dqlite.sqlalchemy.register_node(relay, "relay")
        self.relay, self.calls = relay, 0
        engines.target = f"dqlite:///{database}?node=relay"
        self.first = engines()
        engines.target = f"dqlite:///{database}_2?node=relay"
        self.second = engines()
        FIRST.create(self.first)
        SECOND.create(self.second)

    def fail_commit(self, engine: sa.Engine, fault: str) -> None:
        """Let the next commit of an engine fail."""

        def fail(connection: sa.Connection) -> None:
            if fault == "unanswered":
                self.relay.swallows = True
            elif fault == "undelivered":
                self.relay.poison_once = b"COMMIT"
            else:
                connection.connection.driver_connection._core.session.terminate()  # noqa: SLF001

        event.listen(engine, "commit", fail, once=True)

    def write_both(self, session: orm.Session) -> None:
        self.calls += 1
        session.execute(FIRST.insert().values(n=1))
        session.execute(SECOND.insert().values(n=1))

    def write_both_and_lose_session(self, session: orm.Session) -> None:
        self.write_both(session)
        if self.calls == 1:
            self.relay.swallows = True
            session.execute(FIRST.insert().values(n=2))

    def run(self, work: Any, second: Any = None, **options: Any) -> Any:
        second = self.second if second is None else second
        if not self.first.dialect.is_async:
            sessions = orm.sessionmaker(self.first, binds={SECOND: second})
            return run_transaction(sessions, work, **options)

        session = AsyncSession(AsyncEngine(self.first))
        session.sync_session.bind_table(SECOND, second)
        return await_only(run_async_transaction(session, lambda it: it.run_sync(work), **options))

    def rows(self) -> tuple[int, int]:
        return count(self.first, FIRST), count(self.second, SECOND)


def count(engine: sa.Engine, table: sa.Table) -> int:
    with engine.connect() as connection:
        return len(connection.execute(table.select()).all())


def order_commits(monkeypatch: pytest.MonkeyPatch, first: sa.Engine) -> None:
    """A session commits in the order of a set of tuples, each with a connection."""

    def ordered(items: Any = ()) -> Any:
        made = set(items)
        if made and all(isinstance(it, tuple) and isinstance(it[0], sa.Connection) for it in made):
            return sorted(made, key=lambda it: it[0].engine is not first)
        return made

    monkeypatch.setattr("sqlalchemy.orm.session.set", ordered, raising=False)


@pytest.fixture
def make_binds(engines, relay, database, monkeypatch):
    """The test calls this, because asyncio engines work only in its greenlet."""

    def make(commits_first: str = "first") -> Binds:
        binds = Binds(engines, relay, database)
        order_commits(monkeypatch, getattr(binds, commits_first))
        return binds

    return make


def assert_unknown(binds: Binds, work: Any, **options: Any) -> None:
    with pytest.raises(exc.OperationalError, match="committed in part") as raised:
        binds.run(work, **options)
    cause = raised.value.orig
    assert (type(cause), cause.outcome, cause.retry) == (
        dqlite.OutcomeUnknownError,
        "unknown",
        "no",
    )
    assert binds.calls == 1


@pytest.mark.parametrize(
    ("commits_first", "fails", "fault", "rows"),
    [
        ("second", "first", "unsent", (0, 1)),
        ("second", "first", "undelivered", (0, 1)),
        ("second", "second", "unanswered", (0, 1)),
        ("second", "second", "undelivered", (0, 0)),
        ("first", "first", "undelivered", (0, 0)),
        ("first", "second", "unsent", (1, 0)),
        ("first", "second", "unanswered", (1, 1)),
    ],
)
def test_work_that_may_be_committed_in_part_is_not_repeated(
    make_binds, commits_first, fails, fault, rows
):
    binds = make_binds(commits_first)
    binds.fail_commit(getattr(binds, fails), fault)

    assert_unknown(binds, binds.write_both, token="t")
    assert binds.rows() == rows


@pytest.mark.parametrize(
    ("commits_first", "fails", "fault", "calls"),
    [
        ("first", "first", "unsent", 2),
        ("second", "second", "unsent", 2),
        ("first", "first", "unanswered", 1),
        ("second", "first", "unanswered", 1),
    ],
)
def test_work_that_is_committed_nowhere_or_everywhere_succeeds(
    make_binds, commits_first, fails, fault, calls
):
    binds = make_binds(commits_first)
    binds.fail_commit(getattr(binds, fails), fault)

    binds.run(binds.write_both, token="t")
    assert (binds.calls, binds.rows()) == (calls, (1, 1))


def test_proven_token_hides_no_lost_write(make_binds):
    binds = make_binds(commits_first="first")
    binds.fail_commit(binds.first, "unanswered")
    binds.fail_commit(binds.second, "unsent")

    assert_unknown(binds, binds.write_both, token="t")
    assert binds.rows() == (1, 0)


def test_committed_read_of_a_savepoint_prevents_no_retry(make_binds):
    binds = make_binds(commits_first="second")
    binds.fail_commit(binds.first, "unsent")

    def work(session):
        binds.calls += 1
        with session.begin_nested():
            session.execute(SECOND.select())
            session.execute(FIRST.insert().values(n=1))

    binds.run(work)
    assert (binds.calls, binds.rows()) == (2, (1, 0))


@pytest.mark.parametrize("kind", ["dqlite", "sqlite3"])
@pytest.mark.parametrize("level", ["SERIALIZABLE", "AUTOCOMMIT"])
def test_lost_statement_is_repeated_unless_another_bind_commits_by_itself(
    make_binds, tmp_path, kind, level
):
    binds = make_binds()
    if kind == "sqlite3":
        binds.second = sa.create_engine(f"sqlite:///{tmp_path}/second.db", poolclass=sa.NullPool)
        SECOND.create(binds.second)
    binds.second = binds.second.execution_options(isolation_level=level)

    if level == "AUTOCOMMIT":
        assert_unknown(binds, binds.write_both_and_lose_session)
        assert binds.rows() == (0, 1)
    else:
        binds.run(binds.write_both_and_lose_session)
        assert (binds.calls, binds.rows()) == (2, (1, 1))


def test_released_savepoint_of_a_joined_transaction_is_not_repeated(make_binds):
    binds = make_binds(commits_first="second")
    binds.fail_commit(binds.first, "unsent")

    with binds.second.begin() as joined:
        joined.execute(SECOND.delete())
        joined.begin_nested()
        assert_unknown(binds, binds.write_both, second=joined)
    assert binds.rows() == (0, 1)


def test_token_does_not_cover_a_commit_of_the_work_itself(make_binds):
    binds = make_binds()
    binds.fail_commit(binds.second, "unanswered")

    def work(_session):
        with binds.second.begin() as connection:
            connection.execute(SECOND.insert().values(n=1))

    with pytest.raises(exc.OperationalError) as raised:
        binds.run(work, token="t")
    assert isinstance(raised.value.orig, dqlite.AmbiguousCommitError)
    assert binds.rows() == (0, 1)
