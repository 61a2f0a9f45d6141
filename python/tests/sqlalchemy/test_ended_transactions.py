"""A transaction that the node has ended raises its first error, also if that error was caught."""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from typing import Any

import pytest
import sqlalchemy as sa
from sqlalchemy import exc, orm

from dqlite.sqlalchemy import register_node, run_transaction

SCHEMA = """
    CREATE TABLE orders (id INTEGER PRIMARY KEY, name TEXT UNIQUE);
    CREATE TRIGGER refuse BEFORE INSERT ON orders WHEN new.name = 'trigger'
    BEGIN SELECT RAISE(ROLLBACK, 'refused by the trigger'); END;
"""
TEXTS = {"trigger": "refused by the trigger", "failover": "closed by the server"}

each_ending = pytest.mark.parametrize("ending", TEXTS)


class Base(orm.DeclarativeBase):
    pass


class Order(Base):
    __tablename__ = "orders"
    id: orm.Mapped[int] = orm.mapped_column(primary_key=True)
    name: orm.Mapped[str]


@pytest.fixture
def make_engine(engines: Any, conn: Any, relay: Any, database: str) -> Callable[[], sa.Engine]:
    """Makes an engine whose connections lose their session when they store "failover"."""
    conn.executescript(SCHEMA)
    relay.poison = b"failover"
    register_node(relay, "relay")
    engines.target = f"dqlite:///{database}?node=relay"
    return engines


def insert(executor: Any, name: str) -> None:
    executor.execute(sa.insert(Order).values(name=name))


def flush(session: orm.Session, name: str) -> None:
    session.add(Order(name=name))
    session.flush()


def write_and_ignore(executor: Any, write: Any, name: str, *, is_nested: bool) -> None:
    """Write a row, and catch the error of another one."""
    write(executor, "kept")
    block = executor.begin_nested() if is_nested else contextlib.nullcontext()
    with pytest.raises(exc.DBAPIError, match=TEXTS.get(name, "UNIQUE")), block:
        write(executor, name)


def names(conn: Any) -> list[str]:
    return [row[0] for row in conn.fetch("SELECT name FROM orders")]


@each_ending
def test_commit_of_a_connection_raises_the_first_error(
    engines: Any, make_engine: Any, conn: Any, ending: str
) -> None:
    engine = make_engine()
    for is_nested in (False, True):
        with engine.connect() as connection:
            write_and_ignore(connection, insert, ending, is_nested=is_nested)
            with pytest.raises(exc.OperationalError, match=TEXTS[ending]):
                connection.commit()

    with (
        pytest.raises(exc.OperationalError, match=TEXTS[ending]),
        engine.begin() as connection,
        connection.begin_nested(),
    ):
        write_and_ignore(connection, insert, ending, is_nested=False)

    with engine.begin() as connection:
        insert(connection, "next")
    assert names(conn) == ["next"]


@each_ending
def test_block_of_a_session_raises_the_first_error(
    engines: Any, make_engine: Any, conn: Any, ending: str
) -> None:
    with orm.Session(make_engine()) as session:
        for write, is_nested in [(insert, False), (insert, True), (flush, False), (flush, True)]:
            with pytest.raises(exc.SQLAlchemyError, match=TEXTS[ending]), session.begin():
                write_and_ignore(session, write, ending, is_nested=is_nested)

        with session.begin():
            flush(session, "next")
    assert names(conn) == ["next"]


@each_ending
def test_block_of_an_engine_raises_the_error_of_a_joined_session(
    engines: Any, make_engine: Any, conn: Any, ending: str
) -> None:
    engine = make_engine()
    with (
        pytest.raises(exc.SQLAlchemyError, match=TEXTS[ending]),
        engine.begin() as connection,
        orm.Session(connection) as session,
    ):
        insert(connection, "outer")
        write_and_ignore(session, flush, ending, is_nested=False)

    with engine.begin() as connection:
        insert(connection, "next")
    assert names(conn) == ["next"]


def test_error_of_a_joined_session_leaves_the_connection_as_it_is(
    engines: Any, make_engine: Any, conn: Any
) -> None:
    with make_engine().connect() as connection:
        with connection.begin():
            connection.exec_driver_sql("CREATE TEMP TABLE notes (v)")
        with pytest.raises(exc.IntegrityError), connection.begin():
            flush(orm.Session(connection), "trigger")

        with connection.begin():
            connection.exec_driver_sql("INSERT INTO notes VALUES (1)")
            insert(connection, "next")
    assert names(conn) == ["next"]


def test_no_statement_follows_the_error_of_a_joined_session(
    engines: Any, make_engine: Any, conn: Any
) -> None:
    with make_engine().connect() as connection:
        with pytest.raises(exc.PendingRollbackError), connection.begin():
            write_and_ignore(orm.Session(connection), flush, "trigger", is_nested=False)
            insert(connection, "second half")

        with connection.begin():
            insert(connection, "next")
    assert names(conn) == ["next"]


def test_detached_connection_works_with_its_options(
    engines: Any, make_engine: Any, conn: Any
) -> None:
    with make_engine().connect().execution_options(isolation_level="AUTOCOMMIT") as connection:
        connection.invalidate()
        assert connection.connection.is_valid
        connection.detach()
        insert(connection, "committed")
        with pytest.raises(exc.IntegrityError):
            insert(connection, "committed")
    assert names(conn) == ["committed"]


def test_option_that_was_refused_has_no_effect(engines: Any, make_engine: Any, conn: Any) -> None:
    with make_engine().connect() as connection:
        insert(connection, "first")
        with pytest.raises(exc.InvalidRequestError):
            connection.execution_options(isolation_level="AUTOCOMMIT")
        insert(connection, "second")
        connection.rollback()
    assert names(conn) == []


def test_options_of_a_connection_hold_after_a_failover(
    engines: Any, make_engine: Any, conn: Any
) -> None:
    def lose_session(connection: sa.Connection) -> None:
        with pytest.raises(exc.OperationalError):
            connection.exec_driver_sql("UPDATE orders SET name = 'failover'")
        connection.rollback()

    engine = make_engine()
    with engine.connect().execution_options(isolation_level="AUTOCOMMIT") as connection:
        lose_session(connection)
        insert(connection, "committed")

    with engine.connect().execution_options(dqlite_session_mode="read_only") as connection:
        connection.invalidate()
        connection.execution_options(isolation_level="AUTOCOMMIT")
        for rows in ([{"name": "one"}], [{"name": "two"}, {"name": "three"}]):
            with pytest.raises(exc.OperationalError, match="read_only"):
                connection.execute(sa.insert(Order), rows)

    # The pool has reset both options.
    with engine.connect() as connection:
        insert(connection, "rolled back")
    assert names(conn) == ["committed"]


def test_block_raises_although_a_listener_translates_errors(
    engines: Any, make_engine: Any, request: pytest.FixtureRequest
) -> None:
    def translate(context: Any) -> None:
        raise LookupError(str(context.original_exception))

    engine = make_engine()
    # A listener of the class runs before those of the engine.
    sa.event.listen(sa.Engine, "handle_error", translate)
    request.addfinalizer(lambda: sa.event.remove(sa.Engine, "handle_error", translate))
    with (
        pytest.raises(exc.PendingRollbackError, match=TEXTS["trigger"]),
        orm.Session(engine) as session,
        session.begin(),
        contextlib.suppress(LookupError),
    ):
        flush(session, "trigger")


@pytest.mark.long
def test_error_of_two_classes_stays_a_programming_error(engines: Any, make_engine: Any) -> None:
    with make_engine().connect() as connection, pytest.raises(exc.ProgrammingError):
        connection.execute(sa.select(Order).where(Order.id.in_(range(300_000))))


def test_rollback_of_the_program_and_other_failed_flushes_stay_quiet(
    engines: Any, make_engine: Any, conn: Any
) -> None:
    with orm.Session(make_engine()) as session:
        with session.begin():
            write_and_ignore(session, flush, "trigger", is_nested=False)
            session.rollback()
        with session.begin():
            write_and_ignore(session, flush, "kept", is_nested=False)
    assert names(conn) == []


@pytest.mark.parametrize(("write", "goes_on"), [(insert, False), (insert, True), (flush, False)])
def test_failover_that_the_work_has_caught_is_retried(
    engines: Any, make_engine: Any, conn: Any, write: Any, goes_on: bool
) -> None:
    failures = ["failover"]

    def work(session: orm.Session) -> None:
        if failures:
            write_and_ignore(session, write, failures.pop(), is_nested=False)
            if not goes_on:
                return
        write(session, "again")

    run_transaction(orm.sessionmaker(make_engine()), work, token="order 1")
    assert names(conn) == ["again"]
