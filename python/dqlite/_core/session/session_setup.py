"""Gives an executor a session that can run a statement: the current one, or a new one."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from time import monotonic
from typing import TYPE_CHECKING, Any, Final

from dqlite import _native, exceptions
from dqlite._connect_options import Options, seconds_left
from dqlite._core.session.session_state import applying_settings
from dqlite._core.session.waiting import RUN, Waiting

if TYPE_CHECKING:
    from dqlite._core.functions import Callee

_SET_UP_TRIES: Final = 3
"""A session that is lost while it is set up is replaced, because the next leader can serve."""


class SessionSetup(Waiting):
    """Opens sessions with the leader, and applies the options of the connection to each."""

    def __init__(self, options: Options, callee: Callee | None = None) -> None:
        """Start without a session; nothing is sent."""
        super().__init__(options, callee)
        self.on_connect: Callable[[Any], Awaitable[None]] | None = None
        """Called with a temporary executor for each new session."""

    async def ready(self, deadline: float | None) -> _native.Connection:
        """Return a session that can run a statement, or raise."""
        self.check()
        if self._has_failed_commit:
            self._has_failed_commit = False
            self.settings_changed()
        session = self.session
        if session is not None:
            await self._drain(session, deadline)
        if session is None or session.closed:
            self.report_temporary_objects()
            session = await self._new_session(deadline)
            self.adopt(session)
        if self._has_new_busy_timeout:
            await self._send_busy_timeout(session, deadline)
        return session

    async def set_up(self, session: _native.Connection, deadline: float | None) -> None:
        """Apply the options to a new session, and call `on_connect`."""
        for setting in self.options.session_settings():
            end = monotonic() + self._connect_seconds(deadline)
            with applying_settings():
                await self._send(session, RUN, setting, (), end)
        session.use_functions(self.callee.table.definitions, self.callee)
        if self.on_connect is not None:
            guest = self._guest()
            guest.adopt(session)
            try:
                await self.on_connect(guest)
            except BaseException:
                session.terminate()
                raise

    async def _send_busy_timeout(self, session: _native.Connection, deadline: float | None) -> None:
        self._has_new_busy_timeout = False
        self.settings_changed()
        try:
            with applying_settings():
                await self._send(session, RUN, self.options.busy_timeout_setting(), (), deadline)
        except exceptions.Error as error:
            # A local session refuses all settings, and so may the client's authorizer.
            if error.sqlite_errorname not in {"SQLITE_READONLY", "SQLITE_AUTH"}:
                raise

    async def _new_session(
        self, deadline: float | None, tries: int = _SET_UP_TRIES
    ) -> _native.Connection:
        """Open a session with the leader, and set it up."""
        session = await self._dial(self._connect_seconds(deadline))
        try:
            await self.set_up(session, deadline)
        except exceptions.ConnectionFailedError as error:
            if tries == 1 or not error.retryable:
                raise
            return await self._new_session(deadline, tries - 1)
        return session

    def _connect_seconds(self, deadline: float | None) -> float:
        seconds, left = self.options.config.connect_timeout, seconds_left(deadline)
        return seconds if left is None else min(seconds, left)

    def _guest(self) -> SessionSetup:
        """Return an executor for `on_connect`."""
        return type(self)(self.options._replace(reconnect=False), self.callee)
