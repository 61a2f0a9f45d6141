"""Query loggers: callbacks that receive each statement after it has run."""

from __future__ import annotations

from collections.abc import Callable, Sized
from time import monotonic
from typing import Any, TypeAlias, cast

from dqlite import _native, exceptions
from dqlite._query_log import LoggedQuery

Logger: TypeAlias = Callable[[LoggedQuery], object]


def check_callback(callback: object) -> None:
    """Raise ProgrammingError if `callback` is not callable."""
    if not callable(callback):
        text = f"a callback must be callable, not {type(callback).__name__}"
        raise exceptions.ProgrammingError(text, outcome="not_sent")


class QueryTimer:
    """Measures a running statement."""

    def __init__(self, sql: str, args: tuple[Any, ...], begun: float) -> None:
        """Start when the statement can run; `begun` is the time of the call."""
        self._sql = shown_text(sql, args)
        self._count = count(args)
        self._begun = begun
        self._wait = monotonic() - begun

    def over(
        self,
        loggers: list[Logger],
        address: str | None,
        answer: object = None,
        error: exceptions.Error | None = None,
    ) -> None:
        """Call the loggers with the result or the error."""
        query = LoggedQuery(
            self._sql,
            self._count,
            -1 if error is not None else rows(answer),
            monotonic() - self._begun,
            self._wait,
            address if error is None else error.address,
            error,
        )
        for logger in list(loggers):
            logger(query)


def shown_text(sql: str, args: tuple[Any, ...]) -> str:
    """Return the text for loggers and trace callbacks: that of all statements of a batch."""
    return args[0].sql if args and isinstance(args[0], _native.Batch) else sql


def count(args: tuple[Any, ...]) -> int:
    """Return the number of parameters in the arguments of a native call."""
    if args and isinstance(args[0], _native.Batch):
        return args[0].params_count
    alone = len(args) == 1 and isinstance(args[0], (list, tuple, dict))
    return len(cast("Sized", args[0]) if alone else args)


def rows(answer: object) -> int:
    """Return the number of returned or changed rows; -1 if it is not known yet."""
    if isinstance(answer, _native.Result):
        return len(answer.rows) if answer.columns is not None else answer.rowcount
    if isinstance(answer, _native.Stream):
        return -1
    return len(cast("Sized", answer)) if isinstance(answer, list) else int(answer is not None)
