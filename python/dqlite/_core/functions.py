"""Python functions that SQL can call: their definitions, and the calls that a node makes."""

from __future__ import annotations

import operator
import threading
from collections.abc import Callable, Container, Iterable
from typing import Any, Final, Literal, TypeAlias

from dqlite import _native, exceptions

FunctionKind: TypeAlias = Literal[
    "scalar", "deterministic", "aggregate", "window", "collation", "authorizer"
]

Functions: TypeAlias = dict[int, tuple[FunctionKind, Callable[..., Any]]]

FunctionKey: TypeAlias = tuple[str, str]
"""The word ``function`` or ``collation``, and a name in lower case."""

_METHODS: Final = ("__call__", "step", "inverse", "value", "finalize")
"""The names of the methods that a node asks for, by their numbers."""

_FAILURES: Final = {
    "scalar": "user-defined function raised exception",
    "deterministic": "user-defined function raised exception",
    "collation": "user-defined collation raised exception",
    "authorizer": "not authorized",
}
"""The texts of ``sqlite3``, where it has any."""

_ERROR: Final = 1
_TOO_BIG: Final = 18
_TOO_BIG_TEXT: Final = "string or blob too big"


def _key(kind: FunctionKind, name: str) -> FunctionKey:
    return "collation" if kind == "collation" else "function", name.lower()


class FunctionTable:
    """The functions of a connection, and of its copies at other consistency levels."""

    reports_exceptions = False
    """Whether exceptions of all functions also go to ``sys.unraisablehook``."""

    def __init__(self) -> None:
        """Start without functions."""
        self.definitions = _native.Definitions()
        self.by_id: Functions = {}
        self._signatures: dict[int, tuple[str, int]] = {}

    def set(
        self, kind: FunctionKind, name: str, count: int, function: Callable[..., Any] | None
    ) -> None:
        """Define a function of `count` arguments; None removes it."""
        given: object = function
        if given is not None and not callable(given):
            text = "parameter must be callable"
            raise TypeError(text)
        try:
            number = self.definitions.set(kind, name, count, function is not None)
        except exceptions.ProgrammingError as error:
            if "\0" in name:
                raise ValueError(error.message) from None
            if kind in {"window", "collation"}:
                raise
            raise exceptions.OperationalError(error.message, outcome="not_sent") from None
        if function is None:
            self.by_id.pop(number, None)
        else:
            self._signatures[number] = name, count
            self.by_id[number] = kind, function

    def restore(self, earlier: Functions, numbers: Iterable[int]) -> None:
        """Define or remove the functions with these numbers, as in an earlier copy of `by_id`."""
        for number in numbers:
            wanted, present = earlier.get(number), self.by_id.get(number)
            if wanted is not None and wanted != present:
                self.set(wanted[0], *self._signatures[number], wanted[1])
            elif wanted is None and present is not None:
                self.set(present[0], *self._signatures[number], None)

    def keys(self) -> list[FunctionKey]:
        """Return the keys of the functions and collations."""
        found = list(self.by_id.items())
        return [_key(kind, self._signatures[number][0]) for number, (kind, _) in found]

    def without(self, keys: Container[FunctionKey]) -> FunctionTable:
        """Return a table without an authorizer, and without these functions and collations."""
        table = FunctionTable()
        for number, (kind, function) in list(self.by_id.items()):
            name, count = self._signatures[number]
            if kind != "authorizer" and _key(kind, name) not in keys:
                table.set(kind, name, count, function)
        return table


class Callee:
    """Runs the functions of a table for one session at a time. The native module calls it."""

    def __init__(self) -> None:
        """Start with an empty table."""
        self.table = FunctionTable()
        self.thread: int | None = None
        """The thread that is running a function."""
        self.calls = 0
        """The number of calls so far."""
        self._states: dict[int, Any] = {}
        self._failure: tuple[str, BaseException] | None = None
        self._problem: str | None = None
        """What is wrong with the aggregate of the last call, unless its method has raised."""

    def begin(self) -> None:
        """Forget earlier statements, whose aggregates may not have ended."""
        self._states.clear()
        self._failure = None

    def call(self, number: int, method: int, state: int, arguments: tuple[Any, ...]) -> Any:
        """Return the result of a call."""
        kind, function = self.table.by_id[number]
        self.thread = threading.get_ident()
        self.calls += 1
        try:
            if method:
                return self._aggregate(function, _METHODS[method], state, arguments)
            result = function(*arguments)
        finally:
            self.thread = None
        if kind == "collation":
            order = operator.index(result)
            return (order > 0) - (order < 0)
        return result

    def explain(self, number: int, method: int, error: BaseException) -> tuple[int, str, object]:
        """Return code and text for the exception of a call, and the function if it is reported."""
        kind, function = self.table.by_id[number]
        problem = self._problem or f"'{_METHODS[method]}' method raised error"
        code, text = _ERROR, _FAILURES.get(kind) or f"user-defined aggregate's {problem}"
        if isinstance(error, OverflowError | exceptions.DataError) and _is_too_big(error):
            code, text = _TOO_BIG, _TOO_BIG_TEXT
        self._problem = None
        self._failure = self._failure or (text, error)
        return code, text, function if FunctionTable.reports_exceptions else None

    def add_cause(self, error: exceptions.Error) -> None:
        """Give the error of a statement the exception of a function that has caused it."""
        failure, self._failure = self._failure, None
        if failure is not None and failure[0] in error.message:
            error.__cause__ = failure[1]

    def check_outside(self) -> None:
        """Raise if the caller is one of the functions. Its statement could never run."""
        if self.thread == threading.get_ident():
            text = "a user-defined function cannot use the connection that calls it"
            raise exceptions.ProgrammingError(text, outcome="not_sent")

    def _aggregate(
        self, make: Callable[[], Any], name: str, state: int, arguments: tuple[Any, ...]
    ) -> Any:
        if state not in self._states:
            if name != "step":
                return None  # there was no row
            self._problem = "'__init__' method raised error"
            self._states[state] = make()
        instance = self._states.pop(state) if name == "finalize" else self._states[state]
        self._problem = f"'{name}' method not defined"
        method = getattr(instance, name)
        self._problem = None
        result = method(*arguments)
        return None if name in {"step", "inverse"} else result


def _is_too_big(error: BaseException) -> bool:
    return isinstance(error, OverflowError) or "beyond 64 bits" in str(error)
