"""An ``executemany`` that keeps the parameter sets before a failed one, as ``sqlite3`` does.

A program may insert the newest rows first, catch the error of the first known row, and commit.

The driver sends sets ahead of their answers, so a failure undoes all of them with a savepoint. The
sets before the failed one then run again.
"""

from __future__ import annotations

import sys
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from itertools import islice
from typing import Any, Final, TypeAlias, cast

from dqlite import exceptions
from dqlite._core.cursor import BatchResult
from dqlite._core.executor import Executor
from dqlite._core.transaction_control import TransactionControl
from dqlite._sql.parameters import is_repeatable

MAX_RECORDED_BYTES: Final = 16 << 20
"""The sets of an iterator are recorded for a second run. At this size, a new savepoint begins."""

_ERRORS_OF_A_SET: Final = (
    exceptions.IntegrityError,
    exceptions.DataError,
    exceptions.ProgrammingError,
)
_SINGLE_VALUES: Final = (str, bytes, bytearray, memoryview)

Run: TypeAlias = Callable[[Iterable[Any]], Awaitable[BatchResult]]
"""Runs the statement with these sets; all take effect or none."""


async def run_until_error(
    core: Executor, control: TransactionControl, sql: str, sets: Iterable[Any], run: Run
) -> BatchResult:
    """Run `sql` with each set. In a transaction, an error keeps the sets before its own."""
    # Without a transaction, a failover between two commits would leave a part of the sets behind
    # an error that says that nothing has happened.
    if not core.in_transaction and control.implicit_begin(sql, in_transaction=False) is None:
        return await run(sets)
    if is_repeatable(sets):
        return await _run_part(core, control, run, sets, again=sets)

    recorder, total, first = _Recorder(sets), BatchResult(), 0
    while not recorder.has_ended:
        recorded: list[Any] = []
        try:
            part = await _run_part(core, control, run, recorder.part(recorded), again=recorded)
        except exceptions.Error as error:
            if error.index is not None:
                error.index += first
            raise
        total.add(part)
        first += len(recorded)

    if recorder.error is not None:
        raise recorder.error
    return total


async def _run_part(
    core: Executor,
    control: TransactionControl,
    run: Run,
    sets: Iterable[Any],
    *,
    again: Iterable[Any],
) -> BatchResult:
    """Run `sets`. After an error, read those before the failed one from `again`."""
    begins = not core.in_transaction
    try:
        return await run(sets)
    except Exception as error:
        # `INSERT OR ROLLBACK` ends the transaction, and then the earlier sets must not return.
        is_open = core.in_transaction and not core.broken
        is_withdrawn = begins and control.withdraws_begin(error)
        count = _sets_before(error)
        if count > 0 and (is_open or is_withdrawn):
            # This may fail earlier: a value that cannot be bound is noticed before any answer.
            earlier = list(islice(again, count))
            await _run_part(core, control, run, earlier, again=earlier)
        raise


def _sets_before(error: Exception) -> int:
    """Return the number of sets before the failed one; 0 if no set is to blame, as in a timeout."""
    if isinstance(error, exceptions.Error):
        is_of_set = isinstance(error, _ERRORS_OF_A_SET) or error.sqlite_errorname == "SQLITE_ERROR"
        if not is_of_set:
            return 0

    # The exception of an adapter has got this attribute, too.
    index = getattr(error, "index", None)
    return index if isinstance(index, int) else 0


class _Recorder:
    """Reads an iterator in parts, and copies each set: a generator may fill one list again."""

    def __init__(self, sets: Iterable[Any]) -> None:
        self._sets = iter(sets)
        self.has_ended = False
        self.error: Exception | None = None
        """What the iterator has raised. Inside a call, that would undo the earlier sets."""

    def part(self, recorded: list[Any]) -> Iterator[Any]:
        """Yield the next sets, and append them to `recorded`."""
        size = 0
        while size < MAX_RECORDED_BYTES:
            try:
                copied, values_size = _copy(next(self._sets))
            except StopIteration:
                self.has_ended = True
                return
            except Exception as error:  # noqa: BLE001 - `run_until_error` raises it
                self.has_ended, self.error = True, error
                return

            recorded.append(copied)
            size += sys.getsizeof(copied) + values_size
            yield copied


def _copy(params: Any) -> tuple[Any, int]:
    """Return a copy of a set, and the size of its values in bytes."""
    if isinstance(params, Sequence) and not isinstance(params, _SINGLE_VALUES):
        values = tuple(map(_immutable, cast("Iterable[Any]", params)))
        return values, sum(map(sys.getsizeof, values))
    if isinstance(params, Mapping):
        items = cast("Mapping[str, Any]", params).items()
        named = {name: _immutable(value) for name, value in items}
        return named, sum(map(sys.getsizeof, named.values()))
    return cast("Any", params), 0  # the driver refuses it


def _immutable(value: Any) -> Any:
    return bytes(value) if type(value) in {bytearray, memoryview} else value
