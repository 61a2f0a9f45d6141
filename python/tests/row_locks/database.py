"""A database whose sessions hold rows and wait for them."""

from __future__ import annotations

import contextlib
import itertools
import socket
from concurrent.futures import ThreadPoolExecutor

import dqlite
from dqlite import wire

BEGIN = "BEGIN IMMEDIATE TRANSACTION dqlite_rows"
HOUR = 3600
SCHEMA = """
    CREATE TABLE t (id INTEGER PRIMARY KEY, v);
    INSERT INTO t VALUES (1, 10), (2, 20), (3, 30);
    CREATE TABLE log (id INTEGER PRIMARY KEY, v)
"""


def add(row, amount=1):
    return f"UPDATE t SET v = v + {amount} WHERE id = {row}"


def numbers(first, last):
    """Return a subquery with the column `i`."""
    rest = f"SELECT i + 1 FROM n WHERE i < {last}"
    return f"(WITH RECURSIVE n(i) AS (SELECT {first} UNION ALL {rest}) SELECT i FROM n)"


class Database:
    """Has the tables of `SCHEMA`.

    Its connections wait for a lock until their call fails. So a call that returns has not waited
    for a transaction that is still open.
    """

    def __init__(self, addresses, name, until):
        self.name = name
        self.client = dqlite.Client(addresses, timeout=60)
        self._until = until
        self._threads = ThreadPoolExecutor(16)
        self._conns = []
        self._numbers = itertools.count()

        self.conn = self.connect()
        """For statements outside a transaction."""
        self.conn.executescript(SCHEMA)

    def close(self):
        for conn in self._conns:
            conn.interrupt()
        for conn in self._conns:
            conn.close()
        self._threads.shutdown()
        self.client.close()

    def connect(self, busy_timeout=HOUR):
        name = f"client{next(self._numbers)}"
        conn = self.client.connect(
            self.name, name=name, busy_timeout=busy_timeout, row_factory=None
        )
        self._conns.append(conn)
        return conn

    def begin(self, *statements, busy_timeout=HOUR):
        """Return a new connection, whose transaction with row locks has run these statements."""
        conn = self.connect(busy_timeout)
        for sql in BEGIN, *statements:
            conn.execute(sql)
        return conn

    def start(self, function, *args):
        """Call a function in another thread, and return its future."""
        return self._threads.submit(function, *args)

    def start_waiting(self, function, *args, behind):
        """The same, but return when one more session waits for the connection `behind`."""
        holder = self.session_of(behind).id

        def waiters():
            return {it.id for it in self.sessions() if it.waits_for == holder}

        earlier = waiters()
        future = self.start(function, *args)
        self._until(lambda: future.done() or waiters() - earlier)
        assert not future.done(), f"it has not waited, and gave {future.result()}"
        return future

    def sessions(self):
        return [it for it in self.client.sessions() if it.database == self.name]

    def session_of(self, conn):
        """A queue or a lease opens further sessions with the same name, so take the oldest."""
        return max((it for it in self.sessions() if it.application == conn.name), key=age_of)

    def end_session(self, conn, *, kill):
        """Do what `dqlite kill` or `dqlite cancel` does."""
        session = self.session_of(conn)
        host, _, port = session.node.rpartition(":")
        with socket.create_connection((host, int(port)), 30) as operator:
            operator.sendall(wire.encode("HANDSHAKE", version=1))
            operator.sendall(wire.encode("END_SESSION", id=session.id, kill=int(kill)))
            assert operator.recv(4096)

    def values(self, table="t", conn=None):
        """Return the column `v`, in the order of the ids."""
        return [v for (v,) in (conn or self.conn).execute(f"SELECT v FROM {table} ORDER BY id")]

    def force_replay(self):
        """Commit a change, so that the pages of each open transaction are stale."""
        self.conn.execute("UPDATE t SET v = -v WHERE id = 3")
        self.conn.execute("UPDATE t SET v = -v WHERE id = 3")

    def is_wholly_locked(self):
        """Return whether a new transaction must wait before it writes a new row."""
        with contextlib.closing(self.connect(busy_timeout=0)) as conn:
            conn.execute(BEGIN)
            try:
                conn.execute("INSERT INTO t VALUES (-1, 0)")
            except dqlite.BusyError:
                return True
            finally:
                conn.rollback()
        return False


def age_of(session):
    return session.age
