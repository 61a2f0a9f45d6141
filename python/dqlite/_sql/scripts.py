"""Scripts: several statements, run one after the other."""

from __future__ import annotations

import contextlib
from collections.abc import Generator
from typing import TYPE_CHECKING, Any, Final

from dqlite import _native, exceptions
from dqlite._core.transaction_control import LEGACY_TRANSACTION_CONTROL
from dqlite._sql.text import encodable

if TYPE_CHECKING:
    from dqlite._connect_options import Timeout
    from dqlite.connection import Connection


SHOWN_CHARS: Final = 60
"""The part of a failed statement that an error shows."""


def run(connection: Connection, script: str, timeout: Timeout) -> None:
    """Implement `Connection.executescript`."""
    split = statements(script)
    legacy = is_legacy(connection.autocommit)
    with connection.one_call():
        if legacy:
            connection.commit()
        for index, (line, sql) in enumerate(split):
            with placed(index, line, sql):
                # As in sqlite3, a script has its own BEGIN.
                connection.run_line(sql, timeout, begins=not legacy)


def is_legacy(autocommit: bool | int) -> bool:
    """Return whether scripts run without implicit transactions."""
    return autocommit == LEGACY_TRANSACTION_CONTROL


def statements(script: str) -> list[tuple[int, str]]:
    """Return the statements of a script, each with its line number.

    Dumps of SQLite databases are changed where a node would refuse them.
    """
    given: Any = script
    if not isinstance(given, str):
        text = f"a script must be str, not {type(given).__name__}"
        raise exceptions.ProgrammingError(text, outcome="not_sent")
    with encodable():
        split = _native.split_lines(script)
    if "BEGIN TRANSACTION" not in script:
        return split
    from dqlite._backup import dump  # noqa: PLC0415 - it imports sqlite3

    return dump.loadable(split)


@contextlib.contextmanager
def placed(index: int, line: int, sql: str = "") -> Generator[None, None, None]:
    """Add the position of the statement to an error."""
    try:
        yield
    except exceptions.Error as error:
        error.index, error.line = index, line
        place = f"line {line} of the script, statement {index}"
        if sql:
            start = " ".join(sql.split())
            place += f": {start[:SHOWN_CHARS]}{'...' if start[SHOWN_CHARS:] else ''}"
        error.message += f" ({place})"
        raise
