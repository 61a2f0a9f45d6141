"""The connection that a program gets for a redirected path."""

from __future__ import annotations

import weakref
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

from dqlite import _native, exceptions
from dqlite._blocking.executor import finish
from dqlite._core.backup.database_files import DatabaseFiles
from dqlite._core.executor import Executor
from dqlite._core.options import Timeout
from dqlite._redirect.backup import backup, functions_for_copy, replace_content
from dqlite._redirect.served import Served, served_by
from dqlite._redirect.subclasses import describe, new_cursor
from dqlite.dbapi import _standard
from dqlite.rows import RowFactory

_MAY_COMMIT_SCHEMA: Final = frozenset({"create", "commit", "end", "release"})


class Cursor(_standard.Cursor, Served):
    """A cursor that may stand behind one of the program's own class."""

    program_cursor: weakref.ref[Any] | None = None
    """That cursor. A cycle would keep an abandoned query running until the next collection."""

    _described: tuple[str, ...] = ()
    """The columns that C code sees in that cursor."""

    def execute(self, sql: str, params: Any = (), /, *, timeout: Timeout = ...) -> Cursor:
        """Run one statement, drop the previous result, and return this cursor."""
        super().execute(sql, params, timeout=timeout)
        self._describe_program_cursor()
        return self

    def _describe_program_cursor(self) -> None:
        program_cursor = self.program_cursor and self.program_cursor()
        if program_cursor is None:
            return

        names = tuple(column[0] for column in self.description or ())
        if names and names != self._described:
            describe(program_cursor, names)
            self._described = names

    def _row_maker(self) -> RowFactory:
        make, program_cursor = super()._row_maker(), self.program_cursor
        if program_cursor is None:
            return make

        self._describe_program_cursor()
        return lambda _cursor, row: make(program_cursor(), row)


class Connection(_standard.Connection, Served):
    """A connection that takes subclasses of ``sqlite3.Cursor``, and is a target of ``backup``."""

    _update_placeholder: Callable[[], None] | None = None

    def keep_placeholder(self, update: Callable[[], None]) -> None:
        """Call `update` now, and after each statement that may have committed the first table."""

        # Each way to commit ends in the executor, also a script that fails later, and the setter of
        # `autocommit`. This function must not refer to `self`: a cycle would delay the close.
        def note(sql: str, core: Executor) -> None:
            if not core.in_transaction and _native.statement_verb(sql) in _MAY_COMMIT_SCHEMA:
                update()

        self._core.on_success, self._update_placeholder = note, update
        update()  # SQLite creates its file when it connects

    def cursor(self, factory: Any = Cursor) -> Any:
        """Return a new cursor of the class `factory`."""
        self._check_open()
        return Cursor(self) if factory is Cursor else new_cursor(self, factory)

    def cursor_for(self, program_cursor: Any) -> Cursor:
        """Return the cursor to which an object of the program's class forwards its calls."""
        self._check_open()
        made = Cursor(self)
        made.program_cursor = weakref.ref(program_cursor)
        made.row_factory = None  # in sqlite3, only `Connection.cursor` passes it on
        return made

    def backup(  # pyright: ignore[reportIncompatibleMethodOverride]
        self, target: Any, **options: Any
    ) -> None:
        """Copy the database into a local or a redirected connection, or into a file."""
        if served_by(target) is self:
            text = "target cannot be the same connection instance"
            raise ValueError(text)

        backup(super().backup, target, options)

    def _files(self) -> DatabaseFiles:
        return super()._files()._replace(exists_when_opened=True)

    def replace_content(self, file: Path) -> None:
        """Replace the database by that of a file, in one transaction. For `backup`."""
        self._check_open()
        if self.in_transaction:
            text = "destination database is in use: commit or roll back before the backup"
            raise exceptions.OperationalError(text, outcome="not_sent")

        # In this session, a temporary table would take the rows of its namesake in the file.
        # The other session has the same settings, so `query_only` refuses the copy.
        other = self._core.another(self._core.options)
        try:
            other.callee.table = functions_for_copy(other.callee.table, file)
            finish(replace_content(other, file))
        finally:
            other.close()

        if self._update_placeholder is not None:
            self._update_placeholder()
