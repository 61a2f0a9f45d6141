"""All that the redirect uses of CPython beyond its documented interface.

| function | private part | checked by |
|---|---|---|
| `replace_members` | the dictionary of a class of C, and ``PyType_Modified`` | `obstacle` |
| `LINK_FIELDS`, `set_link` | the field ``row_factory`` takes any object | `obstacle` |
| `set_columns` | ``sqlite3.Row`` reads the columns of a closed cursor | `obstacle` |
| `watch_files` | a permanent audit hook, which Python may drop without an error | itself |

The members of ``sqlite3.Connection`` and ``sqlite3.Cursor`` are replaced in the classes themselves.
Other classes in their place would break programs: ``type(x) is sqlite3.Cursor`` would be false for
some objects, and ``isinstance`` would need a metaclass, which conflicts with that of a subclass. A
base class in between is not enough either, because libraries such as Trac call
``sqlite3.Cursor.execute(self, sql)``.
"""

from __future__ import annotations

import gc
import logging
import sqlite3
import sys
from collections.abc import Callable, Mapping
from contextlib import closing, suppress
from functools import cache
from typing import Any, Final

from dqlite._native import quote_identifier

_PYTHON: Final = f"Python {sys.version.split()[0]}"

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

LINK_FIELDS: Final = tuple(
    (native, members["row_factory"])
    for native, members in ORIGINALS.items()
    if "row_factory" in members  # another interpreter or binding may differ, and gets no links
)
"""Where a real object of ``sqlite3`` has its link. A subclass with ``__slots__`` has no other room.

C code never calls a link as a row factory, because the object's own connection is closed.
"""

_log: Final = logging.getLogger("dqlite.redirect")


@cache
def obstacle() -> str | None:
    """Return why this process cannot serve subclasses, as a sentence; None if it can.

    Ask before the first use of `replace_members`, `set_link` or `set_columns`.
    """
    need = _unmet_need()
    if need is None:
        return None
    return f"On {_PYTHON}, subclasses of Connection and Cursor reach a cluster only with {need}"


def replace_members(members: Members) -> None:
    """Replace members of the two classes. The caller must keep the new ones alive for good.

    Python calls ``__init__``, ``__iter__`` and ``__next__`` through slots. Those of the class
    itself stay in C, so these three change only for subclasses.
    """
    for native, named in members.items():
        assert named.keys() <= ORIGINALS[native].keys()  # noqa: S101 - an invariant
        _update_class(native, named)


def set_link(native: Any, instance: object, link: object) -> None:
    """Link an instance of `native`. The ``__init__`` of that class removes the link again."""
    ORIGINALS[native]["row_factory"].__set__(instance, link)


def set_columns(cursor: Any, link: object, names: tuple[str, ...]) -> None:
    """Give a linked cursor these columns in C, where ``sqlite3.Row(cursor, row)`` reads them.

    Only a query sets that field. Its connection is closed again, so C code cannot write to it.
    """
    columns = ", ".join(f"0 AS {quote_identifier(name)}" for name in names)
    with closing(CONNECTION(":memory:", check_same_thread=False)) as local:
        try:
            ORIGINALS[CURSOR]["__init__"](cursor, local)
        finally:
            set_link(CURSOR, cursor, link)
        ORIGINALS[CURSOR]["execute"](cursor, f"SELECT {columns} WHERE 0")


def watch_files(before_open: Callable[[Any], None], before_copy: Callable[[Any], None]) -> None:
    """Report each name that ``sqlite3`` opens or ``shutil`` copies, until the process ends.

    If the check fails, this only logs a warning: redirected connections do not need the hook.
    """
    is_finalizing = sys.is_finalizing
    has_seen_open = False

    # Python calls this for every event, even for `id`. A bound method would be much slower.
    def audit(event: str, args: tuple[Any, ...]) -> None:
        nonlocal has_seen_open
        if event == "sqlite3.connect":
            has_seen_open = True
            before_open(args[0])
        elif event == "shutil.copyfile" and not is_finalizing():
            before_copy(args[0])

    sys.addaudithook(audit)

    with suppress(Exception):  # another audit hook may refuse the call with any error
        CONNECTION(":memory:").close()
    if _IS_STANDARD and not has_seen_open:
        _log.warning(
            "%s does not call the audit hook of the redirect; another hook may have refused it. "
            "So sqlite3.Connection(path) can open a local file at a redirected path",
            _PYTHON,
        )


def _update_class(kind: Any, members: Mapping[str, Any]) -> None:
    type_modified = _type_modified()

    # `setattr` refuses a class of C. This is what an extension module does instead: it changes
    # the class's dictionary, and then calls `PyType_Modified`, which clears Python's caches.
    # In between, other threads still get the former members from these caches.
    _dictionary_of(kind).update(members)
    type_modified(kind)

    # Existing subclasses have copied the slots. An assignment of the bases fills them again,
    # also in the classes below.
    for subclass in kind.__subclasses__():
        with suppress(TypeError):  # a subclass in C, which is immutable too
            vars(type)["__bases__"].__set__(subclass, subclass.__bases__)


def _dictionary_of(kind: Any) -> dict[str, Any]:
    (dictionary,) = gc.get_referents(vars(kind))
    return dictionary


@cache
def _type_modified() -> Callable[[Any], None]:
    import ctypes  # noqa: PLC0415 - some builds of Python lack it

    return ctypes.PYFUNCTYPE(None, ctypes.py_object)(("PyType_Modified", ctypes.pythonapi))


def _unmet_need() -> str | None:
    if sys.implementation.name != "cpython":
        return f"CPython, not {sys.implementation.name}"
    if not _IS_STANDARD:
        return f"Python's own module sqlite3, not {sqlite3.__name__}"

    checks = {
        "the module ctypes": _can_load_ctypes,
        "classes whose members can be replaced": _can_replace_members,
        "a row_factory that takes any object": _can_set_links,
        "a Row that reads the columns of a closed cursor": _can_set_columns,
    }
    for need, check in checks.items():
        try:
            if not check():
                return need
        except Exception as error:  # noqa: BLE001 - an audit hook may refuse a call with any error
            return f"{need}, which failed ({error})"
    return None


def _can_load_ctypes() -> bool:
    return callable(_type_modified())


def _can_replace_members() -> bool:
    """Change a class of our own, because a failure would leave those of ``sqlite3`` broken."""
    for native in ORIGINALS:
        if _dictionary_of(native) != vars(native):
            return False

    base: Any = type("Base", (), {})
    subclass: Any = type("Subclass", (base,), {})
    lacked_member = not hasattr(subclass, "__len__")  # this also fills Python's cache

    # `len` needs both steps: a cleared cache, and a filled slot of the subclass.
    _update_class(base, {"__len__": staticmethod(lambda: 1)})
    return lacked_member and hasattr(subclass, "__len__") and len(subclass()) == 1


def _can_set_links() -> bool:
    link = object()
    with closing(CONNECTION(":memory:")) as connection:
        instances = {CONNECTION: connection, CURSOR: CURSOR(connection)}

    for native, instance in instances.items():
        set_link(native, instance, link)
    return all(field.__get__(instances[native]) is link for native, field in LINK_FIELDS)


def _can_set_columns() -> bool:
    with closing(CONNECTION(":memory:")) as connection:
        cursor = CURSOR(connection)

    set_columns(cursor, object(), ("name",))
    return sqlite3.Row(cursor, (1,)).keys() == ["name"]
