"""The exceptions of dqlite-client: aliases of those of `dqlite`, and two classes of its own.

In dqlite-client an OperationalError is any error that the server reports, whatever its code. Here
it is also an instance of the `dqlite` exception for that code.
"""

from __future__ import annotations

import re
from typing import Final

from dqlite import exceptions as canonical
from dqlite.exceptions import (
    ClusterError,
    ClusterPolicyError,
    DataError,
    InterfaceError,
    ProtocolError,
)
from dqlite.exceptions import ConnectionFailedError as DqliteConnectionError
from dqlite.exceptions import Error as DqliteError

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


class OperationalError(canonical.DatabaseError):
    """The server rejected a statement; `code` is the reason, `raw_message` the full message."""

    def __init__(self, message: str, code: int, *, raw_message: str | None = None) -> None:
        """Store the code and up to 1024 characters of the message."""
        shown = shortened(_CONTROL.sub(_escaped, message))
        super().__init__(shown, code, raw_message=raw_message or message)

    def __repr__(self) -> str:
        """Show message and code."""
        return f"{type(self).__name__}({self.message!r}, code={self.code!r})"


class AmbiguousCommitError(OperationalError, canonical.AmbiguousCommitError):
    """The connection broke during COMMIT; the transaction may have been committed."""


def _escaped(found: re.Match[str]) -> str:
    return found[0].encode("unicode_escape").decode()


def shortened(message: str) -> str:
    """Return up to 1024 characters and the number of those removed."""
    cut = len(message) - MESSAGE_CHARS_MAX
    return f"{message[:MESSAGE_CHARS_MAX]}... [truncated, {cut} chars]" if cut > 0 else message
