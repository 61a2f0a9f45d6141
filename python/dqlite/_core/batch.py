"""`execute_batch`: a whole transaction in one call.

Our nodes get all statements as one request, and commit them together with the writes of other
clients. The answer is empty if they have changed nothing, because a statement failed or needs the
client's own connection. Then, and with other servers, the client runs the transaction itself.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any, Final, cast

from dqlite import _native, exceptions
from dqlite._core.executor import Executor
from dqlite._core.options import Timeout, deadline_after, seconds_left
from dqlite._core.transaction import Block, again_after_failover
from dqlite._core.transaction_control import TransactionControl
from dqlite._sql.parameters import Statement, one_set
from dqlite._sql.text import shortened
from dqlite._statement_batch import StatementResult

LAST_ROWID: Final = "SELECT last_insert_rowid()"

_REPLY: Final = _native.Projection("all", "tuple", "raw")


async def execute_batch(
    core: Executor,
    statements: Iterable[Statement],
    timeout: Timeout,
    control: TransactionControl | None,
) -> list[StatementResult]:
    """Run the statements as one request, or else one by one in a transaction or a savepoint."""
    with core.one_call(deadline_after(core.seconds(timeout))):
        split = [_split(statement) for statement in statements]
        return await _run(core, split, timeout, control) if split else []


async def _run(
    core: Executor,
    split: list[tuple[str, tuple[Any, ...]]],
    timeout: Timeout,
    control: TransactionControl | None,
) -> list[StatementResult]:
    core.check_outside_call()
    request = _request(split, strict=core.options.types == "strict")
    kinds = [_native.statement_kind(sql) for sql, _ in split]
    # One statement stands for all: the outcome is that of a single write.
    sql = split[kinds.index("write") if "write" in kinds else 0][0]
    seconds = core.seconds(timeout)
    deadline = deadline_after(seconds)
    is_manual = control is not None and control.manual
    if request.is_one_request and not is_manual and not core.in_transaction:
        reply = await core.perform(_REPLY, sql, (request,), seconds)
        if reply:
            return [StatementResult(*one) for one in request.results(core.projections.all, reply)]

    mode = "immediate" if "write" in kinds or "other" in kinds else "deferred"

    async def run_each() -> list[StatementResult]:
        await core.imply_begin(sql, control)
        async with Block(
            core, mode, force_rollback=False, timeout=seconds_left(deadline), is_part_of_call=True
        ):
            return [await _run_one(core, index, *one, deadline) for index, one in enumerate(split)]

    async def run() -> list[StatementResult]:
        return await again_after_failover(core, run_each, seconds_left(deadline))

    return await core.exclusively(run, seconds_left(deadline))


def _request(split: list[tuple[str, tuple[Any, ...]]], *, strict: bool) -> _native.Batch:
    """Check texts and parameters; the ProgrammingError names the wrong statement."""
    try:
        return _native.Batch(split, strict)
    except exceptions.Error as error:
        if error.index is not None:
            _locate(error, error.index, split[error.index][0])
        raise


async def _run_one(
    core: Executor, index: int, sql: str, args: tuple[Any, ...], deadline: float | None
) -> StatementResult:
    shapes = core.projections
    try:
        result = await core.perform(shapes.result, sql, args, seconds_left(deadline))
        rowid = result.lastrowid
        # A reply with rows lacks the row id.
        if rowid is None and result.rows and _native.statement_verb(sql) in {"insert", "replace"}:
            rowid = await core.perform(shapes.cell(0), LAST_ROWID, (), seconds_left(deadline))
    except exceptions.Error as error:
        _locate(error, index, sql)
        raise
    return StatementResult(result.rows, result.rowcount, rowid)


def _split(statement: Any) -> tuple[str, tuple[Any, ...]]:
    """Return the text and the arguments of a native call."""
    if isinstance(statement, str):
        return statement, ()
    parts = list(cast("Sequence[Any]", statement)) if isinstance(statement, (tuple, list)) else []
    match parts:
        case [str(sql)]:
            return sql, ()
        case [str(sql), params]:
            return sql, one_set(params)
        case _:
            text = "a statement of a batch is (sql, parameters), or only its text"
            raise exceptions.ProgrammingError(text, outcome="not_sent")


def _locate(error: exceptions.Error, index: int, sql: str) -> None:
    error.index = index
    error.message += f" (statement {index} of the batch: {shortened(sql)})"
