"""What the synchronous and the asynchronous PEP 249 connections share."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from dqlite import exceptions
from dqlite._core.options import Options, options_among


class ErrorAttributes:
    """PEP 249's exceptions as attributes of connections."""

    Warning = exceptions.Warning
    Error = exceptions.Error
    InterfaceError = exceptions.InterfaceError
    DatabaseError = exceptions.DatabaseError
    DataError = exceptions.DataError
    OperationalError = exceptions.OperationalError
    IntegrityError = exceptions.IntegrityError
    InternalError = exceptions.InternalError
    ProgrammingError = exceptions.ProgrammingError
    NotSupportedError = exceptions.NotSupportedError


def sqlite3_options(arguments: Mapping[str, Any], busy_timeout: float) -> Options:
    """Return the options for the arguments of a `connect` that has the names of ``sqlite3``."""
    return options_among(
        arguments,
        arguments["database"],
        database=None,
        timeout=arguments["statement_timeout"],
        busy_timeout=busy_timeout,
        statement_cache_size=arguments["cached_statements"],
    )
