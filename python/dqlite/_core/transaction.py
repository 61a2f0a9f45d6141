"""A block from BEGIN to COMMIT, or a savepoint inside another block."""

from __future__ import annotations

from collections.abc import AsyncIterable, Awaitable, Callable
from contextlib import suppress
from functools import partial
from itertools import count
from time import monotonic
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final, Literal, TypeVar, get_args

from dqlite import _native, exceptions
from dqlite._core import enclosing
from dqlite._core.executor import Executor
from dqlite._core.options import Timeout, deadline_after
from dqlite._core.session.session_state import refuse_released
from dqlite._core.transaction_control import TransactionControl, begin_statement, check_readonly
from dqlite._sql.parameters import is_repeatable

if TYPE_CHECKING:
    from typing_extensions import Self

Mode = Literal["immediate", "concurrent", "read_committed", "deferred", "exclusive"]

T = TypeVar("T")

_FAILOVERS: Final = (exceptions.ConnectionFailedError, exceptions.NotLeaderError)
_MODES: Final = frozenset(get_args(Mode))
_SAVEPOINTS: Final = count(1)


def begin(mode: Mode) -> str:
    """Return the BEGIN statement; ProgrammingError for an unknown mode."""
    if mode not in _MODES:
        known = "immediate, concurrent, read_committed, deferred or exclusive"
        text = f"mode must be {known}, got {mode!r}"
        raise exceptions.ProgrammingError(text)
    return begin_statement(mode)


def quoted(name: str) -> str:
    """Return the quoted name of a savepoint; ProgrammingError for an invalid one."""
    given: Any = name
    if not isinstance(given, str) or not name or "\0" in name:
        text = f"a savepoint needs a name, got {name!r}"
        raise exceptions.ProgrammingError(text, outcome="not_sent")
    return _native.quote_identifier(name)


def savepoint() -> str:
    """Return a savepoint name that is unique in this process."""
    return f"dqlite_{next(_SAVEPOINTS)}"


class Block:
    """A transaction or savepoint, during which other callers wait for the connection."""

    def __init__(
        self,
        core: Executor,
        mode: Mode,
        *,
        readonly: bool = False,
        savepoint_name: str | None = None,
        force_rollback: bool,
        timeout: Timeout,
        begin_timeout: Timeout = ...,
        is_part_of_call: bool = False,
    ) -> None:
        """Made by `Connection.transaction`; nothing is sent."""
        self._begin = begin(mode)
        self._mode: Mode = mode
        self._core = core
        self._borrower = core.borrower
        self._readonly = readonly
        self._name = None if savepoint_name is None else quoted(savepoint_name)
        self._force_rollback = force_rollback
        self._timeout = timeout
        self._begin_timeout = timeout if begin_timeout is ... else begin_timeout
        self._is_part_of_call = is_part_of_call
        self._block: object | None = None
        self._savepoint: str | None = None
        self._fate = core.fate
        """That of the block's transaction, once the block has begun."""
        self._open = False
        self._is_counted = False
        self._enclosing: enclosing.Enclosing | None = None

    @property
    def is_savepoint(self) -> bool:
        """Whether the transaction is a savepoint inside another block."""
        return self._savepoint is not None

    @property
    def is_started(self) -> bool:
        """Whether the block has begun, and not ended."""
        return self._open

    async def start(self) -> None:
        """Send BEGIN, or SAVEPOINT inside an open transaction, whoever has begun it."""
        if self._open:
            text = "this transaction was started before"
            raise exceptions.InterfaceError(text)
        self._check_borrower()
        self._check_outside_call()
        await self._core.end_delayed_commits()

        # A signal handler can raise at any step, also after the reply to BEGIN.
        begins = False
        try:
            has_begun = False
            while not has_begun:
                begins = False
                await self._enter()

                # A transaction has no owner: a program may begin it in one thread or task, and go
                # on in another. A block that waited for its end would then wait for itself.
                inside = self._core.in_transaction
                self._savepoint = (self._name or savepoint()) if inside else None
                begins = not inside
                first = self._begin if begins else f"SAVEPOINT {self._savepoint}"
                has_begun = await self._core.begin_block(first, self._begin_timeout)

            self._fate = self._core.fate
            if begins:
                self._fate.is_of_block = True
            self._count_as_reader(counts=True)
            self._open = True
        except BaseException:
            if begins:
                self._abort()
            self._leave()
            raise

    async def _enter(self) -> None:
        if self._block is None:
            with self._core.guard():
                self._block = await self._core.enter_block(self._begin_timeout)
        self._check_borrower()

        if not (self._readonly or self._is_part_of_call):
            await send_unsent_begin(self._core, self._mode, self._begin_timeout)

    async def commit(self) -> None:
        """Send COMMIT, or RELEASE for a savepoint; roll back and raise if that fails."""
        self._check()
        try:
            await self._send(self._end())
        except exceptions.Error:
            if self._savepoint is None:
                await self._roll_back_and_leave()
            raise
        except BaseException:
            self._abort()
            raise
        finally:
            self._leave()

    async def rollback(self) -> None:
        """Undo everything since `start`; succeeds also if the session is lost."""
        self._check()
        await self._roll_back_and_leave()

    async def _roll_back_and_leave(self) -> None:
        try:
            with self._core.shielded():
                if self._savepoint is None:
                    if self._in_transaction():
                        await self._send("ROLLBACK")
                elif not self._core.broken:
                    await self._send(f"ROLLBACK TO {self._savepoint}")
                    await self._send(f"RELEASE {self._savepoint}")
        except BaseException:
            self._abort()
            raise
        finally:
            self._leave()

    async def undo(self, error: BaseException) -> None:
        """Roll back after `error`, which a failure of the rollback does not replace."""
        del error
        with suppress(exceptions.Error):
            self._check_last_chance()
            await self.rollback()

    def abandon(self) -> None:
        """End the block after an exception that has skipped its end; idempotent."""
        if self._open:
            self._abort()
        self._leave()

    async def __aenter__(self) -> Self:
        """Begin the transaction."""
        # Only a `with` block encloses its caller: after `start`, any thread or task may commit.
        # This precedes BEGIN, after which a signal handler's exception would skip `__aexit__`.
        if not self._open:
            self._enclosing = enclosing.enter(self._core, self._is_open)
        await self.start()
        return self

    async def __aexit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        tb: TracebackType | None,
    ) -> None:
        """Commit; after an exception, roll back and let the exception pass."""
        try:
            if self._open:
                await self._finish(has_failed=exc is not None)
        except BaseException:
            self.abandon()
            raise

    async def _finish(self, *, has_failed: bool) -> None:
        self._check_last_chance()
        if not has_failed and not self._force_rollback:
            await self.commit()
            return

        try:
            await self.rollback()
        except exceptions.Error:
            if not has_failed:
                raise

    async def _send(self, sql: str) -> None:
        self._check_borrower()
        await self._core.perform_for_block(sql, self._timeout)

    def _abort(self) -> None:
        """Make sure that nothing of the block commits, and that no later statement joins it."""
        if not self._in_transaction():
            return
        if not self.is_savepoint:
            self._core.abort_transaction()
        elif self._fate is self._core.fate:  # else this task has outlived its transaction
            self._core.mark(broken=True)

    def _in_transaction(self) -> bool:
        return self._borrower == self._core.borrower and self._core.in_transaction

    def _is_open(self) -> bool:
        return self._open and self._in_transaction()

    def _count_as_reader(self, *, counts: bool) -> None:
        """Add a read-only block to those of the connection, or remove it; idempotent."""
        is_change = self._readonly and counts != self._is_counted
        if is_change and self._borrower == self._core.borrower:
            self._is_counted = counts
            self._core.readonly += 1 if counts else -1
            self._core.settings_changed()

    def _check_borrower(self) -> None:
        """Raise if the pool may have lent the connection to someone else since."""
        if self._borrower != self._core.borrower and not self._core.closed:
            refuse_released()

    def _check(self) -> None:
        if not self._open:
            text = "this transaction is not open"
            raise exceptions.InterfaceError(text)
        self._check_outside_call()

    def _check_outside_call(self) -> None:
        """Refuse a signal handler before anything changes: the block goes on after it."""
        if not self._is_part_of_call:
            self._core.check_outside_call()
            if self._open:
                self._core.check_keeps_transaction(self._end())

    def _end(self) -> str:
        return f"RELEASE {self._savepoint}" if self._savepoint else "COMMIT"

    def _check_last_chance(self) -> None:
        """Refuse an end that nobody will repeat, such as that of a generator that is collected."""
        try:
            self._check_outside_call()
        except exceptions.Error:
            if self._is_open():
                self._core.mark(broken=True)  # later statements must not join the transaction
            self._leave()
            raise

    def _leave(self) -> None:
        self._count_as_reader(counts=False)
        self._open = False
        if self._block is not None:
            self._core.leave_block(self._block)
            self._block = None

        entered, self._enclosing = self._enclosing, None
        if entered is not None:
            enclosing.leave(entered)


async def send_unsent_begin(core: Executor, mode: Mode, timeout: Timeout) -> None:
    """Call this before a block of the program, which would outlast the framework's rollback."""
    control = None if core.in_transaction else core.unsent_begin()
    if control is not None:
        # The rest of the framework's transaction must have no conflict, and see each commit.
        sql = begin(mode if mode == "read_committed" else "immediate")
        await core.perform_for_block(sql, timeout)
        # The BEGIN precedes the block's first statement, which is now a savepoint.
        core.fate.note_implicit_begin(control, "SAVEPOINT")


async def is_in_own_transaction(core: Executor) -> bool:
    """Return whether the caller has a transaction open, and not another task or thread."""
    await core.end_delayed_commits()
    if not core.in_transaction:
        return False
    try:
        block = await core.enter_block(0)
    except exceptions.StatementTimeoutError:
        return False
    is_open = core.in_transaction
    if block is not None:
        core.leave_block(block)
    return is_open


async def again_after_failover(
    core: Executor, work: Callable[[], Awaitable[T]], timeout: Timeout
) -> T:
    """Run the statements of one call; repeat them once if a failover has undone all of them.

    The caller must be inside `Executor.exclusively`. It has seen nothing of the first run, unless
    that has called one of its functions.
    """
    is_whole = not core.in_transaction and not core.has_temporary_objects
    calls, deadline = core.callee.calls, deadline_after(core.seconds(timeout))
    try:
        return await work()
    except _FAILOVERS as error:
        is_undone = error.retryable and error.retry == "transaction" and not core.in_transaction
        is_unseen = is_whole and core.callee.calls == calls
        has_time = deadline is None or monotonic() < deadline
        if not (core.options.reconnect and is_undone and is_unseen and has_time):
            raise

    with core.one_call(deadline):
        return await work()


async def all_or_nothing(
    core: Executor,
    sql: str,
    send: Callable[[], Awaitable[Any]],
    timeout: Timeout,
    control: TransactionControl | None,
    *,
    sets: object,
) -> Any:
    """Call `send`, which uses `Executor.perform_sets`, in a transaction or a savepoint.

    BEGIN is answered before the first execution, and COMMIT is sent after the last answer: the
    server continues with queued requests after an error. `send` reads its parameters from `sets`.
    """
    if core.readonly:
        check_readonly(sql)

    async def run() -> Any:
        has_begun = await core.imply_begin(sql, control)
        block = Block(
            core, "immediate", force_rollback=False, timeout=timeout, is_part_of_call=True
        )
        try:
            # The savepoint is retried if it meets a former leader, and the executions are not.
            with core.near.announcing_write():
                async with block:
                    return await send()
        except BaseException as error:
            if block.is_savepoint:
                await core.end_if_aborted(error, timeout)
            if has_begun and core.withdraws_begin(control, error):
                await core.rollback(is_part_of_call=True)
            raise

    # An asynchronous iterable may wait for another task of the block, which needs the connection.
    if isinstance(sets, AsyncIterable):
        return await run()

    work = partial(again_after_failover, core, run, timeout) if is_repeatable(sets) else run
    return await core.exclusively(work, timeout)
