"""The redirected paths of this process, and what happens when a program opens one.

| way to the path | result |
|---|---|
| ``sqlite3.connect``, also with a factory that makes a subclass | a connection to the cluster |
| any other call of ``Connection`` or a subclass, with a database there | that file, and a warning |
| any other call of a subclass | a connection to the cluster |
| any other call of ``Connection`` itself | an audit hook refuses it |
| a copy by ``shutil`` | a warning is logged; SQLite refuses the copy of a placeholder |
| ATTACH, other bindings, other processes | SQLite refuses a placeholder; else a warning follows |

An authorizer on each local connection could refuse some ATTACH statements. But it does not see a
bound name, and it can deadlock threads that share a connection.
"""

from __future__ import annotations

import atexit
import logging
import os
import threading
import warnings
from collections.abc import Iterable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, Final, cast

from dqlite import exceptions
from dqlite._redirect import placeholder
from dqlite._redirect._private import obstacle, watch_files
from dqlite._redirect.connection import Connection
from dqlite._redirect.entry_points import EntryPoints, with_factory
from dqlite._redirect.existence import update_while_connected
from dqlite._redirect.names import NamedFile, named_file
from dqlite._redirect.paths import RedirectedPath, has_data, resolved
from dqlite._redirect.shutdown import local_file_test
from dqlite._redirect.subclasses import Wrappers
from dqlite.dbapi import _standard

_log: Final = logging.getLogger("dqlite.redirect")


class Registry:
    """The paths of all redirections that have not ended."""

    def __init__(self) -> None:
        """Change nothing yet."""
        self._lock = threading.RLock()
        # The newest comes first. The tuple is replaced as a whole, so readers need no lock.
        self._paths: tuple[RedirectedPath, ...] = ()
        self._ended_files: set[Path] = set()
        """The placeholders that other processes held when our redirection of them ended."""
        self._entry_points = EntryPoints(self._serve_connect)
        self._wrappers = Wrappers(self._serve_subclass)
        self._is_local_at_shutdown = local_file_test()
        self._has_hooks = False

    def add(self, paths: Sequence[RedirectedPath]) -> None:
        """Redirect these paths. They take precedence over earlier ones."""
        with self._lock:
            if not self._has_hooks:
                self._add_hooks()

            self._wrappers.start()
            self._paths = (*reversed(paths), *self._paths)
            self._entry_points.replace()

    def remove(self, paths: Sequence[RedirectedPath]) -> None:
        """End the redirection of these paths. Without any left, ``sqlite3`` is as it was."""
        with self._lock:
            ended = set(paths).intersection(self._paths)
            self._paths = tuple(path for path in self._paths if path not in ended)
            if not self._paths:
                self._entry_points.restore()
                self._wrappers.stop()

            for path in ended:
                path.has_ended = True
                file = resolved(path.absolute)
                path.hold.end(file, is_exit=False)
                if placeholder.is_at(file):
                    self._ended_files.add(file)

        # This comes last, because a filter may turn the warning into an exception.
        _warn_of_local_changes(ended)

    def _add_hooks(self) -> None:
        """Python cannot remove an audit hook, so one hook serves all redirections."""
        watch_files(self._check_local_opening, self._report_copy)
        atexit.register(self._end_at_exit)
        self._has_hooks = True

    def _end_at_exit(self) -> None:
        """Remove the placeholders. The paths stay redirected, for later handlers and finalizers."""
        paths = self._paths
        for path in paths:
            path.has_ended = True
            path.hold.end(resolved(path.absolute), is_exit=True)

        _warn_of_local_changes(paths)

    def _serve_connect(
        self, database: Any, args: tuple[Any, ...], kwargs: dict[str, Any], *, is_plain: bool
    ) -> Any:
        """Serve ``sqlite3.connect`` if the name is redirected, and return None otherwise."""
        found = self._redirected(database, opens_old_file=False)
        if found is None:
            return None

        if not is_plain:
            text = f"cannot connect to {str(found[1].absolute)!r} with a factory. {obstacle()}"
            raise exceptions.NotSupportedError(text, outcome="not_sent")
        return self._connect(*found, args, kwargs)

    def _serve_subclass(self, /, database: Any, *args: Any, **kwargs: Any) -> Any:
        """Serve the ``__init__`` of a subclass, or return None for a local file."""
        opens_old_file = not self._entry_points.is_calling_factory()
        found = self._redirected(database, opens_old_file=opens_old_file)
        if found is None or (opens_old_file and has_data(found[1].absolute)):
            return None
        return self._connect(*found, args, kwargs)

    def _redirected(
        self, database: Any, *, opens_old_file: bool
    ) -> tuple[NamedFile, RedirectedPath] | None:
        """Return what a name leads to, if it is redirected."""
        paths = self._paths
        if not paths or self._is_local_at_shutdown(database, paths, opens_old_file=opens_old_file):
            return None

        file = named_file(database)
        path = None if file is None else self._find(file.path)
        return None if file is None or path is None else (file, path)

    def _connect(
        self, file: NamedFile, path: RedirectedPath, args: tuple[Any, ...], kwargs: dict[str, Any]
    ) -> Any:
        """Connect to the cluster, with the arguments of ``sqlite3.connect`` after the name."""
        _warn_of_local_changes([path])
        args, kwargs = with_factory(Connection, args, {**kwargs, **path.options})
        made: Any = _standard.connect(path.target, *args, **kwargs)
        self._wrappers.keep_for(made)
        if file.is_read_only:
            made.execute("PRAGMA query_only = 1")
        else:
            made.keep_placeholder(partial(update_while_connected, path))
        return made

    def _check_local_opening(self, database: Any) -> None:
        """Raise if ``sqlite3`` is about to open a redirected path that has no local database."""
        if not self._paths and not self._ended_files:
            return
        if self._is_local_at_shutdown(database, self._paths, opens_old_file=True):
            return

        file = named_file(database)
        if file is None:
            return

        if path := self._find(file.path):
            _admit_old_file(path)
            return

        self._warn_of_other_directory(Path(file.path))

        # After its redirection, a path must open as a file again.
        if self._ended_files and not file.is_read_only:
            with suppress(OSError):  # as in `_find`
                if (local := resolved(file.path)) in self._ended_files:
                    placeholder.remove(local)

    def _report_copy(self, source: Any) -> None:
        """Warn if ``shutil`` is about to copy a redirected file.

        This must not raise: beets and Trac make such a copy before they migrate their schema.
        """
        if not self._paths or not isinstance(source, (str, bytes, os.PathLike)):
            return
        path = self._find(os.fsdecode(cast("Any", source)))
        if path is None:
            return

        # Another client may have made the first table. An empty copy would open as a database.
        if placeholder.is_empty(resolved(path.absolute)):
            update_while_connected(path)

        _log.warning(
            "the copy of %s is no backup: that path is redirected to a cluster, which has the "
            "data. Use `dqlite backup`, or the method `backup` of a connection",
            path.absolute,
        )

    def _find(self, name: str) -> RedirectedPath | None:
        """Return the redirected path that a file's name leads to."""
        try:
            file = resolved(name)
        except OSError:  # the current directory was removed; sqlite3 reports that
            return None

        # The first pass needs no system call, which matters with a path for each of many tenants.
        paths = self._paths
        for path in paths:
            if path.resolved == file:
                return path
        return next((path for path in paths if path.is_now(file)), None)

    def _warn_of_other_directory(self, name: Path) -> None:
        """Warn if a name that opens a local file is spelled like a redirected path."""
        for path in self._paths:
            if path.given == name:
                text = (
                    f"{str(name)!r} opens a local file: the current directory has changed, and "
                    f"only {str(path.absolute)!r} is redirected to a cluster. Give "
                    "redirect_sqlite3 the absolute path that the library opens"
                )
                warnings.warn(text, RuntimeWarning, stacklevel=1)
                return


def _admit_old_file(path: RedirectedPath) -> None:
    """Let a program open the database that it had before the redirect, as to copy its rows."""
    advice = (
        "Call sqlite3.connect in place of sqlite3.Connection, and call redirect_sqlite3 before a "
        "library imports connect"
    )
    if not has_data(path.absolute):
        text = (
            f"{str(path.absolute)!r} is redirected to a cluster, but this call would open a local "
            f"file without a database; nothing was opened. {advice}"
        )
        if reason := obstacle():
            text = f"{text}. {reason}"
        raise exceptions.NotSupportedError(text, outcome="not_sent")

    # This is no `RuntimeWarning`, because a filter could turn that into a refusal.
    if not path.was_opened_locally:
        path.was_opened_locally = True
        _log.warning(
            "%s is redirected to a cluster, but a call opens the old local file. %s, if you meant "
            "the cluster",
            path.absolute,
            advice,
        )


def _warn_of_local_changes(paths: Iterable[RedirectedPath]) -> None:
    for path in paths:
        if path.take_local_change():
            text = (
                f"the local file {str(path.absolute)!r} was written although its path is "
                "redirected, and the cluster does not have these changes. Look for ATTACH, VACUUM "
                "INTO, a connection from before the redirect, another binding of SQLite, or a "
                "process that has not called redirect_sqlite3"
            )
            warnings.warn(text, RuntimeWarning, stacklevel=1)


REGISTRY: Final = Registry()
