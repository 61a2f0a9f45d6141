"""With a replay before each statement, a transaction still gives SQLite's results.

An immediate transaction on another database gives them. `sqlite3` may have another version of
SQLite, and the versions differ in corners, such as `UPDATE OR REPLACE` of a row's own parent.

`make test-replays` runs more seeds.
"""

from __future__ import annotations

import os
import random
from collections import Counter

import pytest

import dqlite

from .database import BEGIN
from .random_sql import TABLES, RandomSql

RUNS = int(os.environ.get("DQLITE_REPLAY_RUNS") or 3)
FIRST_SEED = int(os.environ.get("DQLITE_ROW_LOCK_SEED") or 0)
TRANSACTIONS = 6
MAX_STATEMENTS = 12

# Hidden rowids can differ: SQLite uses that of a deleted row again, while row locks still reserve
# it. `test_replays.py` checks `last_insert_rowid()`.
COUNTERS = "SELECT changes(), total_changes()"
# Without ORDER BY, the order of the rows also shows their hidden rowids.
CONTENTS = [f"SELECT * FROM {table}" for table in [*TABLES, "audit"]]
# An insert of no rows makes a sequence of 0, which a replay leaves out.
CONTENTS.append("SELECT * FROM sqlite_sequence WHERE seq > 0 ORDER BY name")


class Pair:
    """Sends each statement to both databases, and compares the results."""

    def __init__(self, conn, rival, plain, counts):
        self._conn, self._rival, self._plain, self._counts = conn, rival, plain, counts
        self.script = []

    def run(self, sql, with_row_locks=None):
        """Return whether the statement has succeeded."""
        self.script.append(sql)
        expected = result_of(self._plain, sql)
        assert result_of(self._conn, with_row_locks or sql) == expected, sql
        return not expected.startswith("error")

    def run_after_rival(self, sql):
        self._counts["after a commit" if self._rival_commits() else "under the whole lock"] += 1
        if not sql.startswith(("INSERT", "UPDATE", "DELETE")):
            return self.run(sql)

        # Row locks undo a failed statement whole. SQLite can keep its first rows, as when
        # `OR REPLACE` meets a value of the wrong type.
        self._plain.execute("SAVEPOINT statement")
        has_succeeded = self.run(sql)
        if not has_succeeded and self._rival_commits():
            self._plain.execute("ROLLBACK TO statement")
        self._plain.execute("RELEASE statement")

        self._counts["writes" if has_succeeded else "failed writes"] += 1
        return has_succeeded

    def _rival_commits(self):
        """The commit moves the tip, and takes pages that the transaction has used."""
        try:
            self._rival.execute("INSERT INTO rival VALUES (zeroblob(3000))")
        except dqlite.BusyError:
            return False
        return True


def result_of(conn, sql):
    """Return a text, which tells 1 from 1.0."""
    try:
        return repr(conn.execute(sql).fetchall())
    except dqlite.Error as error:
        return f"error {error.code}: {error}"


def play(pair, dice):
    texts = RandomSql(dice)
    for sql in "CREATE TABLE rival (filler)", *texts.schema():
        pair.run(sql)

    for _ in range(TRANSACTIONS):
        pair.run("BEGIN IMMEDIATE", with_row_locks=BEGIN)
        for _ in range(dice.randint(1, MAX_STATEMENTS)):
            pair.run_after_rival(texts.statement())
            # A query replays on private pages, and a write on those of the tip.
            if dice.random() < 0.3:
                pair.run_after_rival(dice.choice([COUNTERS, *CONTENTS]))

        if not pair.run_after_rival("COMMIT"):
            pair.run("ROLLBACK")
        for sql in COUNTERS, *CONTENTS:
            pair.run(sql)

    pair.run("PRAGMA integrity_check")
    pair.run("PRAGMA foreign_key_check")


@pytest.mark.timeout(max(180, 5 * RUNS))
def test_random_transactions_give_the_results_of_sqlite(server):
    counts = Counter()
    for seed in range(FIRST_SEED, FIRST_SEED + RUNS):
        with (
            server.connect(f"seed{seed}", row_factory=None) as conn,
            server.connect(f"seed{seed}", busy_timeout=0) as rival,
            server.connect(f"plain{seed}", row_factory=None) as plain,
        ):
            pair = Pair(conn, rival, plain, counts)
            try:
                play(pair, random.Random(seed))
            except AssertionError as error:
                pytest.fail(";\n".join([f"seed {seed}: {error}", *pair.script]))

    totals = server.status()["totals"]
    print(f"statements: {dict(counts)}; replayed rows: {totals['replayed_rows']}")
    assert totals["failed_replays"] == 0

    # Under the whole lock, nothing is replayed.
    assert totals["replayed_rows"] > 0
    assert counts["after a commit"] > counts["under the whole lock"]
