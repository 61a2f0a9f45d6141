"""Scripts: several statements, run one after the other."""

from __future__ import annotations

import contextlib
from collections.abc import Generator
from typing import Any

from dqlite import _native, exceptions
from dqlite._sql.text import shortened


def statements(script: str, *, foreign_keys: bool = True) -> list[tuple[int, str]]:
    """Return the statements of a script, each with its line number.

    Dumps of SQLite databases are changed where a node would refuse them. `foreign_keys` is the
    option of the connection.
    """
    given: Any = script
    if not isinstance(given, str):
        text = f"a script must be str, not {type(given).__name__}"
        raise exceptions.ProgrammingError(text, outcome="not_sent")
    split = _native.split_lines(script)
    if "BEGIN TRANSACTION" not in script:
        return split
    from dqlite._backup import dump  # noqa: PLC0415 - it imports sqlite3

    return dump.loadable(split, foreign_keys=foreign_keys)


@contextlib.contextmanager
def placed(index: int, line: int, sql: str = "") -> Generator[None, None, None]:
    """Add the position of the statement to an error."""
    try:
        yield
    except exceptions.Error as error:
        error.index, error.line = index, line
        place = f"line {line} of the script, statement {index}"
        error.message += f" ({place}: {shortened(sql)})" if sql else f" ({place})"
        raise
