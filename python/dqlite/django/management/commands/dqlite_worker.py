# pyright: basic, reportMissingImports=false
"""``manage.py dqlite_worker``: runs the tasks of `dqlite.django.tasks.TaskBackend`."""

from __future__ import annotations

import logging
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from importlib.util import find_spec
from typing import Any, Final

from django.core.management.base import BaseCommand, CommandError
from django.db import close_old_connections, connections

from dqlite import exceptions

_CHECK_INTERVAL_S: Final = 1.0
"""How soon an idle worker notices a signal, and how long it pauses after an error."""

_STOP_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM)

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
        if options["verbosity"] > 0:
            self.stdout.write(f"Running the tasks of {', '.join(names)}.")
        names, stopped = names * options["threads"], threading.Event()

        def stop(*_: object) -> None:
            stopped.set()
            for number in _STOP_SIGNALS:
                signal.signal(number, signal.SIG_DFL)

        is_main = threading.current_thread() is threading.main_thread()
        before = {number: signal.signal(number, stop) for number in _STOP_SIGNALS if is_main}
        try:
            with ThreadPoolExecutor(len(names), "dqlite-worker") as threads:
                burst = options["burst"]
                list(threads.map(lambda name: _work(backend, name, stopped, burst=burst), names))
        finally:
            for number, handler in before.items():
                signal.signal(number, handler)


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


def _work(backend: Any, name: str, stopped: threading.Event, *, burst: bool) -> None:
    """Run the tasks of one queue. If this fails, the other threads stop too."""
    try:
        # Tasks may close Django's connection, which would end the renewal of their claims.
        with closing(connections.create_connection(backend.database)) as own:
            queue = backend.queue(name, own)
            while not stopped.is_set():
                try:
                    job = queue.get(timeout=0 if burst else _CHECK_INTERVAL_S)
                except exceptions.OperationalError:
                    if burst:
                        raise
                    _log.exception("Cannot get a task of the queue %s; trying again", name)
                    stopped.wait(_CHECK_INTERVAL_S)
                    continue
                if job is not None:
                    _run(backend, job, name)
                elif burst:
                    return
    except BaseException:
        stopped.set()
        raise
    finally:
        connections.close_all()


def _run(backend: Any, job: Any, name: str) -> None:
    close_old_connections()
    try:
        backend.run(job, name)
    except Exception:  # noqa: BLE001 - the other tasks go on
        _log.exception("Cannot run the task id=%s:%s", job.id, name)
    finally:
        close_old_connections()
