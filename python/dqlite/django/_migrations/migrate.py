# pyright: basic
"""Lets Django's migrations run once, whichever machines start them.

Django tells a backend neither when ``migrate`` ends nor which migration it applies, and a command
of our own would need an entry in INSTALLED_APPS. So `install` wraps the functions below, and no
other module does. For other backends, the wrappers at most record the rows that a run makes.

| function | its wrapper |
|---|---|
| ``handle`` of ``migrate`` | holds the lease from before the plan until after the last signal |
| ``MigrationExecutor.migrate`` | takes the lease if the caller has none, and then plans again |
| ``post_migrate.send`` | takes the lease if the caller has none |
| ``apply_migration``, ``unapply_migration`` | commits the migration together with its record |
| ``handle`` of ``migrate``, the signals of ``flush`` | records the rows; see `made_rows` |

A caller has no lease if it is a command with a ``handle`` of its own, or if Django has loaded this
backend only inside ``handle``, as ``call_command`` can for a second database.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from functools import partial
from typing import Any, Final

from django.apps import apps
from django.db import DEFAULT_DB_ALIAS, OperationalError, connections
from django.db.migrations.operations.base import OperationCategory

from dqlite._core.coordination.migration_lease import Say, say_on_stderr
from dqlite.django import _private
from dqlite.django._migrations import made_rows
from dqlite.django._migrations.state import MigrationState
from dqlite.django.schema import migration_transaction

_OF_SCHEMA: Final = (
    OperationCategory.ADDITION,
    OperationCategory.ALTERATION,
    OperationCategory.REMOVAL,
)
"""The operations that send the same statements in each run."""


def install() -> None:
    """Wrap Django's functions. Call this once."""
    _private.wrap_migrations(
        handle=_handle,
        migrate=_migrate,
        after_migrate=_send_post_migrate,
        apply=partial(_run_migration, is_backwards=False),
        unapply=partial(_run_migration, is_backwards=True),
    )
    _private.wrap_signals_of_flush(_send_signals_of_flush)


def _handle(original: Any, command: Any, *args: Any, **options: Any) -> Any:
    only_reports = options.get("plan") or options.get("check_unapplied")
    if only_reports and not options.get("prune"):
        return original(command, *args, **options)

    # The lease comes first. Before it, the rows of another machine's run would be the user's.
    connection = connections[options.get("database", DEFAULT_DB_ALIAS)]
    with _lease(connection, command.stderr.write):
        recording = made_rows.recording_migrate if _may_become_target(connection) else nullcontext
        with recording(connection):
            return original(command, *args, **options)


def _send_signals_of_flush(
    original: Any, verbosity: int, interactive: bool, alias: str, **named: Any
) -> Any:
    connection = connections[alias]
    recording = made_rows.recording_flush if _may_become_target(connection) else nullcontext
    with recording(connection):
        return original(verbosity, interactive, alias, **named)


def _may_become_target(connection: Any) -> bool:
    """Return whether to record the rows of this database for ``dqlite_copy``."""
    if _private.is_testing():  # a test run may flush after each test
        return False

    # Another backend's database gets a table of ours only if the project has the command.
    is_ours = _migrations_of(connection) is not None
    is_supported = connection.vendor in {"postgresql", "sqlite"}
    if not is_ours and not (is_supported and apps.is_installed("dqlite.django")):
        return False

    # In PostgreSQL, an error of the recording would end the caller's transaction.
    return connection.get_autocommit()


def _migrate(
    original: Any,
    executor: Any,
    targets: Any,
    plan: Any = None,
    state: Any = None,
    *args: Any,
    **kwargs: Any,
) -> Any:
    with _lease(executor.connection) as is_new:
        # A plan of the caller's own cannot be made again. Its migrations are checked one by one.
        if is_new and _is_outdated(executor) and plan in (None, executor.migration_plan(targets)):
            _private.reload_records(executor.loader)
            plan, state = executor.migration_plan(targets), None
        return original(executor, targets, plan, state, *args, **kwargs)


def _send_post_migrate(original: Any, *args: Any, **named: Any) -> Any:
    """Let one run at a time create content types and permissions."""
    if "plan" not in named or "using" not in named:  # as from `flush`
        return original(*args, **named)

    with _lease(connections[named["using"]]):
        return original(*args, **named)


def _run_migration(
    original: Any,
    executor: Any,
    state: Any,
    migration: Any,
    fake: bool = False,
    *args: Any,
    is_backwards: bool,
    **kwargs: Any,
) -> Any:
    connection = executor.connection
    run = partial(original, executor, state, migration, fake, *args, **kwargs)

    with _lease(connection):
        migrations = _migrations_of(connection)
        if migrations is None or migrations.lease is None or connection.in_atomic_block:
            return run()

        with _reporting_success_last(executor), migration_transaction(connection):
            migrations.guard()
            _refuse_if_done(executor, migration, is_backwards=is_backwards)
            if migration.atomic or fake:
                return run()

        # The connection guards each write of this migration on its own.
        connection.ensure_connection()
        with migrations.watching_tables() as tables:
            # A failed run has committed its orphans, and code that skips finished work would not
            # write their tables again. This check holds no write lock.
            if any(it.category not in _OF_SCHEMA for it in migration.operations):
                tables.include_all()
            return run()


def _lease(connection: Any, say: Say = say_on_stderr) -> AbstractContextManager[bool]:
    """Return the connection's block with the lease, or an empty block for another backend."""
    migrations = _migrations_of(connection)
    return nullcontext(enter_result=False) if migrations is None else migrations.holding_lease(say)


def _migrations_of(connection: Any) -> MigrationState | None:
    """Return None for another backend."""
    found = getattr(connection, "_migrations", None)
    return found if isinstance(found, MigrationState) else None


def _is_outdated(executor: Any) -> bool:
    """Return whether the records have changed since the executor has read them."""
    loader = executor.loader
    changed = executor.recorder.applied_migrations().keys() ^ set(loader.applied_migrations)

    # The loader takes a squashed migration for applied by the records of those that it replaces.
    return bool(changed - loader.replacements.keys())


def _refuse_if_done(executor: Any, migration: Any, *, is_backwards: bool) -> None:
    """Raise if another run has done this step since the plan. Call this under the write lock.

    The lease does not rule that out: the plan may be older, or the other run may take no lease.
    """
    key = (migration.app_label, migration.name)
    was_applied = key in executor.loader.applied_migrations
    if was_applied != is_backwards:
        return  # the caller repeats the step on purpose, as a test of a data migration does

    recorder = executor.recorder
    are_recorded = [
        recorder.has_table() and recorder.migration_qs.filter(app=app, name=name).exists()
        for app, name in migration.replaces or [key]
    ]

    is_done = not any(are_recorded) if is_backwards else all(are_recorded)
    if is_done:
        text = (
            f"another run has {'unapplied' if is_backwards else 'applied'} {migration} since this "
            "one has made its plan. It was not repeated; run the migrations again"
        )
        raise OperationalError(text)


@contextmanager
def _reporting_success_last(executor: Any) -> Generator[None]:
    """Hold back the report of a success until the block ends, so that "OK" follows the commit."""
    successes: list[Callable[[], None]] = []

    def hold_back(report: Callable[..., None], action: str, *details: Any) -> None:
        if action in {"apply_success", "unapply_success"}:
            successes.append(partial(report, action, *details))
        else:
            report(action, *details)

    with _private.wrapping_progress(executor, hold_back):
        yield

    for report_success in successes:
        report_success()
