"""The file at a redirected path.

Programs look for that file to learn whether their database exists. Like the file of SQLite, it is
empty until the database has a schema. Then it has a text that is no database, so SQLite refuses it
wherever the redirect does not apply.
"""

from __future__ import annotations

import logging
import os
import stat
import sys
import threading
import time
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

if sys.platform != "win32":
    import fcntl

# Later versions must recognize the placeholders of this one, so the first line never changes.
_FIRST_LINE: Final = b"dqlite placeholder\n"
_CONTENT: Final = _FIRST_LINE + (
    b"A dqlite cluster has the data of this database; see dqlite.redirect.redirect_sqlite3.\n"
    b"A copy of this file is no backup, and deleting it deletes no data.\n"
)

_SECOND_NS: Final = 10**9
_EMPTY_MARK_NS: Final = 314_159_200
"""The fraction of a second in the modification time that tells our empty file from a user's."""

_HOLDS: Final = threading.Semaphore(64)
"""Each hold takes a descriptor. A path for each of many tenants must not use them all up."""

_HELD_OFFSET: Final = 271_828_183
"""The position of a descriptor that holds a placeholder. Nothing is read or written there."""

MIN_DATABASE_BYTES: Final = 512
"""SQLite's smallest page. A shorter file has no data."""

_log: Final = logging.getLogger("dqlite.redirect")


def is_at(file: Path) -> bool:
    """Return whether a file is a placeholder."""
    try:
        # A database must not be opened: closing it would drop the locks of SQLite in this process.
        status = file.lstat()
        if not stat.S_ISREG(status.st_mode) or status.st_size >= MIN_DATABASE_BYTES:
            return False

        if status.st_size == 0:
            return status.st_mtime_ns % _SECOND_NS == _EMPTY_MARK_NS
        return file.read_bytes().startswith(_FIRST_LINE)
    except OSError:
        return False


def is_empty(file: Path) -> bool:
    """Return whether a file is the placeholder of a database without a schema."""
    try:
        return file.lstat().st_size == 0 and is_at(file)
    except OSError:
        return False


def can_change(file: Path) -> bool:
    """Return whether `create` or `remove` can have an effect at this place."""
    is_free_or_ours = not os.path.lexists(file) or is_at(file)
    return is_free_or_ours and os.access(file.parent, os.W_OK)


def create(file: Path, *, has_schema: bool) -> None:
    """Create a placeholder or fill an empty one, if the directory allows that."""
    if has_schema and is_empty(file):
        with suppress(OSError), file.open("r+b") as output:  # in place, because of the holds
            output.write(_CONTENT)

    if os.path.lexists(file) or not os.access(file.parent, os.W_OK):
        return

    # The file gets its name only when it is complete: SQLite in another process would take an empty
    # file for a new database. Unlike a rename, a link never replaces a file that has appeared.
    draft = file.with_name(f".dqlite-{os.urandom(8).hex()}")
    try:
        with draft.open("xb") as output:
            output.write(_CONTENT if has_schema else b"")
            output.flush()
            os.fsync(output.fileno())
        if not has_schema:
            marked = (int(time.time()) - 1) * _SECOND_NS + _EMPTY_MARK_NS
            os.utime(draft, ns=(marked, marked))
        os.link(draft, file)
    except FileExistsError:
        pass
    except OSError as error:
        _log.warning("cannot create the placeholder %s, so the file stays missing: %s", file, error)
    finally:
        with suppress(OSError):
            draft.unlink()


def remove(file: Path) -> None:
    """Remove a placeholder, if the directory allows that. Any other file stays."""
    if is_at(file):
        with suppress(OSError):
            file.unlink()


class _Descriptor(NamedTuple):
    number: int
    status: os.stat_result

    def is_ours(self) -> bool:
        """Return whether the number still belongs to the descriptor that we have opened.

        A daemon closes all descriptors, and the program's next file gets the same number.
        """
        try:
            # The inode alone is no proof: a new file may get that of a removed placeholder.
            is_same_file = os.path.samestat(os.fstat(self.number), self.status)
            return is_same_file and os.lseek(self.number, 0, os.SEEK_CUR) == _HELD_OFFSET
        except OSError:
            return False


class Hold:
    """Keeps a placeholder in place when another redirect of its path ends, in any process.

    It is a shared ``flock``. Windows needs none, because it removes no file that is open.
    """

    def __init__(self) -> None:
        """Hold nothing yet."""
        self._descriptors: list[_Descriptor] = []

    def take(self, file: Path) -> None:
        """Hold the placeholder that is at this place now, in place of an earlier one."""
        with suppress(OSError):
            status = file.lstat()
            for held in self._descriptors:
                if os.path.samestat(held.status, status) and held.is_ours():
                    return

        self._drop()
        if not is_at(file) or not _HOLDS.acquire(blocking=False):
            return

        try:
            descriptor = os.open(file, os.O_RDONLY)
        except OSError:
            _HOLDS.release()
            return

        try:
            os.lseek(descriptor, _HELD_OFFSET, os.SEEK_SET)
            self._descriptors.append(_Descriptor(descriptor, os.fstat(descriptor)))
        except OSError:
            os.close(descriptor)
            _HOLDS.release()
            return

        if sys.platform != "win32":
            with suppress(OSError):
                fcntl.flock(descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB)

    def end(self, file: Path) -> None:
        """Remove the placeholder, unless another redirect holds it."""
        # A forked process shares our lock, so a new descriptor must ask for the exclusive one.
        self._drop()
        if sys.platform == "win32" or not is_at(file):
            remove(file)
            return

        with suppress(OSError), file.open("rb") as opened:
            try:
                fcntl.flock(opened, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                return
            except OSError:  # a file system without locks
                pass
            remove(file)

    def _drop(self) -> None:
        # `pop` is atomic, so two threads never close the same descriptor.
        with suppress(IndexError):
            while True:
                held = self._descriptors.pop()
                if held.is_ours():
                    os.close(held.number)
                _HOLDS.release()
