"""The three clients on PostgreSQL. One thread drives them through libpq."""

from __future__ import annotations

import select

from psycopg import pq

from .plans import CLIENTS
from .play import DEADLOCK, LOCKED, VIOLATION

SETTINGS = """
    SET deadlock_timeout = '1h';  -- `step` chooses the victim
    SET enable_seqscan = off;  -- an index gives SQLite's order of rows
    SET enable_bitmapscan = off;
    SET synchronous_commit = off;
    SET log_min_messages = fatal
"""
RESETS_PER_SCHEMA = 200
"""Deleted rows would slow the runs down."""
TYPES = {20: int, 23: int, 25: bytes.decode, 701: float}


class OnPostgreSQL:
    """One database with a workload's schema."""

    def __init__(self, server, workload):
        self._workload = workload
        database = server.create_database()["NAME"]
        self._connections = [server.connect(database) for _ in range(1 + len(CLIENTS))]
        for connection in self._connections:
            connection.execute(SETTINGS)

        self._admin, *conns = (it.pgconn for it in self._connections)
        self._conns = dict(zip(CLIENTS, conns, strict=True))
        self._running = {}
        self._resets = 0

    def close(self):
        for connection in self._connections:
            connection.close()

    def reset(self):
        for client in list(self._running):
            self._cancel(client)
        for conn in self._conns.values():
            if conn.transaction_status != pq.TransactionStatus.IDLE:
                conn.exec_(b"ROLLBACK")

        if self._resets % RESETS_PER_SCHEMA == 0:
            texts = ["DROP SCHEMA public CASCADE", "CREATE SCHEMA public"]
            texts += [sql.postgresql for sql in self._workload.schema]
        else:
            texts = ["SET LOCAL session_replication_role = replica"]  # without triggers
            texts += [f"DELETE FROM {table}" for table in self._workload.tables]
            texts += [sql.postgresql for sql in self._workload.inserts]
        self._query(";".join(texts))
        self._resets += 1

    def step(self, client, sql, expected=None):
        """Send a statement. Once all others wait, return the results of those that have ended.

        On a node, an error undoes only its statement. So one that should fail gets a savepoint.
        """
        conn = self._conns[client]
        is_open = conn.transaction_status != pq.TransactionStatus.IDLE
        has_savepoint = is_open and not sql.ends_transaction and expected in (VIOLATION, LOCKED)
        text = f"SAVEPOINT s; {sql.postgresql}; RELEASE s" if has_savepoint else sql.postgresql
        conn.send_query(text.encode())
        self._running[client] = (sql, has_savepoint, [])

        results = {}
        while self._running:
            select.select([self._conns[it].socket for it in self._running], [], [], 0.003)
            if ended := [it for it in self._running if self._has_ended(it)]:
                results |= {it: self._take_result(it) for it in ended}
                continue

            blockers = self._blockers()
            if not all(blockers.values()) or self._blockers() != blockers:
                continue

            # As on a node, the victim is the statement that has closed the circle.
            circle = [it for it in self._running if waits_for_itself(it, blockers)]
            if not circle:
                break
            victim = circle[-1]
            self._cancel(victim)
            self._conns[victim].exec_(b"ROLLBACK")
            results[victim] = DEADLOCK
        return results

    def finish(self):
        """Return the rows of the tables."""
        return {
            table: self._workload.comparable(table, self._query(f"SELECT * FROM {table}"))
            for table in self._workload.tables
        }

    def _query(self, text):
        result = self._admin.exec_(text.encode())
        assert not result.error_message, result.error_message
        return rows_of(result)

    def _blockers(self):
        clients = {conn.backend_pid: client for client, conn in self._conns.items()}
        blockers = {}
        for client in self._running:
            pids = self._query(
                f"SELECT unnest(pg_blocking_pids({self._conns[client].backend_pid}))"
            )
            blockers[client] = {clients[pid] for (pid,) in pids if pid in clients}
        return blockers

    def _has_ended(self, client):
        conn = self._conns[client]
        _, _, results = self._running[client]
        conn.consume_input()
        while not conn.is_busy():
            result = conn.get_result()
            if result is None:
                return True
            results.append(result)
        return False

    def _take_result(self, client):
        sql, has_savepoint, results = self._running.pop(client)
        if state := results[-1].error_field(pq.DiagnosticField.SQLSTATE):
            if has_savepoint:
                self._conns[client].exec_(b"ROLLBACK TO s; RELEASE s")
            if state.startswith(b"23"):
                return VIOLATION
            return LOCKED if state == b"55P03" else results[-1].error_message.decode()

        result = results[-2 if has_savepoint else -1]
        if result.nfields:
            return rows_of(result)
        return result.command_tuples if sql.counts_rows else None

    def _cancel(self, client):
        conn = self._conns[client]
        self._query(f"SELECT pg_cancel_backend({conn.backend_pid})::text")
        while not self._has_ended(client):
            select.select([conn.socket], [], [], 1)
        del self._running[client]


def waits_for_itself(client, blockers):
    reached = set(blockers[client])
    for _ in CLIENTS:
        reached = reached.union(*(blockers.get(it, ()) for it in reached))
    return client in reached


def rows_of(result):
    def value(row, column):
        text = result.get_value(row, column)
        return None if text is None else TYPES[result.ftype(column)](text)

    columns = range(result.nfields)
    return [tuple(value(row, column) for column in columns) for row in range(result.ntuples)]
