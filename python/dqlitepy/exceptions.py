"""The exceptions of dqlitepy. Most are also instances of a class in `dqlite.exceptions`.

::

    DqliteError                     also a RuntimeError
    ├── DqliteLibraryNotFound       .attempts
    ├── NodeError                   .node_id .node_address; base of all exceptions of Node
    │   └── NodeStartError NodeStopError NodeAlreadyRunningError NodeNotRunningError
    │       NodeShutdownError NodeAssertionError
    ├── ClientError                 base of all exceptions of Client
    │   └── ClientConnectionError ClientClosedError
    ├── ClusterError
    │   └── ClusterJoinError ClusterConfigurationError ClusterQuorumLostError
    ├── NoLeaderError               a ClientError, a ClusterError and a NodeError
    ├── ResourceError
    │   └── ResourceLeakWarning MemoryError
    └── SegmentationFault
"""

from __future__ import annotations

import contextlib
import enum
import logging
from collections.abc import Callable, Generator
from types import TracebackType
from typing import Any, Final, TypeVar

from dqlite import exceptions as canonical
from dqlite.exceptions import DatabaseError

__all__ = [
    "ClientClosedError",
    "ClientConnectionError",
    "ClientError",
    "ClusterConfigurationError",
    "ClusterError",
    "ClusterJoinError",
    "ClusterQuorumLostError",
    "DatabaseError",
    "DqliteError",
    "DqliteLibraryNotFound",
    "ErrorCode",
    "ErrorSeverity",
    "MemoryError",
    "NoLeaderError",
    "NodeAlreadyRunningError",
    "NodeAssertionError",
    "NodeError",
    "NodeNotRunningError",
    "NodeShutdownError",
    "NodeStartError",
    "NodeStopError",
    "ResourceError",
    "ResourceLeakWarning",
    "SafeErrorHandler",
    "SegmentationFault",
    "ShutdownSafetyGuard",
    "handle_c_errors",
    "safe_cleanup",
    "safe_operation",
]

_NO_CODE: Final = -1


class ErrorCode(enum.Enum):
    """The codes of dqlitepy's C library."""

    SUCCESS = 0
    NOMEM = 1
    INVALID = 2
    NOTFOUND = 3
    MISUSE = 4
    NOLEADER = 5
    SHUTDOWN = 6
    STOPPED = 7
    INTERNAL = 8
    UNKNOWN = -1

    @classmethod
    def from_code(cls, code: int) -> ErrorCode:
        """Return the member with this number, UNKNOWN if there is none."""
        return cls(code) if code in cls._value2member_map_ else cls.UNKNOWN


class ErrorSeverity(enum.Enum):
    """Severity of an error."""

    DEBUG = "debug"
    INFO = "info"
    WARNING = "warning"
    ERROR = "error"
    CRITICAL = "critical"
    FATAL = "fatal"


class DqliteError(canonical.Error, RuntimeError):
    """Base class of the exceptions of this package.

    `code` is the result code of the server, or -1 if the server did not respond.
    """

    severity: ErrorSeverity = ErrorSeverity.ERROR
    recoverable: bool = True
    context: str = ""
    cause: BaseException | None = None

    def __init__(
        self,
        code: int,
        context: str,
        message: str | None = None,
        cause: BaseException | None = None,
    ) -> None:
        """Store the code, the operation and the reason."""
        super().__init__(message or "", code)
        self.sqlite_errorname = None  # codes of this constructor are not SQLite codes
        self.context = context
        self.cause = cause

    @property
    def error_code(self) -> ErrorCode:
        """`code` as a member of ErrorCode; UNKNOWN for codes of the server."""
        return ErrorCode.from_code(_NO_CODE if self.code is None else self.code)

    def __str__(self) -> str:
        """Return ``<context> failed with code <code> (<NAME>): <message>``."""
        code = _NO_CODE if self.code is None else self.code
        name = self.sqlite_errorname or self.error_code.name
        message = self._details()
        text = f"{self.context} failed with code {code} ({name})"
        if message:
            text = f"{text}: {message}"
        return f"{text}\nCaused by: {self.cause}" if self.cause else text

    def _details(self) -> str:
        return self.message


class DqliteLibraryNotFound(DqliteError, canonical.EngineNotFoundError):  # noqa: N818 - published
    """No usable executable was found; `attempts` lists each path with the reason."""

    severity = ErrorSeverity.FATAL
    recoverable = False

    def __init__(self, attempts: list[tuple[str, str]]) -> None:
        """Store the paths that were tried."""
        places = "; ".join(f"{place} ({reason})" if reason else place for place, reason in attempts)
        super().__init__(_NO_CODE, "dlopen", f"no dqlite engine found, tried: {places}")
        self.tried = attempts


class NodeError(DqliteError, canonical.NodeError):
    """An error in a method of `Node`."""

    def __init__(
        self,
        code: int,
        context: str,
        message: str | None = None,
        node_id: int | None = None,
        node_address: str | None = None,
    ) -> None:
        """Store the node, the code, the operation and the reason."""
        super().__init__(code, context, message)
        self.node_id = node_id
        self.node_address = node_address

    def _details(self) -> str:
        node = "" if self.node_id is None else f"Node {self.node_id}"
        text = ": ".join(part for part in (node, self.message) if part)
        where = f"({self.node_address})" if text else self.node_address
        return f"{text} {where}".strip() if self.node_address else text


class NodeStartError(NodeError, canonical.NodeStartError):
    """The node did not start, for example because its port or directory is in use."""


class NodeStopError(NodeError, canonical.NodeStopError):
    """The node's process survived even SIGKILL."""

    severity = ErrorSeverity.WARNING


class NodeAlreadyRunningError(NodeError, canonical.NodeAlreadyRunningError):
    """`start` was called for a running node."""

    severity = ErrorSeverity.WARNING


class NodeNotRunningError(NodeError, canonical.NodeNotRunningError):
    """The node is stopped."""

    severity = ErrorSeverity.INFO


class NodeShutdownError(NodeError):
    """Never raised; exists for code that catches it."""

    severity = ErrorSeverity.WARNING


class NodeAssertionError(NodeError):
    """Never raised; exists for code that catches it."""

    severity = ErrorSeverity.FATAL
    recoverable = False


class ClientError(DqliteError):
    """An error in a method of `Client`."""


class ClientConnectionError(ClientError, canonical.ConnectionFailedError):
    """No node of the cluster can be reached."""

    severity = ErrorSeverity.CRITICAL


class ClientClosedError(ClientError, canonical.InterfaceError):
    """The client was closed."""


class ClusterError(DqliteError, canonical.ClusterError):
    """An error of the cluster: membership, leadership or quorum."""


class ClusterJoinError(ClusterError):
    """A node could not join, or a membership change was rejected."""

    severity = ErrorSeverity.CRITICAL


class ClusterConfigurationError(ClusterError):
    """The cluster's configuration is wrong."""


class ClusterQuorumLostError(ClusterError):
    """The leader was lost during a statement, or a majority of nodes is unreachable."""

    severity = ErrorSeverity.CRITICAL


class NoLeaderError(ClientError, ClusterError, NodeError, canonical.NoLeaderError):
    """No leader was found in time. Nothing was sent, so a retry is safe."""

    severity = ErrorSeverity.WARNING

    def __init__(
        self,
        code: int,
        context: str,
        message: str | None = None,
        node_id: int | BaseException | None = None,
        node_address: str | None = None,
        *,
        cause: BaseException | None = None,
    ) -> None:
        """Take the arguments of NodeError, or those of ClientError, whose fourth is the cause."""
        if isinstance(node_id, BaseException):
            node_id, cause = None, node_id
        super().__init__(code, context, message, node_id, node_address)
        self.cause = cause


class ResourceError(DqliteError):
    """An error of memory or file descriptors."""


class ResourceLeakWarning(ResourceError, Warning):  # noqa: N818 - the published name
    """Never raised; exists for code that catches or filters it."""

    severity = ErrorSeverity.WARNING

    def __init__(self, resource_type: str, details: str) -> None:
        """Store the kind of resource and details."""
        super().__init__(
            _NO_CODE, "resource_cleanup", f"possible leak of {resource_type}: {details}"
        )


class MemoryError(ResourceError):  # noqa: A001 - the published name
    """Never raised; exists for code that catches it."""

    severity = ErrorSeverity.CRITICAL


class SegmentationFault(DqliteError):  # noqa: N818 - the published name
    """Never raised, as the node runs in its own process; exists for code that catches it."""

    severity = ErrorSeverity.FATAL
    recoverable = False

    def __init__(self, context: str, signal_info: str | None = None) -> None:
        """Store the operation and the signal."""
        text = "segmentation fault"
        super().__init__(-11, context, f"{text}: {signal_info}" if signal_info else text)


T = TypeVar("T")

_log = logging.getLogger("dqlitepy")


class SafeErrorHandler:
    """Context manager that always runs `cleanup_fn` and stores an exception in `error`."""

    def __init__(
        self,
        context: str,
        cleanup_fn: Callable[[], None] | None = None,
        suppress_errors: bool = False,
    ) -> None:
        """Store the arguments; `suppress_errors` suppresses exceptions of the block."""
        self.context = context
        self.cleanup_fn = cleanup_fn
        self.suppress_errors = suppress_errors
        self.error: BaseException | None = None

    def __enter__(self) -> SafeErrorHandler:
        """Return the handler."""
        return self

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc_val: BaseException | None,
        exc_tb: TracebackType | None,
    ) -> bool:
        """Run the clean-up; its exceptions are logged and never replace that of the block."""
        self.error = exc_val
        if self.cleanup_fn is not None:
            try:
                self.cleanup_fn()
            except Exception as error:  # noqa: BLE001 - logged and stored
                _log.warning("clean-up of %s failed", self.context, exc_info=True)
                self.error = exc_val or error
        return self.suppress_errors and not isinstance(exc_val, (KeyboardInterrupt, SystemExit))


@contextlib.contextmanager
def safe_operation(
    context: str,
    suppress_errors: bool = False,
    default_return: Any = None,  # noqa: ARG001 - part of dqlitepy's signature
) -> Generator[None, None, None]:
    """Convert exceptions of the block to DqliteError, or log and suppress them."""
    try:
        yield
    except Exception as error:
        if suppress_errors:
            _log.exception("%s failed", context)
            return
        if isinstance(error, DqliteError):
            raise
        raise DqliteError(-1, context, str(error), cause=error) from error


def safe_cleanup(fn: Callable[[], T], context: str, default: T | None = None) -> T | None:
    """Return ``fn()``, or `default` if it raises; the failure is logged."""
    try:
        return fn()
    except Exception:  # noqa: BLE001 - logged, as documented
        _log.warning("clean-up %s failed", context, exc_info=True)
        return default


def handle_c_errors(lib: Any, rc: int, context: str, **kwargs: Any) -> None:  # noqa: ARG001
    """Raise the exception for a return code of dqlitepy's C library, unless it is 0.

    The words in `context` select the class. `lib` is not used.
    """
    if rc:
        raise _class_for(context.lower(), ErrorCode.from_code(rc))(rc, context, **kwargs)


def _class_for(context: str, code: ErrorCode) -> Callable[..., DqliteError]:
    for words, cls in (
        (("node", "start"), NodeStartError),
        (("node", "stop"), NodeStopError),
        (("node", "shutdown"), NodeStopError),
        (("node",), NodeError),
    ):
        if all(word in context for word in words):
            return cls
    if "client" in context and code is ErrorCode.NOLEADER:
        return NoLeaderError
    for words, cls in (
        (("client", "connect"), ClientConnectionError),
        (("client", "create"), ClientConnectionError),
        (("client",), ClientError),
        (("cluster", "join"), ClusterJoinError),
        (("cluster",), ClusterError),
    ):
        if all(word in context for word in words):
            return cls
    return MemoryError if code is ErrorCode.NOMEM else DqliteError


class ShutdownSafetyGuard:
    """Attempts a shutdown and records whether it succeeded."""

    def __init__(self, resource_name: str) -> None:
        """Store the name of the resource, for the log."""
        self.resource_name = resource_name
        self.shutdown_attempted = False
        self.shutdown_succeeded = False

    def attempt_shutdown(self, shutdown_fn: Callable[[], None]) -> bool:
        """Return True if ``shutdown_fn()`` succeeded; unrecoverable errors are raised."""
        self.shutdown_attempted = True
        try:
            shutdown_fn()
        except Exception as error:
            if isinstance(error, DqliteError) and not error.recoverable:
                raise
            _log.warning("shutdown of %s failed", self.resource_name, exc_info=True)
            return False
        self.shutdown_succeeded = True
        return True

    def force_cleanup(self, cleanup_fn: Callable[[], None]) -> None:
        """Run ``cleanup_fn()`` unless the shutdown succeeded; failures are logged."""
        if not self.shutdown_succeeded:
            safe_cleanup(cleanup_fn, self.resource_name)
