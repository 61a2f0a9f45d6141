"""`executescript`: several statements, one after the other."""

from __future__ import annotations

from collections.abc import Callable

from dqlite._connect_options import Timeout
from dqlite._core.executor import RUN, Executor
from dqlite._core.transaction_control import TransactionControl
from dqlite._sql import scripts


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
    split = scripts.statements(script, foreign_keys=core.options.foreign_keys)
    for _, sql in split:
        core.check_outside_call(sql)  # a callback may be forbidden to end the transaction

    with core.one_call():
        # In sqlite3, a script has its own BEGIN.
        if as_sqlite3 and control is not None and control.is_legacy:
            await core.commit()
            control = None

        with core.allowing("nothing"):
            for index, (line, sql) in enumerate(split):
                with scripts.placed(index, line, sql):
                    on_result(await core.perform(RUN, sql, (), timeout, control))
