"""Archives in a real S3 server, SeaweedFS, behind a proxy that fails. `make test-s3` runs it."""

from __future__ import annotations

import contextlib
import json
import os
import socket
import sqlite3
import ssl
import subprocess
import threading
import time
from datetime import datetime, timezone

import pytest

import dqlite
from dqlite._node.diagnostics import executable
from dqlite.testing import Cluster, free_addresses

WAIT_TIMEOUT_S = 90
CREDENTIALS = {"AWS_ACCESS_KEY_ID": "tester", "AWS_SECRET_ACCESS_KEY": "only-for-this-test"}


def until(holds):
    deadline = time.monotonic() + WAIT_TIMEOUT_S
    while not holds():
        assert time.monotonic() < deadline, "it never became true"
        time.sleep(0.1)


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    """The port of a server with the bucket `backups`."""
    assert [name for _, name in socket.if_nameindex()] == ["lo"], "use tools/loopback-only"
    weed, folder = os.environ["WEED"], tmp_path_factory.mktemp("seaweedfs")
    key, secret = CREDENTIALS.values()
    user = {"name": key, "credentials": [{"accessKey": key, "secretKey": secret}]}
    (folder / "s3.json").write_text(json.dumps({"identities": [{**user, "actions": ["Admin"]}]}))
    # The network namespace is new, so the default ports are free.
    command = [weed, "server", "-s3", "-s3.config=s3.json", "-ip=127.0.0.1", "-dir=."]
    command += ["-master.volumeSizeLimitMB=64", "-volume.max=50", "-volume.minFreeSpace=0"]
    log = (folder / "log").open("w")
    with log, subprocess.Popen(command, cwd=folder, stdout=log, stderr=log) as process:

        def listens():
            with socket.socket() as probe:
                return probe.connect_ex(("127.0.0.1", 8333)) == 0

        try:
            until(listens)
            shell = [weed, "shell", "-master=127.0.0.1:9333"]
            subprocess.run(shell, input=b"s3.bucket.create -name backups\n", cwd=folder, check=True)
            yield 8333
        finally:
            process.kill()


class Proxy:
    """Passes connections on. Its mode is `up`, `down`, `slow` or `loses replies`."""

    def __init__(self, port):
        self.mode, self.disturbed = "up", 0
        self.tls: ssl.SSLContext | None = None
        self.listener = socket.create_server(("127.0.0.1", 0))
        threading.Thread(target=self._accept, args=[port], daemon=True).start()

    def _accept(self, port):
        with contextlib.suppress(OSError):
            while True:
                client = self.listener.accept()[0]
                threading.Thread(target=self._serve, args=[client, port], daemon=True).start()

    def _serve(self, client, port):
        try:
            client = self.tls.wrap_socket(client, server_side=True) if self.tls else client
        except OSError:
            return
        with client, socket.create_connection(("127.0.0.1", port)) as server:
            threading.Thread(target=self._copy, args=[client, server, False], daemon=True).start()
            self._copy(server, client, True)

    def _copy(self, source, target, is_reply):
        with contextlib.suppress(OSError):
            while data := source.recv(1 << 16):
                mode = self.mode if is_reply or self.mode == "down" else "up"
                self.disturbed += mode != "up"
                if mode in {"down", "loses replies"}:
                    break
                time.sleep(1.5 if mode == "slow" else 0)
                target.sendall(data)
        for end in source, target:
            with contextlib.suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)


@pytest.fixture
def proxy(server, tmp_path, monkeypatch):
    proxy = Proxy(server)
    monkeypatch.chdir(tmp_path)
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        monkeypatch.delenv(name)
    endpoint = f"http://127.0.0.1:{proxy.listener.getsockname()[1]}"
    for name, value in {**CREDENTIALS, "AWS_ENDPOINT_URL": endpoint}.items():
        monkeypatch.setenv(name, value)
    with proxy.listener:
        yield proxy
        proxy.listener.shutdown(socket.SHUT_RDWR)


def run(*arguments, status=0):
    done = subprocess.run([executable(), *arguments], capture_output=True, text=True, check=False)
    assert status in {None, done.returncode}, done.stderr
    return done


def rows(place, *options):
    done = run("restore", place, "app", "-o", "out.db", "--force", *options, status=None)
    if done.returncode != 0:
        return done.stderr
    with contextlib.closing(sqlite3.connect("out.db")) as file:
        return file.execute("SELECT count(*) FROM t").fetchone()[0]


def insert(cluster, number, size=100):
    with dqlite.connect(cluster.url("app")) as conn:
        for sql in (
            "CREATE TABLE IF NOT EXISTS t (id INTEGER PRIMARY KEY, v)",
            f"INSERT OR IGNORE INTO t VALUES ({number}, randomblob({size}))",
        ):
            conn.run_transaction(lambda conn, sql=sql: conn.execute(sql))


def test_no_point_is_lost_in_outages_or_with_slow_answers(proxy, tmp_path):
    place, times = "s3://backups/outages", []
    with Cluster(tmp_path / "cluster", size=1, archive=place) as cluster:
        insert(cluster, 0, size=10_000_000)
        until(lambda: rows(place) == 1)
        for mode in "down", "slow", "loses replies":
            proxy.mode, proxy.disturbed = mode, 0
            for _ in range(4):
                insert(cluster, len(times) + 1)
                time.sleep(1.5)
                times.append(datetime.now(timezone.utc).isoformat())
            assert proxy.disturbed
            proxy.mode = "up"
            until(lambda: rows(place) == len(times) + 1)
        insert(cluster, 99)
        until(lambda: rows(place) == len(times) + 2)
    run("archive", "compact", place, "--keep", "1d")
    assert [rows(place, "--at", at) for at in times] == list(range(2, len(times) + 2))
    report = json.loads(run("archive", "verify", place, "--json").stdout)
    assert (report["gaps"], report["damage"]) == ([], [])


@pytest.mark.usefixtures("proxy")
def test_two_archivers_and_killed_leaders_leave_one_chain(tmp_path):
    place, key = "s3://backups/two", ["--key-file", "key"]
    run("secret", "new", "key")
    with Cluster(tmp_path / "cluster") as cluster, contextlib.ExitStack() as stack:
        command = [executable(), "archive", ",".join(cluster.addresses), "-o", place, *key]
        log = stack.enter_context((tmp_path / "log").open("w"))
        for _ in range(2):
            stack.callback(stack.enter_context(subprocess.Popen(command, stderr=log)).kill)
        for number in range(40):
            insert(cluster, number)
            time.sleep(0.2)
            if number % 15 == 14:
                cluster.kill()
        until(lambda: rows(place, *key) == 40)
    said = (tmp_path / "log").read_text()
    assert "stands by" in said
    assert "If-None-Match" not in said
    before = json.loads(run("archive", "verify", place, "--json", *key).stdout)
    for _ in range(2):
        run("archive", "compact", place, "--keep", "1ms", *key)
    run("archive", "verify", place, *key)
    assert before["points"] > 10
    assert rows(place, *key) == 40


@pytest.mark.usefixtures("proxy")
def test_wrong_settings_are_explained(tmp_path, monkeypatch):
    assert "no archive" in run("archive", "list", "s3://backups/empty", status=1).stderr
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "wrong")
    assert "403" in run("archive", "list", "s3://backups/empty", status=1).stderr
    monkeypatch.delenv("AWS_ACCESS_KEY_ID")
    assert "AWS_ACCESS_KEY_ID" in run("archive", "list", "s3://backups/x", status=64).stderr
    node = dqlite.Node(free_addresses(1)[0], tmp_path / "node", archive="s3://backups/x")
    with pytest.raises(dqlite.Error, match="AWS_ACCESS_KEY_ID"):
        node.start()


def test_https_needs_a_trusted_certificate(proxy, monkeypatch):
    run("tls", "init", "tls", "--node", "127.0.0.1:1")
    proxy.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    proxy.tls.load_cert_chain("tls/127.0.0.1.pem", "tls/127.0.0.1.key")
    monkeypatch.setenv("AWS_ENDPOINT_URL", os.environ["AWS_ENDPOINT_URL"].replace("http", "https"))
    assert "certificate" in run("archive", "list", "s3://backups/empty", status=1).stderr
    monkeypatch.setenv("AWS_CA_BUNDLE", "tls/ca.pem")
    assert "no archive" in run("archive", "list", "s3://backups/empty", status=1).stderr
