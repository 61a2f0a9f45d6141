# The redirect is complete, and gets no further case. A library that reaches its file in another way
# gets a workaround in the manual, and a source that `backup` refuses goes through `dqlite restore`.
"""Sends ``sqlite3.connect`` to a cluster, for libraries that take only the path of a file.

The connections have the defaults, adapters and converters of ``sqlite3``, pass its ``isinstance``
checks, and keep their PRAGMAs through a failover.

.. rubric:: Differences from a local file

- If a failover loses temporary tables or attached databases, one statement fails and names them.
- After ``PRAGMA case_sensitive_like``, ``LIKE`` takes a round trip for each row. Do not use it in
  constraints or indexes then.
- Of the parameters of a ``file:`` URI, only ``mode=ro`` and ``mode=memory`` count. So
  ``immutable=1`` does not make a connection read-only, and ``mode=ro`` and ``mode=rw`` also open a
  database that does not exist yet.
- Settings that only tune a local file have no effect: ``page_size``, ``synchronous``,
  ``soft_heap_limit``, ``temp_store_directory`` and ``enable_load_extension``. ``journal_mode``
  always answers ``wal``, and ``locking_mode`` answers ``normal``, so other clients are not locked
  out.
- ``source.backup(redirected)`` replaces the database in one transaction. ``progress`` reports only
  the local copy that comes first. Statistics and the sign of ``-0.0`` are not copied, and full-text
  indexes are built again. Indexes and stored columns are computed again, with the target's own
  functions and collations. Define these as on the source. The target keeps its own ``auto_vacuum``.
- That ``backup`` fails, and changes nothing, for:

  - a row that fails its ``CHECK`` now, or a virtual table of an extension such as ``vec0``. Save
    such a source as a file, and use ``dqlite restore``.
  - a table or an index that uses one of SQLite's functions or collations which the target has
    replaced.
  - an index or a generated column that uses a function of the nodes, such as ``regexp`` or ``md5``,
    which the target has replaced. It is copied if a client has created it on a cluster with its own
    function.
  - a stored column for which the target computes other values than the source has, which it checks
    by the first 64 characters of the other columns.
  - a schema, or a table with a stored column, that has more rows than the target's ``max_rows``.
  - a text with NUL, U+FFFE, U+FFFF or invalid UTF-8, or a schema with ``CAST(X'…' AS TEXT)``, if
    the target is in UTF-16.
  - a ``WITHOUT ROWID`` table with a custom collation in its key.

- A crash of the leader can fail a commit, which some libraries do not expect. The transaction is
  not run again, because the program may have relied on its write lock for other work.
- ``setconfig`` sets foreign keys, trusted schema and legacy ``ALTER TABLE``. It ignores harmless
  options, and refuses the others.
- Another thread calls a progress handler every 50 ms, or less often above 500,000 instructions. The
  handler must not use the connection.

.. rubric:: The placeholder file

- ``redirect_sqlite3`` is called: It asks the cluster. The placeholder is created if the database
  has a schema, as on a second machine, and removed if it has none.
- All hosts refuse the connection, which costs no wait, or the cluster does not answer within 3 s,
  or ``connect_timeout``: The logger ``dqlite.redirect`` warns. The path stays as it is.
- A connection without ``mode=ro`` opens: The placeholder is created. It gets its text at the commit
  of the first table, or at the next connection if another client made that.
- ``shutil`` copies the path, in a process with the redirect: The logger ``dqlite.redirect`` warns
  that the copy is no backup, also for an old file. An empty placeholder first gets its text if the
  cluster reports a schema. Other ways to copy, such as ``cp``, give no warning, and an empty copy
  opens as an empty database.
- ``undo`` is called, ``with`` ends, or Python exits normally: The placeholder is removed, unless
  another redirect of any process on this machine holds it. A process holds at most 64. macOS has no
  holds: there ``undo`` always removes the placeholder, and an exit leaves it.
- The process crashes, is killed, or calls ``os._exit``: The placeholder stays, and the next
  redirect takes it over. A program that opens the path before its redirect fails with "file is not
  a database"; delete the placeholder then.
- The program locks the path with ``flock`` or ``lockf``: The lock works among the processes of this
  machine. The redirect takes no lock on the placeholder.
- Another file is at the path, even an empty one: That file stays unchanged.
- The directory is missing or read-only, or has no hard links: Connections work without a
  placeholder. On a second machine, create the directory before the redirect.

.. rubric:: Ways to a redirected path

Call ``redirect_sqlite3`` before you import the library, in each process. A forked child inherits
the redirect.

- ``sqlite3.connect``, also from ``sqlite3.dbapi2``: The call reaches the cluster. The name may be
  text, bytes, a ``Path``, a symbolic link to the file, or a ``file:`` URI with or without
  ``uri=True``. A hard link counts only if the file is a placeholder; a hard link to an old database
  opens that local file.
- A subclass of ``Connection`` or ``Cursor``, or a ``factory`` that makes an instance of one: It
  works on the cluster as on a file, with ``super()`` or with ``sqlite3.Cursor.execute(self, ...)``.
  An alias in the class, such as ``really_close = sqlite3.Connection.close``, works too. Otherwise,
  look the method up at the call: one that was stored in a variable can fail with "closed database",
  and such a ``close`` closes nothing.
- ``sqlite3.Connection(path)`` itself, also inside a function that is the ``factory``,
  ``_sqlite3.connect``, or a ``connect`` that was imported before the redirect: The call raises
  ``NotSupportedError``, and opens nothing, unless an old database is at the path.
- One of these, or a subclass that is not called by ``sqlite3.connect``, while an old database is at
  the path: The call opens that local file, so a program can copy its rows. The logger
  ``dqlite.redirect`` warns once. Any file of at least 512 bytes counts as a database.
- ``sqlite3.Cursor(connection)`` itself: The cursor cannot be made or used. Call
  ``connection.cursor()``.
- The same relative path after ``os.chdir``: It names another file, which opens with a
  ``RuntimeWarning``.
- ``ATTACH`` or ``VACUUM INTO`` on a local connection, another binding such as APSW, or a process
  without the redirect: SQLite refuses the placeholder: "file is not a database". If the placeholder
  is missing or still empty, these use a local file, as does a connection from before the redirect.

After a write to such a local file, a ``RuntimeWarning`` names the file. The warning comes at the
next connection to the path, at the end of the redirect, or when Python exits normally. Reads by
``ATTACH`` or by other bindings and processes are not noticed, so move an old file away once you
have imported it.

``sqlite3.Connection`` and ``sqlite3.Cursor`` stay the same classes, and a local file gets exactly
these. The redirect wraps their methods: at first only ``__init__`` and ``backup``, and all others
once a subclass has served a redirected path. From then on, each call on a local file takes some
microseconds longer, and a warning from a call such as ``sqlite3.Cursor.execute(cursor, ...)`` names
a file of dqlite. The originals return when the last redirect ends, unless a redirected connection
still exists.

The wrapping needs CPython, ``ctypes`` and Python's own ``sqlite3``, not a replacement such as
pysqlite3. It uses private parts of CPython, which the first redirect checks. If anything is
missing, a subclass raises ``NotSupportedError`` with Python's version for a redirected path, and a
local connection's ``backup`` refuses a redirected target. Plain connections work.

The refusals come from an audit hook. That hook slows each audited call a little, such as ``id``, so
``copy.deepcopy`` can take twice as long. Python cannot remove the hook, but it refuses nothing once
the redirect has ended.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import Any

from dqlite import exceptions
from dqlite._core.options import Target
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
