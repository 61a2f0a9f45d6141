# pyright: basic, reportMissingImports=false
"""A backend for the tasks framework of Django 6, on the job queues of a dqlite database.

::

    INSTALLED_APPS = [..., "dqlite.django"]  # for ``manage.py dqlite_worker``
    TASKS = {"default": {"BACKEND": "dqlite.django.tasks.TaskBackend"}}

A worker stores the ``schedules`` of its queues at its start and every 5 s:

- A schedule stays while a running worker has it in its settings. A stopped or killed worker counts
  as running for 35 to 50 s, so a shorter restart loses no run.
- Workers remove a schedule when no running worker has it any more, and log a warning to
  ``django.tasks``. So to end a schedule, remove it from the settings.
- A starting worker does not wait for stopped workers, and waits only 8 s for one that has been
  silent for 20 s. It removes the schedules that only these have, with their next jobs. With the
  option ``schedules``, it also removes those that no worker has had.
- If running workers define a schedule differently, the one that started last decides.
- A schedule with another name or queue is another schedule. Both fire while workers of both
  releases run, so remove the old one in an earlier deployment.
"""

from __future__ import annotations

import logging
import os
import time
from collections.abc import Generator
from contextlib import ExitStack, contextmanager, nullcontext
from dataclasses import replace
from datetime import datetime, timedelta
from traceback import format_exception
from typing import Any, Final

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.db import DEFAULT_DB_ALIAS, OperationalError, connections, transaction
from django.tasks.backends.base import BaseTaskBackend
from django.tasks.base import Task, TaskContext, TaskError, TaskResult, TaskResultStatus
from django.tasks.exceptions import TaskResultDoesNotExist
from django.tasks.signals import task_enqueued, task_finished, task_started
from django.utils import timezone
from django.utils.json import normalize_json
from django.utils.module_loading import import_string

from dqlite import _native, exceptions
from dqlite._blocking.executor import finish
from dqlite._core.coordination.job import follows_kill
from dqlite._core.coordination.queue import schedule_times
from dqlite._core.coordination.worker import exit_child
from dqlite._job_record import JobRecord
from dqlite.django import _private, _schedules
from dqlite.django.base import DatabaseWrapper
from dqlite.queues import Job, Queue

__all__ = ["TaskBackend"]

_QUEUE_OPTIONS: Final = frozenset({"ttl", "attempts", "backoff", "history", "max_dead", "timeout"})
_KNOWN_OPTIONS: Final = _QUEUE_OPTIONS | {"database", "atomic", "retry_on_error", "schedules"}
_SCHEDULE_KEYS: Final = frozenset({"task", "args", "kwargs", "cron", "zone", "every", "offset"})

_STATUSES: Final = {
    "waiting": TaskResultStatus.READY,
    "running": TaskResultStatus.RUNNING,
    "done": TaskResultStatus.SUCCESSFUL,
    "dead": TaskResultStatus.FAILED,
}
_MAX_TRACEBACK_CHARS: Final = 8000
_UNKNOWN_PAUSE_S: Final = 5.0
_UNKNOWN_TIMEOUT: Final = timedelta(days=1)
"""A task that no worker can import waits this long for a deployment, and then fails."""

_log: Final = logging.getLogger("django.tasks")


class TaskBackend(BaseTaskBackend):
    """Stores tasks in a database of the project. `enqueue` takes part in the open transaction."""

    supports_async_task = True
    supports_defer = True
    supports_get_result = True
    supports_priority = True

    def __init__(self, alias: str, params: dict[str, Any]) -> None:
        """Check the options; ImproperlyConfigured names unknown ones."""
        _private.check_task_results(TaskResult)
        super().__init__(alias, params)

        if unknown := sorted(self.options.keys() - _KNOWN_OPTIONS):
            text = (
                f"settings.TASKS[{alias!r}]['OPTIONS'] has unknown names: {', '.join(unknown)}; "
                f"known are {', '.join(sorted(_KNOWN_OPTIONS))}"
            )
            raise ImproperlyConfigured(text)
        self.database: str = self.options.get("database", DEFAULT_DB_ALIAS)

    def enqueue(self, task: Task, args: Any, kwargs: Any) -> TaskResult:
        """Add a task to its queue."""
        self.validate_task(task)
        run_after = None if task.run_after is None else task.run_after.timestamp()
        payload = _payload(task, args, kwargs, run_after)
        delay = 0.0 if run_after is None else run_after - time.time()

        database = connections[self.database]
        database.validate_no_broken_transaction()
        with database.wrap_database_errors:
            queue = self.queue(task.queue_name, database)
            job_id = queue.put(payload, delay=delay, priority=int(task.priority))

        result = TaskResult(
            task=task,
            id=f"{job_id}:{task.queue_name}",
            status=TaskResultStatus.READY,
            enqueued_at=timezone.now(),
            started_at=None,
            last_attempted_at=None,
            finished_at=None,
            args=args,
            kwargs=kwargs,
            backend=self.alias,
            errors=[],
            worker_ids=[],
        )
        task_enqueued.send(type(self), task_result=result)
        return result

    def get_result(self, result_id: str) -> TaskResult:
        """Return the state of a task; TaskResultDoesNotExist also after it has left the history."""
        number, _, queue_name = str(result_id).partition(":")
        record, database = None, connections[self.database]
        if number.isdecimal() and int(number).bit_length() < 64 and queue_name:  # noqa: PLR2004
            with database.wrap_database_errors:
                record = self.queue(queue_name, database).find(int(number))

        if record is None:
            raise TaskResultDoesNotExist(result_id)
        return self._result_of(record, queue_name)

    def queue(self, name: str, database: Any) -> Queue:
        """Return the job queue that stores a queue of tasks, on a connection of Django."""
        options = {key: value for key, value in self.options.items() if key in _QUEUE_OPTIONS}
        return self._driver(database).queue(f"django:{self.alias}:{name}", **options)

    def schedules(self) -> dict[str, dict[str, dict[str, Any]]]:
        """Return the arguments of `Queue.schedule` by queue and name, or ImproperlyConfigured."""
        schedules: dict[str, dict[str, dict[str, Any]]] = {}
        for name, given in self.options.get("schedules", {}).items():
            try:
                queue_name, arguments = _schedule_of(given)
            except (ImportError, TypeError, ValueError, exceptions.Error) as error:
                text = f"the schedule {name!r} in settings.TASKS[{self.alias!r}]: {error}"
                raise ImproperlyConfigured(text) from error
            schedules.setdefault(queue_name, {})[name] = arguments
        return schedules

    def store_schedules(self, queue_name: str, database: Any) -> None:
        """Store the schedules of the settings for a queue, and remove those that no worker has.

        For workers that start. Without the option `schedules`, the program may have made its own.
        """
        driver, queue = self._driver(database), self.queue(queue_name, database)
        wanted = self.schedules().get(queue_name, {})
        _schedules.store(driver, queue, wanted, removes_unlisted="schedules" in self.options)

    def run(self, job: Job, queue_name: str) -> None:
        """Run the task of a job, and end the attempt. For workers."""
        result, worker = None, os.getpid()
        try:
            result = self.get_result(f"{job.id}:{queue_name}")
            task_started.send(type(self), task_result=result)
            value = self._call(job, result)
        except (Exception, SystemExit) as error:
            if os.getpid() != worker:  # a child that the task has forked is exiting
                exit_child(error)

            is_unknown = result is None and isinstance(error, (ImportError, _NoTaskError))
            if is_unknown and self._waited(job) < _UNKNOWN_TIMEOUT:
                _log.warning(
                    "The task id=%s:%s waits for another worker: %s", job.id, queue_name, error
                )
                job.release(_UNKNOWN_PAUSE_S)
                return

            failure = _error_text(error)
            retries = self.options.get("retry_on_error", False) or _is_of_cluster(error)
            (job.fail if retries and not follows_kill(error) else job.reject)(failure)
            if result is None:
                raise

            errors = [_error_of(failure)]
            self._finished(result, TaskResultStatus.FAILED, errors=errors)
        else:
            self._finished(result, TaskResultStatus.SUCCESSFUL, value=value)

    def _waited(self, job: Job) -> timedelta:
        """Return the time since a job became due. The clock of this worker may be wrong."""
        driver = self._driver(connections[self.database])
        leader_s = int(driver.fetchval("SELECT strftime('%s', 'now')"))
        return timedelta(seconds=leader_s - job.due_at.timestamp())

    def _call(self, job: Job, result: TaskResult) -> Any:
        task, is_atomic = result.task, self.options.get("atomic", False)
        context = [TaskContext(task_result=result)] if task.takes_context else []
        block: Any = _atomic_after_wait(self.database) if is_atomic else nullcontext()
        database: Any = connections[self.database]

        with block:
            if is_atomic:  # the node ends the transaction if this worker freezes
                core = self._driver(database)._core  # noqa: SLF001 - our own
                finish(job._core.guard_and_renew(core))  # noqa: SLF001 - as above

            with database.raising_first_error() if is_atomic else nullcontext():
                value = normalize_json(task.call(*context, *result.args, **result.kwargs))

            driver = self._driver(database)
            is_alone = not is_atomic and not driver.in_transaction
            job.complete(value, connection=driver)
            if is_alone:  # without AUTOCOMMIT, the completion has begun a transaction
                driver.commit()
        return value

    def _finished(self, result: TaskResult, status: Any, value: Any = None, **more: Any) -> None:
        result = replace(result, status=status, finished_at=timezone.now(), **more)
        _private.set_return_value(result, value)
        task_finished.send(type(self), task_result=result)

    def _driver(self, database: Any) -> Any:
        if not isinstance(database, DatabaseWrapper):
            engine = "dqlite.django.sqlite3"
            text = f"settings.TASKS[{self.alias!r}] needs a database with the ENGINE {engine}"
            raise ImproperlyConfigured(text)
        database.ensure_connection()
        return database.connection

    def _result_of(self, record: JobRecord, queue_name: str) -> TaskResult:
        payload = record.payload
        task = _task_at(payload["task"])
        run_after = (
            payload["run_after"] and datetime.fromtimestamp(payload["run_after"]).astimezone()
        )

        result = TaskResult(
            task=task.using(
                priority=record.priority,
                queue_name=queue_name,
                run_after=_local(run_after),
                backend=self.alias,
            ),
            id=f"{record.id}:{queue_name}",
            status=_STATUSES[record.state],
            enqueued_at=_local(record.created_at),
            started_at=_local(record.started_at),
            last_attempted_at=_local(record.started_at),
            finished_at=_local(record.ended_at),
            args=payload["args"],
            kwargs=payload["kwargs"],
            backend=self.alias,
            errors=[] if record.error is None else [_error_of(record.error)],
            worker_ids=[f"attempt {number + 1}" for number in range(record.attempt)],
        )
        _private.set_return_value(result, record.result)
        return result


class _NoTaskError(TypeError):
    """The object at the path of a task is something else."""


def _task_at(path: str) -> Task:
    task = import_string(path)
    if not isinstance(task, Task):
        text = f"{path} is not a task"
        raise _NoTaskError(text)
    return task


def _payload(task: Task, args: Any, kwargs: Any, run_after: float | None) -> dict[str, Any]:
    arguments = {"args": normalize_json(args), "kwargs": normalize_json(kwargs)}
    return {"task": task.module_path, "run_after": run_after, **arguments}


def _schedule_of(given: dict[str, Any]) -> tuple[str, dict[str, Any]]:
    """Return the queue of a schedule in the settings, and the arguments of `Queue.schedule`."""
    if "task" not in given or given.keys() - _SCHEDULE_KEYS:
        text = f"it needs the key task, and can have {', '.join(sorted(_SCHEDULE_KEYS - {'task'}))}"
        raise ValueError(text)

    task, cron = _task_at(given["task"]), given.get("cron")
    times = {"every": given.get("every"), "offset": given.get("offset", 0.0), "cron": cron}
    times["zone"] = given.get("zone", cron and settings.TIME_ZONE)
    schedule_times(**times)

    payload = _payload(task, given.get("args", []), given.get("kwargs", {}), None)
    return task.queue_name, {"payload": payload, "priority": int(task.priority), **times}


def _local(moment: datetime | None) -> datetime | None:
    return moment if moment is None or settings.USE_TZ else timezone.make_naive(moment)


def _is_of_cluster(error: BaseException) -> bool:
    """Return whether a failover or a lock has ended the task, and not a fault of its own."""
    cause = error if isinstance(error, exceptions.Error) else error.__cause__
    return isinstance(cause, exceptions.Error) and (
        cause.retryable or cause.outcome is exceptions.Outcome.UNKNOWN
    )


def _error_text(error: BaseException) -> str:
    """Return the class in the first line, and the end of the traceback below it."""
    traceback = "".join(format_exception(error))[-_MAX_TRACEBACK_CHARS:]
    return f"{type(error).__module__}.{type(error).__qualname__}\n{traceback}"


def _error_of(text: str) -> TaskError:
    path, has_class, traceback = text.partition("\n")
    if not has_class:  # the claim has expired
        path, traceback = "dqlite.exceptions.LeaseLostError", text
    return TaskError(exception_class_path=path, traceback=traceback)


@contextmanager
def _begun_atomic(alias: str) -> Generator[None]:
    """Enter `atomic` with an open transaction, so that the guard of the job is a part of it."""
    database: Any = connections[alias]
    is_outermost = not (database.in_atomic_block or database.has_open_transaction())

    block: Any = transaction.atomic(alias)
    with database.announcing_block("write"), block:
        if not database.has_open_transaction():
            database.take_write_lock()
        yield

    # At READ COMMITTED without AUTOCOMMIT, the block was only a savepoint.
    if is_outermost and database.has_open_transaction():
        try:
            database.commit()
        except BaseException:
            database.rollback()
            raise


@contextmanager
def _atomic_after_wait(alias: str) -> Generator[None]:
    """Enter `atomic`, however long a migration has the write lock. An error would fail the task."""
    deadline = time.monotonic() + _native.JOB_LOCK_TIMEOUT
    with ExitStack() as stack:
        while True:
            try:
                stack.enter_context(_begun_atomic(alias))
                break
            except OperationalError as error:
                is_locked = isinstance(error.__cause__, exceptions.BusyError)
                if not is_locked or time.monotonic() >= deadline:
                    raise
            time.sleep(_native.MAX_REPEAT_PAUSE)
        yield
