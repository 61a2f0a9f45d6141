"""Finds out whether an error has broken a transaction, and ends a broken one."""

from __future__ import annotations

from time import monotonic
from typing import TYPE_CHECKING, Final

from dqlite import _native, exceptions
from dqlite._core.options import Options, Timeout, deadline_after
from dqlite._core.session.failover import Failover
from dqlite._core.session.waiting import RUN, UNSENT

if TYPE_CHECKING:
    from dqlite._core.functions import Callee

_RESET_TIMEOUT_S: Final = 1.0


class Recovery(Failover):
    """Decides who rolls back a broken transaction: the executor at once, or the caller."""

    def __init__(self, options: Options, callee: Callee | None = None) -> None:
        """Start without a session; nothing is sent."""
        super().__init__(options, callee)
        self.is_managed = False
        """Whether a framework has blocks of its own around the transactions."""

    async def end_if_aborted(self, error: BaseException, timeout: Timeout) -> None:
        """Handle a transaction that the server has rolled back in `perform_sets`, if it has."""
        if isinstance(error, exceptions.Error) and error.outcome is not exceptions.Outcome.NOT_SENT:
            # A server that reports no status reveals the rollback only by a later error.
            self._first_error = None
            self._keep_if_first(error)

        if self.broken and self.session is not None and self.session.aborted:
            seconds = self.seconds(timeout)
            with self.guard():
                turn = await self.take_turn(seconds)
                try:
                    if self.broken:  # another caller may have rolled back meanwhile
                        await self._end_aborted(error, deadline_after(seconds))
                finally:
                    self.give_turn(turn)

    async def reset(self) -> None:
        """Roll back within a second, or close the session. For pools."""
        try:
            await self._end_broken(monotonic() + _RESET_TIMEOUT_S)
        except exceptions.Error:
            self.terminate()

    async def _is_aborted_by(self, error: exceptions.Error, deadline: float | None) -> bool:
        """Return whether the server has rolled the transaction back with this failure."""
        session = self.session
        if error.code is None or isinstance(error, exceptions.StatementTimeoutError):
            return False  # the error is not a reply
        if session is None or session.closed or not session.in_transaction:
            return False
        if session.aborted is not None:
            return session.aborted
        return not session.doubtful and await self._probe(session, deadline)

    async def _probe(self, session: _native.Connection, deadline: float | None) -> bool:
        """Ask a server that reports no status whether it has rolled back: then BEGIN succeeds.

        The transaction is broken, unless the reply proves that it is open.
        """
        self.mark(broken=True)
        try:
            await self._drain(session, deadline)
            return await self._send(session, RUN, "BEGIN", (), deadline) is not UNSENT
        except exceptions.Error as error:
            if _native.proves_open(error.raw_message) and not session.closed:
                self.mark(broken=False)
            return False

    async def _end_aborted(self, error: BaseException, deadline: float | None) -> None:
        """Handle a transaction that the server has rolled back because of `error`.

        A conflict ends it as in ``sqlite3``, because the SQL has asked for the rollback. After any
        other error, and in a block, later statements fail until the caller rolls back.
        """
        if isinstance(error, exceptions.IntegrityError) and not self._is_in_block():
            await self._end_broken(deadline)
        else:
            self.mark(broken=True)

    async def _end_if_commit(
        self, error: exceptions.Error, sql: str, deadline: float | None
    ) -> None:
        """End a broken transaction with its failed COMMIT, because many callers never roll back."""
        if _native.statement_verb(sql) != "commit":
            return

        if self.broken and self._may_recover():
            self._has_failed_commit = True
            await self._end_broken(deadline)
            error.message += "; the transaction has now ended"
        elif not self.in_transaction and _has_ended_transaction(error):
            self._has_failed_commit = True

    def _may_recover(self) -> bool:
        """Return whether a broken transaction may end without the caller's rollback."""
        return self.options.reconnect and not self.closed and not self._is_in_block()

    def _is_in_block(self) -> bool:
        """Return whether a block ends the transaction. Its later statements must not run alone."""
        return self.is_managed or self._is_inside_transaction_block()

    async def _end_broken(self, deadline: float | None) -> None:
        """Roll back a transaction that is broken, or that a borrower has left."""
        self.mark(broken=False)
        session = self.session
        if session is None or session.closed:
            return
        try:
            await self._drain(session, deadline)
            if await self._send(session, RUN, "ROLLBACK", (), deadline) is UNSENT:
                self.terminate()  # the session has ended during the wait, with its transaction
        except exceptions.OperationalError:
            if session.in_transaction:
                self.terminate()  # this rolls back, too
        except BaseException:
            self.terminate()
            raise


def _has_ended_transaction(error: exceptions.Error) -> bool:
    """Return whether a COMMIT that has failed and left no transaction had one to commit."""
    was_sent = error.outcome is not exceptions.Outcome.NOT_SENT
    return was_sent and "no transaction is active" not in error.raw_message
