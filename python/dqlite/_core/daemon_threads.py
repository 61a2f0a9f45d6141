"""Stops the daemon threads at the exit, before Python would end them inside the native module.

The native module calls this if a thread still runs code that a statement has called.
"""

from __future__ import annotations

import ctypes
import threading

from dqlite import _native


class _Stop(BaseException):
    """Python creates an exception before it runs a handler, so the thread runs no more code."""

    def __init__(self, *_: object) -> None:
        _native.sleep_if_exiting()


def stop_all() -> None:
    """Let each other thread sleep from its next line of Python on, until the process ends."""
    for thread in threading.enumerate():
        if thread.ident is not None and thread is not threading.current_thread():
            ident = ctypes.c_ulong(thread.ident)
            ctypes.pythonapi.PyThreadState_SetAsyncExc(ident, ctypes.py_object(_Stop))
