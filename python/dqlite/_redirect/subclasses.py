"""Base classes that let a program's subclass of ``Connection`` or ``Cursor`` serve a cluster.

An instance is a real object of ``sqlite3``. For a file, it works as such. For a redirected path,
it forwards each method and attribute of ``sqlite3`` to an object of ours, its `_dqlite_served`.
So the names that a subclass adds, such as ``_rows`` or ``timeout``, never meet those of our
classes.
"""

from __future__ import annotations

import _sqlite3
import types
from collections.abc import Callable
from contextlib import closing
from functools import cache, wraps
from typing import Any, ClassVar, Final, cast

from dqlite._native import quote_identifier
from dqlite._redirect.backup import backup
from dqlite._redirect.served import served_by
from dqlite.dbapi.cursor import check_cursor

NATIVE_CONNECTION: Final[Any] = vars(_sqlite3)["Connection"]
NATIVE_CURSOR: Final[Any] = vars(_sqlite3)["Cursor"]

Serve = Callable[..., Any]
"""Takes the arguments of ``sqlite3.connect``; returns a connection, or None for a local file."""

_SPECIAL_METHODS: Final = frozenset({"__enter__", "__exit__", "__iter__", "__next__"})


def _forwarding(owner: Any) -> Any:
    """Give a class each member of its base in ``sqlite3`` that it does not define itself."""
    members: dict[str, Any] = dict(owner.__base__.__dict__)
    for name, native in members.items():
        # Names with a capital letter are the classes of exceptions, which catch ours too.
        is_public = name[0].islower() or name in _SPECIAL_METHODS
        if is_public and name not in vars(owner):
            made = _method(owner, name) if callable(native) else _attribute(native, name)
            setattr(owner, name, made)
    return owner


def _method(owner: Any, name: str) -> Any:
    native = getattr(owner.__base__, name)

    @wraps(native)
    def method(self: Any, /, *args: Any, **kwargs: Any) -> Any:
        served = served_by(self)
        if served is None:
            return _inherited(owner, self, name)(*args, **kwargs)

        result = getattr(served, name)(*args, **kwargs)
        return self if result is served else result

    vars(method)["__text_signature__"] = native.__text_signature__
    return method


def _attribute(native: Any, name: str) -> property:
    def read(self: Any) -> Any:
        served = served_by(self)
        return native.__get__(self) if served is None else getattr(served, name)

    def write(self: Any, value: Any) -> None:
        served = served_by(self)
        if served is None:
            native.__set__(self, value)
        else:
            setattr(served, name, value)

    return property(read, write, doc=native.__doc__)


def _inherited(owner: Any, instance: Any, name: str) -> Any:
    """Return the method that an object for a file would have without `owner`."""
    if _is_of(owner, instance):
        return getattr(cast("Any", super(owner, instance)), name)

    # `sqlite3.Cursor.execute(cursor, ...)` also takes a cursor that is not of a subclass.
    return getattr(owner.__base__, name).__get__(instance)


def _is_of(kind: Any, instance: object) -> bool:
    """Unlike ``isinstance``, this does not believe the ``__class__`` of our own objects."""
    return issubclass(type(instance), kind)


def _store(instance: object, **attributes: Any) -> None:
    """Set attributes without the ``__setattr__`` of a subclass."""
    instance.__dict__.update(attributes)


@_forwarding
class ForwardingCursor(NATIVE_CURSOR):
    """A cursor of a local or a redirected connection."""

    _dqlite_served: Any = None
    _dqlite_connection: Any = None

    def __init__(self, connection: Any, /) -> None:
        """Start without a result."""
        served = served_by(connection)
        if served is None or not _is_of(ForwardingCursor, self):
            _inherited(ForwardingCursor, self, "__init__")(connection)
            return

        NATIVE_CURSOR.__init__(self, _closed_connection())
        _store(self, _dqlite_served=served.cursor_for(self), _dqlite_connection=connection)

    @property
    def connection(self) -> Any:
        """The connection that the program has given."""
        given = self._dqlite_connection
        return NATIVE_CURSOR.connection.__get__(self) if given is None else given


@_forwarding
class ForwardingConnection(NATIVE_CONNECTION):
    """A connection to a file, or to the cluster if the path is redirected."""

    _dqlite_serve: ClassVar[Serve]
    _dqlite_served: Any = None

    def __init__(self, database: Any, *args: Any, **kwargs: Any) -> None:
        """Open the database."""
        # A subclass from before the redirect gets here by `sqlite3.Connection.__init__(self, ...)`.
        # It cannot forward, so the audit hook must refuse it.
        if not _is_of(ForwardingConnection, self):
            NATIVE_CONNECTION.__init__(self, database, *args, **kwargs)
            return

        served = ForwardingConnection._dqlite_serve(database, *args, **kwargs)
        if served is None:
            _inherited(ForwardingConnection, self, "__init__")(database, *args, **kwargs)
        else:
            # C code that gets this object, such as `_sqlite3.Cursor`, expects it to be initialized.
            NATIVE_CONNECTION.__init__(self, ":memory:", check_same_thread=False)
            NATIVE_CONNECTION.close(self)

        _store(self, _dqlite_served=served)

    def cursor(self, *args: Any, **kwargs: Any) -> Any:
        """Return a cursor for the connection."""
        if served_by(self) is None:
            return _inherited(ForwardingConnection, self, "cursor")(*args, **kwargs)
        return new_cursor(self, *args, **kwargs)

    def execute(self, /, *args: Any, **kwargs: Any) -> Any:
        """Run one statement on a new cursor."""
        return _on_new_cursor(self, "execute")(*args, **kwargs)

    def executemany(self, /, *args: Any, **kwargs: Any) -> Any:
        """Run a statement once for each set of parameters, on a new cursor."""
        return _on_new_cursor(self, "executemany")(*args, **kwargs)

    def executescript(self, /, *args: Any, **kwargs: Any) -> Any:
        """Run a script on a new cursor."""
        return _on_new_cursor(self, "executescript")(*args, **kwargs)

    def backup(self, target: Any, **options: Any) -> None:
        """Copy the database into that of another connection."""
        served = served_by(self)
        if served is None:
            backup(_inherited(ForwardingConnection, self, "backup"), target, options)
        else:
            served.backup(target, **options)


def new_cursor(connection: Any, factory: Any = NATIVE_CURSOR) -> Any:
    """Do what ``Connection.cursor`` does, for a redirected connection."""
    made = with_forwarding(factory, ForwardingCursor)(connection)
    if not _is_of(NATIVE_CURSOR, made):
        return check_cursor(made)

    # Like the C code, this ignores a `row_factory` that a subclass has as a class attribute.
    row_factory = served_by(connection).row_factory
    if row_factory is not None:
        (served_by(made) or made).row_factory = row_factory
    return made


def describe(cursor: Any, names: tuple[str, ...]) -> None:
    """Give a forwarding cursor these columns in C, where ``sqlite3.Row(cursor, row)`` reads them.

    Only a query sets that field. Its connection is closed again, so C code cannot write to it.
    """
    columns = ", ".join(f"0 AS {quote_identifier(name)}" for name in names)
    with closing(NATIVE_CONNECTION(":memory:", check_same_thread=False)) as local:
        NATIVE_CURSOR.__init__(cursor, local)
        NATIVE_CURSOR.execute(cursor, f"SELECT {columns} WHERE 0")


def with_forwarding(factory: Any, forwarding: Any) -> Any:
    """Return a factory that can serve a cluster, also for a subclass from before the redirect."""
    native = forwarding.__base__
    if factory is native:
        return forwarding

    is_subclass = isinstance(factory, type) and issubclass(factory, native)
    if is_subclass and not issubclass(factory, forwarding):
        return _derived(factory, forwarding)
    return factory


@cache
def _derived(subclass: Any, forwarding: Any) -> Any:
    """Derive a class in which `forwarding` comes between a subclass and its base in ``sqlite3``."""
    members = {"__module__": subclass.__module__, "__qualname__": subclass.__qualname__}
    bases = (subclass, forwarding)
    return types.new_class(subclass.__name__, bases, exec_body=lambda body: body.update(members))


def _on_new_cursor(connection: Any, name: str) -> Any:
    if served_by(connection) is None:
        return _inherited(ForwardingConnection, connection, name)

    # As in sqlite3, this does not call the `cursor` of a subclass.
    return getattr(new_cursor(connection), name)


@cache
def _closed_connection() -> Any:
    """Return a connection with which a cursor can be initialized.

    C code reads the fields of a cursor without a check: ``sqlite3.Row(cursor, row)`` would crash.
    """
    connection = NATIVE_CONNECTION(":memory:", check_same_thread=False)
    connection.close()
    return connection
