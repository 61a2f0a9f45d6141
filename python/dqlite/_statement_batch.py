"""`execute_batch`: a whole transaction in one call.

Our nodes get all statements as one request, and commit them together with the writes of other
clients. The answer is empty if they have changed nothing, because a statement failed or needs the
client's own connection. Then, and with other servers, the client runs the transaction itself.
"""

from __future__ import annotations

from collections.abc import Generator, Iterable, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeAlias, cast

from dqlite import _native, exceptions
from dqlite._sql.parameters import Params, one_set
from dqlite._sql.scripts import SHOWN_CHARS
from dqlite._sql.text import encodable

if TYPE_CHECKING:
    from dqlite._connect_options import Types
    from dqlite._core.session_state import Projections
    from dqlite.connection import Connection
    from dqlite.transaction import Mode

Statement: TypeAlias = str | tuple[str, Params]
"""A statement of a batch: its text, or its text and its parameters."""

REPLY: Final = _native.Projection("all", "tuple", "raw")
"""The shape of the answer to a batch."""

LAST_ROWID: Final = "SELECT last_insert_rowid()"

_CONTROL: Final = frozenset({"begin", "commit", "rollback", "savepoint", "release", "rollback to"})


class StatementResult(NamedTuple):
    """The result of one statement of `execute_batch`."""

    rows: list[_native.Record]
    """The rows of a query or a RETURNING clause."""
    rowcount: int
    """The number of inserted, changed or deleted rows; -1 for a query."""
    lastrowid: int | None
    """The row id of the last row that an INSERT or REPLACE has inserted, else None."""


class Batch:
    """The checked statements of one call."""

    def __init__(self, statements: Iterable[Statement], types: Types) -> None:
        """Check texts and parameters; the ProgrammingError names the wrong statement."""
        self.statements = [_split(statement) for statement in statements]
        kinds: list[str] = []
        for index, (sql, _) in enumerate(self.statements):
            with placed(index, sql), encodable():
                if _native.statement_verb(sql) in _CONTROL:
                    text = "a batch is a transaction of its own, so it cannot begin or end one"
                    raise exceptions.ProgrammingError(text, outcome="not_sent")
                kinds.append(_native.statement_kind(sql))
        try:
            self.request = _native.Batch(self.statements, types == "strict")
        except exceptions.Error as error:
            if error.index is not None:
                _locate(error, error.index, self.statements[error.index][0])
            raise
        self.writes = "write" in kinds or "other" in kinds
        chosen = kinds.index("write") if "write" in kinds else 0
        self.sql = self.statements[chosen][0] if kinds else ""
        """The statement that stands for all: the outcome is that of a single write."""

    @property
    def mode(self) -> Mode:
        """How the transaction begins."""
        return "immediate" if self.writes else "deferred"

    def results(self, projections: Projections, reply: list[Any]) -> list[StatementResult]:
        """Return the results that a server has sent."""
        return [StatementResult(*one) for one in self.request.results(projections.all, reply)]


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


@contextmanager
def placed(index: int, sql: str) -> Generator[None]:
    """Add the position and the text of the statement to an error."""
    try:
        yield
    except exceptions.Error as error:
        _locate(error, index, sql)
        raise


def _locate(error: exceptions.Error, index: int, sql: str) -> None:
    error.index = index
    start = " ".join(sql.split())
    shown = f"{start[:SHOWN_CHARS]}{'...' if start[SHOWN_CHARS:] else ''}"
    error.message += f" (statement {index} of the batch: {shown})"


def needs_rowid(sql: str, result: _native.Result) -> bool:
    """Return whether the server must be asked for the row id: a reply with rows lacks it."""
    inserts = _native.statement_verb(sql) in {"insert", "replace"}
    return inserts and result.columns is not None and result.lastrowid is None and bool(result.rows)


def run_in_block(
    connection: Connection, batch: Batch, shapes: Projections
) -> list[StatementResult]:
    """Run the statements one after the other, in a transaction or a savepoint."""
    with connection.transaction(batch.mode):
        return [
            _run_one(connection, shapes, index, sql, args)
            for index, (sql, args) in enumerate(batch.statements)
        ]


def _run_one(
    connection: Connection, shapes: Projections, index: int, sql: str, args: tuple[Any, ...]
) -> StatementResult:
    with placed(index, sql):
        result = connection.perform(shapes.result, sql, args, begins=False)
        rowid = result.lastrowid
        if needs_rowid(sql, result):
            rowid = connection.perform(shapes.cell(0), LAST_ROWID, (), begins=False)
        return StatementResult(result.rows, result.rowcount, rowid)
