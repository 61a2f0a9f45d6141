# Generated from python/dqlite/aio/queues.py by tools/generate-python. Do not edit.
# ruff: noqa: SLF001
# pyright: reportPrivateUsage=false
"""`Queue` and `Job`: work that is stored in the database, and done once."""

from __future__ import annotations

from collections.abc import Generator
from contextlib import contextmanager
from datetime import datetime
from types import TracebackType
from typing import TYPE_CHECKING, Any

from dqlite import exceptions
from dqlite._blocking.executor import finish
from dqlite._core.coordination.job import JobCore
from dqlite._core.coordination.queue import QueueCore, schedule_times
from dqlite._core.coordination.tables import Caller
from dqlite._job_record import JobRecord, time_of

if TYPE_CHECKING:
    from dqlite.connection import Connection
    from dqlite.leases import Owner

__all__ = ["Job", "Queue"]


class Queue:
    """A job queue; see `Connection.queue`. Several workers may share this object.

    All calls but `get` take part in the open transaction of the connection that has made it.

    .. rubric:: Wrong clocks

    After the leader's clock has gone back by more than a minute, a worker adjusts the stored times:

    - The next run of a schedule: The schedule goes on at its next time by the present clock, so it
      may repeat a scheduled time. If the clock jumps forward again before that time, nothing
      changes. Until a worker has seen the step, the schedule counts as due, for as long as it would
      stand still.
    - A next run that is the first or second scheduled time from now: It stays. So a single run that
      was early or cancelled is not repeated.
    - The deadline of a claim: It starts again. A live worker keeps its job, and the claim of a dead
      one expires after ``ttl``.
    - A pause of up to an hour after ``fail`` or ``release``: It starts again. If the clock then
      jumps forward, the pause ends early.
    - The place of a job that was due: It stays, so jobs of the same priority that become due later
      pass the job. It starts when none of them is left.
    - A ``delay`` of ``put``, or a longer pause: It stays, so a job that was put under a clock that
      was ahead starts late.

    Until a worker has seen the step, claims, pauses and new jobs without a delay count as due, too.
    """

    def __init__(self, owner: Owner, core: QueueCore) -> None:
        """Made by `Connection.queue`."""
        self._owner = owner
        self._core = core

    @property
    def name(self) -> str:
        """The name of the queue."""
        return self._core.name

    def put(
        self,
        payload: Any,
        *,
        delay: float = 0.0,
        priority: int = 0,
        key: str | None = None,
        rerun: bool = False,
    ) -> int | None:
        """Add a job and return its id. `payload` is bytes, or a value that JSON can hold.

        The job may start after `delay` seconds; those with a higher `priority` start first. While
        another job with the same `key` is waiting or running, nothing is added and None returned.
        With `rerun`, one job is still added beside a running one, and starts after that one.

        `priority` is a 64-bit integer. A delayed or retried job takes a commit beside its claim and
        its completion, which up to 1,000 jobs share.
        """
        with self._caller() as caller:
            return finish(
                self._core.put(
                    caller, payload, delay=delay, priority=priority, key=key, rerun=rerun
                )
            )

    def get(self, timeout: float | None = None) -> Job | None:
        """Wait for the next job and claim it; return None after `timeout` seconds.

        The wait uses a separate connection, and continues during failovers. The call can exceed
        `timeout` during a failover, or by ``busy_timeout``.
        """
        core = finish(self._core.get(self._owner._own_executor(), timeout))
        return None if core is None else Job(self._owner, core)

    def schedule(
        self,
        name: str,
        payload: Any = None,
        *,
        every: float | None = None,
        offset: float = 0.0,
        cron: str | None = None,
        zone: str | None = None,
        priority: int = 0,
    ) -> None:
        """Add or change a schedule, which gives one job each time, whoever else makes this call.

        It fires when the seconds since 1970 in UTC are `offset` after a multiple of `every`. Or it
        follows the expression `cron`, such as ``"0 9 * * MON-FRI"``, in `zone`, by default UTC.
        Its jobs have the `priority` of `put`.

        .. rubric:: Cron expressions

        The fields are the minute (0 to 59), the hour (0 to 23), the day (1 to 31), the month (1 to
        12, or ``JAN`` to ``DEC``) and the weekday (0 to 7, or ``SUN`` to ``SAT``). A sixth field in
        front is the second, by default 0. There is no year. Names ignore case. A month without the
        given day is left out. Each field takes these forms:

        - ``*`` is every value. Day and weekday also take ``?``.
        - ``1,15`` is a list. Its items can have the other forms.
        - ``MON-FRI`` is a range. It cannot wrap around as in ``FRI-MON``, but can end with ``SUN``.
        - ``*/15`` and ``10-40/15`` are every 15th value, from the first of the field or range. The
          count starts again in each hour, day, week, month or year. ``5/15`` is invalid.

        The day and the weekday have more:

        - ``L`` is the last day of the month, and ``LW`` its last day from Monday to Friday.
        - ``15W`` is the day from Monday to Friday that is nearest to the 15th, in the same month.
        - ``MON#2`` is the second Monday of the month; ``#1`` to ``#5`` are valid. ``FRI#L`` and
          ``5L`` are the last Friday.
        - If neither day nor weekday is ``*``, it is enough that one of them matches. So
          ``0 9 */2 * MON`` fires on odd days and on Mondays. With a ``+`` in front of the whole
          weekday field, both must match.

        ``@yearly`` or ``@annually``, ``@monthly``, ``@weekly``, ``@daily`` or ``@midnight``, and
        ``@hourly`` fire at the start of their period. A week starts on Sunday.

        If daylight saving time skips a fixed time, the job runs when the gap ends. If a fixed time
        occurs twice, the job runs at the first. A schedule with ``*``, ``*/N`` or a range with a
        step above 1 in its second, minute or hour has no fixed time, and also fires in the repeated
        hour. Lists and other ranges, such as ``0-23`` and ``0-23/1``, are fixed times.

        .. rubric:: Changes and missed runs

        - Runs are missed: They give one job, whose ``due_at`` is the first missed time.
        - The next job is cancelled or deleted: Only that run is skipped. It stays skipped if the
          schedule is defined again, also with other times. A schedule remembers one skipped run.
        - The times change: An overdue run keeps its job and payload, and the new times start from
          now. So a daily run that you move from 9:00 to 10:00 at 9:30 runs twice on that day.
        - The payload or the priority changes: The next job gets it, even if that job is overdue.
        - ``unschedule``: It also removes the next job, and each overdue run that has not started.
        - A job lasts until the next run: The two overlap. Take a lease in the handler to prevent
          that.
        - A worker does not know the zone: Any worker tries that schedule again a minute later, and
          runs what is overdue. Zones come from the worker's system, or else from a built-in copy.
        """
        times = schedule_times(every, offset, cron, zone)
        with self._caller() as caller:
            finish(self._core.schedule(caller, name, payload, times, priority))

    def unschedule(self, name: str) -> bool:
        """Remove a schedule; return False if there is none with this name."""
        with self._caller() as caller:
            return finish(self._core.change(caller, "UNSCHEDULE", name))

    def find(self, job_id: int) -> JobRecord | None:
        """Return a job, unless it was deleted or has left the history."""
        with self._caller() as caller:
            return next(iter(finish(self._core.records(caller, "FIND", job_id))), None)

    def dead_letters(self, limit: int = 100) -> list[JobRecord]:
        """Return up to `limit` jobs whose last attempt has failed, the newest first."""
        with self._caller() as caller:
            return finish(self._core.records(caller, "DEAD_LETTERS", limit))

    def retry(self, job_id: int) -> bool:
        """Give a dead letter new attempts; return False if it is none, or if its key is in use."""
        with self._caller() as caller:
            return finish(self._core.change(caller, "RETRY", job_id))

    def delete(self, job_id: int) -> bool:
        """Remove a job, which its worker then cannot complete; return False if there is none."""
        with self._caller() as caller:
            return finish(self._core.change(caller, "DELETE", job_id))

    def cancel(self, job_id: int) -> bool:
        """Make a waiting or running job a dead letter; return False if there is no such job."""
        with self._caller() as caller:
            return finish(self._core.change(caller, "CANCEL", job_id))

    def pause(self) -> bool:
        """Keep all workers from claiming jobs of this queue; return False if it was paused."""
        with self._caller() as caller:
            return finish(self._core.change(caller, "PAUSE"))

    def resume(self) -> bool:
        """End a pause; return False if there was none."""
        with self._caller() as caller:
            return finish(self._core.change(caller, "RESUME"))

    def __repr__(self) -> str:
        """Return the name."""
        return f"<dqlite.Queue {self.name!r}>"

    @contextmanager
    def _caller(self) -> Generator[Caller]:
        with self._owner._any_connection() as connection:
            yield connection._core, connection._implicit()


class Job:
    """A job that this worker has claimed. The claim is renewed until the attempt ends.

    As a block, it completes the job at the end, and fails the attempt after an exception::

        with job:
            send_mail(job.payload)

    .. rubric:: Failures

    - A migration holds the write lock for minutes: The node lets no claim expire whose renewals
      wait for the lock. ``job.transaction()``, ``complete``, ``fail`` and ``release`` wait for up
      to an hour, so do not call them while your thread has a transaction open on another
      connection. The job's ``timeout`` keeps running, and a handler's other writes to that database
      fail after ``busy_timeout``.
    - There is an outage, or the leader's clock jumps: Another worker first marks the claim as
      overdue, and its owner then has half of ``ttl`` to renew it.
    - A worker is paused or times out inside ``job.transaction()``: The node rolls back, as for a
      lease.
    - A job kills its process: All jobs of that process lose an attempt; see below.
    - Ctrl-C, a cancelled task or ``sys.exit(0)`` ends a job's block: The job is put back. The first
      two such interruptions do not count as attempts. Later ones do, because they may be timeouts
      of ``asyncio.wait_for``. An exit with an error always counts.
    - The pool has no connection for ``job.transaction()``: The job is put back for a second, and
      the attempt does not count.
    - A worker forks: The parent keeps the job.
    - ``get`` is cancelled during its claim: The job is put back without counting the attempt. Rust
      keeps it for the next ``get``, until the ``Queue`` is dropped.
    - The reply to a claim is lost: ``get`` repeats the claim, and gets the same job.
    - The reply to the commit is lost: The client looks the job up. It raises
      ``AmbiguousCommitError`` only after 30 s without a leader, or if the job has left the history.
    - A failover aborts the transaction: The attempt fails.

    For example, jobs A and B run in one process, and A kills it twice. After two such losses in a
    row, or after one before its last attempt, a job is *suspect*. A process runs one suspect job at
    a time. So B now runs without A and completes, while A uses up its attempts.
    """

    def __init__(self, owner: Owner, core: JobCore) -> None:
        """Made by `Queue.get`."""
        self._owner = owner
        self._core = core

    @property
    def id(self) -> int:
        """The id of the job, which is the same in each attempt."""
        return self._core.id

    @property
    def attempt(self) -> int:
        """The number of this attempt, from 1."""
        return self._core.attempt

    @property
    def payload(self) -> Any:
        """The data that was put."""
        return self._core.payload

    @property
    def due_at(self) -> datetime:
        """When the job first became due. For a schedule, this is the time of the run."""
        return time_of(self._core.due_at_ms)

    @property
    def is_cancelled(self) -> bool:
        """Whether the job was cancelled or deleted, has timed out, or has gone to another worker.

        Stop working on it then. The next renewal of the claim finds this out, within a quarter of
        the ttl.
        """
        return self._core.is_cancelled

    @contextmanager
    def transaction(self) -> Generator[Connection]:
        """Return a transaction block that also completes the job: its writes happen exactly once.

        It provides the connection that has made the queue, or one of its pool. An exception rolls
        back and fails the attempt. Raises LeaseLostError if the claim has expired.
        """
        finish(self._core.enter_block(self._owner._own_executor()))
        try:
            with (
                self._owner._any_connection() as connection,
                connection.transaction("deferred"),
            ):
                finish(self._core.guard(connection._core))
                yield connection
        except BaseException as error:
            if not finish(self._core.leave_block(error)):
                raise
        else:
            finish(self._core.leave_block(None))

    def complete(self, result: Any = None, *, connection: Connection | None = None) -> None:
        """Complete the job with one statement, and store `result` in its history.

        The statement takes part in the open transaction of the connection that has made the queue,
        and otherwise commits by itself. On `connection`, it also begins an implicit transaction,
        which the caller commits. Raises LeaseLostError if the claim has expired.
        """
        if connection is not None:
            finish(self._core.complete(connection._core, result, connection._implicit()))
            return
        try:
            with self._owner._any_connection() as own:
                finish(self._core.complete(own._core, result))
        except exceptions.PoolTimeoutError:
            finish(self._core.complete_alone(result))

    def fail(self, error: BaseException | str) -> None:
        """Fail this attempt: the job runs again after a pause, or becomes a dead letter."""
        finish(self._core.fail(self._owner._own_executor(), error, is_final=False))

    def reject(self, error: BaseException | str) -> None:
        """Make the job a dead letter at once, because further attempts are useless."""
        finish(self._core.fail(self._owner._own_executor(), error, is_final=True))

    def release(self, delay: float = 0.0) -> None:
        """Put the job back without counting this attempt. It may start after `delay` seconds."""
        finish(self._core.release(self._owner._own_executor(), delay))

    def __enter__(self) -> Job:
        """Return the job itself."""
        self._core.adopt()
        return self

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        tb: TracebackType | None,
    ) -> None:
        """Complete the job, or fail the attempt after an exception, unless it has ended."""
        if exc is not None:
            finish(self._core.leave_block(exc, self._owner._own_executor()))
        elif self._core.state == "held" and not self._core.is_inherited:
            self.complete()

    def __repr__(self) -> str:
        """Return the id and the attempt."""
        return f"<dqlite.Job {self.id} attempt {self.attempt}>"
