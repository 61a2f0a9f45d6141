"""Who may use SQL over HTTP, and what bad input gets."""

from __future__ import annotations

import contextlib
import gzip
import json
import socket
import ssl
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

import dqlite

SECRET = "b7e4a90c52d1436f8e0b6fd93c7a1258"
OTHER = "5a0c93e17b264fd8a1e03bd2c6f94857"
SELECT = {"requests": [{"type": "execute", "stmt": {"sql": "SELECT 1"}}]}
CREATE = {"type": "execute", "stmt": {"sql": "CREATE TABLE t (x)"}}


def command(*words):
    words = [sys.executable, "-m", "dqlite", *map(str, words)]
    return subprocess.run(words, capture_output=True, text=True, check=True).stdout.strip()


def issue(folder, name, *options, secret=SECRET):
    file = folder / "secret"
    file.touch(0o600)
    file.write_text(secret)
    return command("secret", "issue", file, "--name", name, *options)


def nested(depth):
    inner = '{"type": "not", "cond": ' * depth + '{"type": "is_autocommit"}' + "}" * depth
    step = f'{{"stmt": {{"sql": "SELECT 1"}}, "condition": {inner}}}'
    return f'{{"type": "batch", "batch": {{"steps": [{step}]}}}}'


def with_argument(value):
    return f'{{"type": "execute", "stmt": {{"sql": "SELECT ?", "args": [{value}]}}}}'


@pytest.fixture(scope="module")
def single(cluster_type, tmp_path_factory):
    options = {"http_database": "main", "http_hosts": ["*.db.example"], "max_connections": 8}
    with cluster_type(tmp_path_factory.mktemp("single"), 1, **options) as cluster:
        yield cluster


@pytest.fixture
def stream(single, database):
    return single.stream(database)


def open_socket(address):
    host, _, port = address.rpartition(":")
    return socket.create_connection((host, int(port)), 60)


BAD_REQUESTS = {
    "expected value": "}",
    "unknown type of request": '{"type": "open_stream"}',
    "either `sql` or `sql_id`": '{"type": "execute", "stmt": {}}',
    "close must be the last": '{"type": "close"}, {"type": "close"}',
    "deeper than 32": nested(32),
    "recursion limit": nested(100_000),
    "which is not earlier": nested(0).replace('"is_autocommit"', '"ok", "step": 0'),
    "fit 64 bits": with_argument('{"type": "integer", "value": "9223372036854775808"}'),
    "must be a string": with_argument('{"type": "text", "value": [65]}'),
    "base64": with_argument('{"type": "blob", "base64": "!"}'),
    "more than 100000 requests": ", ".join(['{"type": "get_autocommit"}'] * 100_000),
    "too many named parameters": json.dumps(
        {"type": "describe", "sql": "SELECT " + ",".join(f":a{n}" for n in range(20_000))}
    ),
}


@pytest.mark.parametrize("cause", BAD_REQUESTS)
def test_bad_request_is_refused_before_anything_runs(stream, cause):
    status, body = stream.post(f'{{"requests": [{json.dumps(CREATE)}, {BAD_REQUESTS[cause]}]}}')
    answer = json.loads(body)
    assert (status, answer["error"]) == (400, answer["message"])
    assert cause in answer["message"]
    assert stream.column("SELECT name FROM sqlite_schema") == []


def test_huge_body_is_refused(stream):
    assert stream.post(b" " * (17 << 20))[0] == 413
    assert stream.post(iter([b" " * (1 << 20)] * 17))[0] == 413
    assert stream.post(None, headers={"Content-Length": str(1 << 50)})[0] == 413


@pytest.mark.long
def test_large_uploads_wait_for_their_turn(cluster_type, tmp_path, until):
    blob = {"type": "blob", "base64": "AAAA" * 3_000_000}
    with cluster_type(tmp_path, 1) as cluster, ThreadPoolExecutor(4) as threads:
        holder = cluster.stream("app")
        holder.send("CREATE TABLE t (x)", "BEGIN IMMEDIATE")
        upload = holder.execute("INSERT INTO t VALUES (length(?))", args=[blob])
        waiters = [cluster.stream("app") for _ in range(4)]
        for waiter in waiters:
            waiter.send("BEGIN")
        uploads = [threads.submit(it.codes, upload, "COMMIT") for it in waiters]

        # Two bodies have all the memory. They wait for the lock, whose holder needs memory, too.
        with cluster.client() as client:
            until(lambda: sum(it.waits_for is not None for it in client.sessions()) == 2)
        assert holder.codes(upload, "COMMIT") == ["ok", "ok"]
        assert [it.result() for it in uploads] == [["ok", "ok"]] * 4


@pytest.mark.parametrize(
    ("head", "expected"),
    [
        ("GET /v3 HTTP/1.1", "400 Bad Request"),
        ("GET /v3 HTTP/1.1\r\nHost: localhost\r\nHost: localhost", "400 Bad Request"),
        ("GET /v3 HTTP/1.0", "200 OK"),
        ("GET /readyz HTTP/1.1", "200 OK"),
        ("GET http://evil.example/v3 HTTP/1.1\r\nHost: localhost", "403 Forbidden"),
        ("GET /v3/cursor HTTP/1.1\r\nHost: localhost", "allow: POST\r\n"),
        ("PUT /v3 HTTP/1.1\r\nHost: localhost", "allow: GET, HEAD\r\n"),
    ],
)
def test_head_of_a_request_follows_the_rules_of_http(stream, head, expected):
    with open_socket(stream.address) as connection:
        connection.sendall(f"{head}\r\nConnection: close\r\n\r\n".encode())
        answer = connection.makefile("rb").read().decode()
    assert expected in answer


def test_compressed_body_is_refused_as_such(stream):
    body = gzip.compress(json.dumps(SELECT).encode())
    assert stream.post(body, headers={"Content-Encoding": "gzip"})[0] == 415


def test_slow_senders_keep_nobody_out(stream):
    start = b"POST /app/v3/pipeline HTTP/1.1\r\nHost: localhost\r\nContent-Length: 9\r\n\r\n{"
    with contextlib.ExitStack() as stack:
        for _ in range(200):
            slow = stack.enter_context(open_socket(stream.address))
            slow.sendall(start)
        assert stream.post(None, "/readyz", method="GET")[0] == 200
        assert stream.column("SELECT 1") == ["1"]
        assert slow.recv(12) == b"HTTP/1.1 408"


def test_streams_leave_half_of_the_connections_to_others(single, database, threads, until):
    streams = [single.stream(database) for _ in range(4)]
    for stream in streams:
        stream.result("BEGIN")
    waiting = threads.submit(single.stream(database).column, "SELECT 1")

    with single.client() as client, client.connect(database) as conn:
        assert conn.fetchval("SELECT 1") == 1
        assert sum(it.application == "http" for it in client.sessions()) == 4
    assert single.metrics(single.nodes[0])["dqlite_http_streams"] == 4
    assert not waiting.done()

    for stream in streams:
        stream.result("COMMIT")
    assert waiting.result() == ["1"]


def test_paths_choose_the_database(single):
    stream = single.stream("a%20b")
    stream.send(CREATE)
    assert stream.post({"requests": [CREATE]}, "/v2/pipeline")[0] == 200
    with single.client() as client:
        assert {"a b", "main"} <= {it.name for it in client.databases()}

    for method, path, status in [
        ("GET", "/app/v2", 200),
        ("GET", "/v3", 200),
        ("GET", "/app/v3/pipeline", 405),
        ("POST", "/app/v1/execute", 404),
        ("POST", "/app-wal/v3/pipeline", 400),
        ("POST", "/%ff/v3/pipeline", 400),
    ]:
        assert stream.post(SELECT, path, method=method)[0] == status, path
    counted = 'dqlite_http_requests_total{endpoint="other",status="404",relayed="false"}'
    assert single.metrics(single.nodes[0])[counted] == 1


def test_web_pages_cannot_reach_a_cluster_without_tls(stream):
    for headers, status in [
        ({"Origin": "null"}, 403),
        ({"Host": "evil.example"}, 403),
        ({"Host": "a.db.example.evil.example"}, 403),
        ({"Host": "a.db.example:80"}, 200),
        ({"Host": "localhost", "Authorization": "Bearer"}, 200),
    ]:
        assert stream.post(SELECT, headers=headers)[0] == status, headers


@pytest.mark.cluster
def test_token_has_the_rights_of_its_credential(addresses, stream_type, tmp_path, until):
    writer = issue(tmp_path, "writer", "--database", "app")
    reader = issue(tmp_path, "reader", "--database", "app", "--database", "b", "--read-only")
    foreign = issue(tmp_path, "writer", "--database", "app", secret=OTHER)
    parts = writer.split(".")
    without_key = ".".join([*parts[:3], reader.split(".")[3], *parts[4:]])

    # The leader has no port of its own, and the second node of two is a spare.
    *cluster, http = addresses(3)
    options = {"cluster": cluster, "secret": SECRET}
    with (
        dqlite.Node(cluster[0], tmp_path / "n1", **options) as leader,
        dqlite.Node(cluster[1], tmp_path / "n2", http_address=http, **options) as follower,
    ):
        follower.wait_ready(30)
        for token in None, SECRET, foreign, without_key, writer[:-9]:
            status, body = stream_type(http, "app", token).post(SELECT)
            assert status == 401, body
            assert SECRET.encode() not in body
        assert stream_type(http, "payroll", writer).post(SELECT)[0] == 403
        assert stream_type(http, "", writer).post(SELECT, "/v3/pipeline")[0] == 200
        status, body = stream_type(http, "", reader).post(SELECT, "/v3/pipeline")
        assert (status, b"final slash" in body) == (404, True)

        writing, reading = stream_type(http, "app", writer), stream_type(http, "app", reader)
        assert reading.codes(CREATE) == ["SQLITE_READONLY"]
        assert writing.codes(CREATE, "BEGIN", "INSERT INTO t VALUES (1)") == ["ok"] * 3
        reading.baton = writing.baton
        assert reading.codes("COMMIT") == ["DQLITE_SESSION_LOST"]
        with dqlite.Client(cluster, secret=SECRET) as client:
            (session,) = [it for it in client.sessions() if it.holds_lock]
        assert session.credential.startswith("CN=writer-")

        leader.set(tls_revoked=["writer"])
        until(lambda: writing.post(SELECT)[0] == 401)
        assert writing.post({"baton": writing.baton, "requests": []})[0] == 401
        assert reading.column("SELECT x FROM t") == []


@pytest.mark.needs("openssl")
def test_tokens_cross_the_network_only_with_tls(addresses, stream_type, tmp_path):
    address, http = addresses(2)
    options = {"secret": SECRET, "http_address": http.replace("127.0.0.1", "0.0.0.0")}
    with pytest.raises(dqlite.Error, match="set http_cert and http_key, or http_behind_proxy"):
        dqlite.Node(address, tmp_path / "n", **options).start()

    cert, key = tmp_path / "cert.pem", tmp_path / "key.pem"
    words = "openssl req -x509 -newkey ed25519 -nodes -subj /CN=db -addext"
    words = [*words.split(), "subjectAltName=IP:127.0.0.1", "-out", cert, "-keyout", key]
    subprocess.run(words, check=True, capture_output=True)
    token, context = issue(tmp_path, "app"), ssl.create_default_context(cafile=cert)

    with dqlite.Node(address, tmp_path / "n", http_cert=cert, http_key=key, **options):
        assert stream_type(http, "app", token, context).column("SELECT 1") == ["1"]
        assert stream_type(http, "app", token).post(SELECT)[0] == 403
        assert stream_type(http, "app").post(None, "/readyz", method="GET")[0] == 200
