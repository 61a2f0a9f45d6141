"""Keeps a placeholder in place when another redirect of its path ends, in any process.

A hold must not lock the placeholder, because programs lock their own database file, with ``flock``
or ``lockf``. So it is a read lock on a byte of the directory, at an offset that follows from the
file's name. ``flock`` ignores such a lock, and nobody can take a write lock on a directory.

On Windows, a hold is the open placeholder, because Windows removes no file that is open.
"""

from __future__ import annotations

import os
import sys
import threading
import time
import zlib
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from dqlite._redirect import locks, placeholder

_HOLDS: Final = threading.Semaphore(64)
"""Each hold takes a descriptor. A path for each of many tenants must not use them all up."""

_HELD_OFFSET: Final = 271_828_183
"""The position of a descriptor that holds a placeholder. Nothing is read or written there."""

_REMOVAL_TIMEOUT_S: Final = 1.0
_REMOVAL_POLL_S: Final = 0.001


class _Descriptor(NamedTuple):
    number: int
    status: os.stat_result
    file: Path

    def is_ours(self) -> bool:
        """Return whether the number still belongs to the descriptor that we have opened.

        A daemon closes all descriptors, and the program's next file gets the same number.
        """
        try:
            # The inode alone is no proof: the program may have opened the same one.
            is_same_file = os.path.samestat(os.fstat(self.number), self.status)
            return is_same_file and os.lseek(self.number, 0, os.SEEK_CUR) == _HELD_OFFSET
        except OSError:
            return False


class Hold:
    """The hold of one redirect on the placeholder of one path."""

    def __init__(self) -> None:
        """Hold nothing yet."""
        self._descriptors: list[_Descriptor] = []

    def take(self, file: Path) -> None:
        """Hold the placeholder at this place, in place of an earlier one.

        Call this before you look for the placeholder, so that nobody removes it afterwards. Call it
        again after you create one, because Windows can hold only a file that exists.
        """
        opened = file if sys.platform == "win32" else file.parent
        with suppress(OSError):
            status = opened.stat()
            for held in self._descriptors:
                if held.file == file and os.path.samestat(held.status, status) and held.is_ours():
                    return

        self._drop()
        if sys.platform == "win32" and not placeholder.is_at(file):
            return
        if not _HOLDS.acquire(blocking=False):
            return

        try:
            descriptor = os.open(opened, os.O_RDONLY)
        except OSError:
            _HOLDS.release()
            return

        try:
            os.lseek(descriptor, _HELD_OFFSET, os.SEEK_SET)
            if sys.platform != "win32":
                locks.share(descriptor, _holding_byte(file))
                _wait_for_removal(descriptor, file)
            self._descriptors.append(_Descriptor(descriptor, os.fstat(descriptor), file))
        except OSError:
            os.close(descriptor)
            _HOLDS.release()

    def end(self, file: Path, *, is_exit: bool) -> None:
        """Remove the placeholder, unless another redirect holds it.

        Without locks, an exit leaves the placeholder: a short script must not take it from a
        server, which would then believe that its database is missing.
        """
        # A forked process shares our lock, so a new descriptor must ask for the other holders.
        self._drop()
        if sys.platform == "win32":
            placeholder.remove(file)
            return

        try:
            _remove_unless_held(file)
        except OSError:
            if not is_exit:
                placeholder.remove(file)

    def _drop(self) -> None:
        # `pop` is atomic, so two threads never close the same descriptor.
        with suppress(IndexError):
            while True:
                held = self._descriptors.pop()
                if held.is_ours():
                    os.close(held.number)
                _HOLDS.release()


def _holding_byte(file: Path) -> int:
    return 2 * zlib.crc32(os.fsencode(file.name))


def _removing_byte(file: Path) -> int:
    return _holding_byte(file) + 1


def _remove_unless_held(file: Path) -> None:
    directory = os.open(file.parent, os.O_RDONLY)
    try:
        # Each side locks its own byte before it looks at the other's. So a process that starts now
        # either is seen here, or waits for the removal and then creates the placeholder again.
        locks.share(directory, _removing_byte(file))
        if locks.owner(directory, _holding_byte(file), 1) is None:
            placeholder.remove(file)
    finally:
        os.close(directory)


def _wait_for_removal(directory: int, file: Path) -> None:
    deadline = time.monotonic() + _REMOVAL_TIMEOUT_S
    while time.monotonic() < deadline:
        if locks.owner(directory, _removing_byte(file), 1) is None:
            return
        time.sleep(_REMOVAL_POLL_S)
