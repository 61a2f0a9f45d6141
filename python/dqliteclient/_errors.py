"""Converts exceptions of `dqlite` to the classes and messages of dqlite-client."""

from __future__ import annotations

import contextlib
from collections.abc import Generator
from typing import Any, Final, NoReturn

from dqlite import exceptions as canonical
from dqlite._exception_bridge import reclassify
from dqliteclient import exceptions

_RESPONDED: Final = {"no-leader", "not-voter", "redirected", "rejected"}
"""Kinds of attempts in which a node responded and was not the leader."""


@contextlib.contextmanager
def package_errors(address: str | None) -> Generator[None, None, None]:
    """Convert exceptions of the block to those of this package."""
    try:
        yield
    except canonical.Error as error:
        _raise_as(translate(error, address or "the leader"), error)


@contextlib.contextmanager
def no_raw_message() -> Generator[None, None, None]:
    """Apply `drop_raw_message` to the exceptions of the block."""
    try:
        yield
    except canonical.Error as error:
        drop_raw_message(error)
        raise


@contextlib.contextmanager
def connect_errors(address: str, seconds: float) -> Generator[None, None, None]:
    """Convert exceptions of a connect to DqliteConnectionError; the message names `address`."""
    try:
        yield
    except (canonical.NoLeaderError, canonical.NotLeaderError, canonical.ClusterError) as error:
        converted = _policy_error(error) or _convert(
            error, exceptions.DqliteConnectionError, _connect_text(error, address, seconds)
        )
        _raise_as(converted, error)
    except canonical.ConnectionFailedError as error:
        text = f"Failed to connect to {address}: {error}"
        _raise_as(_convert(error, exceptions.DqliteConnectionError, text), error)
    except canonical.StatementTimeoutError as error:
        text = f"Handshake with {address} timed out (attempt_timeout={seconds}s)"
        _raise_as(_convert(error, exceptions.DqliteConnectionError, text), error)
    except canonical.Error as error:
        _raise_as(error, error)


def drop_raw_message(error: Any) -> None:
    """Set `raw_message` to None if no server has sent a text. `dqlite` uses the message."""
    if error.code is None and not isinstance(error, exceptions.OperationalError):
        error.raw_message = None


def _raise_as(converted: canonical.Error, error: canonical.Error) -> NoReturn:
    drop_raw_message(converted)
    if converted is error:
        raise error
    raise converted.with_traceback(error.__traceback__) from error.__cause__


def is_no_transaction_error(exc: BaseException) -> bool:
    """Return True if the server reported that no transaction is active."""
    if not isinstance(exc, exceptions.OperationalError):
        return False
    return "no transaction is active" in exc.raw_message.lower()


def _connect_text(error: canonical.Error, address: str, seconds: float) -> str:
    attempts = error.attempts if isinstance(error, canonical.NoLeaderError) else []
    for _, kind, text, _ in attempts:
        if kind in _RESPONDED:
            return f"Node {address} is no longer leader: {text}"
    for _, kind, text, _ in attempts:
        if kind == "timeout":
            return f"Connection to {address} timed out (dial_timeout={seconds}s): {text}"
        return f"Failed to connect to {address}: {text}"
    if isinstance(error, canonical.NotLeaderError):
        return f"Node {address} is no longer leader: {error}"
    return f"Failed to connect to {address}: {error}"


def translate(error: canonical.Error, address: str) -> canonical.Error:
    """Return the exception as this package raises it; `address` is the node of the message."""
    if isinstance(error, exceptions.OperationalError):
        return error
    if isinstance(error, canonical.AmbiguousCommitError):
        text = f"leadership lost during COMMIT; it may or may not have been applied: {error}"
        return _convert(error, exceptions.AmbiguousCommitError, text)
    if error.code is not None:
        text = exceptions.shortened(f"{error} to {error.address or address}")
        return _convert(error, exceptions.OperationalError, text)
    for cls, base, prefix in _CONVERSIONS:
        if isinstance(error, cls):
            text = str(error) if prefix in str(error) else f"{prefix}: {error}"
            return _convert(error, base, text)
    return _convert_cluster_error(error) if isinstance(error, canonical.ClusterError) else error


def _policy_error(error: canonical.Error) -> canonical.Error | None:
    """Return a ClusterPolicyError if the redirect policy has ended the leader search."""
    if isinstance(error, canonical.NoLeaderError):
        for _, _, text, _ in error.attempts:
            if text.endswith("rejected by the redirect policy"):
                return _convert(error, exceptions.ClusterPolicyError, text)
    return error if isinstance(error, canonical.ClusterPolicyError) else None


def _convert_cluster_error(error: canonical.ClusterError) -> canonical.Error:
    if rejected := _policy_error(error):
        return rejected
    if isinstance(error, canonical.NoLeaderError):
        reasons = "; ".join(f"{node}: {text}" for node, _, text, _ in error.attempts) or str(error)
        text = f"Could not find leader. Errors: {reasons}"
        return _convert(error, exceptions.ClusterError, text)
    if error.outcome is canonical.Outcome.NOT_SENT:
        return error
    return _convert(error, exceptions.OperationalError, str(error))


_CONVERSIONS: Final[list[tuple[type[canonical.Error], type[canonical.Error], str]]] = [
    (canonical.PoolTimeoutError, exceptions.DqliteConnectionError, "Timed out"),
    (canonical.StatementTimeoutError, exceptions.DqliteConnectionError, "timed out"),
    (
        canonical.ConnectionLostError,
        exceptions.DqliteConnectionError,
        "Connection closed by server",
    ),
    (canonical.ProtocolError, exceptions.ProtocolError, "wire decode failed"),
    (canonical.DataError, exceptions.DataError, "wire encode failed"),
    (canonical.ProgrammingError, exceptions.DataError, "wire encode failed"),
]


def _convert(error: canonical.Error, base: type[canonical.Error], message: str) -> canonical.Error:
    converted = reclassify(error, base)
    converted.message = message
    has_code = isinstance(converted, exceptions.OperationalError)
    converted.args = (message, converted.code) if has_code else (message,)
    return converted
