"""Date and time types that accept every format in which a column may hold them."""

from __future__ import annotations

import datetime as dt
from typing import Any

from sqlalchemy.dialects.sqlite import base as sqlite

__all__ = ["Date", "DateTime", "Time"]


class DateTime(sqlite.DATETIME):
    """ISO 8601 text with microseconds.

    The UTC offset is stored. With ``timezone=True`` a value without one is read as UTC.
    """

    def bind_processor(self, dialect: Any) -> Any:
        """Return a function that formats values as ISO 8601 text."""
        convert: Any = super().bind_processor(dialect)

        def process(value: Any) -> Any:
            if isinstance(value, dt.datetime) and value.tzinfo is not None:
                return value.isoformat(" ", "microseconds")
            return convert(value)

        return process

    def result_processor(self, dialect: Any, coltype: object) -> Any:
        """Return a function that reads text, seconds since 1970, dates and datetimes."""
        convert: Any = super().result_processor(dialect, coltype)
        aware = bool(self.timezone)

        def process(value: Any) -> Any:
            if value is None:
                return None
            if isinstance(value, str):
                value = _read(dt.datetime, value) or convert(value)
            elif isinstance(value, int):
                value = dt.datetime.fromtimestamp(value, dt.timezone.utc)
                return value if aware else value.replace(tzinfo=None)
            if aware and isinstance(value, dt.datetime) and value.tzinfo is None:
                return value.replace(tzinfo=dt.timezone.utc)
            return value

        return process


class Date(sqlite.DATE):
    """ISO 8601 text."""

    def result_processor(self, dialect: Any, coltype: object) -> Any:
        """Return a function that reads text, seconds since 1970, dates and datetimes."""
        convert: Any = super().result_processor(dialect, coltype)

        def process(value: Any) -> Any:
            if isinstance(value, int):
                return dt.datetime.fromtimestamp(value, dt.timezone.utc).date()
            if isinstance(value, dt.datetime):
                return value.date()
            return value if isinstance(value, dt.date) else convert(value)

        return process


class Time(sqlite.TIME):
    """ISO 8601 text with microseconds; the UTC offset is stored."""

    def bind_processor(self, dialect: Any) -> Any:
        """Return a function that formats values as ISO 8601 text."""
        convert: Any = super().bind_processor(dialect)  # pyright: ignore[reportUnknownVariableType]

        def process(value: Any) -> Any:
            if isinstance(value, dt.time) and value.tzinfo is not None:
                return value.isoformat("microseconds")
            return convert(value)

        return process

    def result_processor(self, dialect: Any, coltype: object) -> Any:
        """Return a function that reads text and times."""
        convert: Any = super().result_processor(dialect, coltype)

        def process(value: Any) -> Any:
            if isinstance(value, str):
                return _read(dt.time, value) or convert(value)
            return value if isinstance(value, dt.time) else convert(value)

        return process


def _read(kind: Any, text: str) -> Any:
    """Return the value of ISO 8601 text, or None for other formats."""
    try:
        return kind.fromisoformat(text)
    except ValueError:
        return None
