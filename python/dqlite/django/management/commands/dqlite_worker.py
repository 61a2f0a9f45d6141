# pyright: basic, reportMissingImports=false
"""``manage.py dqlite_worker``: runs the tasks of `dqlite.django.tasks.TaskBackend`."""

from __future__ import annotations

import logging
import threading
from collections.abc import Generator, Iterator
from contextlib import closing, contextmanager, suppress
from functools import partial
from importlib.util import find_spec
from typing import Any, Final

from django.conf import settings
from django.core.management.base import BaseCommand, CommandError
from django.db import Error, OperationalError, close_old_connections, connections
from django.utils.log import AdminEmailHandler, RequireDebugTrue

from dqlite import exceptions
from dqlite._blocking.worker import Source, run_threads
from dqlite.django import _schedules
from dqlite.queues import Job

__all__ = ["Command"]

_STOP_TIMEOUT_S: Final = 3.0
_BUSY_PAUSE_S: Final = 0.05

_log: Final = logging.getLogger("django.tasks")


class Command(BaseCommand):
    """Runs tasks in threads, until a signal stops it."""

    help = "Runs tasks. SIGTERM or Ctrl-C lets running tasks finish; a second one ends them."

    def add_arguments(self, parser: Any) -> None:
        """Define the options."""
        parser.add_argument("--backend", default="default", help="its name in settings.TASKS")
        parser.add_argument(
            "--queue", action="append", help="may be repeated; default: all QUEUES of the backend"
        )
        parser.add_argument("--threads", type=int, default=1, help="for each queue; default: 1")
        parser.add_argument("--burst", action="store_true", help="exit when no task is due")

    def handle(self, *args: Any, **options: Any) -> None:
        """Run the workers."""
        backend = _backend(options["backend"])
        names = options["queue"] or sorted(backend.queues) or ["default"]
        if unknown := sorted(set(names) - (backend.queues or set(names))):
            text = f"the QUEUES of the backend {backend.alias!r} lack {', '.join(unknown)}"
            raise CommandError(text)
        if options["threads"] < 1:
            text = "--threads must be at least 1"
            raise CommandError(text)
        backend.schedules()  # refuses wrong ones
        if options["verbosity"] > 0:
            self.stdout.write(f"Running the tasks of {', '.join(names)}.")
        sources = [partial(_Tasks, backend, name) for name in names] * options["threads"]
        with _showing_failures(), closing(_ScheduleKeeper(backend, names)):
            run_threads(sources, _log, burst=options["burst"])


@contextmanager
def _showing_failures() -> Generator[None]:
    """Print warnings and failed tasks on stderr, unless the project's ``LOGGING`` takes them."""
    handler = logging.StreamHandler()
    handler.setLevel(logging.WARNING)
    if not any(map(_keeps_warnings, _handlers_of(_log))):
        _log.addHandler(handler)
    try:
        yield
    finally:
        _log.removeHandler(handler)


def _handlers_of(logger: logging.Logger | None) -> Iterator[logging.Handler]:
    while logger is not None:
        yield from logger.handlers
        logger = logger.parent if logger.propagate else None


def _keeps_warnings(handler: logging.Handler) -> bool:
    """Return False for Django's default handlers, which print nothing without ``DEBUG``."""
    needs_debug = any(isinstance(it, RequireDebugTrue) for it in handler.filters)
    return not isinstance(handler, AdminEmailHandler) and (settings.DEBUG or not needs_debug)


def _backend(alias: str) -> Any:
    if find_spec("django.tasks") is None:
        text = "the tasks framework needs Django 6.0 or newer"
        raise CommandError(text)
    from django.tasks import task_backends  # noqa: PLC0415 - Django 5 lacks it

    from dqlite.django.tasks import TaskBackend  # noqa: PLC0415 - as above

    if alias not in task_backends.settings or not isinstance(task_backends[alias], TaskBackend):
        text = f"settings.TASKS[{alias!r}] needs the BACKEND dqlite.django.tasks.TaskBackend"
        raise CommandError(text)
    return task_backends[alias]


class _Tasks(Source):
    """The tasks of one queue, for one thread. It connects when the cluster is there."""

    def __init__(self, backend: Any, name: str) -> None:
        self.name = name
        self._backend = backend
        # Tasks may close Django's connection, which would end the renewal of their claims.
        self._own = connections.create_connection(backend.database)
        self._queue: Any = None

    def get(self, timeout: float) -> Job | None:
        if self._queue is None:
            try:
                self._backend.store_schedules(self.name, self._own)
                self._queue = self._backend.queue(self.name, self._own)
            except OperationalError as error:
                raise exceptions.OperationalError(str(error)) from error
        return self._queue.get(timeout)

    def run(self, job: Job) -> None:
        close_old_connections()
        try:
            self._backend.run(job, self.name)
        finally:
            close_old_connections()

    def close(self) -> None:
        self._own.close()
        connections.close_all()


class _ScheduleKeeper(threading.Thread):
    """Stores the schedules again and again, also while all other threads run long tasks.

    It is a daemon thread, because it may wait for a leader when the worker stops.
    """

    def __init__(self, backend: Any, names: list[str]) -> None:
        super().__init__(name="dqlite-schedules", daemon=True)
        self._backend, self._names = backend, names
        self._closed = threading.Event()
        self.start()

    def run(self) -> None:
        with closing(connections.create_connection(self._backend.database)) as database:
            # The threads of the tasks store the schedules for the first time.
            while not self._closed.wait(_schedules.RENEWAL_INTERVAL_S):
                for name in self._names:
                    self._renew(name, database)

            # Without the mark, the listing only expires later.
            with suppress(Error, exceptions.Error):
                for name in self._backend.schedules().keys() & self._names:
                    database.set_autocommit(True)
                    queue = self._backend.queue(name, database)
                    _schedules.mark_stopped(database.connection, queue)

    def close(self) -> None:
        self._closed.set()
        self.join(_STOP_TIMEOUT_S)

    def _renew(self, name: str, database: Any) -> None:
        wanted = self._backend.schedules().get(name, {})
        while not self._closed.is_set():
            try:
                database.set_autocommit(True)
                _schedules.renew(database.connection, self._backend.queue(name, database), wanted)
            except exceptions.BusyError:
                # A long pause could miss each gap between long transactions. Other workers would
                # use the gaps, and let this listing expire.
                self._closed.wait(_BUSY_PAUSE_S)
                continue
            except (Error, exceptions.Error) as error:
                _log.warning(
                    "Cannot store the schedules of the queue %s; trying again: %s", name, error
                )
                database.close()
            return
