"""Recognizes local files while Python shuts down.

A finalizer may open a file when the globals of modules are None, also those of ``os.path`` and
``pathlib``. So this code uses only what its closures hold.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Sequence
from typing import Any

from dqlite._redirect.paths import RedirectedPath
from dqlite._redirect.placeholder import MIN_DATABASE_BYTES


def _status_reader() -> Callable[[str], os.stat_result | None]:
    stat, os_error = os.stat, OSError

    def status_of(file: str) -> os.stat_result | None:
        try:
            return stat(file)
        except os_error:
            return None

    return status_of


def local_file_test() -> Callable[..., bool]:
    """Return a test that is true only during the shutdown, for a name that is certainly local."""
    is_finalizing, separator = sys.is_finalizing, os.sep
    fspath: Any = os.fspath
    encoding, errors = sys.getfilesystemencoding(), sys.getfilesystemencodeerrors()
    min_bytes, bytes_type = MIN_DATABASE_BYTES, bytes
    is_instance: Any = isinstance
    status_of = _status_reader()

    def identity(file: str) -> tuple[int, int, str] | None:
        if status := status_of(file):
            return status.st_dev, status.st_ino, ""

        directory, slash, name = file.replace(separator, "/").rpartition("/")
        status = status_of(directory + slash or ".")
        return None if status is None else (status.st_dev, status.st_ino, name)

    def is_local(database: Any, paths: Sequence[RedirectedPath], *, opens_old_file: bool) -> bool:
        if not is_finalizing():
            return False
        if not paths:
            return True

        name = fspath(database)
        file: str = name.decode(encoding, errors) if is_instance(name, bytes_type) else name
        if file.startswith("file:"):
            file = file.removeprefix("file:").partition("#")[0].partition("?")[0]
            if "%" in file:  # only `named_file` reads escapes
                return False

        if opens_old_file and (status := status_of(file)) and status.st_size >= min_bytes:
            return True

        found = identity(file)
        redirected = [identity(known) for path in paths for known in path.names]
        return found is not None and found not in redirected

    return is_local
