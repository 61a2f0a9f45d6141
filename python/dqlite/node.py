# ruff: noqa: SLF001
# pyright: reportPrivateUsage=false
"""`Node`: a dqlite node that runs as a supervised child process."""

from __future__ import annotations

import atexit
import json
import os
import threading
import time
import warnings
import weakref
from collections.abc import Callable, Generator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from types import TracebackType
from typing import TYPE_CHECKING, Any, ClassVar, Final, Literal

from dqlite import _native, exceptions
from dqlite._core import platform
from dqlite._core.finalizer import skipped_at_exit
from dqlite._core.transaction import Mode, begin
from dqlite._node import uvicorn_exit
from dqlite._node.event_thread import EventThread, LogThread, end_all_threads, end_threads
from dqlite._node.options import NodeOptions, options_json, own_tls, present
from dqlite._node.properties import NodeProperties
from dqlite._node_types import Engine, Stopped
from dqlite._sql.parameters import Params, arguments
from dqlite.connection import Connection, connect

if TYPE_CHECKING:
    from typing_extensions import Unpack

__all__ = ["Engine", "Node", "Stopped"]

EXECUTABLE: Final = platform.EXECUTABLE
"""The executable in this package."""

START_TIMEOUT_S: Final = 30.0
STOP_TIMEOUT_S: Final = 15.0
EXIT_TIMEOUT_S: Final = STOP_TIMEOUT_S
HANDOVER_TIMEOUT_S: Final = 8.0
LEAVE_TIMEOUT_S: Final = 30.0
ANSWER_TIMEOUT_S: Final = 5.0
EVENTS_TIMEOUT_S: Final = 1.0
PROMOTION_TIMEOUT_S: Final = 3.0
PROMOTION_PAUSE_S: Final = 0.02
VOTERS: Final = 3
"""The number of voters with which a cluster survives the loss of a node."""

_DICTS: Final = _native.Projection("all", "dict")
_running: Final[weakref.WeakSet[Node]] = weakref.WeakSet()


class Node(NodeProperties):
    """A dqlite node: raft, SQLite and data, in a child process that this object supervises.

    ::

        node = dqlite.Node("127.0.0.1:9001", "data/n1")
        node.start()
        node.open_db("app")
        node.exec("INSERT INTO users(name) VALUES (?)", ["ann"])
        print(node.query("SELECT * FROM users"))
        node.stop()

    For a cluster, pass the addresses of all nodes as `cluster`, in the same order on each node. The
    first node in the list bootstraps the cluster and the others join; start them in any
    order. A crashed process is restarted. The node ends when this process ends, for whatever
    reason. Threads may share a node, and processes may with ``shared=True``.

    A worker of a shared node adds its names to ``tls_revoked``, also those that it had when it
    stopped, and takes none away.
    """

    _is_embedded: ClassVar[bool] = False
    """Whether the node is started again for as long as this program runs."""

    def __init__(
        self,
        address: str,
        data_dir: str | os.PathLike[str],
        *,
        node_id: int | None = None,
        bind_address: str | None = None,
        cluster: Sequence[str] | None = None,
        busy_timeout_ms: int | None = 5000,
        network_latency_ms: int | None = 20,
        on_damage: Literal["rejoin", "fail"] | None = None,
        on_event: Callable[[dict[str, Any]], object] | None = None,
        **options: Unpack[NodeOptions],
    ) -> None:
        """Check the options; NodeConfigError lists all that are wrong. Nothing is started.

        `address` is the ``HOST:PORT`` at which others reach the node; `bind_address` is the address
        to listen on, if it differs. `busy_timeout_ms` limits the wait of writers in the queue.
        `network_latency_ms` is the expected latency between nodes; the election timeout is about 15
        times as long. A member with damaged data moves it aside and joins again; with
        ``on_damage="fail"`` it does not start.

        The log of the node goes to the logger ``dqlite.node`` of `logging`. `on_event` is called
        with each event, a dict, in a separate thread. The ``type`` is ``state leader members role
        roles_adjusted warn`` and others. Exceptions of the callback are logged::

            dqlite.Node("127.0.0.1:9001", "data/n1", on_event=lambda event: print(event["type"]))
        """
        named = {
            "node_id": node_id,
            "bind_address": bind_address,
            "cluster": None if cluster is None else list(cluster),
            "busy_timeout_ms": busy_timeout_ms,
            "network_latency_ms": network_latency_ms,
            "on_damage": on_damage,
        }
        if EXECUTABLE.exists() and "DQLITE_EXECUTABLE" not in os.environ:
            options.setdefault("executable", str(EXECUTABLE))
        given = present(named | dict(options))
        self._address = address
        self._bind_address = bind_address
        self._cluster = list(cluster or ())
        self._data_dir = Path(data_dir)
        self._start_timeout: float = options.get("start_timeout") or START_TIMEOUT_S
        self._stop_timeout: float = options.get("stop_timeout") or STOP_TIMEOUT_S
        self._handle = _native.Node(
            address, os.fspath(data_dir), options_json(given), self._is_embedded
        )
        self._tls = own_tls(given)
        self._on_event = on_event
        self._threads: list[LogThread | EventThread] = []
        self._start_lock = threading.RLock()
        self._lock = threading.RLock()
        self._databases: dict[str, Connection] = {}
        self._current: Connection | None = None
        self._begun: set[Connection] = set()  # with an open transaction that was begun by `begin`
        self._entered = False
        self._closed = False
        self._stopping = False
        self._is_in_start = False
        self._pid = os.getpid()

    def start(self, timeout: float | None = None) -> None:
        """Start the node, and return when it accepts connections.

        This waits for up to one more second until the node is ready; see `wait_ready`. `timeout` is
        in seconds (default: the option `start_timeout`, 30). Errors: NodeAlreadyRunningError;
        NodeStartError with `.stage` and the message of the node. After an error no process is
        left.
        """
        self._check_owner()
        self._check_not_closed()
        if self._entered and self.is_running:
            self._entered = False
            return

        # The lock is held during a whole start, so a second call is refused before it waits.
        self._check_stopped()
        try:
            with self._start_lock:
                self._check_stopped()
                self._start_run(self._start_timeout if timeout is None else timeout)
        finally:
            self._end_unused_threads()

        # Another thread's `close` may have found nothing to stop yet.
        if self._closed:
            self.stop()
            self._check_not_closed()
        _running.add(self)
        uvicorn_exit.call_before(_stop_all)

    def wait_ready(self, timeout: float = START_TIMEOUT_S, *, survives: int = 0) -> None:
        """Wait until the node is a member of a cluster with a leader.

        If the other nodes run, too, this also waits for a moment until three of them are voters.
        ``survives=1`` insists on that: the cluster then keeps working if any one node is lost.
        NoLeaderError, with a reason for each missing node, after `timeout` seconds; the node keeps
        running.
        """
        deadline = time.monotonic() + timeout
        self.native.wait_ready(timeout, survives)
        deadline = min(deadline, time.monotonic() + PROMOTION_TIMEOUT_S)
        while self._expects_promotion() and time.monotonic() < deadline:
            time.sleep(PROMOTION_PAUSE_S)

    def stop(self, timeout: float | None = None) -> Stopped:
        """Transfer leadership, close connections, and stop the process.

        After `timeout` seconds (default: the option `stop_timeout`, 15) the process is killed; no
        committed write is lost. Idempotent; any thread may call it. A ``shared`` node keeps running
        for its other workers. The last worker waits until that node has handed over.
        """
        self._check_owner()
        self._stopping = True
        self._close_databases()
        _running.discard(self)
        bound = self._stop_timeout if timeout is None else timeout

        # The threads are read first. Once this run has ended, another one may replace them.
        threads, was_running = self._threads, self.is_running
        stopped = Stopped(*self.native.stop(bound))
        if was_running:
            end_threads(threads, EVENTS_TIMEOUT_S)
        self._end_unused_threads()
        return stopped

    def handover(self, timeout: float = HANDOVER_TIMEOUT_S, *, roles: bool = False) -> None:
        """Make another voter the leader; nothing happens if this node is not the leader.

        With `roles`, another node also becomes voter instead of this one. NodeNotRunningError if
        the node is stopped, NodeError if no other node can take over.
        """
        self.native.handover(timeout, roles)

    def leave(self, timeout: float = LEAVE_TIMEOUT_S) -> None:
        """Remove the node from its cluster permanently, within `timeout` seconds, and stop it.

        Other nodes take over leadership and role first. The data directory cannot be started again.
        NodeError if the cluster needs this node or does not agree in time; the node then keeps
        running.
        """
        self.native.leave(timeout)
        self.stop()

    def status(self, timeout: float = ANSWER_TIMEOUT_S) -> dict[str, Any]:
        """Return the status of the node as a dict; ids are text::

            print(node.status()["node"]["state"], node.status()["disk"]["free_bytes"])

        NodeNotRunningError if the node is stopped or just restarting.
        """
        status: dict[str, Any] = json.loads(self.native.status(timeout))
        return status

    def explain(self, timeout: float = ANSWER_TIMEOUT_S) -> dict[str, Any]:
        """Return the ``last`` role decisions, and the one that applies ``now``, with the reasons.

        The errors are those of `status`.
        """
        grounds: dict[str, Any] = json.loads(self.native.explain(timeout))
        return grounds

    def reload_tls(self, timeout: float = ANSWER_TIMEOUT_S) -> None:
        """Reload the certificates now; changed files are otherwise noticed after some seconds.

        NodeError names the failed check; the old certificates then stay in use.
        """
        self.native.reload_tls(timeout)

    def set(
        self,
        *,
        log_level: str | None = None,
        trace_sql: str | None = None,
        slow_statement_ms: int | None = None,
        timeout: float = ANSWER_TIMEOUT_S,
        **options: object,
    ) -> None:
        """Change options of the running process; after a NodeError, none of them has changed::

            node.set(slow_statement_ms=250, trace_sql="off")

        It takes every option that can be changed at run time; None keeps a value. A restarted
        process has the options of the constructor again, except for `tls_revoked`.
        """
        named = {
            "log_level": log_level,
            "trace_sql": trace_sql,
            "slow_statement_ms": slow_statement_ms,
        }
        self.native.set(options_json(present(named | options)), timeout)

    def set_log_level(self, level: str, timeout: float = ANSWER_TIMEOUT_S) -> None:
        """Set the log level until the process ends: ``error warn info debug`` or ``trace``::

        node.set_log_level("debug")
        """
        self.set(log_level=level, timeout=timeout)

    def connect(self, database: str = "db.sqlite", **options: Any) -> Connection:
        """Connect to a database of the cluster, first through this node.

        The options are those of `dqlite.connect`.
        """
        if os.getpid() == self._pid:
            self._check_running()
        return connect(self, database=database, **options)

    def open_db(self, db_name: str = "db.sqlite") -> None:
        """Open a database and make it the current one; it is created if it does not exist.

        Each database has its own connection, which is used again when the database is opened again.
        """
        self._check_running()
        with self._lock:
            if db_name not in self._databases:
                self._databases[db_name] = self.connect(db_name)
            self._current = self._databases[db_name]

    def exec(self, sql: str, params: Params | Any = ()) -> tuple[int, int]:
        """Run a statement in the current database; return last insert id and rows changed."""
        with self._lock, self._unless_stopped():
            cursor = self._database().execute(sql, params)
            return cursor.lastrowid or 0, max(cursor.rowcount, 0)

    def query(self, sql: str, params: Params | Any = ()) -> list[dict[str, Any]]:
        """Run a statement in the current database; return its rows as dicts."""
        with self._lock, self._unless_stopped():
            rows: list[dict[str, Any]] = self._database()._perform(
                _DICTS, sql, arguments(params, ())
            )
            return rows

    def begin(self, mode: Mode = "immediate") -> None:
        """Begin a transaction; all threads that use this node share it."""
        with self._lock:
            database = self._database()
            database.execute(begin(mode))
            self._begun.add(database)

    def commit(self) -> None:
        """Commit the transaction."""
        with self._lock:
            database = self._database()
            database.execute("COMMIT")
            self._begun.discard(database)

    def rollback(self) -> None:
        """Roll back the transaction; succeeds also if the server did, or if the session is lost."""
        with self._lock:
            database = self._database()
            expected = database.in_transaction or database in self._begun
            self._begun.discard(database)
            try:
                database.execute("ROLLBACK")
            except exceptions.OperationalError:
                if not expected:
                    raise

    def close(self) -> None:
        """Stop the node and refuse further use. Idempotent; it does not raise errors of `stop`."""
        self._closed = True
        with suppress(exceptions.Error):
            self.stop()

    def __enter__(self) -> Node:
        """Start the node unless it is running. A call of `start` inside the block has no effect."""
        if not self.is_running:
            self.start()
        self._entered = True
        return self

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        tb: TracebackType | None,
    ) -> None:
        """Stop the node; an error of `stop` does not replace an exception of the block."""
        self._entered = False
        try:
            self.stop()
        except exceptions.Error:
            if exc is None:
                raise

    def __repr__(self) -> str:
        """Return the address and the state."""
        return f"Node(address={self._address!r}, id={self.id}, state={self.state})"

    def __reduce__(self) -> Any:
        """Raise TypeError: a process cannot be pickled."""
        text = "cannot pickle 'Node': it owns a process"
        raise TypeError(text)

    @skipped_at_exit
    def __del__(self) -> None:
        """Warn and stop the node if that was not done."""
        process = getattr(self, "_handle", None)
        if process is None or os.getpid() != getattr(self, "_pid", None) or not process.is_running:
            return
        warnings.warn(
            f"node {self._address} was garbage-collected running; use stop() or 'with'",
            ResourceWarning,
            source=self,
            stacklevel=1,
        )
        self.close()

    @property
    def native(self) -> _native.Node:
        """The native supervisor. Private."""
        return self._handle

    def _expects_promotion(self) -> bool:
        """Return whether a node that responds will soon be the second or third voter."""
        if len(self._cluster) < VOTERS:
            return False
        try:
            members = self.status()["members"]
        except exceptions.Error:
            return False
        # Only the leader knows who is online; the others have None.
        roles = [member["role"] for member in members if member["online"] is not False]
        return roles.count("voter") < min(VOTERS, len(roles))

    def _check_owner(self) -> None:
        current = os.getpid()
        if current != self._pid:
            text = (
                f"node {self._address} used after fork: it belongs to process {self._pid}; "
                "in this process, use dqlite.connect(node.url)"
            )
            raise exceptions.InterfaceError(text)

    def _check_running(self) -> None:
        self._check_owner()
        if not self.is_running:
            text = f"node {self._address} is not running"
            raise exceptions.NodeNotRunningError(text, node_address=self._address)

    def _check_not_closed(self) -> None:
        if self._closed:
            text = f"node {self._address} is closed"
            raise exceptions.NodeNotRunningError(text, node_address=self._address)

    def _check_stopped(self) -> None:
        if self.is_running:
            text = f"node {self._address} is running already"
            raise exceptions.NodeAlreadyRunningError(
                text, node_address=self._address, node_id=self.id or None
            )

    def _database(self) -> Connection:
        self._check_running()
        if self._current is None:
            text = "no database is open: call open_db first"
            raise exceptions.ProgrammingError(text)
        return self._current

    @contextmanager
    def _unless_stopped(self) -> Generator[None]:
        """Raise NodeNotRunningError if a statement failed because the node was stopped."""
        try:
            yield
        except (exceptions.InterfaceError, exceptions.ConnectionFailedError) as error:
            if not self._stopping:
                raise
            text = f"node {self._address} is not running: it was stopped during the call"
            raise exceptions.NodeNotRunningError(
                text, node_address=self._address, outcome=error.outcome
            ) from error

    def _start_run(self, timeout: float) -> None:
        """Start the threads of the log and the events, and then the node."""
        self._end_unused_threads()
        self._stopping = False
        self._is_in_start = True
        try:
            self._threads = [LogThread(self.native, self._address)]
            if self._on_event is not None:
                self._threads.append(EventThread(self.native, self._on_event))
            self.native.start(timeout)
        finally:
            self._is_in_start = False

    def _end_unused_threads(self) -> None:
        """End the threads of the log and the events, unless the node runs or is being started."""
        # They are read before the check. After it, another thread's `start` may replace them.
        threads = self._threads
        if not (self._is_in_start or self.is_running):
            end_threads(threads, EVENTS_TIMEOUT_S)

    def _close_databases(self) -> None:
        """Close all databases, which ends running statements.

        This does not take the lock, because a running statement holds it.
        """
        databases, self._databases, self._current = self._databases, {}, None
        self._begun.clear()
        for database in databases.values():
            database.close()


# `help(dqlite.Node)` shows the options, too. With ``python -OO`` there are no docstrings. The first
# one ends with a new line and the indentation of the second one.
if Node.__doc__ and NodeOptions.__doc__:
    Node.__doc__ += NodeOptions.__doc__


@atexit.register
def _stop_all() -> None:
    """Stop all running nodes in parallel when the interpreter exits."""
    running = list(_running)
    for node in running:
        node._close_databases()
    _native.stop_nodes([node.native for node in running], EXIT_TIMEOUT_S)

    # The interpreter would end these daemon threads before their last lines and events.
    end_all_threads(EVENTS_TIMEOUT_S)


def _release_parent_nodes() -> None:
    """Close the control channels in a forked child: nodes must notice when their parent ends."""
    for node in list(_running):
        node.native.after_fork()
    _running.clear()


platform.call_after_fork(_release_parent_nodes)
