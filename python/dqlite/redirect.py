"""Sends ``sqlite3.connect`` to a cluster, for libraries that take only the path of a file."""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import Any

from dqlite import exceptions
from dqlite._connect_options import Target
from dqlite._redirect.existence import update_placeholders
from dqlite._redirect.names import named_file
from dqlite._redirect.paths import RedirectedPath
from dqlite._redirect.registry import REGISTRY

__all__ = ["Redirection", "redirect_sqlite3"]


def redirect_sqlite3(paths: Mapping[Any, Target], /, **options: Any) -> Redirection:
    """Let ``sqlite3.connect`` open databases of a cluster in place of these files::

        redirect_sqlite3({"cache/cache.db": "dqlite://h1:9001,h2:9001/cache"})
        cache = diskcache.Cache("cache")

    All other paths still open files. It applies to the whole process, and also to
    subclasses of ``Connection`` and ``Cursor``, aiosqlite and SQLAlchemy. `options` are those of
    `dqlite.dbapi.connect`, such as `secret`.

    A path without a file gets a placeholder: now if its database has a schema, and otherwise at the
    first connection. It is empty until the database has a schema, and then a short text. So this
    call asks each cluster, and waits up to 3 seconds or `connect_timeout` for one that neither
    answers nor refuses the connection. The placeholder is removed when the last redirect of the
    path ends, or its process exits normally. Other files are never changed.

    ``sqlite3.Connection(path)``, and a ``connect`` that was imported before this call, are not
    redirected. They open a local database that is at the path, with a logged warning, and so does a
    direct call of a subclass. Without one, they raise `dqlite.NotSupportedError`.

    ATTACH, VACUUM INTO, other bindings of SQLite and other processes fail at the text of a
    placeholder. If they write a file there, a `RuntimeWarning` follows at the next connection to
    the path, or when the redirection ends.
    """
    return Redirection(paths, options)


class Redirection:
    """The effect of `redirect_sqlite3`. It lasts until `undo`, or the end of ``with``."""

    def __init__(self, paths: Mapping[Any, Target], options: Mapping[str, Any]) -> None:
        """Made by `redirect_sqlite3`."""
        self._paths: list[RedirectedPath] = []
        for name, target in paths.items():
            file = named_file(name)
            if file is None:
                text = f"only the paths of files can be redirected, not {os.fsdecode(name)!r}"
                raise exceptions.ProgrammingError(text, outcome="not_sent")
            self._paths.append(RedirectedPath(file.path, target, options))

        update_placeholders(self._paths)
        REGISTRY.add(self._paths)

    def undo(self) -> None:
        """Let new connections open the files again. Open connections stay with the cluster.

        A placeholder is removed, unless another redirect of any process holds it.
        """
        REGISTRY.remove(self._paths)

    def __enter__(self) -> Redirection:
        """Return the redirection itself."""
        return self

    def __exit__(self, *_error: object) -> None:
        """Call `undo`."""
        self.undo()
