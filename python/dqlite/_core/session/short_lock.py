"""Saves round trips under the write lock, at READ COMMITTED.

``BEGIN IMMEDIATE`` travels with the first write, and a savepoint with the statement after it.
"""

from __future__ import annotations

import re
from time import monotonic
from typing import Any, Final

from dqlite import _native, exceptions
from dqlite._core.query_log import count
from dqlite._core.session.attempts import Attempts
from dqlite._core.session.waiting import RUN
from dqlite._core.unread_rows import is_sql_error

_SAVEPOINT_OF_ORM: Final = re.compile(r'SAVEPOINT ("\w+"|sa_savepoint_\d+)', re.ASCII)
"""Only these are delayed, because they cannot have an error of syntax."""


class ShortLock(Attempts):
    """Sends statements without a reply of their own. The caller has the lock of the connection."""

    def _begin_with_next(self, begin: str) -> bool:
        """Let a BEGIN travel with the next statement. Return False if it must be sent alone."""
        # A confirmation must precede the BEGIN, and so must the buffering of unread rows.
        has_near_replies = self.is_near and self.session is not None and self.session.has_replies
        if self.closed or has_near_replies or self.options.consistency == "linearizable":
            return False

        self.park_near()
        if self.session is None or not self.usable():
            return False
        self._run_statement_checks(begin)
        return self.session.begin_with_next(begin)

    async def _attempt_behind(
        self,
        begin: str,
        projection: _native.Projection,
        sql: str,
        args: tuple[Any, ...],
        deadline: float | None,
    ) -> Any:
        """Like `_attempt`, after `_begin_with_next`. A failed BEGIN leaves no transaction."""
        begun, calls = monotonic(), self.callee.calls
        try:
            return await self._attempt(projection, sql, args, deadline)
        except exceptions.StatementTimeoutError:
            self._abandon_begin()
            raise
        except exceptions.Error as error:
            # After a wrong parameter, the BEGIN would make the next query wait for the lock.
            if self.session is not None and self.session.has_only_begun:
                await self._end_broken(deadline)
                raise
            if self.callee.calls != calls or not self._may_be_error_of_begin(error):
                raise
            failure = error
        except BaseException:
            self._abandon_begin()
            raise

        # The node does not say which of the two has failed, but both are undone. So the BEGIN runs
        # alone. Only a BEGIN waits for the lock, and it must not wait a second time.
        await self._end_broken(deadline)
        if failure.sqlite_errorname == "SQLITE_BUSY":
            failure.retry = "here"
            await self._attempt(RUN, begin, (), deadline, (failure, begun))
        else:
            await self._attempt(RUN, begin, (), deadline)
        return await self._attempt(projection, sql, args, deadline)

    def _abandon_begin(self) -> None:
        """End the session, as after any BEGIN that nobody awaits. It may still get the lock."""
        self.terminate()
        self.mark(broken=False)

    def _may_be_error_of_begin(self, error: exceptions.Error) -> bool:
        session = self.session
        is_aborted = session is not None and not session.closed and bool(session.aborted)
        return is_aborted and error.code is not None and not is_sql_error(error)

    async def _attempt_or_delay(
        self,
        projection: _native.Projection,
        sql: str,
        args: tuple[Any, ...],
        deadline: float | None,
    ) -> Any:
        """Like `_attempt`, but a savepoint may wait for the next statement."""
        is_savepoint = _SAVEPOINT_OF_ORM.fullmatch(sql) and count(args) == 0
        if is_savepoint and self.session is not None and self.usable():
            answer = self.session.delay_savepoint(projection, sql)
            if answer is not None:
                return answer
        return await self._attempt(projection, sql, args, deadline)
