"""Sends ``sqlite3.connect`` to a cluster, for libraries that take only the path of a file."""

from __future__ import annotations

import os
import sqlite3
import sqlite3.dbapi2
from collections.abc import Callable, Mapping
from functools import wraps
from pathlib import Path
from typing import Any, Final
from urllib.parse import parse_qs, unquote, urlsplit

from dqlite import exceptions
from dqlite._connect_options import Target
from dqlite.dbapi import _standard

__all__ = ["Redirection", "redirect_sqlite3"]

_MODULES: Final[tuple[Any, ...]] = (sqlite3, sqlite3.dbapi2)
_NOT_FILES: Final = frozenset({"", ":memory:"})


def redirect_sqlite3(paths: Mapping[Any, Target], /, **options: Any) -> Redirection:
    """Let ``sqlite3.connect`` open databases of a cluster in place of these files::

        redirect_sqlite3({"cache/cache.db": "dqlite://h1:9001,h2:9001/cache"})
        cache = diskcache.Cache("cache")

    All other paths still open files. It applies to the whole process, and also to aiosqlite and
    SQLAlchemy, but not to code that has run ``from sqlite3 import connect`` before. `options` are
    those of `dqlite.dbapi.connect`, such as `secret`. The files are neither read nor changed.
    """
    return Redirection(paths, options)


class Redirection:
    """The effect of `redirect_sqlite3`. It lasts until `undo`, or the end of ``with``."""

    def __init__(self, paths: Mapping[Any, Target], options: Mapping[str, Any]) -> None:
        """Made by `redirect_sqlite3`."""
        if unnamed := _NOT_FILES.intersection(map(os.fsdecode, paths)):
            text = f"only the paths of files can be redirected, not {min(unnamed)!r}"
            raise exceptions.ProgrammingError(text, outcome="not_sent")
        self._targets = {_resolved(path): target for path, target in paths.items()}
        self._options = options
        self._replaced = [(module, module.connect) for module in _MODULES]
        self._connect = self._redirecting(sqlite3.connect)
        for module in _MODULES:
            module.connect = self._connect

    def undo(self) -> None:
        """Let new connections open the files again. Open connections stay with the cluster."""
        self._targets = {}
        for module, connect in self._replaced:
            if module.connect is self._connect:  # else a later redirection calls this one
                module.connect = connect

    def __enter__(self) -> Redirection:
        """Return the redirection itself."""
        return self

    def __exit__(self, *_error: object) -> None:
        """Call `undo`."""
        self.undo()

    def _redirecting(self, connect_to_file: Callable[..., Any]) -> Callable[..., Any]:
        @wraps(connect_to_file)
        def connect(database: Any, *args: Any, **kwargs: Any) -> Any:
            path, is_read_only = _file_of(os.fsdecode(database), is_uri=bool(kwargs.get("uri")))
            if path not in self._targets:
                return connect_to_file(database, *args, **kwargs)
            made = _standard.connect(self._targets[path], *args, **{**kwargs, **self._options})
            if is_read_only:
                made.execute("PRAGMA query_only = 1")
            return made

        return connect


def _file_of(database: str, *, is_uri: bool) -> tuple[Path | None, bool]:
    """Return the file that ``sqlite3`` would open, if any, and whether only for reading."""
    mode: list[str] = []
    if is_uri and database.startswith("file:"):
        parts = urlsplit(database)
        database, mode = unquote(parts.path), parse_qs(parts.query).get("mode", [])
    is_file = database not in _NOT_FILES and "memory" not in mode
    return _resolved(database) if is_file else None, "ro" in mode


def _resolved(path: Any) -> Path:
    return Path(os.fsdecode(path)).resolve()
