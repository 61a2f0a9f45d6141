"""Prepares a new session with the leader: options, callbacks, and the settings of the last one."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Generator
from contextlib import contextmanager
from time import monotonic
from typing import TYPE_CHECKING, Any

from dqlite import _native, exceptions
from dqlite._core.options import Options, seconds_left
from dqlite._core.session.session_state import applying_settings
from dqlite._core.session.waiting import RUN, UNSENT, Waiting

if TYPE_CHECKING:
    from dqlite._core.functions import Callee, Functions


class SessionSetup(Waiting):
    """Applies the options of the connection to each of its sessions with the leader."""

    def __init__(self, options: Options, callee: Callee | None = None) -> None:
        """Start without a session; nothing is sent."""
        super().__init__(options, callee)
        self.on_connect: Callable[[Any], Awaitable[None]] | None = None
        """Called with a temporary executor for each new session."""
        self.on_reconnect: Callable[[Any], Awaitable[None]] | None = None
        """The same for a session that replaces a lost one. A pool's `init` runs here."""
        self.first_settings: list[str] = []
        """The PRAGMAs for the first session. Later sessions inherit them."""
        self._max_reply_bytes: int | None = None
        self._functions_after_init: Functions = {}

    def limit_replies(self, size: int) -> None:
        """Let this session and all later ones reject a message above `size` bytes."""
        self._max_reply_bytes = size
        for session in self.sessions():
            session.limit_replies(size)

    async def set_up(
        self,
        session: _native.Connection,
        deadline: float | None,
        in_doubt: exceptions.Error | None = None,
    ) -> None:
        """Apply the options to a new session, call `on_connect`, and continue the last session.

        `in_doubt` is the error of a write for whose outcome the session will ask. After an error,
        the caller closes the session.
        """
        if self._max_reply_bytes is not None:
            session.limit_replies(self._max_reply_bytes)
        for setting in self.options.session_settings():
            await self._apply(session, setting, deadline)
        session.use_functions(self.callee.table.definitions, self.callee)

        begun = monotonic()
        if self.on_connect is not None:
            await self._greet(self.on_connect, session, in_doubt)
        if self.on_reconnect is not None and self.session is not None:
            with self._keeping_functions_of_borrower():
                await self._greet(self.on_reconnect, session, in_doubt)

        # The time of the callbacks does not count. If they took longer than a call may, each call
        # would otherwise discard its new session.
        if deadline is not None:
            deadline += monotonic() - begun

        # This comes last, so that a later PRAGMA of the program overrides one of `on_connect`.
        if self.options.reconnect:
            inherited = session.follow_leader(self.session)
            for setting in self.first_settings if self.session is None else inherited:
                await self._apply(session, setting, deadline)

    @contextmanager
    def running_init(self, again: Callable[[Any], Awaitable[None]]) -> Generator[None]:
        """Return the block in which a pool calls its `init`. Later sessions get `again`."""
        # If the first statement of `init` reconnects, `init` must not also run inside it.
        self.on_reconnect = None
        yield
        self.on_reconnect = again
        self._functions_after_init = dict(self.callee.table.by_id)

        if self.leader_session is not None:
            self.leader_session.forget_temporary_objects()

    @contextmanager
    def _keeping_functions_of_borrower(self) -> Generator[None]:
        """Return a block for `init`, which must not undo the changes since its last run."""
        table, earlier = self.callee.table, self._functions_after_init
        present = dict(table.by_id)
        changed = {key for key in earlier | present if earlier.get(key) != present.get(key)}
        try:
            yield
            self._functions_after_init = dict(table.by_id)
        finally:
            table.restore(present, changed)

    async def _greet(
        self,
        hook: Callable[[Any], Awaitable[None]],
        session: _native.Connection,
        in_doubt: exceptions.Error | None,
    ) -> None:
        guest = self._guest()
        guest.adopt(session)
        try:
            await hook(guest)
        except Exception as error:
            # An exception without an outcome would hide that the write may have committed.
            if in_doubt is not None and not isinstance(error, exceptions.Error):
                raise in_doubt from error
            raise

    async def _apply(self, session: _native.Connection, sql: str, deadline: float | None) -> None:
        """Run a setting on a new session."""
        end = monotonic() + self._connect_seconds(deadline)
        try:
            with applying_settings():
                await self._send_first(session, sql, end)
        except exceptions.Error as error:
            # The last leader may have accepted a PRAGMA that an older one refuses.
            replaced = self.replace_pragma(error, sql)
            if replaced is None:
                raise
            await self._apply(session, replaced, deadline)

    async def _send_first(
        self,
        session: _native.Connection,
        sql: str,
        deadline: float | None,
        *,
        barrier: bool = False,
    ) -> None:
        """Run a statement without which a new session must not be used."""
        if await self._send(session, RUN, sql, (), deadline, barrier=barrier) is UNSENT:
            raise lost_in_set_up(session)

    def _connect_seconds(self, deadline: float | None) -> float:
        seconds, left = self.options.config.connect_timeout, seconds_left(deadline)
        return seconds if left is None else min(seconds, left)

    def _guest(self) -> SessionSetup:
        """Return an executor for `on_connect`."""
        return type(self)(self.options.for_guest(), self.callee)


def lost_in_set_up(session: _native.Connection) -> exceptions.Error:
    """Return the error of a new session that has ended before its first statement."""
    text = f"the connection to {session.address} was lost before it was set up"
    return exceptions.ConnectionFailedError(text, address=session.address, stage="lost")
