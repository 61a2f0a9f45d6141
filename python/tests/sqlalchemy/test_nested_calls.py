"""A `run_transaction` inside another one."""

from __future__ import annotations

from typing import Any

import pytest
import sqlalchemy as sa
from sqlalchemy import exc, orm
from sqlalchemy.ext.asyncio import AsyncEngine, async_sessionmaker
from sqlalchemy.util import await_only

from dqlite.sqlalchemy import run_async_transaction, run_transaction

ROWS = sa.Table("t", sa.MetaData(), sa.Column("n", sa.Integer))


def run(engine: sa.Engine, work: Any, **options: Any) -> Any:
    if not engine.dialect.is_async:
        return run_transaction(orm.sessionmaker(engine), work, **options)
    sessions = async_sessionmaker(AsyncEngine(engine))
    return await_only(run_async_transaction(sessions, lambda it: it.run_sync(work), **options))


def add(session: orm.Session) -> None:
    session.execute(ROWS.insert().values(n=1))


def count(session: orm.Session) -> int:
    return len(session.execute(ROWS.select()).all())


@pytest.mark.parametrize(
    ("outer", "inner"),
    [("immediate", "immediate"), ("immediate", "concurrent"), ("auto", "auto"), ("deferred",) * 2],
)
def test_write_that_would_wait_for_its_caller_fails_at_once(engines, outer, inner):
    engine, other = engines("busy_timeout=3600"), engines("busy_timeout=3600")
    ROWS.create(engine)

    def work(session):
        add(session)
        for nested in engine, other:
            with pytest.raises(exc.OperationalError, match="wait for its own caller"):
                run(nested, add, mode=inner)

    run(engine, work, mode=outer)
    assert run(engine, count) == 1


def test_refusal_precedes_the_wait_for_a_connection(engines):
    engine = engines(pool_size=1, max_overflow=0, pool_timeout=3600)
    ROWS.create(engine)

    with pytest.raises(exc.OperationalError, match="wait for its own caller"):
        run(engine, lambda session: (add(session), run(engine, add)))
    assert run(engine, count) == 0


def test_calls_that_need_no_lock_of_their_caller_work(engines):
    engine = engines()
    ROWS.create(engine)

    def work(session):
        run(engine, add)  # the caller takes the lock at its first statement
        add(session)
        assert run(engine, count, mode="auto") == 1
        sa.event.listen(session, "after_commit", lambda _: run(engine, add))

    run(engine, work)
    assert run(engine, count) == 3


@pytest.mark.parametrize("is_scoped", [False, True])
def test_call_with_the_session_of_its_caller_leaves_that_transaction(url, is_scoped):
    engine = sa.create_engine(url)
    ROWS.create(engine)
    sessions = orm.scoped_session(orm.sessionmaker(engine))

    def work(session):
        add(session)
        with pytest.raises(exc.InvalidRequestError, match="already begun"):
            run_transaction(sessions if is_scoped else session, add)
        add(session)

    run_transaction(sessions, work)
    assert run(engine, count) == 2
    engine.dispose()
