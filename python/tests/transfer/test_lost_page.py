"""Backups and archives of a node that has lost a page of one database."""

from __future__ import annotations

import hashlib
import json
import shutil
import sqlite3
import subprocess
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

import dqlite
from dqlite._node.diagnostics import executable
from dqlite.testing import free_addresses

pytestmark = pytest.mark.cluster

BLOCK_BYTES = 4096
LOST = b"the row that is lost"
OPTIONS = {"page_file_threshold_bytes": 1 << 20, "snapshot_threshold": 16}


def run(*arguments, status=0):
    done = subprocess.run([executable(), *arguments], capture_output=True, text=True, check=False)
    assert status in {None, done.returncode}, done.stderr
    return done


def blocks_with(file, text):
    content = file.read_bytes() if file.exists() else b""
    blocks = {at: content[at : at + BLOCK_BYTES] for at in range(0, len(content), BLOCK_BYTES)}
    return {at: block for at, block in blocks.items() if text in block}


@pytest.fixture(scope="module")
def intact(tmp_path_factory, force_checkpoint):
    """The address of a stopped node, and a folder with its data and a backup of all databases."""
    folder = tmp_path_factory.mktemp("intact")
    (address,) = free_addresses(1)
    with dqlite.Node(address, folder / "data", **OPTIONS) as node:
        with node.connect("idle") as conn:
            conn.execute("CREATE TABLE t AS SELECT randomblob(600000) AS v")
            conn.execute(f"CREATE TABLE old AS SELECT CAST(x'{LOST.hex()}' AS TEXT) AS v")
            conn.execute("INSERT INTO t VALUES (randomblob(600000))")
        with node.connect("orders") as conn:
            conn.execute("CREATE TABLE t AS SELECT 'first' AS v")
            force_checkpoint(conn, node)
        with archiving(node, folder / "earlier") as log:
            assert any("up to date" in line for line in log)
        made = json.loads(run("backup", address, "--all", "-o", folder / "sets", "--json").stdout)
    Path(made["directory"]).rename(folder / "sets/databases-20200101T000000Z")
    return address, folder


@pytest.fixture(params=["page", "inner block"])
def node(intact, request, tmp_path, monkeypatch):
    """A node that cannot read a part of the database idle."""
    address, folder = intact
    monkeypatch.chdir(tmp_path)
    shutil.copytree(folder, ".", dirs_exist_ok=True, ignore=shutil.ignore_patterns("*.sock"))

    file = Path("data/pages")
    lost = blocks_with(file, LOST)
    if request.param == "inner block":
        lost = blocks_with(file, hashlib.sha256(lost.popitem()[1]).digest()[:16])
    assert lost
    with file.open("r+b") as pages:
        for at in lost:
            pages.seek(at)
            pages.write(bytes(BLOCK_BYTES))

    with dqlite.Node(address, "data", **OPTIONS) as node:
        node.wait_ready()
        yield node


def values(file):
    with closing(sqlite3.connect(file)) as copy:
        return [v for (v,) in copy.execute("SELECT v FROM t")]


def test_backup_of_all_saves_the_other_databases(node):
    done = run("backup", node.address, "--all", "-o", "sets", "--keep=last=1", "--json", status=2)
    report = json.loads(done.stdout)
    assert "1 database not saved:\n  idle: " in done.stderr
    assert [failed["database"] for failed in report["failed"]] == ["idle"]
    assert report["directory"].endswith(".incomplete")
    assert [values(saved["file"]) for saved in report["databases"]] == [["first"]]

    # The older set has the only copy of idle.
    assert len(list(Path("sets").iterdir())) == 2
    restored = run("restore", "sets", "--all", "--into=new", "--address", node.address, status=2)
    assert "with 1 database" in restored.stdout
    assert "idle: this backup lacks idle" in restored.stderr
    assert "its newest backup is sets/databases-20200101T000000Z/" in restored.stderr

    # A scheduled backup runs between the drop and the restore.
    run("drop", node.address, "idle", "--force")
    run("backup", node.address, "--all", "-o", "sets", "--keep=last=1")
    run("restore", "sets/databases-20200101T000000Z", node.address, "--all")


def test_last_backup_of_the_only_database_outlasts_its_drop(node):
    run("drop", node.address, "orders", "--force")
    run("backup", node.address, "--all", "-o", "sets", "--keep=last=1", status=2)
    restored = run("restore", "sets", "--all", "--into=new", "--address", node.address)
    assert "with 2 databases" in restored.stdout
    assert "later backups of idle have failed" in restored.stderr

    run("drop", node.address, "idle", "--force")
    with node.connect("idle") as conn:
        conn.execute("CREATE TABLE t (v)")
    run("backup", node.address, "--all", "-o", "sets", "--keep=last=1")
    assert Path("sets/databases-20200101T000000Z").exists()


def test_restore_of_all_passes_over_a_damaged_target(node):
    run("drop", node.address, "orders", "--force")
    done = run("restore", "sets", node.address, "--all", status=1)
    assert "1 database not restored:\n  idle: " in done.stderr
    assert "dqlite drop" in done.stderr
    with node.connect("orders") as conn:
        assert conn.fetchval("SELECT v FROM t") == "first"

    run("drop", node.address, "idle", "--force")
    run("restore", "sets", node.address, "--all")


@pytest.mark.parametrize("file", ["new.db", "new.sql"])
def test_forced_restore_replaces_a_damaged_target_only_after_its_drop(node, file):
    run("backup", node.address, "orders", "-o", "new.db")
    Path("new.sql").write_text("CREATE TABLE t AS SELECT 'first' AS v;")
    restore = ("restore", file, node.address, "idle", "--force", "--patience=1s")
    assert "drop a damaged database first" in run(*restore, status=1).stderr

    run("drop", node.address, "idle", "--force")
    run(*restore)
    with node.connect("idle") as conn:
        assert conn.fetchval("SELECT v FROM t") == "first"


@contextmanager
def archiving(node, place="archive"):
    command = [executable(), "archive", node.address, "-o", place]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as process:
        try:
            yield process.stderr
        finally:
            process.terminate()


def test_archiver_goes_on_with_the_other_databases(node, until):
    def archived_orders():
        run("restore", "archive", "orders", "-o", "orders.db", "--force")
        return values("orders.db")

    with archiving(node) as log:
        assert "the other databases are still archived" in log.readline()
        assert "could not read the database idle" in log.readline()
        with node.connect("orders") as conn:
            conn.execute("INSERT INTO t VALUES ('second')")
        until(lambda: archived_orders() == ["first", "second"])

        assert "no state of it" in run("restore", "archive", "idle", "-o", "x.db", status=2).stderr
        assert "database idle" in run("archive", "verify", "archive", status=2).stderr

        run("drop", node.address, "idle", "--force")
        assert any("up to date" in line for line in log)
        run("archive", "verify", "archive")


def test_last_state_is_restored_after_the_archive_was_uploaded_again(node):
    newest = max(Path("earlier/recent").iterdir())
    torn = newest.with_name(f"{int(newest.name) + 1:012}")
    torn.write_text("torn")
    with archiving(node, "earlier") as log:
        assert any("new points lack it" in line for line in log)

    done = run("restore", "earlier", "idle", "-o", "idle.db", "--json")
    last = json.loads(done.stdout)["time"]
    assert f"only until {last}" in done.stderr

    done = run("restore", "earlier", "--all", "--into=new", "--address", node.address, status=2)
    assert "with 2 databases" in done.stdout
    assert "1 database restored to an older state:\n  idle: " in done.stderr

    run("drop", node.address, "idle", "--force")
    with archiving(node, "earlier") as log:
        assert any("up to date" in line for line in log)
    run("restore", "earlier", f"{node.address}/idle", "--at", last)
    with node.connect("idle") as conn:
        assert conn.fetchval("SELECT v FROM old") == LOST.decode()
