"""Replaces members of ``sqlite3.Connection`` and ``sqlite3.Cursor`` in the classes themselves.

Other classes in their place would break programs: ``type(x) is sqlite3.Cursor`` would be false for
some objects, and ``isinstance`` would need a metaclass, which conflicts with that of a subclass. A
base class in between is not enough either, because libraries such as Trac call
``sqlite3.Cursor.execute(self, sql)``.
"""

from __future__ import annotations

import gc
import sqlite3
import sys
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import cache
from typing import Any, Final

# A program may have put another binding, such as pysqlite3, in the place of `sqlite3`.
_IS_STANDARD: Final = getattr(sys.modules.get("_sqlite3"), "Row", None) is sqlite3.Row
_MODULE: Final[Any] = sys.modules["_sqlite3"] if _IS_STANDARD else sqlite3

CONNECTION: Final[Any] = _MODULE.Connection
CURSOR: Final[Any] = _MODULE.Cursor

Members = Mapping[Any, Mapping[str, Any]]
"""Members by their class and their name."""

ORIGINALS: Final[Members] = {
    CONNECTION: CONNECTION.__dict__.copy(),
    CURSOR: CURSOR.__dict__.copy(),
}
"""The members that each class has in C. They must stay alive: Python's caches borrow them."""


@cache
def obstacle() -> str | None:
    """Return why this process cannot replace members, as a sentence; None if it can."""
    if sys.implementation.name != "cpython":
        need = f"CPython, not {sys.implementation.name}"
    elif not _IS_STANDARD:
        need = f"Python's own module sqlite3, not {sqlite3.__name__}"
    else:
        try:
            _type_modified()
        except Exception as error:  # noqa: BLE001 - an audit hook may refuse ctypes with any error
            need = f"the module ctypes, which failed ({error})"
        else:
            return None

    return f"Subclasses of Connection and Cursor reach a cluster only with {need}"


def replace_members(members: Members) -> None:
    """Replace members of the two classes. The caller must keep the new ones alive for good.

    Python calls ``__init__``, ``__iter__`` and ``__next__`` through slots. Those of the class
    itself stay in C, so these three change only for subclasses.
    """
    type_modified = _type_modified()
    for native, named in members.items():
        assert named.keys() <= ORIGINALS[native].keys()  # noqa: S101 - an invariant

        # `setattr` refuses a class of C. This is what an extension module does instead: it changes
        # the class's dictionary, and then calls `PyType_Modified`, which clears Python's caches.
        # In between, other threads still get the former members from these caches.
        (namespace,) = gc.get_referents(vars(native))
        namespace.update(named)
        type_modified(native)

        # Existing subclasses have copied the slots. An assignment of the bases fills them again,
        # also in the classes below.
        for subclass in native.__subclasses__():
            with suppress(TypeError):  # a subclass in C, which is immutable too
                vars(type)["__bases__"].__set__(subclass, subclass.__bases__)


@cache
def _type_modified() -> Callable[[Any], None]:
    import ctypes  # noqa: PLC0415 - some builds of Python lack it

    return ctypes.PYFUNCTYPE(None, ctypes.py_object)(("PyType_Modified", ctypes.pythonapi))
