"""The marks for code that only the synchronous or only the asynchronous API has.

A template in this folder is the source of two modules: templates/dqlite/pool.py gives
dqlite/aio/pool.py and dqlite/pool.py. Edit the template, and run `make fix`. Templates are neither
imported nor installed; tests and type checkers read the generated modules.

Unmarked code is asynchronous, and tools/generate-python translates it for the synchronous API.
Marked code is a variant: it is copied to its own API as it is written. Variants cannot be nested.
Imports need no mark, because each module keeps only those that it uses.
"""

from collections.abc import Callable
from typing import TypeVar

T = TypeVar("T")

ASYNC: bool = True
"""Chooses between statements, docstrings or expressions::

    if ASYNC:
        lender.discard()
    else:
        self.terminate()

    Companions(Executor if ASYNC else BlockingExecutor, options)

The condition is ``ASYNC`` or ``not ASYNC``, and nothing else. Each branch is a variant, also an
``elif``.
"""


def async_only(marked: T) -> T:
    """Mark what only the asynchronous API has; see `sync_only`."""
    return marked


def sync_only(marked: T) -> T:
    """Mark a function, a class, a parameter or a keyword argument of the synchronous API::

        @sync_only
        def interrupt(self) -> None: ...

        def connect(*, check_same_thread: bool = sync_only(True)) -> AsyncConnection:
            return AsyncConnection(check_same_thread=sync_only(check_same_thread))

    If a call has little in common in the two APIs, write two definitions, one after the other.
    """
    return marked


def sync_positional_only(_last: str, /) -> Callable[[T], T]:
    """Mark a function whose synchronous signature has a ``/`` after the parameter of this name."""
    return lambda marked: marked
