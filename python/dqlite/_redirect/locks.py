"""Linux's locks on one byte of an open file description. Other systems have none of them."""

from __future__ import annotations

import struct
import sys
from typing import Final

if sys.platform == "linux":
    import fcntl

_FLOCK: Final = struct.Struct("hhqqi4x")
"""``struct flock``: type, whence, start, length and process id."""


def share(descriptor: int, byte: int) -> None:
    """Take a read lock, which lasts until the last copy of the descriptor is closed."""
    if sys.platform != "linux":
        raise _unsupported()
    fcntl.fcntl(descriptor, fcntl.F_OFD_SETLK, _FLOCK.pack(fcntl.F_RDLCK, 0, byte, 1, 0))


def owner(descriptor: int, start: int, length: int) -> int | None:
    """Return who else has a lock in a range; a length of 0 reaches to the end of the file.

    The result is a process id for a lock of ``lockf``, -1 for one of `share`, and None for no lock.
    """
    if sys.platform != "linux":
        raise _unsupported()
    asked = _FLOCK.pack(fcntl.F_WRLCK, 0, start, length, 0)
    kind, _, _, _, process = _FLOCK.unpack(fcntl.fcntl(descriptor, fcntl.F_OFD_GETLK, asked))
    return None if kind == fcntl.F_UNLCK else int(process)


def _unsupported() -> OSError:
    return OSError(f"{sys.platform} has no locks of open file descriptions")
