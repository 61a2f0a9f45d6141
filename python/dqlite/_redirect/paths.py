"""A redirected path: which names lead to it, and whether its local file was written."""

from __future__ import annotations

import os
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from dqlite._core.options import Target
from dqlite._redirect import placeholder
from dqlite._redirect.hold import Hold
from dqlite._redirect.placeholder import MIN_DATABASE_BYTES


class RedirectedPath:
    """A path, and the database that stands for it."""

    def __init__(self, given: str, target: Target, options: Mapping[str, Any]) -> None:
        """Bind a relative path to the current directory."""
        self.given = Path(given)
        self.absolute = self.given.absolute()
        self.resolved = resolved(given)
        self.names = (str(self.absolute), str(self.resolved))
        """For the shutdown of Python, when ``pathlib`` may no longer work."""
        self.target = target
        self.options = options
        self.hold = Hold()
        self.has_ended = False
        self.was_opened_locally = False
        self._version = self._local_version()

    def is_now(self, file: Path) -> bool:
        """Return whether the path leads to this resolved file, by the links that exist now.

        A program may create a link after the redirect, or point ``current`` to another release.
        """
        current = resolved(self.absolute)
        if current == file:
            return True

        # A hard link to any other file is a local file: a program may keep its old data in it.
        if _is_same(current, file) and placeholder.is_at(file):
            return True

        # The same name in a directory that is mounted twice.
        return current.name == file.name and _is_same(current.parent, file.parent)

    def take_local_change(self) -> bool:
        """Return whether data was written to the local file since the last call."""
        before, self._version = self._version, self._local_version()
        return not self._version <= before

    def _local_version(self) -> set[tuple[str, int, int]]:
        """Describe the local file and its WAL.

        This must not open them: closing a file drops the locks of SQLite in this process.
        """
        file = resolved(self.absolute)
        version: set[tuple[str, int, int]] = set()
        for suffix in ("", "-wal"):
            with suppress(OSError):
                status = Path(f"{file}{suffix}").stat()
                if status.st_size >= MIN_DATABASE_BYTES:  # no placeholder, and not only touched
                    version.add((suffix, status.st_size, status.st_mtime_ns))
        return version


def has_data(file: Path) -> bool:
    """Return whether a file is large enough for a database, which a placeholder never is.

    This must not read the header: closing a file drops the locks of SQLite in this process.
    """
    try:
        return file.stat().st_size >= MIN_DATABASE_BYTES
    except OSError:
        return False


def resolved(path: str | Path) -> Path:
    """Return an absolute path without links. Unlike `Path.resolve`, this accepts a loop."""
    return Path(os.path.realpath(path))


def _is_same(one: Path, other: Path) -> bool:
    try:
        return one.samefile(other)
    except OSError:
        return False
