"""Replaces members of ``sqlite3.Connection`` and ``sqlite3.Cursor`` in the classes themselves.

Other classes in their place would break programs: ``type(x) is sqlite3.Cursor`` would be false for
some objects, and ``isinstance`` would need a metaclass, which conflicts with that of a subclass. A
base class in between is not enough either, because libraries such as Trac call
``sqlite3.Cursor.execute(self, sql)``.
"""

from __future__ import annotations

import _sqlite3
import ctypes
import gc
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final

CONNECTION: Final[Any] = vars(_sqlite3)["Connection"]
CURSOR: Final[Any] = vars(_sqlite3)["Cursor"]

ORIGINALS: Final[Mapping[Any, Mapping[str, Any]]] = {
    CONNECTION: CONNECTION.__dict__.copy(),
    CURSOR: CURSOR.__dict__.copy(),
}
"""The members that each class has in C. They must stay alive: Python's caches borrow them."""


def replace_members(native: Any, members: Mapping[str, Any]) -> None:
    """Replace members of one of the two classes, for the rest of the process.

    Python calls ``__init__``, ``__iter__`` and ``__next__`` through slots. Those of the class
    itself stay in C, so these three change only for subclasses.
    """
    assert members.keys() <= ORIGINALS[native].keys()  # noqa: S101 - an invariant

    # `setattr` refuses a class of C. This is what an extension module does instead: it changes the
    # class's dictionary, and then calls `PyType_Modified`, which clears Python's caches.
    (namespace,) = gc.get_referents(vars(native))
    namespace.update(members)
    ctypes.PYFUNCTYPE(None, ctypes.py_object)(("PyType_Modified", ctypes.pythonapi))(native)

    # Existing subclasses have copied the slots. An assignment of the bases fills them again, also
    # in the classes below.
    for subclass in native.__subclasses__():
        with suppress(TypeError):  # a subclass in C, which is immutable too
            vars(type)["__bases__"].__set__(subclass, subclass.__bases__)
