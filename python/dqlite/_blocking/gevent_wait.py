"""The wait of the native module after gevent's patch. Only that module imports this one."""

from __future__ import annotations

import importlib
from typing import Any, Final

# The package is optional, and has no type annotations.
_gevent: Final[Any] = importlib.import_module("gevent")
_select: Final[Any] = importlib.import_module("gevent.select")
_monkey: Final[Any] = importlib.import_module("gevent.monkey")


def wait(readers: list[int], writers: list[int], timeout: float) -> tuple[list[int], list[int]]:
    """Let the other greenlets run until a descriptor is ready. Return those that are."""
    # A signal handler can run in the hub, which cannot switch to itself, and so must block.
    is_hub = _gevent.getcurrent() is _gevent.get_hub()
    if not readers and not is_hub:
        _gevent.sleep(timeout)
        return [], []

    # `select` refuses descriptors above 1023, which a busy server has.
    poller = _monkey.get_original("select", "poll")() if is_hub else _select.poll()
    for fd in readers:
        poller.register(fd, _select.POLLIN | (_select.POLLOUT if fd in writers else 0))

    # Another greenlet may have kept the CPU until the timeout, although the reply came before.
    events: list[tuple[int, int]] = poller.poll(timeout * 1000) or poller.poll(0)

    # The read reports a closed or broken socket.
    readable = [fd for fd, event in events if event & ~_select.POLLOUT]
    return readable, [fd for fd, event in events if event & _select.POLLOUT]
