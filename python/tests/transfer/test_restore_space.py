"""Restores onto disks that have room for the data only once, or not at all."""

from __future__ import annotations

import os
import re
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

import dqlite
from dqlite._node.diagnostics import executable
from dqlite.testing import free_addresses

pytestmark = pytest.mark.cluster

# Each row has 1 MiB that cannot be compressed.
ROWS = {"app": 60, "other": 4}
FILL = """
    CREATE TABLE t AS WITH n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {})
    SELECT i, randomblob(1 << 20) AS v FROM n
"""
# A new node needs 36 MiB beside its data.
ENOUGH_MIB = 106
TOO_FEW_MIB = 90

SOURCES = {
    "archive": ("archive", "--all"),
    "one_of_archive": ("archive", "app"),
    "set": ("sets", "--all"),
    "compressed_file": ("app.db.lz4", "app"),
    "file": ("app.db", "app"),
    "other_page_size": ("large_pages.db", "app"),
}

USE_NODE = """
import sys, dqlite
with dqlite.Node(sys.argv[1], "disk/data") as node, node.connect("app") as conn:
    print(conn.fetchval("PRAGMA integrity_check"), conn.fetchval("SELECT count(*) FROM t"))
"""


@pytest.fixture(autouse=True)
def in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.fixture(scope="module")
def sources(tmp_path_factory):
    """A folder with the same data in each form."""
    folder = tmp_path_factory.mktemp("sources")
    (address,) = free_addresses(1)
    with dqlite.Node(address, folder / "data") as node:
        for name, rows in ROWS.items():
            with node.connect(name) as conn:
                conn.execute(FILL.format(rows))

        backup = [executable(), "backup", address]
        subprocess.run([*backup, "--all", "--compress", "-o", folder / "sets"], check=True)
        subprocess.run([*backup, "app", "--compress", "-o", folder / "app.db.lz4"], check=True)
        subprocess.run([*backup, "app", "-o", folder / "app.db"], check=True)

        command = [executable(), "archive", address, "-o", folder / "archive"]
        with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as process:
            try:
                assert any("up to date" in line for line in process.stderr)
            finally:
                process.terminate()

    with closing(sqlite3.connect(folder / "large_pages.db")) as file:
        file.executescript("PRAGMA page_size = 8192;" + FILL.format(ROWS["app"]))
    return folder


def on_disk(mebibytes, script, *arguments):
    """Runs a shell script beside the folder `disk` of this size, which is also its TMPDIR."""
    Path("disk").mkdir()
    script = f"mount -t tmpfs -o size={mebibytes}m none disk && export TMPDIR=disk && {script}"
    words = ["unshare", "--map-root-user", "--mount", "sh", "-c", script, "sh", *arguments]
    environment = {**os.environ, "PYTHON": sys.executable}
    return subprocess.run(words, env=environment, capture_output=True, text=True, check=False)


def restore_into(sources, source, address):
    place, what = SOURCES[source]
    into = ["--into", "disk/data", "--address", address]
    return [executable(), "restore", sources / place, what, *into]


def megabytes_in(refusal):
    """The need and the free space."""
    found = re.search(r"needs ([\d.]+) MB, and ([\d.]+) MB are free", refusal)
    assert found, refusal
    return [float(number) for number in found.groups()]


@pytest.mark.long
@pytest.mark.namespaces
@pytest.mark.parametrize("source", SOURCES)
def test_new_node_fits_on_a_disk_that_has_its_data_once(sources, source, addresses):
    (address,) = addresses(1)
    Path("use.py").write_text(USE_NODE)
    script = f'"$@" >&2 && ls -A disk/data >&2 && "$PYTHON" use.py {address}'
    done = on_disk(ENOUGH_MIB, script, *restore_into(sources, source, address))
    assert done.stdout == f"ok {ROWS['app']}\n", done.stderr
    # A start would need a second copy to turn a snapshot into this file.
    assert "pages" in done.stderr.splitlines()


@pytest.mark.long
@pytest.mark.namespaces
@pytest.mark.parametrize("source", SOURCES)
def test_new_node_that_cannot_fit_is_refused_with_its_need(sources, source, addresses):
    script = '"$@"; echo $?; ls -A disk/data'
    done = on_disk(TOO_FEW_MIB, script, *restore_into(sources, source, *addresses(1)))
    need, free = megabytes_in(done.stderr)
    assert TOO_FEW_MIB - 1 < free * 1e6 / 2**20 < need * 1e6 / 2**20 < ENOUGH_MIB
    assert done.stdout.split() == ["1", "dqlite-lock", "node.lock"]


@pytest.mark.long
@pytest.mark.namespaces
@pytest.mark.parametrize(
    "command",
    [
        "restore {sources}/archive app -o disk/app.db",
        "restore {sources}/archive {address} app",
        "restore {sources}/archive {address} --all",
        "restore {sources}/app.db.lz4 {address} app",
        "archive verify {sources}/archive",
    ],
)
def test_file_that_cannot_fit_is_refused_with_its_need(sources, command, addresses):
    (address,) = addresses(1)
    words = [word.format(sources=sources, address=address) for word in command.split()]
    with dqlite.Node(address, "data"):
        done = on_disk(30, '"$@"', executable(), *words)
    need, free = megabytes_in(done.stderr)
    assert (done.returncode, need // 10, free // 10) == (1, 6, 3)


@pytest.mark.needs("strace")
@pytest.mark.parametrize("last_file", ["metadata1", "cluster.yaml"])
def test_killed_restore_starts_no_node_and_can_be_repeated(last_file, addresses):
    (address,) = addresses(1)
    with closing(sqlite3.connect("app.db")) as file:
        file.executescript(FILL.format(1))
    restore = [executable(), "restore", "app.db", "app", "--into", "data", "--address", address]

    # The process dies at the first sync after which the directory has this file.
    for number in range(1, 100):
        inject = f"inject=fsync,fdatasync:signal=KILL:when={number}"
        strace = ["strace", "-f", "-o", "trace", "-e", "trace=fsync,fdatasync", "-e", inject]
        assert subprocess.run([*strace, *restore], check=False).returncode == -9
        if Path("data", last_file).exists():
            break

    with pytest.raises(dqlite.Error, match="has not finished"), dqlite.Node(address, "data"):
        pass
    subprocess.run(restore, check=True)
    assert not list(Path("data").glob(".dqlite-*"))
    with dqlite.Node(address, "data") as node, node.connect("app") as conn:
        assert conn.fetchval("SELECT count(*) FROM t") == 1
