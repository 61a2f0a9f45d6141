# pyright: basic
# ruff: noqa: SLF001 - the job of this module
"""All that the backend uses of Django's private parts, and all that it replaces in Django.

Any release may change these parts. Often nothing would fail: an assignment to a renamed attribute
succeeds, and the override of a renamed method is never called. So each part is checked before its
first use, and ImproperlyConfigured names the version of Django.

Overrides of private methods stay in their classes, as in any backend. `OVERRIDDEN` lists them.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Generator, Mapping
from contextlib import contextmanager
from functools import partial, wraps
from types import FrameType
from typing import Any, Final

import django
from django.core.exceptions import ImproperlyConfigured
from django.core.handlers.asgi import ASGIHandler
from django.core.handlers.base import BaseHandler
from django.core.handlers.wsgi import WSGIHandler
from django.core.management.commands import flush
from django.core.management.commands.migrate import Command as MigrateCommand
from django.db import connections
from django.db.backends.base.creation import BaseDatabaseCreation
from django.db.backends.base.schema import BaseDatabaseSchemaEditor
from django.db.backends.sqlite3.base import DatabaseWrapper
from django.db.backends.sqlite3.operations import DatabaseOperations
from django.db.migrations.executor import MigrationExecutor
from django.db.models import Q, UniqueConstraint
from django.db.models.signals import post_migrate
from django.db.transaction import Atomic, non_atomic_requests

OVERRIDDEN: Final[Mapping[type, tuple[str, ...]]] = {
    DatabaseWrapper: (
        "_savepoint",
        "_savepoint_commit",
        "_savepoint_rollback",
        "_set_autocommit",
        "_start_transaction_under_autocommit",
    ),
    BaseDatabaseCreation: (
        "_clone_test_db",
        "_create_test_db",
        "_destroy_test_db",
        "_get_test_db_name",
    ),
    BaseDatabaseSchemaEditor: ("_column_generated_sql",),
    DatabaseOperations: ("_quote_params_for_last_executed_query",),
}

Wrapper = Callable[..., Any]
"""Takes the original function, and then the arguments of its call."""


def check_overrides() -> None:
    """Raise unless Django has each private method that our classes override."""
    for base, names in OVERRIDDEN.items():
        _require(base, *names)


# Connections and transactions.


def roll_back_inside_block(database: Any) -> None:
    """Roll the whole transaction back. Inside `atomic`, Django's ``rollback`` refuses that."""
    _require(database, "_rollback")
    database._rollback()


def is_block_of_django() -> bool:
    """Return whether Django's own code is entering `atomic`, as in ``delete()`` or the admin.

    Django tells a backend nothing about the block, so this looks at the caller. For a decorated
    function that is `contextlib`, also with ATOMIC_REQUESTS.
    """
    _require(Atomic.__enter__, "__code__")
    entering = Atomic.__enter__.__code__

    frame: FrameType | None = sys._getframe()
    while frame is not None and frame.f_code is not entering:
        frame = frame.f_back

    if frame is None or frame.f_back is None:
        return False
    return str(frame.f_back.f_globals.get("__name__")).startswith("django.")


@contextmanager
def wrapping_statements(database: Any, wrapper: Wrapper) -> Generator[None]:
    """Do what ``execute_wrapper`` does, but remove exactly this wrapper.

    Django removes the last one. That may be a wrapper which the program has added meanwhile, in a
    handler of ``connection_created``.
    """
    _require(database, "execute_wrappers")
    wrappers = database.execute_wrappers

    wrappers.insert(0, wrapper)
    try:
        yield
    finally:
        wrappers.remove(wrapper)


# Migrations.


def wrap_migrations(
    *, handle: Wrapper, migrate: Wrapper, after_migrate: Wrapper, apply: Wrapper, unapply: Wrapper
) -> None:
    """Wrap the functions that run migrations: all of them or none. Call this once."""
    wrapped = [
        (MigrateCommand, "handle", handle),
        (MigrationExecutor, "migrate", migrate),
        (post_migrate, "send", after_migrate),
        (MigrationExecutor, "apply_migration", apply),
        (MigrationExecutor, "unapply_migration", unapply),
    ]
    for owner, name, _ in wrapped:
        _require(owner, name)

    for owner, name, wrapper in wrapped:
        _wrap(owner, name, wrapper)


def wrap_signals_of_flush(wrapper: Wrapper) -> None:
    """Wrap the function by which ``flush`` fills the emptied tables again. Call this once."""
    _require(flush, "emit_post_migrate_signal")
    _wrap(flush, "emit_post_migrate_signal", wrapper)


def _wrap(owner: object, name: str, wrapper: Wrapper) -> None:
    original = getattr(owner, name)

    @wraps(original)
    def wrapped(*args: Any, **kwargs: Any) -> Any:
        return wrapper(original, *args, **kwargs)

    setattr(owner, name, wrapped)


def reload_records(loader: Any) -> None:
    """Read the records of migrations again, and keep the operations that ``pre_migrate`` added."""
    _require(loader, "graph", "build_graph")
    _require(loader.graph, "nodes")

    before = loader.graph.nodes
    loader.build_graph()

    nodes = loader.graph.nodes
    for key in nodes.keys() & before.keys():
        nodes[key] = before[key]


@contextmanager
def wrapping_progress(executor: Any, wrapper: Wrapper) -> Generator[None]:
    """Wrap the function to which a ``MigrationExecutor`` reports its progress, if it has one."""
    _require(executor, "progress_callback")
    report = executor.progress_callback

    if report is not None:
        executor.progress_callback = partial(wrapper, report)
    try:
        yield
    finally:
        executor.progress_callback = report


# Constraints.


def wrap_validation(wrapper: Wrapper) -> None:
    """Wrap the functions that ask the database whether a row meets a constraint. Call this once."""
    wrapped = [(Q, "check"), (UniqueConstraint, "validate")]
    for owner, name in wrapped:
        _require(owner, name)

    for owner, name in wrapped:
        _wrap(owner, name, wrapper)


# Requests.


def wrap_handlers(wrapper: Wrapper) -> None:
    """Wrap the constructors of the handlers that a server makes. The test client has others."""
    for handler in WSGIHandler, ASGIHandler:
        _wrap(handler, "__init__", wrapper)


def wrap_atomic_views(wrapper: Wrapper) -> None:
    """Wrap the function that puts the blocks of ATOMIC_REQUESTS around a view. Call this once."""

    def view() -> None:
        """Stand for a view of the project."""

    _require(BaseHandler, "make_view_atomic")
    _require(non_atomic_requests(view), "_non_atomic_requests")
    _wrap(BaseHandler, "make_view_atomic", wrapper)


def atomic_aliases_of(view: object) -> list[str]:
    """Return the aliases for which ATOMIC_REQUESTS puts a block around this view."""
    exempt = getattr(view, "_non_atomic_requests", ())
    databases: Any = connections.settings
    return [it for it in databases if databases[it]["ATOMIC_REQUESTS"] and it not in exempt]


def keep_open(database: Any) -> None:
    """Let a connection outlast its request, as ``CONN_MAX_AGE = None`` does."""
    _require(database, "close_at")
    database.close_at = None


# Tests.


def is_testing() -> bool:
    """Return whether Django's test runner or pytest-django runs this process.

    ``mail.outbox`` cannot tell that, because a mail backend creates it, too.
    """
    utilities = sys.modules.get("django.test.utils")
    if utilities is None:
        return "pytest_django" in sys.modules

    _require(utilities, "_TestState")
    return hasattr(utilities._TestState, "saved_data") or "pytest_django" in sys.modules


# Tasks.


def check_task_results(result_class: type) -> None:
    """Raise unless `set_return_value` works. Inside a worker, the error would fail each task."""
    _require(result_class, "_return_value")


def set_return_value(result: Any, value: Any) -> None:
    """Give a ``TaskResult`` the value that its task has returned."""
    object.__setattr__(result, "_return_value", value)  # the class is frozen


def _require(owner: object, *names: str) -> None:
    for name in names:
        if not hasattr(owner, name):
            owner_name = getattr(owner, "__name__", type(owner).__name__)
            part = f"{owner_name}.{name}"
            raise _unsupported(part)


def _unsupported(part: str) -> ImproperlyConfigured:
    return ImproperlyConfigured(
        f"dqlite needs {part}, which Django {django.__version__} has changed or removed. Upgrade "
        "dqlite, or install a version of Django that it supports"
    )
