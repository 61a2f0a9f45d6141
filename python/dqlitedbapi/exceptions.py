"""The exceptions of dqlite-dbapi: aliases of those of `dqlite`.

Two cases belong to other classes in dqlite-dbapi. Therefore a rejected redirect is also an
InterfaceError, and a protocol error is also an OperationalError.
"""

from __future__ import annotations

import contextlib
from collections.abc import Generator
from typing import Final, NoReturn

from dqlite import exceptions as canonical
from dqlite._exception_bridge import reclassify
from dqlite.dbapi import _pep249
from dqlite.exceptions import (
    AdapterLookupError,
    AmbiguousCommitError,
    DatabaseError,
    DataError,
    Error,
    IntegrityError,
    InterfaceError,
    InternalError,
    NotSupportedError,
    OperationalError,
    ProgrammingError,
    Warning,  # noqa: A004 - PEP 249 demands the name
)

__all__ = [
    "AMBIGUOUS_COMMIT_CODES",
    "CLUSTER_POLICY_REJECTION_PREFIX",
    "FAILED_TO_CONNECT_PREFIX",
    "AdapterLookupError",
    "AmbiguousCommitError",
    "DataError",
    "DatabaseError",
    "Error",
    "IntegrityError",
    "InterfaceError",
    "InternalError",
    "NotSupportedError",
    "OperationalError",
    "ProgrammingError",
    "Warning",
]

FAILED_TO_CONNECT_PREFIX: Final = "Failed to connect: "
CLUSTER_POLICY_REJECTION_PREFIX: Final = "Cluster policy rejection"
AMBIGUOUS_COMMIT_CODES: Final = frozenset({8458, 10506})
"""Both codes for a lost leadership."""
_BUSY_SNAPSHOT: Final = 517  # the transaction read an old snapshot: waiting does not help


class ErrorAttributes(_pep249.ErrorAttributes):
    """The exceptions as attributes of connections."""

    AmbiguousCommitError = canonical.AmbiguousCommitError


@contextlib.contextmanager
def connect_errors() -> Generator[None, None, None]:
    """Convert exceptions of a connect; the message begins with `FAILED_TO_CONNECT_PREFIX`."""
    try:
        yield
    except canonical.ClusterPolicyError as error:
        raise_translated(error)
    except Error as error:
        converted = reclassify(error, OperationalError)
        _reword(converted, f"{FAILED_TO_CONNECT_PREFIX}{error}")
        raise converted.with_traceback(error.__traceback__) from error.__cause__


def raise_translated(error: Error) -> NoReturn:
    """Raise the exception as the class and with the message of this package."""
    converted = error
    if isinstance(error, canonical.ClusterPolicyError):
        converted = reclassify(error, InterfaceError)
        _reword(converted, f"{CLUSTER_POLICY_REJECTION_PREFIX}; {error}")
    elif isinstance(error, canonical.ProtocolError):
        converted = reclassify(error, OperationalError)
    elif isinstance(error, AmbiguousCommitError):
        _reword(error, f"ambiguous commit: the write may or may not have been persisted: {error}")
    if converted is error:
        raise error
    raise converted.with_traceback(error.__traceback__) from error.__cause__


def is_busy(error: Error) -> bool:
    """Return True if another client holds the write lock, so that waiting may help."""
    outdated = error.code == _BUSY_SNAPSHOT
    return isinstance(error, canonical.BusyError) and error.retry != "no" and not outdated


def is_no_transaction_error(exc: BaseException) -> bool:
    """Return True if the server reported that no transaction is active."""
    if not isinstance(exc, Error) or exc.code is None or exc.code & 0xFF != 1:
        return False
    return "no transaction is active" in exc.raw_message.lower()


def _reword(error: Error, message: str) -> None:
    if error.message != message:
        error.message = message
        error.args = (message,)
