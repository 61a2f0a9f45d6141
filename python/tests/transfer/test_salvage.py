"""``backup --salvage`` and SQLite's ``.recover`` save the rows of a node that has lost pages."""

from __future__ import annotations

import hashlib
import json
import os
import re
import shlex
import shutil
import signal
import sqlite3
import subprocess
import urllib.request
from contextlib import closing
from pathlib import Path

import pytest

import dqlite
from dqlite._node.diagnostics import executable
from dqlite.testing import free_addresses

pytestmark = pytest.mark.cluster

PAGE_BYTES = 4096
ROWS = 2400
LEAF, INTERIOR = 0x0D, 0x05
OPTIONS = {"page_file_threshold_bytes": 1 << 20, "snapshot_threshold": 16, "restart": "never"}
FILL = f"""
    CREATE TABLE t (id INTEGER PRIMARY KEY, n, tag, filler);
    WITH RECURSIVE c(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM c WHERE i < {ROWS})
    INSERT INTO t SELECT i, 0, 'row-' || i || '-', zeroblob(900) FROM c;
"""


def run(*words, status=0):
    done = subprocess.run([executable(), *words], capture_output=True, text=True, check=False)
    assert done.returncode == status, done.stderr
    return done


def blocks_of(file):
    content = Path(file).read_bytes() if Path(file).exists() else b""
    return [content[at : at + PAGE_BYTES] for at in range(0, len(content), PAGE_BYTES)]


def damage(text):
    """Damage each block of the page file that has these bytes."""
    slots = [slot for slot, block in enumerate(blocks_of("data/pages")) if text in block]
    assert slots
    with open("data/pages", "r+b") as file:
        for slot in slots:
            file.seek(slot * PAGE_BYTES + 2000)
            file.write(b"damage")


@pytest.fixture(scope="module")
def intact(tmp_path_factory, force_checkpoint):
    """The address of a stopped node, and a folder with its data and a dump."""
    folder = tmp_path_factory.mktemp("intact")
    (address,) = free_addresses(1)
    with dqlite.Node(address, folder / "data", **OPTIONS, snapshot_trailing=16) as node:
        with node.connect("app") as conn:
            conn.executescript(FILL)

        # A backup would have zeros in the unused space of its pages.
        with dqlite.Client(address) as client:
            (folder / "intact.db").write_bytes(client.dump("app")["app"])

        # Two checkpoints follow, so that no log has the pages any more.
        with node.connect("other") as conn:
            force_checkpoint(conn, node)
    return address, folder


@pytest.fixture
def address(intact, tmp_path, monkeypatch):
    """The address of the stopped node, whose files are now in the current directory."""
    address, folder = intact
    monkeypatch.chdir(tmp_path)
    shutil.copytree(folder, ".", dirs_exist_ok=True, ignore=shutil.ignore_patterns("*.sock"))
    return address


@pytest.fixture
def _sqlite3_with_recover(program, tmp_path, monkeypatch):
    """Debian 12 builds its ``sqlite3`` without what ``.recover`` needs."""
    (tmp_path / "bin").mkdir()
    (tmp_path / "bin/sqlite3").symlink_to(program("sqlite3-recover"))
    monkeypatch.setenv("PATH", str(tmp_path / "bin"), prepend=os.pathsep)


def page_with(text):
    """Return the number and the content of a page of the intact database."""
    return next(found for found in enumerate(blocks_of("intact.db"), 1) if text in found[1])


def rows_outside(lost):
    pages = enumerate(blocks_of("intact.db"), 1)
    leaves = [page for number, page in pages if number not in lost and page[0] == LEAF]
    return {int(number) for page in leaves for number in re.findall(rb"row-(\d+)-", page)}


def advised_command(message):
    (line,) = (line for line in message.splitlines() if line.startswith("  "))
    return line.strip()


def recovered_rows(path="recovered.db"):
    with closing(sqlite3.connect(path)) as file:
        tables = {name for (name,) in file.execute("SELECT name FROM sqlite_master")}
        rows = []
        if "t" in tables:
            rows += file.execute("SELECT id, tag FROM t")
        if "lost_and_found" in tables:
            rows += file.execute("SELECT id, c2 FROM lost_and_found")
    assert all(tag == f"row-{number}-" for number, tag in rows)
    return {number for number, _ in rows}


def follow_the_advice(address):
    """Do what the errors say, from a plain backup on. Return the numbers of the lost pages."""
    refused = run("backup", address, "app", "-o", "app.db", status=1)
    assert not Path("app.db").exists()

    _, *words = shlex.split(advised_command(refused.stderr))
    salvaged = run(*words, status=2)
    assert "checked" not in salvaged.stdout + salvaged.stderr
    assert not Path("salvaged.db.sha256").exists()
    subprocess.run(advised_command(salvaged.stderr), shell=True, check=True)

    lost = set()
    for pages in re.findall("these pages: (.*)", salvaged.stderr)[0].split(", "):
        first, _, last = pages.partition("-")
        lost.update(range(int(first), int(last or first) + 1))

    # Only the header of the first page may differ.
    pairs = zip(blocks_of("intact.db"), blocks_of("salvaged.db"), strict=True)
    for number, (page, saved) in list(enumerate(pairs, 1))[1:]:
        assert saved == (bytes(PAGE_BYTES) if number in lost else page)

    run("restore", "recovered.db", address, "recovered")
    return lost


@pytest.mark.usefixtures("_sqlite3_with_recover")
@pytest.mark.parametrize("kind", ["leaf", "interior page", "first page", "table of pages"])
def test_other_rows_come_back(address, kind):
    number, leaf = page_with(b"row-1500-")
    if kind == "leaf":
        expected = {number}
        damage(leaf)
    elif kind == "interior page":
        pages = enumerate(blocks_of("intact.db"), 1)
        number, interior = [found for found in pages if found[1][0] == INTERIOR][-1]
        expected = {number}
        damage(interior)
    elif kind == "first page":
        expected = {1}
        damage(b"CREATE TABLE t ")
    else:
        first = (number - 1) // 128 * 128 + 1
        expected = set(range(first, first + 128))
        damage(hashlib.sha256(leaf).digest()[:16])

    with dqlite.Node(address, "data", **OPTIONS) as node:
        node.wait_ready()
        assert follow_the_advice(address) == expected
    assert recovered_rows() == rows_outside(expected)
    assert len(recovered_rows()) >= ROWS - 4 * len(expected)


@pytest.mark.usefixtures("_sqlite3_with_recover")
def test_change_of_a_damaged_page_is_lost_with_an_error(address):
    """The log has only the difference, and the crash takes the cached page away."""
    number, leaf = page_with(b"row-1500-")
    rare_checkpoints = {**OPTIONS, "snapshot_threshold": 8192}
    with dqlite.Node(address, "data", **rare_checkpoints) as node, node.connect("app") as conn:
        assert conn.fetchval("SELECT n FROM t WHERE id = 1500") == 0
        damage(leaf)
        conn.execute("UPDATE t SET n = 7 WHERE id = 1500")
        os.kill(node.pid, signal.SIGKILL)

    with dqlite.Node(address, "data", **rare_checkpoints) as node, node.connect("app") as conn:
        with pytest.raises(dqlite.DatabaseError, match=f"page {number} is damaged"):
            conn.fetchval("SELECT n FROM t WHERE id = 1500")
        assert follow_the_advice(address) == {number}
    assert recovered_rows() == rows_outside({number})


@pytest.mark.usefixtures("_sqlite3_with_recover")
def test_advice_of_the_shell_leads_to_the_rows(address):
    number, leaf = page_with(b"row-1500-")
    damage(leaf)
    with dqlite.Node(address, "data", **OPTIONS) as node:
        node.wait_ready()
        refused = run("shell", address, "app", "-e", ".recover", status=64)
        save, recover = re.findall("`(.*?)`", refused.stderr)
        run("shell", address, "app", "-e", save, status=2)
    subprocess.run(recover, shell=True, check=True)
    assert recovered_rows() == rows_outside({number})


@pytest.mark.needs("sqlite3")
def test_any_sqlite3_saves_the_rows_around_a_lost_leaf(address):
    number, leaf = page_with(b"row-1500-")
    damage(leaf)
    with dqlite.Node(address, "data", **OPTIONS) as node:
        node.wait_ready()
        said = run("backup", address, "app", "--salvage", "-o", "salvaged.db", status=2).stderr

    (clone,) = re.findall("`(.*?)`", said)
    subprocess.run(clone, shell=True, check=False)
    assert recovered_rows("cloned.db") == rows_outside({number})


def test_salvaged_file_never_passes_for_a_backup(address):
    number, leaf = page_with(b"row-1500-")
    damage(leaf)
    salvage = "backup", address, "app", "--salvage", "-o"
    (admin,) = free_addresses(1)
    with dqlite.Node(address, "data", admin_address=admin, **OPTIONS) as node:
        node.wait_ready()
        report = json.loads(run(*salvage, "new.db", "--json", status=2).stdout)
        assert report["lost_pages"] == [[number, number]]
        with urllib.request.urlopen(f"http://{admin}/metrics") as answer:
            assert b"dqlite_last_backup_timestamp_seconds{" not in answer.read()

        run(*salvage, "intact.db", status=5)
        run(*salvage, "intact.db", "--force", status=64)
        run(*salvage, ".", status=64)
        run(*salvage, "kept", "--keep=last=1", status=64)
        run(*salvage, "app-20240101T000000Z.db", status=64)

        # A database without damage gets an ordinary backup.
        assert "checked" in run("backup", address, "other", "--salvage", "-o", "other.db").stdout
