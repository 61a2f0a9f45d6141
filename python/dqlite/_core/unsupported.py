"""Methods of ``sqlite3`` and PEP 249 that a remote database cannot offer."""

from __future__ import annotations

from collections.abc import Callable
from functools import wraps
from typing import Any, Final, NoReturn

from dqlite import exceptions

_EXTENSION: Final = "only nodes load extensions, with their option `extensions`"
_LIMIT: Final = "limits are set on the node"
_CONFIG: Final = "the configuration is set on the node"
_TWO_PHASE: Final = "there are no two-phase commits"


def _unsupported(reason: str) -> Callable[[Callable[..., Any]], Callable[..., NoReturn]]:
    """Let a method raise NotSupportedError."""

    def decorate(declared: Callable[..., Any]) -> Callable[..., NoReturn]:
        @wraps(declared)
        def method(*_args: Any, **_options: Any) -> NoReturn:
            text = f"{declared.__name__}() is not possible on a remote database: {reason}"
            raise exceptions.NotSupportedError(text)

        method.__doc__ = f"Raise NotSupportedError: {reason}."
        return method

    return decorate


class Unsupported:
    """Each method raises NotSupportedError with its name and the reason."""

    @_unsupported("use timeout= to end statements")
    def set_progress_handler(self, *_args: Any, **_options: Any) -> Any: ...

    @_unsupported(_EXTENSION)
    def enable_load_extension(self, *_args: Any, **_options: Any) -> Any: ...

    @_unsupported(_EXTENSION)
    def load_extension(self, *_args: Any, **_options: Any) -> Any: ...

    @_unsupported("the protocol has no incremental blobs")
    def blobopen(self, *_args: Any, **_options: Any) -> Any: ...

    @_unsupported("one connection cannot replace the data of a cluster")
    def deserialize(self, *_args: Any, **_options: Any) -> Any: ...

    @_unsupported(_LIMIT)
    def getlimit(self, *_args: Any) -> Any: ...

    @_unsupported(_LIMIT)
    def setlimit(self, *_args: Any) -> Any: ...

    @_unsupported(_CONFIG)
    def getconfig(self, *_args: Any) -> Any: ...

    @_unsupported(_CONFIG)
    def setconfig(self, *_args: Any) -> Any: ...

    @_unsupported(_TWO_PHASE)
    def xid(self, *_args: Any) -> Any: ...

    @_unsupported(_TWO_PHASE)
    def tpc_begin(self, *_args: Any) -> Any: ...

    @_unsupported(_TWO_PHASE)
    def tpc_prepare(self, *_args: Any) -> Any: ...

    @_unsupported(_TWO_PHASE)
    def tpc_commit(self, *_args: Any) -> Any: ...

    @_unsupported(_TWO_PHASE)
    def tpc_rollback(self, *_args: Any) -> Any: ...

    @_unsupported(_TWO_PHASE)
    def tpc_recover(self, *_args: Any) -> Any: ...
