# pyright: basic
"""The steps of a copy.

It reads one snapshot of the source, and writes one transaction of the target, which commits after
the comparison. So wherever a run fails or is killed, the target has all rows or is as before.
"""

from __future__ import annotations

from collections.abc import Callable
from time import monotonic
from typing import Final

from django.core.management.base import CommandError
from django.db import Error

from dqlite.django._copy.comparison import Checksum, checksum_of, difference
from dqlite.django._copy.databases import Database, PostgreSQL, SQLite, new_connection, opened
from dqlite.django._copy.plan import Pairs, check_migrations, make_plan, refuse_one_database
from dqlite.django._copy.table import Table
from dqlite.django._copy.unfit_numbers import refuse_unfit_numbers
from dqlite.django._copy.users_rows import refuse_other_rows, refuse_references
from dqlite.django._migrations import made_rows

Say = Callable[[str], object]

_PROGRESS_PAUSE_S: Final = 5.0


def copy(source_alias: str, target_alias: str, say: Say, warn: Say) -> None:
    """Copy all rows. `say` gets the progress, and `warn` what is left out."""
    with (
        opened(new_connection(source_alias)) as source,
        opened(new_connection(target_alias)) as target,
    ):
        try:
            refuse_one_database(source_alias, target_alias)
            check_migrations(source_alias, target_alias)
            plan = make_plan(source, target)
            summary = _fill(source, target, plan.tables, say)
            made_rows.forget(target.connection)
        except (CommandError, Error) as error:
            text = (
                f"cannot copy {source_alias!r} to {target_alias!r}: {str(error).strip()}\n"
                "Nothing was copied, and you can run the command again."
            )
            raise CommandError(text) from error

        try:
            target.execute("COMMIT")
        except Error as error:
            text = (
                f"the commit of the copy in {target_alias!r} has failed: {error}\nIt has all rows "
                "or none. Run the command again, which finds out and copies them if needed."
            )
            raise CommandError(text) from error

    for line in plan.omitted:
        warn(f"Not copied: {line}.")
    say(summary)


def _fill(source: Database, target: Database, pairs: Pairs, say: Say) -> str:
    """Do all but the commit, and return a summary."""
    say(f"Checking {source.alias!r} and {target.alias!r}...")
    if _is_copied(source, target, pairs):
        _continue_sequences(pairs)
        return f"{target.alias!r} already has the same rows as {source.alias!r}."

    # The first check comes before the lock, which with swapped aliases would stop a live site.
    refuse_other_rows(source, target, pairs)
    source.begin_snapshot([old.name for old, _ in pairs])
    if isinstance(source, PostgreSQL) and isinstance(target, SQLite):
        refuse_unfit_numbers([old for old, _ in pairs])

    # The second one sees what others have written meanwhile.
    names = [new.name for _, new in pairs]
    target.begin_writing(names)
    refuse_other_rows(source, target, pairs)
    refuse_references(target, names)

    counts = [old.count() for old, _ in pairs]
    with target.without_triggers(names):
        # The source has these rows too, often with other ids, to which its other rows refer.
        for _, new in reversed(pairs):
            target.execute(f"DELETE FROM {new.quoted_name}")

        progress = _Progress("Copied", sum(counts), say)
        checksums = [_copy_rows(old, new, progress) for old, new in pairs]
        _continue_sequences(pairs)

        say("Checking the foreign keys...")
        target.connection.check_constraints(names)

    say("Comparing both sides...")
    progress = _Progress("Compared", sum(counts), say)
    for (old, new), expected in zip(pairs, checksums, strict=True):
        _compare(old, expected, new, progress)

    return (
        f"Copied {sum(counts):,} rows of {len(pairs)} tables. {target.alias!r} has the rows that "
        f"{source.alias!r} had when the copy began."
    )


class _Progress:
    """Counts rows, and reports them every few seconds."""

    def __init__(self, verb: str, total: int, say: Say) -> None:
        self._verb, self._total, self._say = verb, total, say
        self._done, self._due = 0, 0.0

    def add(self, table: Table, rows: int) -> None:
        self._done += rows
        if monotonic() >= self._due or self._done == self._total:
            self._say(f"{self._verb} {self._done:,} of {self._total:,} rows, now in {table.name}")
            self._due = monotonic() + _PROGRESS_PAUSE_S


def _is_copied(source: Database, target: Database, pairs: Pairs) -> bool:
    """Return whether both have the same rows, as after a run that was killed during its commit.

    If so, their transactions stay open.
    """
    if any(old.count() != new.count() for old, new in pairs):
        return False

    target.begin_writing([new.name for _, new in pairs])
    source.begin_snapshot([old.name for old, _ in pairs])
    if all(checksum_of(old).sums == checksum_of(new).sums for old, new in pairs):
        return True

    source.execute("ROLLBACK")
    target.execute("ROLLBACK")
    return False


def _copy_rows(old: Table, new: Table, progress: _Progress) -> Checksum:
    """Copy a table, and return the checksum of the source's rows."""
    checksum = Checksum()
    for rows in old.chunks():
        checksum.add(old, rows)
        new.insert(rows)
        progress.add(old, len(rows))
    return checksum


def _continue_sequences(pairs: Pairs) -> None:
    for old, new in pairs:
        new.continue_sequence(old)


def _compare(old: Table, expected: Checksum, new: Table, progress: _Progress) -> None:
    """Read the target's rows back. A database may change a value without an error."""
    found = Checksum()
    for rows in new.chunks():
        found.add(new, rows)
        progress.add(new, len(rows))

    if found.sums == expected.sums:
        return

    try:
        cause = difference(old, expected, new, found)
    except Error as error:  # the source ends a snapshot that has been idle for minutes
        cause = f"a row of {new.name} has other values, and the search for it has failed: {error}"
    text = (
        f"the comparison has failed: {cause}. Look in the source for a value that does not fit its "
        "field"
    )
    raise CommandError(text)
