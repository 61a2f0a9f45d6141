"""What an executor leaves to its subclasses for threads and for tasks."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Iterable
from contextlib import AbstractContextManager, nullcontext
from typing import Any, Final, Literal, TypeAlias, TypeVar

from dqlite import _native, exceptions
from dqlite._core.options import Timeout
from dqlite._core.session.session_state import SessionState

T = TypeVar("T")

RUN: Final = _native.Projection("result")
"""The result shape for statements whose rows are not used."""

UNSENT: Final = object()
"""The result of `Waiting._send` if the session could not take the statement."""

_NO_GUARD: Final = nullcontext()

Allowed: TypeAlias = Literal["nothing", "statements", "everything"]
"""What other code of the thread may do with the connection during a call of several steps.

``"statements"`` excludes the end of the transaction, and of savepoints from before that part.
"""


class Waiting(SessionState, ABC):
    """Subclasses say how to wait: for the lock, a response, a new session, and a retry."""

    @abstractmethod
    def seconds(self, timeout: Timeout) -> float | None:
        """Return the timeout of a statement; see also `limited`."""

    @abstractmethod
    def limited(self, deadline: float) -> AbstractContextManager[object]:
        """Return a block whose statements all end at `deadline`."""

    @abstractmethod
    async def take_turn(self, seconds: float | None) -> Any:
        """Lock the connection for one statement; return the argument of `give_turn`."""

    @abstractmethod
    def give_turn(self, turn: Any) -> None:
        """Unlock the connection after one statement."""

    @abstractmethod
    async def exclusively(self, work: Callable[[], Awaitable[T]], timeout: Timeout) -> T:
        """Run a call of several statements, between which no other caller uses the connection."""

    @abstractmethod
    async def enter_block(self, timeout: Timeout) -> object | None:
        """Lock out other callers; returns None inside a block of this caller."""

    @abstractmethod
    def leave_block(self, block: object) -> None:
        """Let other callers in again."""

    @abstractmethod
    async def sleep(self, seconds: float) -> None:
        """Wait before a retry."""

    @abstractmethod
    async def open_by(self, deadline: float | None) -> None:
        """Find the leader and open the database, unless there is a session."""

    @abstractmethod
    async def _dial(self, config: _native.Config, seconds: float) -> _native.Connection:
        """Find the node for this configuration, and open the database."""

    @abstractmethod
    async def _send(
        self,
        session: _native.Connection,
        projection: _native.Projection,
        sql: str,
        args: tuple[Any, ...],
        deadline: float | None,
        *,
        barrier: bool = False,
    ) -> Any:
        """Send a statement once; return its result or `UNSENT`."""

    @abstractmethod
    async def _send_sets(
        self,
        session: _native.Connection,
        projection: _native.Projection,
        sql: str,
        sets: Iterable[Any],
        deadline: float | None,
    ) -> Any:
        """Send a statement with each set of parameters, and return the sum of the results."""

    @abstractmethod
    def _is_inside_transaction_block(self) -> bool:
        """Return whether the caller is inside a transaction block."""

    # For tasks: cancellation.

    def shielded(self) -> AbstractContextManager[object]:
        """Return a block in which a cancelled caller can still roll back."""
        return nullcontext()

    def waits_for_abandoned_replies(self) -> bool:
        """Return whether the next statement would have to wait in `_drain`."""
        return False

    async def _drain(self, session: _native.Connection, deadline: float | None) -> None:
        """Wait until the responses to abandoned statements have arrived, unless `_send` does."""

    # For threads: signal handlers and interrupts.

    def guard(self) -> AbstractContextManager[object]:
        """Return a block that unlocks what a signal handler's exception has left locked in it."""
        return _NO_GUARD

    def check_outside_call(self, sql: str | None = None) -> None:
        """Raise if the caller has interrupted a call, of which it would commit or undo a part.

        `sql` is the statement that the caller wants to run, if it may end a transaction.
        """

    def check_keeps_transaction(self, sql: str) -> None:
        """Raise if a callback's statement would commit or undo a part of the interrupted call."""

    def follow_savepoints(self, sql: str) -> None:
        """Take note of a statement that has succeeded, for `check_keeps_transaction`."""

    def observing(self) -> AbstractContextManager[object]:
        """Return the block in which query loggers and the trace callback run."""
        return _NO_GUARD

    def allowing(self, allowed: Allowed) -> AbstractContextManager[Allowed]:
        """Return a part of a call that limits handlers and callbacks; it gives the outer limit."""
        del allowed
        return nullcontext("everything")

    def one_call(self, deadline: float | None = None) -> AbstractContextManager[object]:
        """Return a block whose statements end together, at `deadline` or an interrupt."""
        del deadline
        return nullcontext()

    def start_statement(self) -> None:
        """Take note of a statement that has got the lock."""

    def was_interrupted(self) -> bool:
        """Return whether an interrupt has ended the `limited` block of the caller."""
        return False

    def _check_interrupt(self, error: exceptions.Error) -> None:
        """Raise if an interrupt forbids a retry after `error`."""
