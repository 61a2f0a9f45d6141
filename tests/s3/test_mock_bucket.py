"""Archives in a mock of S3. `make test-s3-mock` runs it."""

from __future__ import annotations

import base64
import contextlib
import hashlib
import os
import socket
import sqlite3
import subprocess
import threading
import time

import pytest
from mock_bucket import Mock

import dqlite
from dqlite._node.diagnostics import executable
from dqlite.testing import free_addresses

WAIT_TIMEOUT_S = 90
PAGE_OBJECTS = 2
# With this name and this endpoint, a virtual-hosted URL is the loopback address.
BUCKET, HOSTED_ENDPOINT = "127", "http://0.0.1"


@pytest.fixture
def mock(tmp_path, monkeypatch):
    assert [name for _, name in socket.if_nameindex()] == ["lo"], "use tools/loopback-only"
    monkeypatch.chdir(tmp_path)
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        monkeypatch.delenv(name)
    with Mock(BUCKET, PAGE_OBJECTS) as mock:
        threading.Thread(target=mock.serve_forever, daemon=True).start()
        monkeypatch.setenv("AWS_ACCESS_KEY_ID", mock.key)
        monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "secret")
        monkeypatch.setenv("AWS_ENDPOINT_URL", mock.url)
        monkeypatch.setenv("AWS_EC2_METADATA_SERVICE_ENDPOINT", f"{mock.url}/identity/machine")
        monkeypatch.setenv("AWS_ENDPOINT_URL_STS", f"{mock.url}/identity/sts")
        yield mock
        mock.shutdown()


def run(*arguments):
    return subprocess.run([executable(), *arguments], capture_output=True, text=True, check=False)


def rows(place):
    done = run("restore", place, "app", "-o", "out.db", "--force")
    if done.returncode != 0:
        return done.stderr
    with contextlib.closing(sqlite3.connect("out.db")) as file:
        return file.execute("SELECT count(*) FROM sqlite_schema").fetchone()[0]


def archive(options="", between=lambda: None):
    """Archives three commits, each in a file of its own. Returns the place and the warnings."""
    place, (address,) = f"s3://{BUCKET}/app?{options}", free_addresses(1)
    with dqlite.Node(address, "n1") as node, node.connect("app") as conn:
        words = [executable(), "archive", address, "-o", place]
        with subprocess.Popen(words, stderr=subprocess.PIPE, text=True) as archiver:
            try:
                for number in 1, 2, 3:
                    conn.execute(f"CREATE TABLE t{number} (x)")
                    deadline = time.monotonic() + WAIT_TIMEOUT_S
                    while (found := rows(place)) != number:
                        assert time.monotonic() < deadline, found
                        time.sleep(0.1)
                    between()
            finally:
                archiver.terminate()
            return place, archiver.communicate()[1]


def on_uploads(is_refused, refusal):
    return lambda request: refusal if request.command == "PUT" and is_refused(request) else None


def test_bucket_with_object_lock_gets_checksums(mock):
    def lacks_checksum(request):
        digest = base64.b64encode(hashlib.sha256(request.body).digest()).decode()
        return request.headers["x-amz-checksum-sha256"] != digest

    mock.rule = on_uploads(lacks_checksum, (400, "InvalidRequest"))
    assert "cannot" not in archive()[1]


def test_server_without_conditional_writes_is_used_with_a_warning(mock):
    mock.rule = on_uploads(lambda it: "If-None-Match" in it.headers, (501, "NotImplemented"))
    assert "run no second archiver" in archive()[1]


def test_upload_is_repeated_after_a_concurrent_request(mock):
    refused = set()

    def is_first(request):
        is_new = request.path not in refused
        refused.add(request.path)
        return is_new

    mock.rule = on_uploads(is_first, (409, "ConditionalRequestConflict"))
    assert "archiver" not in archive()[1]


@pytest.mark.parametrize("kind", ["listing", "upload", "download"])
def test_request_is_repeated_after_an_error_with_the_status_200(mock, kind):
    place, _ = archive()
    files, refused = set(mock.objects), []

    def rule(request):
        is_listing = "list-type" in request.query
        kinds = {"PUT": "upload", "GET": "listing" if is_listing else "download"}
        # Twice, because a restore looks again at what seems damaged.
        if kinds.get(request.command) != kind or refused.count(request.path) == 2:
            return None
        refused.append(request.path)
        return 200, "InternalError"

    mock.rule = rule
    done = run("archive", "compact", place, "--keep", "7d")
    assert done.returncode == 0, done.stderr
    assert refused
    mock.rule = lambda _: None
    assert files - set(mock.objects), "compaction has packed nothing"
    assert rows(place) == 3


def test_stop_reports_no_upload_that_the_server_has_dropped(mock):
    class Dropping(dict):
        def __setitem__(self, name, file):
            pass

    archived = []

    def drop_uploads_at_the_end():
        archived.append(True)
        if len(archived) == 3:
            mock.objects = Dropping(mock.objects)

    said = archive(between=drop_uploads_at_the_end)[1]
    assert "has all commits" not in said
    assert "lacks the point" in said


def test_archive_is_compacted_without_the_right_to_delete(mock):
    mock.rule = lambda request: (403, "AccessDenied") if request.command == "DELETE" else None
    place, _ = archive()
    assert "forbids deletions" in run("archive", "compact", place, "--keep", "1ms").stderr
    assert any(name.startswith("app/snapshots/") for name in mock.objects)
    assert run("archive", "verify", place).returncode == 0
    assert rows(place) == 3


def test_virtual_hosted_bucket_with_server_side_encryption(mock):
    def is_plain(request):
        name = "x-amz-server-side-encryption"
        return [request.headers[name], request.headers[f"{name}-aws-kms-key-id"]] != [
            "aws:kms",
            "k",
        ]

    mock.root, mock.rule = "/", on_uploads(is_plain, (403, "AccessDenied"))
    archive(f"endpoint={HOSTED_ENDPOINT}:{mock.server_port}&virtual_hosted=true&kms_key=k")
    assert all(name.startswith("app/") for name in mock.objects)


@pytest.mark.parametrize("source", ["machine", "container", "web-identity"])
def test_credentials_of_a_role_are_renewed(mock, source, monkeypatch, tmp_path):
    (tmp_path / "token").write_text("token")
    variables = {
        "machine": {},
        "container": {
            "AWS_CONTAINER_CREDENTIALS_FULL_URI": f"{mock.url}/identity/container",
            "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE": "token",
        },
        "web-identity": {
            "AWS_WEB_IDENTITY_TOKEN_FILE": "token",
            "AWS_ROLE_ARN": "arn:aws:iam::1:role/archive",
        },
    }
    for name, value in variables[source].items():
        monkeypatch.setenv(name, value)

    def replace_key():
        mock.key += "x"

    archive(f"credentials={source if source == 'web-identity' else 'role'}", replace_key)


def test_role_is_that_of_the_first_source_in_the_chain(mock, monkeypatch, tmp_path):
    place, said = archive("credentials=role")
    assert said.count("come from the role of the EC2 instance") == 1
    assert mock.asked == {"machine"}

    def asked_with(**variables):
        for name, value in variables.items():
            monkeypatch.setenv(name, value)
        mock.asked.clear()
        assert rows(place) == 3
        return mock.asked

    (tmp_path / "token").write_text("token")
    (tmp_path / "line").write_text("token\n")
    full_uri = "AWS_CONTAINER_CREDENTIALS_FULL_URI"
    assert asked_with(**{full_uri: f"{mock.url}/identity/open"}) == {"open"}
    monkeypatch.setenv(full_uri, f"{mock.url}/identity/container")
    assert asked_with(AWS_CONTAINER_AUTHORIZATION_TOKEN="token") == {"container"}
    monkeypatch.setenv("AWS_CONTAINER_AUTHORIZATION_TOKEN", "wrong")
    assert asked_with(AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE="line") == {"container"}
    assert asked_with(AWS_WEB_IDENTITY_TOKEN_FILE="token", AWS_ROLE_ARN="pod") == {"sts"}


@pytest.mark.parametrize(
    ("name", "value", "reason"),
    [
        ("AWS_WEB_IDENTITY_TOKEN_FILE", "token", "AWS_ROLE_ARN is not set"),
        ("AWS_EC2_METADATA_DISABLED", "true", "no role is available"),
    ],
)
def test_role_of_the_machine_is_no_fallback(mock, monkeypatch, name, value, reason):
    monkeypatch.setenv(name, value)
    assert reason in run("archive", "list", f"s3://{BUCKET}/app?credentials=role").stderr
    assert not mock.asked
