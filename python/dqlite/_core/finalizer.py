"""Keeps ``__del__`` from running while the interpreter exits."""

from __future__ import annotations

import sys
from collections.abc import Callable
from functools import wraps
from typing import Any, TypeVar, cast

Finalizer = TypeVar("Finalizer", bound=Callable[[Any], None])


def skipped_at_exit(finalizer: Finalizer) -> Finalizer:
    """Let a ``__del__`` do nothing once the interpreter is shutting down.

    Python then sets the globals of modules to None, so the finalizer could fail and print a
    traceback. Nothing is left to do: the system closes the sockets, which ends the sessions.
    """
    is_finalizing = sys.is_finalizing  # the global `sys` becomes None, too

    @wraps(finalizer)
    def run(self: object) -> None:
        if not is_finalizing():
            finalizer(self)

    return cast("Finalizer", run)
