"""Fixtures: real nodes on free ports, and databases with unique names."""

from __future__ import annotations

import asyncio
import contextlib
import gc
import itertools
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Generator, Iterator
from pathlib import Path
from typing import Any

import pytest

import dqlite
from dqlite import wire
from dqlite.testing import Cluster, free_addresses

WAIT_TIMEOUT_S = 45
"""Only a test that fails waits this long."""

INSTALL_COMMANDS = {
    "chromedriver": "sudo apt-get install chromium chromium-driver",
    "haproxy": "make .venv/bin/haproxy",
    "ip": "sudo apt-get install iproute2",
    "nginx": "make .venv/bin/nginx",
    "postgres": "make .venv/bin/postgres",
    "promtool": "make .venv/bin/promtool",
    "sqlite3-recover": "make .venv/bin/sqlite3-recover",
    "xz": "sudo apt-get install xz-utils",
}
"""For the programs whose package has another name."""

NOBODY = 65534

_EMPTY = re.compile(rb"\x01\0\0\0\x08.{11}", re.DOTALL)
_WELCOME = re.compile(rb"(\x98\x3a\0\0)..qd", re.DOTALL)
"""The body of our nodes' WELCOME: the heartbeat time, the capabilities and their mark."""

_names = itertools.count(1)


def pytest_collection_finish() -> None:
    """Keep garbage collections short: the imported packages and the tests stay anyway."""
    gc.freeze()


def pytest_runtest_setup(item: pytest.Item) -> None:
    """Apply the markers `needs` and `namespaces`."""
    for marker in item.iter_markers("needs"):
        for name in marker.args:
            find_program(name)
    if item.get_closest_marker("namespaces"):
        probe = ["unshare", "--map-root-user", "--mount", "--net", "true"]
        if subprocess.run(probe, capture_output=True, check=False).returncode:
            pytest.skip("needs user namespaces, which this system does not allow this user")


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """In CI, a test fails instead of being skipped."""
    report = yield
    if report.skipped and not hasattr(report, "wasxfail") and os.environ.get("DQLITE_NO_SKIPS"):
        report.outcome, report.longrepr = "failed", f"CI skips no test: {report.longrepr}"
    return report


def find_program(name: str) -> str:
    """Return the path of a program. Without the program, the test is skipped."""
    path = shutil.which(name, path=Path(sys.executable).parent) or shutil.which(name)
    if path is None:
        command = INSTALL_COMMANDS.get(name, f"sudo apt-get install {name}")
        pytest.skip(f"needs {name}; run: {command}")
    return path


def wait_until(holds: Callable[[], Any], seconds: float = WAIT_TIMEOUT_S) -> Any:
    """Call `holds` until its result is true; errors of dqlite count as false."""
    deadline = time.monotonic() + seconds
    while True:
        try:
            if answer := holds():
                return answer
        except dqlite.Error:
            if time.monotonic() > deadline:
                raise
        assert time.monotonic() < deadline, "it never became true"
        time.sleep(0.02)


def write_until_checkpoint(conn: dqlite.Connection, *nodes: dqlite.Node) -> None:
    """Write until both snapshots of each node have all earlier entries.

    A node writes snapshots in the background, so no number of writes proves one. The nodes need a
    small `snapshot_threshold`. The writes change only the `user_version` of the database.
    """
    # With the margin, a short trailing log lacks the earlier entries, too.
    end = max(node.status()["raft"]["committed"] for node in nodes) + 16

    def has_both(node: dqlite.Node) -> bool:
        files = Path(node.data_dir).glob("snapshot-*.meta")
        indexes = [int(file.name.split("-")[2]) for file in files]
        return len(indexes) >= 2 and min(indexes) > end

    def is_done() -> bool:
        conn.execute("PRAGMA user_version = 1")
        return all(has_both(node) for node in nodes)

    wait_until(is_done)


def children_of(pid: int) -> set[int]:
    """Return the child processes that are alive."""
    found = set()
    for entry in Path("/proc").iterdir():
        if not entry.name.isdigit():
            continue
        try:
            stat = (entry / "stat").read_text().rpartition(")")[2].split()
        except OSError:
            continue
        if int(stat[1]) == pid and stat[0] != "Z":
            found.add(int(entry.name))
    return found


def allocated_peak_kib(pid: int) -> int:
    """Return the peak memory of a process, without the pages of its executable.

    Linux maps more or fewer of those pages, depending on what its page cache has.
    """
    status = Path(f"/proc/{pid}/status").read_text()
    sizes = dict(re.findall(r"^(\w+):\s+(\d+) kB$", status, re.MULTILINE))
    return int(sizes["VmHWM"]) - int(sizes["RssFile"])


def open_resources() -> set[str]:
    """Return the descriptors and threads of this process.

    Compare sets, not counts: what an earlier test has left may end at any time.
    """
    found = {f"thread {number}" for number in os.listdir("/proc/self/task")}
    for number in os.listdir("/proc/self/fd"):
        with contextlib.suppress(FileNotFoundError):  # the descriptor of this listing
            found.add(f"descriptor {number}: {os.readlink(f'/proc/self/fd/{number}')}")
    return found


class Busy:
    """The CPU time of a node, which shows whether a statement is running."""

    def __init__(self, pid: int) -> None:
        self._stat = Path(f"/proc/{pid}/stat")
        self._tick = 1 / os.sysconf("SC_CLK_TCK")
        self._since = self.seconds()

    def seconds(self) -> float:
        """Return the CPU time since the node started."""
        fields = self._stat.read_text().rpartition(")")[2].split()
        return (int(fields[11]) + int(fields[12])) * self._tick

    def mark(self) -> None:
        """Start measuring."""
        self._since = self.seconds()

    def computes(self, seconds: float = 0.05) -> bool:
        """Return whether the node has used this much CPU time since `mark`."""
        return self.seconds() - self._since >= seconds


class Memory:
    """The peak memory of this process, without the peaks of earlier tests."""

    def mark(self) -> None:
        """Start measuring."""
        Path("/proc/self/clear_refs").write_text("5")  # resets the peak
        self._since = self._peak_kib()

    def grown_kib(self) -> int:
        """Return how far the memory has been above that at `mark`."""
        return self._peak_kib() - self._since

    @staticmethod
    def _peak_kib() -> int:
        return int(Path("/proc/self/status").read_text().partition("VmHWM:")[2].split()[0])


class Log:
    """The raft log of a node. Each barrier and each commit is an entry, unless they overlap."""

    def __init__(self, address: str) -> None:
        self._address = address
        self._write("create table if not exists marks(a)")
        self._end = self._read_end()

    def growth(self) -> int:
        """Return the number of entries since the last call."""
        before, self._end = self._end, self._read_end()
        return self._end - before - 1

    def _write(self, sql: str) -> None:
        with dqlite.connect(self._address, database="log") as conn:
            conn.execute(sql)

    def _read_end(self) -> int:
        # A node reports the position of a write at once, and that of a barrier a little later.
        self._write("insert into marks values (1)")
        host, _, port = self._address.rpartition(":")
        with socket.create_connection((host, int(port)), WAIT_TIMEOUT_S) as node:
            node.sendall(wire.encode("HANDSHAKE", version=1) + wire.encode("POSITION"))
            with node.makefile("rb") as replies:
                (reply,) = wire.decode(replies.read(40), "replies")
        return reply.fields["index"]


class Relay:
    """A Unix socket in front of a node; it records requests and can break connections."""

    def __init__(self, path: Path, node: str) -> None:
        self._path, self._node = str(path), node
        self._listener = socket.socket(socket.AF_UNIX)
        self._listener.bind(self._path)
        self._listener.listen()
        self._threads = [threading.Thread(target=self._accept)]
        self._threads[0].start()
        self.heard = bytearray()
        """The bytes that clients have sent."""
        self.flights: list[bytes] = []
        """The same bytes for each round trip, if there is one session."""
        self._has_answered = True
        self.poison: bytes | None = None
        """A client that sends these bytes is disconnected."""
        self.poison_once: bytes | None = None
        """The first client that sends these bytes is disconnected."""
        self.left = 1 << 40
        """The number of bytes from the node after which its client is disconnected."""
        self.swallows = False
        """The next answer is dropped and its client disconnected."""
        self.swallows_after: bytes | None = None
        """The first request with these bytes is forwarded, and sets `swallows`."""
        self.passes_barriers = False
        """`swallows` spares an EMPTY, which answers the BARRIER in front of a statement."""
        self.before_loss: Callable[[], object] = lambda: None
        """Is called before the client is disconnected by `swallows` or `poison_once`."""
        self.hides_capabilities = False
        """The node greets new clients as an unmodified server does."""
        self._connections: list[socket.socket] = []
        self.flows = threading.Event()
        """While it is not set, requests are not forwarded."""
        self.flows.set()

    def connection_targets(self) -> list[tuple[str, str]]:
        return [(self._path, self._node)]

    def requests(self) -> list[str]:
        """Return the names of the requests after OPEN, if there was one session."""
        names = [message.name for message in wire.decode(bytes(self.heard), "requests")]
        return names[names.index("OPEN") + 1 :]

    def lose(self, request: bytes, *, arrives: bool) -> None:
        """Lose the reply to the first request with these bytes, or else that request itself."""
        if arrives:
            self.swallows_after = request
        else:
            self.poison_once = request

    def url(self, database: str) -> str:
        return f"dqlite+unix://{self._path}?database={database}&address={self._node}"

    def cut(self) -> None:
        """End all connections; new ones are accepted."""
        connections, self._connections = self._connections, []
        for connection in connections:
            with contextlib.suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        self.flows.set()
        self._listener.shutdown(socket.SHUT_RDWR)
        for thread in self._threads:
            thread.join(10)
        self._listener.close()

    def _accept(self) -> None:
        host, _, port = self._node.rpartition(":")
        while True:
            try:
                client, _ = self._listener.accept()
            except OSError:
                return
            try:
                node = socket.create_connection((host, int(port)))
            except ConnectionRefusedError:
                client.close()
                continue
            self._connections += client, node
            for source, sink, change in (
                (client, node, self._said),
                (node, client, self._answered),
            ):
                thread = threading.Thread(target=self._pass, args=(source, sink, change))
                self._threads.append(thread)
                thread.start()

    def _pass(
        self,
        source: socket.socket,
        sink: socket.socket,
        change: Callable[[bytes], tuple[bytes, bool]],
    ) -> None:
        with contextlib.suppress(OSError), source:
            while data := source.recv(65536):
                data, goes_on = change(data)
                sink.sendall(data)
                if not goes_on:
                    source.shutdown(socket.SHUT_RDWR)
                    break
        with contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)

    def _said(self, data: bytes) -> tuple[bytes, bool]:
        self.flows.wait(60)
        self.heard += data
        earlier = b"" if self._has_answered else self.flights.pop()
        self._has_answered = False
        self.flights.append(earlier + data)
        if self.swallows_after is not None and self.swallows_after in data:
            self.swallows_after, self.swallows = None, True
        if self.poison_once is not None and self.poison_once in data:
            self.poison_once = None
            self.before_loss()
            return b"", False
        return (b"", False) if self.poison is not None and self.poison in data else (data, True)

    def _answered(self, data: bytes) -> tuple[bytes, bool]:
        self._has_answered = True
        is_spared = self.passes_barriers and _EMPTY.fullmatch(data)
        if self.swallows and not is_spared:
            self.swallows = False
            self.before_loss()
            return b"", False
        if self.hides_capabilities:
            data = _WELCOME.sub(rb"\g<1>\0\0\0\0", data)
        data, self.left = data[: max(self.left, 0)], self.left - len(data)
        return data, self.left > 0


class PostgreSQL:
    """A server that listens only on a Unix socket in its folder."""

    def __init__(self, folder):
        self._folder = str(folder)
        self._numbers = itertools.count(1)

    def connect(self, database="postgres"):
        """Return a connection of psycopg, in autocommit mode."""
        import psycopg  # noqa: PLC0415 - the tests of other platforms run without it

        return psycopg.connect(host=self._folder, user="postgres", dbname=database, autocommit=True)

    def is_ready(self):
        import psycopg  # noqa: PLC0415

        try:
            self.connect().close()
        except psycopg.OperationalError:
            return False
        return True

    def create_database(self, template="template1"):
        """Return the entry of Django's DATABASES for a new database."""
        name = f"test{next(self._numbers)}"
        with self.connect() as conn:
            conn.execute(f"CREATE DATABASE {name} TEMPLATE {template}")

        engine = "django.db.backends.postgresql"
        return {"ENGINE": engine, "NAME": name, "HOST": self._folder, "USER": "postgres"}


@pytest.fixture(autouse=True)
def _own_tmp_path(request: pytest.FixtureRequest) -> None:
    """Make it safe that `make test` removes the `tmp_path` of a test that has passed.

    This fixture asks for the folder first, so it is removed after the others have stopped their
    nodes. An empty folder then takes its place. Otherwise the next test with a similar name would
    get the same path. A shared node may linger there, and some tests name a database after it.
    """
    if "tmp_path" in request.fixturenames:
        # Finalizers run in reverse order, so this one follows the removal.
        request.node.addfinalizer(lambda: path.mkdir(exist_ok=True))
        path = request.getfixturevalue("tmp_path")


@pytest.fixture
def relay(server: dqlite.Node, tmp_path: Path) -> Iterator[Relay]:
    """A relay in front of the shared node."""
    relay = Relay(tmp_path / "relay", server.address)
    yield relay
    relay.close()


@pytest.fixture(scope="session")
def addresses() -> Callable[[int], list[str]]:
    """Returns free addresses."""
    return free_addresses


@pytest.fixture(scope="session")
def program() -> Callable[[str], str]:
    """`find_program`, for fixtures."""
    return find_program


@pytest.fixture(scope="session")
def until() -> Callable[..., Any]:
    """Wait for a condition."""
    return wait_until


@pytest.fixture(scope="session")
def force_checkpoint() -> Callable[..., None]:
    """Make nodes store all commits in their checkpoints, and wait for that."""
    return write_until_checkpoint


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dqlite.Node]:
    """One node for all tests of a module; each test uses its own database.

    A node for all modules would write the data of all earlier tests with each snapshot.
    """
    node = dqlite.Node(free_addresses(1)[0], tmp_path_factory.mktemp("server"))
    node.start()
    node.wait_ready(30)
    yield node
    node.close()


@pytest.fixture
def busy(server: dqlite.Node) -> Busy:
    """The CPU time of the shared node."""
    assert server.pid is not None
    return Busy(server.pid)


@pytest.fixture
def log_of() -> type[Log]:
    """Watches the log of the node with an address."""
    return Log


@pytest.fixture
def log(server: dqlite.Node) -> Log:
    """The log of the shared node."""
    return Log(server.address)


@pytest.fixture
def database() -> str:
    """A unique database name."""
    return f"test{next(_names)}"


@pytest.fixture
def url(server: dqlite.Node, database: str) -> str:
    """The URL of an empty database on the shared node."""
    return f"dqlite://{server.address}/{database}"


@pytest.fixture
def conn(url: str) -> Iterator[dqlite.Connection]:
    """A synchronous connection to an empty database."""
    with dqlite.connect(url) as connection:
        yield connection


@pytest.fixture(scope="module")
def trio(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Three nodes for all tests of a module, which must not kill them."""
    with Cluster(tmp_path_factory.mktemp("trio")) as cluster:
        yield cluster


@pytest.fixture
def failing_relay(trio: Cluster, tmp_path: Path) -> Iterator[Relay]:
    """A relay in front of the leader of `trio`. Another node leads once it has lost a message."""
    relay = Relay(tmp_path / "relay", trio.wait_for_leader().address)
    relay.before_loss = trio.flip_leader
    yield relay
    relay.close()


@pytest.fixture(scope="session")
def relay_of() -> type[Relay]:
    """Makes a relay in front of the node with an address."""
    return Relay


@pytest.fixture
def own_trio(tmp_path: Path) -> Iterator[Cluster]:
    """Three nodes that the test may kill."""
    with Cluster(tmp_path) as cluster:
        yield cluster


@pytest.fixture(scope="session")
def postgresql():
    """One server for all tests; each creates its own databases. Mark them `needs("postgres")`."""
    installed = Path(find_program("postgres")).resolve()

    # PostgreSQL refuses to run as root. Another user can enter neither pytest's folders nor, maybe,
    # the checkout, so the server gets a folder of its own, with a copy of its files.
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        version = installed.parents[1].name
        for part in f"lib/postgresql/{version}", f"share/postgresql/{version}":
            unused = shutil.ignore_patterns("bitcode", "man")
            shutil.copytree(installed.parents[4] / part, folder / part, ignore=unused)
        programs = folder / f"lib/postgresql/{version}/bin"

        process = {"cwd": folder}
        if os.geteuid() == 0:
            os.chown(folder, NOBODY, NOBODY)
            process |= {"user": NOBODY, "group": NOBODY, "extra_groups": []}

        create = [programs / "initdb", "data", "--username=postgres", "--auth=trust", "--no-sync"]
        subprocess.run([*create, "--encoding=UTF8", "--locale=C.UTF-8"], check=True, **process)

        serve = [programs / "postgres", "-D", "data", "-k", folder, "--listen_addresses="]
        with subprocess.Popen([*serve, "--fsync=off", "--jit=off"], **process) as server:
            try:
                found = PostgreSQL(folder)
                wait_until(found.is_ready)
                yield found
            finally:
                server.send_signal(signal.SIGINT)  # ends the open sessions, too


@pytest.fixture
def ctrl_c() -> Iterator[None]:
    """Handle Ctrl-C as in a terminal, even if the tests run in the background."""
    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    yield
    signal.signal(signal.SIGINT, before)


@pytest.fixture(scope="session")
def resources() -> Callable[[], set[str]]:
    """List the descriptors and threads of this process."""
    return open_resources


@pytest.fixture(scope="session")
def peak_kib_of() -> Callable[[int], int]:
    """Measure the peak memory of another process."""
    return allocated_peak_kib


@pytest.fixture
def memory() -> Memory:
    """The peak memory of this process."""
    return Memory()


@pytest.fixture
def no_children_left() -> Iterator[None]:
    """Check that the test leaves no child process behind."""
    before = children_of(os.getpid())
    yield
    wait_until(lambda: children_of(os.getpid()) <= before)


@pytest.fixture(scope="session")
def eventually():
    """Wait for a condition while other tasks run."""

    async def wait(holds, seconds=WAIT_TIMEOUT_S):
        deadline = asyncio.get_running_loop().time() + seconds
        while True:
            if holds():
                return
            assert asyncio.get_running_loop().time() < deadline, "it never became true"
            await asyncio.sleep(0.002)

    return wait
