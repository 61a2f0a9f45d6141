"""The exceptions of dqlite-client: each derives from one of `dqlite`.

In dqlite-client an OperationalError is any error that the server reports, whatever its code. Here
it is also an instance of the `dqlite` exception for that code.
"""

from __future__ import annotations

import re
from typing import Any, Final

from dqlite import exceptions as canonical

__all__ = [
    "AmbiguousCommitError",
    "ClusterError",
    "ClusterPolicyError",
    "DataError",
    "DqliteConnectionError",
    "DqliteError",
    "InterfaceError",
    "OperationalError",
    "ProtocolError",
]

MESSAGE_CHARS_MAX: Final = 1024
_CONTROL: Final = re.compile(r"[\x00-\x08\x0b-\x1f\x7f-\x9f]")
"""Control characters that could forge log lines. Line feeds and tabs are allowed."""


class DqliteError(canonical.Error):
    """The base class; `raw_message` is the text of the server, or None if it has sent none."""

    def __init__(self, *args: Any, raw_message: str | None = None, **attributes: Any) -> None:
        """Store any `args`; the first is the message, and a number after it the code."""
        has_code = len(args) > 1 and isinstance(args[1], int)
        super().__init__(*args[: 2 if has_code else 1], raw_message=raw_message, **attributes)
        if "message" not in attributes:
            self.args = args
        if raw_message is None:
            drop_raw_message(self)


class DqliteConnectionError(DqliteError, canonical.ConnectionFailedError):
    """There is no connection, or it was lost."""


class ProtocolError(DqliteError, canonical.ProtocolError):
    """An answer cannot be read, or exceeds a limit."""


class InterfaceError(DqliteError, canonical.InterfaceError):
    """Wrong use, such as two operations at a time."""


class ClusterError(DqliteError, canonical.ClusterError):
    """No leader was found, or the node store is invalid."""


class ClusterPolicyError(ClusterError, canonical.ClusterPolicyError):
    """The redirect policy does not allow an address."""


class DataError(DqliteError, canonical.DataError):
    """A parameter cannot be sent."""


class OperationalError(DqliteError, canonical.DatabaseError):
    """The server rejected a statement; `code` is the reason, `raw_message` the full message."""

    def __init__(self, message: str, code: int, *, raw_message: str | None = None) -> None:
        """Store the code and up to 1024 characters of the message."""
        shown = shortened(_CONTROL.sub(_escaped, message))
        super().__init__(shown, code, raw_message=message if raw_message is None else raw_message)

    def __repr__(self) -> str:
        """Show message and code."""
        return f"{type(self).__name__}({self.message!r}, code={self.code!r})"


class AmbiguousCommitError(OperationalError, canonical.AmbiguousCommitError):
    """The connection broke during COMMIT; the transaction may have been committed."""


def drop_raw_message(error: Any) -> None:
    """Set `raw_message` to None; in `dqlite` it is the message if the server has sent no text."""
    error.raw_message = None


def _escaped(found: re.Match[str]) -> str:
    return found[0].encode("unicode_escape").decode()


def shortened(message: str) -> str:
    """Return up to 1024 characters and the number of those removed."""
    cut = len(message) - MESSAGE_CHARS_MAX
    return f"{message[:MESSAGE_CHARS_MAX]}... [truncated, {cut} chars]" if cut > 0 else message
