"""`executescript`: several statements, one after the other."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Generator
from typing import Any

from dqlite import _native, exceptions
from dqlite._core.executor import RUN, Executor
from dqlite._core.options import Timeout
from dqlite._core.transaction_control import TransactionControl
from dqlite._sql.text import shortened


async def run_script(
    core: Executor,
    script: str,
    timeout: Timeout,
    control: TransactionControl | None,
    on_result: Callable[[object], None],
    *,
    as_sqlite3: bool = True,
) -> None:
    """Run the statements of a script; `timeout` limits each one."""
    core.check_outside_call()
    split = statements(script, foreign_keys=core.options.foreign_keys)
    for _, sql in split:
        core.check_outside_call(sql)  # a callback may be forbidden to end the transaction

    with core.one_call():
        # In sqlite3, a script has its own BEGIN.
        if as_sqlite3 and control is not None and control.is_legacy:
            await core.commit()
            control = None

        with core.allowing("nothing"):
            for index, (line, sql) in enumerate(split):
                with placed(index, line, sql):
                    on_result(await core.perform(RUN, sql, (), timeout, control))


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
    from dqlite._core.backup import dump  # noqa: PLC0415 - it imports sqlite3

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
