"""The version of libdqlite. No library is loaded into this process."""

from __future__ import annotations

import functools
import os

from dqlite import engine_info
from dqlite.exceptions import EngineNotFoundError
from dqlitepy.exceptions import DqliteLibraryNotFound


def configure(path: str | None) -> None:
    """Do nothing: libdqlite is part of the executable."""
    del path


def get_version() -> tuple[int, str]:
    """Return libdqlite's version as number and text, such as ``(11807, "1.18.7")``.

    DqliteLibraryNotFound names the executable if it does not answer.
    """
    text = _version(os.environ.get("DQLITE_EXECUTABLE"))
    major, minor, release = (int(part) for part in text.split("."))
    return major * 10000 + minor * 100 + release, text


@functools.cache
def _version(_executable: str | None) -> str:
    try:
        return engine_info().version
    except EngineNotFoundError as error:
        raise DqliteLibraryNotFound(error.tried) from error
