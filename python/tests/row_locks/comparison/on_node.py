"""The three clients on a node, and the checks of its database after a run."""

from __future__ import annotations

import time
from collections import Counter
from concurrent import futures

import dqlite

from .locking_sql import with_lock_functions
from .plans import CLIENTS
from .play import DEADLOCK, LOCKED, VIOLATION

BEGIN = "BEGIN IMMEDIATE TRANSACTION dqlite_rows"
HOUR = 3600
STEP_TIMEOUT_S = 60
PAUSE_S = 0.05
"""Saves looks at the sessions, which cost more than statements. No verdict depends on it."""


class OnNode:
    """One database with a workload's schema. Its sessions last for many runs."""

    def __init__(self, node, database, workload, *, has_feed):
        self._node, self._database, self._workload = node, database, workload
        self._client = dqlite.Client(node.address, timeout=STEP_TIMEOUT_S)
        self._threads = futures.ThreadPoolExecutor(len(CLIENTS))
        self._running = {}

        self._admin = self._connect("admin")
        self._conns = {client: self._connect(client) for client in CLIENTS}
        self._admin.executescript(";".join(sql.sqlite for sql in workload.schema))

        key = "SELECT name FROM pragma_table_info(?) WHERE pk ORDER BY pk"
        self._primary_keys = {
            table: [name for (name,) in self._admin.execute(key, [table])]
            for table in workload.tables
        }

        # The columns of the feed, for each tracked table. It leaves virtual columns out.
        self._tracked = {}
        stored = "SELECT group_concat(name) FROM pragma_table_xinfo(?) WHERE hidden != 2"
        for table in workload.tables:
            if has_feed and table not in workload.virtual_tables:
                self._admin.track_changes(table)
                self._tracked[table] = self._admin.fetchval(stored, table)
        self._first_rows = self._cursor = None

    def close(self):
        for conn in self._conns.values():
            conn.interrupt()
        self._threads.shutdown()
        for it in *self._conns.values(), self._admin, self._client:
            it.close()

    def reset(self):
        texts = ["BEGIN IMMEDIATE", "PRAGMA defer_foreign_keys = ON"]
        if self._workload.takes_whole_lock:
            texts.append("DROP INDEX IF EXISTS more")
        texts += [f"DELETE FROM {table}" for table in self._workload.tables]
        texts += [sql.sqlite for sql in self._workload.inserts]
        for text in *texts, "COMMIT":
            self._admin.execute(text)

        if self._tracked:
            self._first_rows = self._tracked_rows()
            self._cursor = self._admin.change_cursor()

    def step(self, client, sql):
        """Send a statement. Once all others wait, return the results of those that have ended."""
        self._running[client] = self._threads.submit(self._execute, self._conns[client], sql)
        results = {}
        deadline = time.monotonic() + STEP_TIMEOUT_S

        futures.wait([self._running[client]], PAUSE_S)
        while True:
            for it in [it for it, future in self._running.items() if future.done()]:
                results[it] = self._running.pop(it).result()
            if not self._running or self._all_wait():
                return results

            assert time.monotonic() < deadline, (
                f"after {client} {sql.sqlite}, one neither ends nor waits: {self._sessions()}"
            )
            futures.wait(self._running.values(), PAUSE_S, futures.FIRST_COMPLETED)

    def finish(self):
        """Check the database, and return the rows of its tables."""
        if self._workload.virtual_tables:
            # SQLite's check of an FTS5 table can fail on a connection that has used the table
            # before another connection has written it.
            with self._connect("check") as conn:
                check_file(conn)
        else:
            check_file(self._admin)

        if self._tracked:
            self._check_feed()

        tables = self._workload.tables
        return {table: self._workload.comparable(table, self._rows(table)) for table in tables}

    def _connect(self, name):
        options = {"busy_timeout": HOUR, "timeout": None, "row_factory": None}
        return self._node.connect(self._database, name=name, **options)

    def _rows(self, table, columns="*"):
        return self._admin.execute(f"SELECT {columns} FROM {table}").fetchall()

    def _tracked_rows(self):
        return {table: Counter(self._rows(table, names)) for table, names in self._tracked.items()}

    def _execute(self, conn, sql):
        text = BEGIN if sql.sqlite == "BEGIN" else sql.sqlite
        try:
            cursor = conn.execute(with_lock_functions(text, self._primary_keys))
            if cursor.description:
                return cursor.fetchall()
        except dqlite.Error as error:
            result = result_of(error)
            # PostgreSQL ends a transaction whose commit fails, and so does Django.
            if result == DEADLOCK or text == "COMMIT":
                conn.rollback()
            return result
        return cursor.rowcount if sql.counts_rows else None

    def _all_wait(self):
        """The list of sessions is not one snapshot, so two lists must agree."""
        waits = self._waits()
        if not all(leads_to_idle_client(it, waits, self._running) for it in self._running):
            return False
        return self._waits() == waits

    def _sessions(self):
        sessions = self._client.sessions(address=self._node.address)
        return [it for it in sessions if it.database == self._database]

    def _waits(self):
        own = self._sessions()
        names = {it.id: it.application for it in own}
        return {it.application: names.get(it.waits_for) for it in own}

    def _check_feed(self):
        """A reader of the change feed must end with the rows of the tables."""
        copy = self._first_rows
        for transaction in self._admin.changes(after=self._cursor):
            assert not transaction.altered
            for change in transaction.changes:
                rows = copy[change.table]
                if change.old:
                    old = tuple(change.old.values())
                    assert rows[old] > 0, f"the feed changes a row that is missing: {change}"
                    rows[old] -= 1
                if change.new:
                    rows[tuple(change.new.values())] += 1

        for table, expected in self._tracked_rows().items():
            rows = copy[table]
            assert +rows == expected, f"the feed gives {+rows}, but {table} has {expected}"


def leads_to_idle_client(client, waits, running):
    """A wait lasts only if its chain ends at a client that sends nothing. A circle must end."""
    for _ in CLIENTS:
        client = waits.get(client)
        if client not in running:
            return client is not None
    return False


def result_of(error):
    if isinstance(error, dqlite.IntegrityError):
        return VIOLATION
    if error.code == dqlite.codes.SQLITE_BUSY_SNAPSHOT and "deadlock" in str(error):
        return DEADLOCK
    assert error.code == dqlite.codes.SQLITE_LOCKED, f"a statement has failed with {error!r}"
    return LOCKED


def check_file(conn):
    problems = conn.execute("PRAGMA integrity_check").fetchall()
    assert problems == [("ok",)], f"the file is damaged: {problems}"
    orphans = conn.execute("PRAGMA foreign_key_check").fetchall()
    assert not orphans, f"there are orphans: {orphans}"
