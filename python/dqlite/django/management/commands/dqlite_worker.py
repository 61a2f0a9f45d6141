# pyright: basic, reportMissingImports=false
"""``manage.py dqlite_worker``: runs the tasks of `dqlite.django.tasks.TaskBackend`."""

from __future__ import annotations

import logging
from functools import partial
from importlib.util import find_spec
from typing import Any

from django.core.management.base import BaseCommand, CommandError
from django.db import OperationalError, close_old_connections, connections

from dqlite import exceptions
from dqlite._blocking.worker import Source, run_threads
from dqlite.queues import Job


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
        run_threads(sources, logging.getLogger("django.tasks"), burst=options["burst"])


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
