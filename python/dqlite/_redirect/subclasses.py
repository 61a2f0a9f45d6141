"""Lets a program's subclass of ``Connection`` or ``Cursor`` serve a cluster.

An instance is a real object of ``sqlite3``. For a file, it works as such. For a redirected path,
each method and attribute of ``sqlite3`` forwards to an object of ours. So the names that a subclass
adds, such as ``_rows`` or ``timeout``, never meet those of our classes.

The members are replaced in two steps, because forwarding slows the calls on local files too:

| when | replaced |
|---|---|
| the first redirect | both ``__init__``, and ``backup`` |
| a subclass first serves a redirected path | all others |

The originals return when the last redirect ends, unless a redirected connection still exists.
"""

from __future__ import annotations

import os
import sys
import threading
import weakref
from collections.abc import Callable
from contextlib import suppress
from enum import IntEnum
from functools import cache, partial
from typing import Any, Final

from dqlite import exceptions
from dqlite._redirect._private import (
    CONNECTION,
    CURSOR,
    ORIGINALS,
    Members,
    obstacle,
    replace_members,
    set_columns,
    set_link,
)
from dqlite._redirect.backup import backup
from dqlite._redirect.members import ForwardingMethod, Method, forwarding_attribute
from dqlite._redirect.served import Link, is_of, link_of, served_by
from dqlite.dbapi.cursor import check_cursor

Serve = Callable[..., Any]
"""Takes the arguments of ``sqlite3.connect``; returns a connection, or None for a local file."""

_C_CONNECTION: Final = ORIGINALS[CONNECTION]
_C_CURSOR: Final = ORIGINALS[CURSOR]

_SPECIAL_METHODS: Final = frozenset({"__enter__", "__exit__", "__iter__", "__next__"})
_ON_NEW_CURSOR: Final = ("execute", "executemany", "executescript")


class _PlainCursor(CURSOR):
    """Stands for ``sqlite3.Cursor`` itself, whose ``__init__`` and iteration cannot forward."""

    __slots__ = ()


class _Step(IntEnum):
    """Which members are replaced. A step includes those before it."""

    NONE = 0
    OPENING = 1
    ALL = 2


class Wrappers:
    """Our members of the two classes. The one instance lives as long as the process."""

    def __init__(self, serve: Serve) -> None:
        """Change nothing in ``sqlite3`` yet."""
        self._lock = threading.RLock()
        self._step = _Step.NONE
        self._connections: weakref.WeakValueDictionary[int, Any] = weakref.WeakValueDictionary()

        # Each member is made once and never dropped, because Python's caches borrow it.
        self._serve = serve
        self._members: dict[_Step, Members] = {}

        if sys.platform != "win32":
            os.register_at_fork(after_in_child=self._renew_lock)

    def start(self) -> None:
        """Let subclasses open redirected paths, and let ``backup`` take a redirected target."""
        self._advance(_Step.OPENING)

    def keep_for(self, connection: Any) -> None:
        """Keep the members while a redirected connection exists, also after its redirect."""
        with self._lock:
            self._connections[id(connection)] = connection  # a subclass may be unhashable
            self._advance(_Step.OPENING)  # another thread may have ended the redirect

    def stop(self) -> None:
        """Put the originals back, unless a redirected connection exists."""
        with self._lock:
            if self._step is not _Step.NONE and not self._connections:
                self._step = _Step.NONE
                for members in self._members.values():
                    replace_members(_originals_of(members))

    def _advance(self, step: _Step) -> None:
        with self._lock:
            if self._step >= step or obstacle() is not None:
                return

            made = self._opening_members() if step is _Step.OPENING else _forwarding_members()
            replace_members(self._members.setdefault(step, made))
            self._step = max(self._step, step)  # a finalizer may have gone further meanwhile

    def _renew_lock(self) -> None:
        # The thread that held the lock does not exist in a forked child.
        self._lock = threading.RLock()

    def _opening_members(self) -> Members:
        # For a local file, these functions use no global and no builtin; see `members`.
        c_connection, c_cursor, served_of, serve = _C_CONNECTION, _C_CURSOR, served_by, self._serve

        def init_connection(instance: Any, /, *args: Any, **kwargs: Any) -> None:
            served = serve(*args, **kwargs) if args or "database" in kwargs else None
            if served is None:
                c_connection["__init__"](instance, *args, **kwargs)
                return

            # C code that gets this object, such as `sqlite3.Cursor`, needs it to be initialized.
            c_connection["__init__"](instance, ":memory:", check_same_thread=False)
            c_connection["close"](instance)
            self._link(CONNECTION, instance, Link(served))

        def init_cursor(instance: Any, /, *args: Any, **kwargs: Any) -> None:
            served = served_of(args[0]) if args and not args[1:] and not kwargs else None
            if served is None:
                c_cursor["__init__"](instance, *args, **kwargs)
                return

            # C code reads the fields of a cursor without a check: `sqlite3.Row` would crash.
            c_cursor["__init__"](instance, _closed_connection())
            self._link(CURSOR, instance, Link(served.cursor_for(instance), connection=args[0]))

        def copy_to(instance: Any, /, *args: Any, **kwargs: Any) -> None:
            target = args[0] if args else kwargs.get("target")
            if served_of(instance) is None and served_of(target) is None:
                c_connection["backup"](instance, *args, **kwargs)
            else:
                _backup(instance, *args, **kwargs)

        return {
            CONNECTION: {
                "__init__": Method(c_connection["__init__"], init_connection),
                "backup": Method(c_connection["backup"], copy_to),
            },
            CURSOR: {"__init__": Method(c_cursor["__init__"], init_cursor)},
        }

    def _link(self, native: Any, instance: Any, link: Link) -> None:
        """Let an instance forward to our object."""
        self._advance(_Step.ALL)

        # A class may have stored a member of C, as in `really_close = sqlite3.Connection.close`.
        forwarding = self._members[_Step.ALL][native]
        ours = {id(ORIGINALS[native][name]): member for name, member in forwarding.items()}
        for kind in type(instance).__mro__:
            if kind is native:
                continue
            for alias, member in vars(kind).copy().items():
                if id(member) in ours:
                    with suppress(TypeError):  # a subclass in C
                        type.__setattr__(kind, alias, ours[id(member)])

        set_link(native, instance, link)


def new_cursor(connection: Any, factory: Any = CURSOR) -> Any:
    """Do what ``Connection.cursor`` does, for a redirected connection."""
    reason = obstacle()
    if reason is not None and isinstance(factory, type) and issubclass(factory, CURSOR):
        text = f"cannot make a {factory.__name__} for a redirected database. {reason}"
        raise exceptions.NotSupportedError(text, outcome="not_sent")

    made = _PlainCursor(connection) if factory is CURSOR else factory(connection)
    if not is_of(CURSOR, made):
        return check_cursor(made)

    # Like the C code, this ignores a `row_factory` that a subclass has as a class attribute.
    row_factory = served_by(connection).row_factory
    if row_factory is not None:
        (served_by(made) or made).row_factory = row_factory
    return made


def describe(cursor: Any, names: tuple[str, ...]) -> None:
    """Let ``sqlite3.Row(cursor, row)`` find these columns in a linked cursor."""
    link = link_of(cursor)
    if link is not None:  # else the program has initialized the cursor again, for a file
        set_columns(cursor, link, names)


def _backup(source: Any, /, target: Any, **options: Any) -> None:
    served = served_by(source)
    if served is None:
        backup(partial(_C_CONNECTION["backup"], source), target, options)
    else:
        served.backup(target, **options)


def _originals_of(members: Members) -> Members:
    return {
        native: {name: ORIGINALS[native][name] for name in named}
        for native, named in members.items()
    }


def _forwarding_members() -> Members:
    """Return the members of the second step."""
    connection = _namesakes(CONNECTION)
    del connection["backup"]
    connection["cursor"] = ForwardingMethod(_C_CONNECTION["cursor"], new_cursor)
    for name in _ON_NEW_CURSOR:
        connection[name] = ForwardingMethod(_C_CONNECTION[name], partial(_call_on_new_cursor, name))

    cursor = _namesakes(CURSOR)
    cursor["connection"] = forwarding_attribute(_C_CURSOR["connection"], _connection_of)
    return {CONNECTION: connection, CURSOR: cursor}


def _namesakes(native: Any) -> dict[str, Any]:
    """Return a member for each public one of a class, which forwards under the same name."""
    members: dict[str, Any] = {}
    for name, original in ORIGINALS[native].items():
        # Names with a capital letter are the classes of exceptions, which catch ours too.
        if not name[0].islower() and name not in _SPECIAL_METHODS:
            continue

        if callable(original):
            members[name] = ForwardingMethod(original, partial(_call_on_served, name))
        else:
            members[name] = forwarding_attribute(original, partial(_read_from_served, name))
    return members


def _read_from_served(name: str, instance: Any) -> Any:
    return getattr(served_by(instance), name)


def _call_on_served(name: str, instance: Any, /, *args: Any, **kwargs: Any) -> Any:
    served = served_by(instance)
    result = getattr(served, name)(*args, **kwargs)
    return instance if result is served else result


def _call_on_new_cursor(name: str, connection: Any, /, *args: Any, **kwargs: Any) -> Any:
    # As in sqlite3, this does not call the `cursor` of a subclass.
    return getattr(new_cursor(connection), name)(*args, **kwargs)


def _connection_of(cursor: Any) -> Any:
    link = link_of(cursor)
    return cursor.connection if link is None else link.connection


@cache
def _closed_connection() -> Any:
    connection = CONNECTION(":memory:", check_same_thread=False)
    connection.close()
    return connection
