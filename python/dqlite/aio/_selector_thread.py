"""`add_reader` and `add_writer` for event loops that lack them, such as the default on Windows.

A thread waits in `select`, and the loop runs the callbacks. They take turns: the thread waits again
only after the callbacks have run, so it reports no input twice.
"""

from __future__ import annotations

import asyncio
import contextlib
import select
import socket
import threading
from collections.abc import Callable
from functools import partial
from queue import Empty, SimpleQueue
from typing import Any, Final, TypeAlias

_CHECK_PERIOD_S: Final = 1.0
"""The thread notices within this time that its loop is closed."""

_Sockets: TypeAlias = tuple[list[int], list[int]]
"""Sockets for reading, and for writing."""


class SelectorThread:
    """Watches the sockets of one connection. The thread runs while there are any."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        """Start no thread yet."""
        self._loop = loop
        self._readers: dict[int, Callable[[], object]] = {}
        self._writers: dict[int, Callable[[], object]] = {}
        self._thread: _Thread | None = None

    def add_reader(self, fd: int, callback: Callable[..., object], *args: Any) -> None:
        """Call `callback` whenever the socket is readable."""
        self._readers[fd] = partial(callback, *args)
        self._notify()

    def add_writer(self, fd: int, callback: Callable[..., object], *args: Any) -> None:
        """Call `callback` whenever the socket is writable."""
        self._writers[fd] = partial(callback, *args)
        self._notify()

    def remove_reader(self, fd: int) -> None:
        """Stop watching for input."""
        if self._readers.pop(fd, None) is not None:
            self._notify()

    def remove_writer(self, fd: int) -> None:
        """Stop watching for output."""
        if self._writers.pop(fd, None) is not None:
            self._notify()

    def _notify(self) -> None:
        """Give the thread the current sockets."""
        if not self._readers and not self._writers:
            if self._thread is not None:
                self._thread.stop()
                self._thread = None
        elif self._thread is None:
            self._thread = _Thread(self._loop, self._dispatch)
            self._thread.watch(self._sockets())
        else:
            self._thread.interrupt()

    def _sockets(self) -> _Sockets:
        return list(self._readers), list(self._writers)

    def _dispatch(self, thread: _Thread, ready: _Sockets) -> None:
        try:
            for callbacks, fds in zip((self._readers, self._writers), ready, strict=True):
                for fd in fds:
                    # A socket that a stopped thread reports may be another one by now.
                    if thread is self._thread and fd in callbacks:
                        callbacks[fd]()
        finally:
            thread.watch(self._sockets())


class _Thread:
    """Waits once for each call of `watch`, and lets the loop call `dispatch` with the result."""

    def __init__(
        self, loop: asyncio.AbstractEventLoop, dispatch: Callable[[_Thread, _Sockets], None]
    ) -> None:
        self._loop = loop
        self._dispatch = dispatch
        self._orders: SimpleQueue[_Sockets | None] = SimpleQueue()
        self._waker, self._woken = socket.socketpair()
        self._waker.setblocking(False)
        threading.Thread(target=self._run, name="dqlite-selector", daemon=True).start()

    def watch(self, sockets: _Sockets) -> None:
        self._orders.put(sockets)

    def interrupt(self) -> None:
        # It fails if the thread has enough wake-ups, or has ended with its loop.
        with contextlib.suppress(OSError):
            self._waker.send(b"\0")

    def stop(self) -> None:
        self._orders.put(None)
        self.interrupt()

    def _run(self) -> None:
        # A loop that has just been closed raises RuntimeError.
        with self._waker, self._woken, contextlib.suppress(RuntimeError):
            while not self._loop.is_closed():
                try:
                    sockets = self._orders.get(timeout=_CHECK_PERIOD_S)
                except Empty:
                    continue
                if sockets is None:
                    return
                self._loop.call_soon_threadsafe(self._dispatch, self, self._select(*sockets))

    def _select(self, readers: list[int], writers: list[int]) -> _Sockets:
        woken = self._woken.fileno()
        try:
            readable, writable, _ = select.select([woken, *readers], writers, [], _CHECK_PERIOD_S)
        except OSError:
            return [], []  # a socket was removed and closed since `watch`
        if woken in readable:
            readable.remove(woken)
            self._woken.recv(4096)
        return readable, writable
