"""A filled shop on three nodes, and one on PostgreSQL. An `ExitStack` ends each."""

from __future__ import annotations

import signal
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from clusters import LOAD_TIMEOUT_S, Nodes, child, directory, wait_for
from kernel import CheckpointThreads
from measure import Bench, Results
from postgres import Postgres

import dqlite
from parts.shop_sql import CUSTOMERS, ORDER, POSTGRES_DIALECT, SQLITE_DIALECT, UPDATE


class OurShop:
    """Three nodes, and the Rust client."""

    def __init__(self, stack: ExitStack, bench: Bench, executable: Path, orders: int) -> None:
        self.bench, self.executable = bench, executable
        self.cluster = Nodes(stack, bench, executable)

        self.scripts = directory(stack)
        for work in (UPDATE, ORDER):
            (self.scripts / work).write_text("\n".join(SQLITE_DIALECT.statements(work)))

        with dqlite.connect(self.cluster.url(), timeout=LOAD_TIMEOUT_S) as connection:
            for sql in SQLITE_DIALECT.load(orders):
                connection.execute(sql)
            pages = connection.fetchval("PRAGMA page_count")
            self.loaded_bytes = pages * connection.fetchval("PRAGMA page_size")
        self.settle()

    def run(
        self, work: str, clients: int, *options: object, has_row_locks: bool = False
    ) -> Results:
        """One turn. The options are those of `workload run`."""
        kind = "read-committed-script" if has_row_locks else "script"
        script = ["--script", self.scripts / work, "--random-keys", CUSTOMERS]
        return self.bench.rust(kind, self.cluster.follower_url(), clients, *script, *options)

    def settle(self) -> None:
        """Waits until the nodes have no work left that would disturb the next measurement."""
        committed = self.cluster.leader().status()["raft"]["committed"]

        def is_idle(node: dqlite.Node) -> bool:
            has_applied = node.status()["raft"]["applied"] >= committed
            return has_applied and not CheckpointThreads(node.pid).running()

        wait_for(lambda: all(map(is_idle, self.cluster.nodes)), "a node is still busy")

    def has_page_file(self) -> bool:
        return any(Path(node.data_dir, "pages").exists() for node in self.cluster.nodes)

    @contextmanager
    def archiver(self, folder: Path) -> Iterator[None]:
        """Runs an archiver from its first upload on. It stores the last commits when it stops."""
        with ExitStack() as stack:
            log = directory(stack) / "log"
            command = [self.executable, "archive", self.cluster.url(), "-o", folder]
            stderr = stack.enter_context(log.open("w"))
            process = child(stack, command, signal.SIGTERM, stderr=stderr)

            def is_up_to_date() -> bool:
                if process.poll() is not None:
                    text = f"the archiver has ended: {log.read_text()}"
                    raise RuntimeError(text)
                return "up to date" in log.read_text()

            wait_for(is_up_to_date, "the archive is not up to date", LOAD_TIMEOUT_S)
            yield


class PostgresShop:
    """A primary with one synchronous standby of two, and pgbench."""

    def __init__(self, stack: ExitStack, bench: Bench, orders: int) -> None:
        self.bench = bench
        self.cluster = Postgres(stack, bench)
        # The rows go through the WAL, which leaves segments to reuse, as on a server that has run
        # for a while. New segments would be filled with zeros during the measurements.
        self.cluster.execute([*POSTGRES_DIALECT.load(orders), "VACUUM ANALYZE"])
        self.checkpoint_all()

    def run(self, work: str, clients: int) -> Results:
        statements = POSTGRES_DIALECT.statements(work)
        if len(statements) > 1:
            statements = ["BEGIN", *statements, "COMMIT"]

        # `\gset` ends its statement in place of the semicolon.
        lines = [it if it.endswith("\\gset") else f"{it};" for it in statements]
        script = "\n".join([f"\\set key random(1, {CUSTOMERS})", *lines])
        return self.cluster.pgbench(script, clients)

    def settle(self) -> None:
        """Waits until both standbys have applied all commits."""
        end = self.cluster.value("SELECT pg_current_wal_flush_lsn()")
        applied = f"SELECT bool_and(replay_lsn >= '{end}') FROM pg_stat_replication"
        wait_for(lambda: self.cluster.value(applied) == "t", "a standby is behind", LOAD_TIMEOUT_S)

    def checkpoint_all(self) -> None:
        """Leaves no server with changed pages, which it could write during another measurement."""
        self.cluster.execute(["CHECKPOINT"])
        self.settle()
        for port in self.cluster.standby_ports:
            self.cluster.value("CHECKPOINT", port)

    def follower_pid(self) -> int:
        return self.cluster.pid_by_port[self.cluster.standby_ports[0]]

    def wal_bytes(self) -> int:
        return int(self.cluster.value("SELECT pg_current_wal_lsn() - '0/0'"))
