"""Without TLS, the admin listener gives data only to those who can read the data directory."""

from __future__ import annotations

import logging
import stat
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import httpx
import pytest

import dqlite
from dqlite.node import EXECUTABLE
from dqlite.testing import free_addresses

pytestmark = pytest.mark.cluster

TOKEN = "correct horse battery"
OPEN_PATHS = ["", "query", "livez", "readyz", "leader", "status", "metrics", "events", "databases"]


class Listener:
    """The admin listener of a node that has not started yet."""

    def __init__(self, directory: Path, **options: Any) -> None:
        address, self.address = free_addresses(2)
        self.key_file = directory / "console.key"
        self.node = dqlite.Node(address, directory, admin_address=self.address, **options)

    def with_key(self) -> dict[str, str]:
        return {"Dqlite-Credential": self.key_file.read_text().strip()}

    def get(self, path: str, headers: dict[str, str] | None = None) -> httpx.Response:
        url = f"http://{self.address}/{path}"
        return httpx.get(url, headers=headers, trust_env=False, timeout=30)

    def write(self, headers: dict[str, str], endpoint: str = "pipeline") -> httpx.Response:
        step = {"stmt": {"sql": "CREATE TABLE IF NOT EXISTS hit (x)"}}
        body = {"requests": [{"type": "execute", **step}], "batch": {"steps": [step]}}
        url = f"http://{self.address}/sql/{endpoint}?app"
        return httpx.post(url, json=body, headers=headers, trust_env=False, timeout=30)

    def has_written(self) -> bool:
        with self.node.connect("app") as conn:
            return bool(conn.fetchval("SELECT count(*) FROM sqlite_schema WHERE name = 'hit'"))


@pytest.fixture
def listener(tmp_path: Path) -> Iterator[Listener]:
    listener = Listener(tmp_path)
    with listener.node:
        yield listener


@pytest.mark.parametrize("endpoint", ["pipeline", "cursor"])
def test_statement_needs_the_key_that_its_refusal_names(listener: Listener, endpoint: str) -> None:
    for wrong in {}, {"Dqlite-Credential": ""}, {"Dqlite-Credential": "0" * 64}:
        refused = listener.write(wrong, endpoint)
        assert refused.status_code == 403
        assert str(listener.key_file) in refused.text
    assert not listener.has_written()

    through_a_proxy = listener.with_key() | {"X-Forwarded-For": "192.0.2.1"}
    assert listener.write(through_a_proxy, endpoint).status_code == 200
    assert listener.has_written()


def test_token_and_key_do_not_replace_each_other(tmp_path: Path) -> None:
    listener = Listener(tmp_path, admin_token=TOKEN)
    with_token = {"Authorization": f"Bearer {TOKEN}"}
    with listener.node:
        assert listener.write(with_token | {"Dqlite-Credential": TOKEN}).status_code == 403
        assert listener.write(listener.with_key()).status_code == 401
        assert not listener.has_written()
        assert listener.write(with_token | listener.with_key()).status_code == 200


@pytest.mark.long
def test_no_page_shows_a_statement_without_the_key(listener: Listener, until: Any) -> None:
    with (
        ThreadPoolExecutor() as threads,
        listener.node.connect("app", busy_timeout=50) as writer,
        listener.node.connect("app") as holder,
    ):
        # The status, the events and the diagnosis all describe a session that blocks writers.
        holder.execute("BEGIN IMMEDIATE")
        holder.execute("CREATE TABLE confidential (a)")
        write = threads.submit(writer.execute, "CREATE TABLE other (a)")
        until(lambda: "writers_blocked" in listener.get("events").text)
        until(lambda: "blocked writers" in listener.get("readyz").text)

        for path in OPEN_PATHS:
            page = listener.get(path)
            assert page.status_code == 200, path
            assert "confidential" not in page.text, path
        refused = listener.get("activity")
        assert refused.status_code == 403
        assert str(listener.key_file) in refused.text

        assert "confidential" in listener.get("status", listener.with_key()).text
        until(lambda: "confidential" in listener.get("activity", listener.with_key()).text)
        holder.execute("ROLLBACK")
        write.result()


def test_key_is_private_and_in_no_log_or_page(tmp_path: Path, caplog: Any) -> None:
    caplog.set_level(logging.DEBUG, "dqlite")
    listener = Listener(tmp_path, log_level="debug")
    with listener.node:
        with_key = listener.with_key()
        shown = [listener.get(path, with_key).text for path in [*OPEN_PATHS, "activity"]]
        shown += [listener.write(with_key).text, repr(listener.node.status())]

    assert stat.S_IMODE(listener.key_file.stat().st_mode) == 0o600
    assert caplog.text
    assert with_key["Dqlite-Credential"] not in "".join(shown) + caplog.text


@pytest.mark.parametrize("harm", [None, "deleted", "emptied", "readable"])
def test_restart_replaces_only_a_key_that_is_of_no_use(tmp_path: Path, harm: str | None) -> None:
    first = Listener(tmp_path)
    with first.node:
        former = first.with_key()
    if harm == "deleted":
        first.key_file.unlink()
    elif harm == "emptied":
        first.key_file.write_text("")
    elif harm == "readable":
        first.key_file.chmod(0o644)

    second = Listener(tmp_path)
    with second.node:
        assert second.write(former).status_code == (403 if harm else 200)
        assert second.write({"Dqlite-Credential": ""}).status_code == 403
        assert second.write(second.with_key()).status_code == 200
    assert stat.S_IMODE(second.key_file.stat().st_mode) == 0o600


def test_node_starts_if_it_cannot_write_the_key(tmp_path: Path) -> None:
    listener = Listener(tmp_path)
    listener.key_file.mkdir()
    with listener.node:
        assert listener.get("readyz").status_code == 200
        assert listener.write({"Dqlite-Credential": ""}).status_code == 403


def test_directory_with_only_a_key_counts_as_empty(tmp_path: Path) -> None:
    listener = Listener(tmp_path)
    listener.key_file.touch(0o600)
    listener.key_file.write_text("7" * 64)
    with listener.node:
        assert listener.write({"Dqlite-Credential": "7" * 64}).status_code == 200

    doctor = subprocess.run([EXECUTABLE, "doctor", tmp_path], capture_output=True, check=True)
    assert b"console.key" not in doctor.stdout + doctor.stderr
