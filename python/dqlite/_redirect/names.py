"""Reads the name of a database as SQLite does."""

from __future__ import annotations

import os
from typing import Any, Final, NamedTuple
from urllib.parse import unquote_to_bytes

_NOT_FILES: Final = frozenset({"", ":memory:"})


class NamedFile(NamedTuple):
    """The file that a name opens."""

    path: str
    is_read_only: bool


def named_file(database: Any) -> NamedFile | None:
    """Return the file that ``sqlite3`` opens for a name; None for a database without a file.

    A name with ``file:`` always counts as a URI. Most builds of SQLite take it for one even without
    ``uri=True``, and an audit hook is not told that argument.
    """
    path, mode = os.fsdecode(database), None
    if path.startswith("file:"):
        path, mode = _path_and_mode(path.removeprefix("file:"))

    if path in _NOT_FILES or mode == "memory":
        return None
    return NamedFile(path, is_read_only=mode == "ro")


def _path_and_mode(uri: str) -> tuple[str, str | None]:
    # `urlsplit` differs from SQLite: for example, it removes a tab from the path.
    path, _, query = uri.partition("#")[0].partition("?")
    if path.startswith("//"):
        _authority, slash, rest = path[2:].partition("/")
        path = slash + rest

    path = _decoded(path)
    if path.startswith("/") and os.path.splitdrive(path[1:])[0]:
        path = path[1:]  # file:///C:/app.db, on Windows

    mode = None
    for parameter in query.split("&"):
        name, _, value = parameter.partition("=")
        if _decoded(name) == "mode":
            mode = _decoded(value)
    return path, mode


def _decoded(part: str) -> str:
    """Replace the escapes in a part of a URI. They stand for bytes, and ``%00`` ends the part."""
    return os.fsdecode(unquote_to_bytes(os.fsencode(part)).partition(b"\0")[0])
