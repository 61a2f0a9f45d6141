"""Checks of statements and parameters, and the statements that the driver handles itself."""

from __future__ import annotations

import os
from collections.abc import Sequence, Sized
from typing import Any, Final, cast

from dqlite import _native
from dqlite._sql.text import CHANGING, pragma, words
from dqlite.exceptions import ProgrammingError
from dqlitedbapi._adapt import adapt_bind_param

SESSION_MODES: Final = frozenset({"deferred", "exclusive", "immediate", "read_only"})

_TRANSACTION_VERBS: Final = frozenset(
    {"begin", "commit", "release", "rollback", "rollback to", "savepoint"},
)
_BARE_BEGIN: Final = (["begin"], ["begin", "transaction"])
_MAX_MILLISECONDS: Final = 2**31 - 1


def validate_session_mode(value: object) -> str:
    """Return the mode in lower case; TypeError or ValueError for an invalid one."""
    if not isinstance(value, str):
        text = f"session_mode must be a str, got {type(value).__name__}"
        raise TypeError(text)
    if value.lower() not in SESSION_MODES:
        text = f"Invalid session_mode {value!r}; valid values are {sorted(SESSION_MODES)}"
        raise ValueError(text)
    return value.lower()


def default_session_mode() -> str:
    """Return the mode in ``DQLITE_SESSION_MODE``, by default ``immediate``."""
    return validate_session_mode(os.environ.get("DQLITE_SESSION_MODE", "").strip() or "immediate")


def verb_of(operation: object) -> str:
    """Return the verb of a statement; ProgrammingError unless there is exactly one statement."""
    if not isinstance(operation, str):
        text = f"operation must be a str SQL statement, got {type(operation).__name__}"
        raise ProgrammingError(text)
    if "\0" in operation:
        text = "the query contains a null character"
        raise ProgrammingError(text)
    verb = _native.statement_verb(operation)
    if verb == "empty":
        text = "empty statement"
        raise ProgrammingError(text)
    return verb


def check_many(verb: str, sets: object) -> None:
    """Raise ProgrammingError for invalid arguments of `executemany`."""
    if sets is None:
        text = "executemany() seq_of_parameters must be an iterable, not None"
        raise ProgrammingError(text)
    if isinstance(sets, (str, bytes, bytearray, memoryview, set, frozenset, dict)):
        text = (
            "executemany seq_of_parameters must be an iterable of parameter sets "
            f"(e.g. a list of tuples), not {type(cast('object', sets)).__name__}"
        )
        raise ProgrammingError(text)
    if verb in _TRANSACTION_VERBS:
        text = f"executemany() does not accept {verb.upper()}; use execute()"
        raise ProgrammingError(text)
    if verb not in CHANGING:
        text = "executemany() only accepts INSERT / UPDATE / DELETE / REPLACE; use execute()"
        raise ProgrammingError(text)


def bind_parameters(sql: str, params: object) -> tuple[Any, ...]:
    """Return the values to send; ProgrammingError for a wrong type or number."""
    values = () if params is None else _sequence(params)
    names = _native.parameters(sql)
    # Only question marks are counted: this module does not support named placeholders.
    expected = sum(name is None or name.startswith("?") for name in names)
    if expected != len(values):
        text = (
            f"Incorrect number of bindings supplied. The current statement uses {expected}, "
            f"and there are {len(values)} supplied."
        )
        raise ProgrammingError(text)
    return tuple(map(adapt_bind_param, values))


def _sequence(params: object) -> Sequence[Any]:
    kind = type(params).__name__
    if isinstance(params, (str, bytes, bytearray, memoryview)):
        text = (
            f"parameters must be a sequence of values, not {kind!r}; "
            "did you mean a one-element tuple like (value,)?"
        )
        raise ProgrammingError(text)
    if hasattr(params, "keys"):
        text = "qmark paramstyle requires a sequence; got a mapping"
        raise ProgrammingError(text)
    if isinstance(params, (set, frozenset)):
        text = "qmark paramstyle requires an ordered sequence; got a set"
        raise ProgrammingError(text)
    if not isinstance(params, Sized):
        text = f"qmark paramstyle requires a sized sequence (tuple/list); got {kind!r}"
        raise ProgrammingError(text)
    return cast("Sequence[Any]", params)


def rewrite_begin(sql: str, session_mode: str) -> str:
    """Add the session mode to a plain BEGIN."""
    if session_mode in {"immediate", "exclusive"} and words(sql, 3) in _BARE_BEGIN:
        return f"BEGIN {session_mode.upper()}"
    return sql


def busy_timeout_pragma(sql: str, connection: Any) -> bool:
    """Return True for ``PRAGMA busy_timeout``, and apply its value to the connection."""
    found = pragma(sql)
    if found is None or (found.schema, found.name) != (None, "busy_timeout"):
        return False
    if found.value is None:
        return True
    if not found.value.removeprefix("-").isdecimal():
        return False
    milliseconds = int(found.value)
    connection.busy_timeout = milliseconds / 1000 if 0 < milliseconds <= _MAX_MILLISECONDS else 0.0
    return True
