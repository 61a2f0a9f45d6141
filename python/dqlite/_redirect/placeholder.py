"""The file at a redirected path.

Programs look for that file to learn whether their database exists. Like the file of SQLite, it is
empty until the database has a schema. Then it has a text that is no database, so SQLite refuses it
wherever the redirect does not apply.
"""

from __future__ import annotations

import logging
import os
import stat
import time
from collections.abc import Generator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from dqlite._redirect import locks

# Later versions must recognize the placeholders of this one, so the first line never changes.
_FIRST_LINE: Final = b"dqlite placeholder\n"
_CONTENT: Final = _FIRST_LINE + (
    b"A dqlite cluster has the data of this database; see dqlite.redirect.redirect_sqlite3.\n"
    b"A copy of this file is no backup, and deleting it deletes no data.\n"
)

_SECOND_NS: Final = 10**9
_EMPTY_MARK_NS: Final = 314_159_200
"""The fraction of a second in the modification time that tells our empty file from a user's."""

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
        with _opened(file, os.O_RDONLY) as descriptor:
            return os.read(descriptor, len(_FIRST_LINE)) == _FIRST_LINE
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
        # In place, because the program may have locked this file.
        with suppress(OSError), _opened(file, os.O_WRONLY) as descriptor:
            os.write(descriptor, _CONTENT)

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


@contextmanager
def _opened(file: Path, flags: int) -> Generator[int]:
    """Open a file. It stays open if the program has a ``lockf`` lock, which a close would drop."""
    descriptor = os.open(file, flags | getattr(os, "O_BINARY", 0))
    try:
        yield descriptor
    finally:
        is_locked = False
        with suppress(OSError):
            is_locked = locks.owner(descriptor, 0, 0) == os.getpid()
        if not is_locked:
            os.close(descriptor)
