"""Checks of the calling process and event loop, of parameters and of result sizes."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Generator, Iterable, Mapping, Sized
from typing import TYPE_CHECKING, Any, NamedTuple, cast

from dqlite import exceptions as canonical
from dqlite._exception_bridge import reclassify
from dqliteclient._validate import get_current_pid
from dqliteclient.exceptions import DataError, InterfaceError, ProtocolError

if TYPE_CHECKING:
    from dqlite.aio._executor import Executor


def after_fork(name: str, pid: int) -> str:
    """Return the error message for a use in a forked process."""
    return (
        f"{name} used after fork; reconstruct it in the child process "
        f"(created in pid {pid}, current pid {get_current_pid()})"
    )


class LoopAffinity:
    """The process and the event loop to which an object belongs."""

    def __init__(self, process_name: str, loop_name: str, pid: int) -> None:
        """Belong to the process `pid` and to the first event loop; the names are for messages."""
        self._names = (process_name, loop_name)
        self._pid = pid
        self._loop: asyncio.AbstractEventLoop | None = None

    def is_forked(self) -> bool:
        """Return True in a process that was forked from the owner."""
        return get_current_pid() != self._pid

    def check(self) -> None:
        """Raise InterfaceError in another process or event loop."""
        if get_current_pid() != self._pid:
            raise InterfaceError(after_fork(self._names[0], self._pid))
        loop = asyncio.get_running_loop()
        if self._loop is loop:
            return
        if self._loop is not None:
            text = f"{self._names[1]} is bound to a different event loop"
            raise InterfaceError(text)
        self._loop = loop


def parameter_list(params: object) -> list[Any]:
    """Return the parameters as a list; DataError if they are not a sequence."""
    if isinstance(params, (list, tuple)):
        return list(cast("Iterable[Any]", params))
    kind = type(params).__name__
    if isinstance(params, (str, bytes, bytearray, memoryview, Mapping, set, frozenset)):
        text = f"params must be a sequence of values, not {kind}"
        raise DataError(text)
    if not isinstance(params, Sized):
        text = f"params must be a sized sequence, not {kind}"
        raise DataError(text)
    return list(cast("Iterable[Any]", params))


class ResultLimits(NamedTuple):
    """Limits for the result of one query; None means no limit."""

    max_total_rows: int | None
    max_continuation_frames: int | None
    max_message_size: int | None

    def apply(self, executor: Executor) -> None:
        """Make the session reject larger messages."""
        if self.max_message_size is not None:
            executor.limit_replies(self.max_message_size)

    def check(self, rows: int, frames: int) -> None:
        """Raise if a result has more rows or more messages than allowed."""
        if self.max_total_rows is not None and rows > self.max_total_rows:
            text = f"more rows than max_total_rows={self.max_total_rows}"
            raise _limit_error(text)
        if self.max_continuation_frames is not None and frames - 1 > self.max_continuation_frames:
            text = f"more messages than max_continuation_frames={self.max_continuation_frames}"
            raise _limit_error(text)

    @contextlib.contextmanager
    def name_limit(self) -> Generator[None, None, None]:
        """Add the limit to the error when the session rejects a message."""
        try:
            yield
        except canonical.ProtocolError as error:
            if self.max_message_size is None or isinstance(error, canonical.DataError):
                raise
            text = f"{error} (max_message_size={self.max_message_size})"
            raise _limit_error(text) from error


def _limit_error(reason: str) -> canonical.Error:
    """Return the exception for a result above a limit: a DataError and a ProtocolError."""
    text = f"wire decode failed: {reason}"
    return reclassify(DataError(text), ProtocolError)
