# pyright: basic
"""Knows whether a thread runs a request, and for which server.

Django sends both signals in the thread that has the request's connections, also under ASGI. A
request that has begun before this module was imported counts as none.
"""

from __future__ import annotations

import threading
from typing import Any, Literal

from django.core.handlers.asgi import ASGIHandler
from django.core.handlers.wsgi import WSGIHandler
from django.core.signals import request_finished, request_started
from django.db import connections

from dqlite._core.executor import Executor


class _Thread(threading.local):
    has_request = False
    server: Literal["wsgi", "asgi"] | None = None
    """The interface of the server whose request runs; None for the test client."""


_thread = _Thread()


def present_server() -> Literal["wsgi", "asgi"] | None:
    """Return the interface of the server whose request this thread runs, or None."""
    return _thread.server


def follow_request(core: Executor) -> None:
    """Let the transactions of a connection begin on the near node only during a request."""
    # The move to the leader can be a conflict, and most blocks of a command or a task write.
    core.near.may_begin = _thread.has_request


def _follow(*, has_request: bool) -> None:
    _thread.has_request = has_request
    for wrapper in connections.all(initialized_only=True):
        core = getattr(wrapper.connection, "_core", None)
        if isinstance(core, Executor):
            follow_request(core)


def _started(sender: Any, **_: Any) -> None:
    classes = getattr(sender, "__mro__", ())
    if WSGIHandler in classes:
        _thread.server = "wsgi"
    else:
        _thread.server = "asgi" if ASGIHandler in classes else None
    _follow(has_request=True)


def _finished(**_: Any) -> None:
    _thread.server = None
    _follow(has_request=False)


request_started.connect(_started)
request_finished.connect(_finished)
