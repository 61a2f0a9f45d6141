"""The file at a redirected path.

Programs look for that file to learn whether their database exists. The file is no database, so
SQLite refuses it wherever the redirect does not apply.
"""

from __future__ import annotations

import logging
import os
import stat
from contextlib import suppress
from pathlib import Path
from typing import Final

# Later versions must recognize the placeholders of this one, so the first line never changes.
_FIRST_LINE: Final = b"dqlite placeholder\n"
_CONTENT: Final = _FIRST_LINE + (
    b"A dqlite cluster has the data of this database; see dqlite.redirect.redirect_sqlite3.\n"
    b"A copy of this file is no backup, and deleting it deletes no data.\n"
)

MIN_DATABASE_BYTES: Final = 512
"""SQLite's smallest page. A shorter file has no data."""

_log: Final = logging.getLogger("dqlite.redirect")


def is_at(file: Path) -> bool:
    """Return whether a file is a placeholder."""
    try:
        # A database must not be opened: closing it would drop the locks of SQLite in this process.
        status = file.lstat()
        if not stat.S_ISREG(status.st_mode) or not 0 < status.st_size < MIN_DATABASE_BYTES:
            return False

        return file.read_bytes().startswith(_FIRST_LINE)
    except OSError:
        return False


def can_change(file: Path) -> bool:
    """Return whether `create` or `remove` can have an effect at this place."""
    is_free_or_ours = not os.path.lexists(file) or is_at(file)
    return is_free_or_ours and os.access(file.parent, os.W_OK)


def create(file: Path) -> None:
    """Create a placeholder, unless a file exists or the directory does not take one."""
    if os.path.lexists(file) or not os.access(file.parent, os.W_OK):
        return

    # The file gets its name only when it is complete: SQLite in another process would take an empty
    # file for a new database. Unlike a rename, a link never replaces a file that has appeared.
    draft = file.with_name(f".dqlite-{os.urandom(8).hex()}")
    try:
        with draft.open("xb") as output:
            output.write(_CONTENT)
            output.flush()
            os.fsync(output.fileno())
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
