"""Lets a program's subclass of ``Connection`` or ``Cursor`` serve a cluster.

An instance is a real object of ``sqlite3``. For a file, it works as such. For a redirected path,
each method and attribute of ``sqlite3`` forwards to an object of ours. So the names that a subclass
adds, such as ``_rows`` or ``timeout``, never meet those of our classes.

The members are replaced in two steps, because forwarding slows the calls on local files too:

| when | replaced |
|---|---|
| the first redirect | both ``__init__``, and ``backup`` |
| a subclass first serves a redirected path | all others |

They are never restored, because a connection stays with its cluster when the redirect ends.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing
from functools import cache, partial, wraps
from typing import Any, Final

from dqlite._native import quote_identifier
from dqlite._redirect.backup import backup
from dqlite._redirect.native_classes import CONNECTION, CURSOR, ORIGINALS, replace_members
from dqlite._redirect.served import Link, is_of, link_of, served_by, set_link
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


def serve_subclasses(serve: Serve) -> None:
    """Let subclasses open redirected paths, and let ``backup`` take a redirected target."""

    @wraps(_C_CONNECTION["__init__"])
    def init(self: Any, /, database: Any, *args: Any, **kwargs: Any) -> None:
        served = serve(database, *args, **kwargs) if is_of(CONNECTION, self) else None
        if served is None:
            _C_CONNECTION["__init__"](self, database, *args, **kwargs)
            return

        # C code that gets this object, such as `sqlite3.Cursor`, expects it to be initialized.
        _C_CONNECTION["__init__"](self, ":memory:", check_same_thread=False)
        _C_CONNECTION["close"](self)

        _forward_members()
        set_link(CONNECTION, self, Link(served))

    replace_members(CONNECTION, {"__init__": init, "backup": _backup})
    replace_members(CURSOR, {"__init__": _init_cursor})


def new_cursor(connection: Any, factory: Any = CURSOR) -> Any:
    """Do what ``Connection.cursor`` does, for a redirected connection."""
    made = _PlainCursor(connection) if factory is CURSOR else factory(connection)
    if not is_of(CURSOR, made):
        return check_cursor(made)

    # Like the C code, this ignores a `row_factory` that a subclass has as a class attribute.
    row_factory = served_by(connection).row_factory
    if row_factory is not None:
        (served_by(made) or made).row_factory = row_factory
    return made


def describe(cursor: Any, names: tuple[str, ...]) -> None:
    """Give a linked cursor these columns in C, where ``sqlite3.Row(cursor, row)`` reads them.

    Only a query sets that field. Its connection is closed again, so C code cannot write to it.
    """
    link = link_of(cursor)
    if link is None:  # the program has initialized the cursor again, for a file
        return

    columns = ", ".join(f"0 AS {quote_identifier(name)}" for name in names)
    with closing(CONNECTION(":memory:", check_same_thread=False)) as local:
        try:
            _C_CURSOR["__init__"](cursor, local)
        finally:
            set_link(CURSOR, cursor, link)
        _C_CURSOR["execute"](cursor, f"SELECT {columns} WHERE 0")


@wraps(_C_CURSOR["__init__"])
def _init_cursor(self: Any, /, *args: Any, **kwargs: Any) -> None:
    served = served_by(args[0]) if len(args) == 1 and not kwargs else None
    if served is None:
        _C_CURSOR["__init__"](self, *args, **kwargs)
        return

    # C code reads the fields of a cursor without a check: `sqlite3.Row(cursor, row)` would crash.
    _C_CURSOR["__init__"](self, _closed_connection())

    _forward_members()
    set_link(CURSOR, self, Link(served.cursor_for(self), connection=args[0]))


@wraps(_C_CONNECTION["backup"])
def _backup(self: Any, /, target: Any, **options: Any) -> None:
    served = served_by(self)
    if served is None:
        backup(partial(_C_CONNECTION["backup"], self), target, options)
    else:
        served.backup(target, **options)


@cache
def _forward_members() -> None:
    """Let all other members forward. Two threads may both do this, with the same result."""
    connection = _forwarding_members(CONNECTION)
    del connection["backup"]
    connection["cursor"] = _method(_C_CONNECTION["cursor"], new_cursor)
    for name in _ON_NEW_CURSOR:
        connection[name] = _method(_C_CONNECTION[name], partial(_call_on_new_cursor, name))

    cursor = _forwarding_members(CURSOR)
    cursor["connection"] = property(_connection_of)

    replace_members(CONNECTION, connection)
    replace_members(CURSOR, cursor)


def _forwarding_members(native: Any) -> dict[str, Any]:
    """Return a member for each public one of a class, which forwards under the same name."""
    members: dict[str, Any] = {}
    for name, original in ORIGINALS[native].items():
        # Names with a capital letter are the classes of exceptions, which catch ours too.
        if not name[0].islower() and name not in _SPECIAL_METHODS:
            continue

        if callable(original):
            members[name] = _method(original, partial(_call_on_served, name))
        else:
            members[name] = _attribute(original, name)
    return members


def _method(original: Any, redirected: Callable[..., Any]) -> Any:
    """Return a method that is `original` for a file, and `redirected` otherwise."""

    @wraps(original)
    def method(self: Any, /, *args: Any, **kwargs: Any) -> Any:
        if served_by(self) is None:
            return original(self, *args, **kwargs)
        return redirected(self, *args, **kwargs)

    return method


def _attribute(original: Any, name: str) -> property:
    """Return an attribute that is `original` for a file, and that of our object otherwise."""

    def read(self: Any) -> Any:
        served = served_by(self)
        return original.__get__(self) if served is None else getattr(served, name)

    def write(self: Any, value: Any) -> None:
        served = served_by(self)
        if served is None:
            original.__set__(self, value)
        else:
            setattr(served, name, value)

    def delete(self: Any) -> None:
        if served_by(self) is not None:
            text = f"cannot delete {name} of a redirected database"
            raise AttributeError(text)
        original.__delete__(self)

    return property(read, write, delete, original.__doc__)


def _call_on_served(name: str, instance: Any, /, *args: Any, **kwargs: Any) -> Any:
    served = served_by(instance)
    result = getattr(served, name)(*args, **kwargs)
    return instance if result is served else result


def _call_on_new_cursor(name: str, connection: Any, /, *args: Any, **kwargs: Any) -> Any:
    # As in sqlite3, this does not call the `cursor` of a subclass.
    return getattr(new_cursor(connection), name)(*args, **kwargs)


def _connection_of(cursor: Any) -> Any:
    link = link_of(cursor)
    return _C_CURSOR["connection"].__get__(cursor) if link is None else link.connection


@cache
def _closed_connection() -> Any:
    connection = CONNECTION(":memory:", check_same_thread=False)
    connection.close()
    return connection
