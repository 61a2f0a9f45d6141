"""No other user can read the files and temporary folders of the commands."""

from __future__ import annotations

import os
import sqlite3
import subprocess
from contextlib import closing, suppress
from pathlib import Path

import pytest

import dqlite
from dqlite import transfer
from dqlite._node.diagnostics import executable


def public_entries(folder):
    """Return the names of what has rights for others. Entries may vanish meanwhile."""
    found = set()
    for parent, folders, files in os.walk(folder):
        for name in folders + files:
            with suppress(FileNotFoundError):
                if Path(parent, name).stat().st_mode & 0o077:
                    found.add(name)
    return found


@pytest.fixture(scope="module")
def sources(tmp_path_factory, server):
    """A folder with files to restore. The shared node has the database cards."""
    folder = tmp_path_factory.mktemp("sources")
    with closing(sqlite3.connect(folder / "small-pages.db")) as file:
        file.executescript("PRAGMA page_size = 512; CREATE TABLE t AS SELECT zeroblob(3000000) v")
    (folder / "rows.csv").write_text("a,b\n" + "1,2\n" * 20_000 + "too,many,values\n")
    with server.connect("cards") as conn:
        conn.executescript("CREATE TABLE t (v BLOB); INSERT INTO t VALUES (zeroblob(3000000))")
    transfer.backup(f"{server.address}/cards", folder / "cards.lz4", compress=True)
    return folder


def watch(folder, *words):
    """Run a command in a folder that is also its TMPDIR, and return what was public there."""
    command, found = [executable(), *map(str, words)], set()
    environment = os.environ | {"TMPDIR": str(folder)}
    with subprocess.Popen(command, cwd=folder, env=environment, umask=0o022) as process:
        while process.poll() is None:
            found |= public_entries(folder)
    assert process.returncode == 0
    return found | public_entries(folder)


@pytest.mark.parametrize(
    "line",
    [
        "backup {node}/cards -o cards.db",
        "backup {node}/cards -o cards.db.lz4 --compress",
        "backup {node} --all -o .",
        "export {node}/cards --table t -o t.csv",
        "restore {sources}/cards.lz4 {url}",
        "restore {sources}/small-pages.db {url}",
        "import {sources}/rows.csv {url} --on-bad-row skip --rejects rejects.csv",
    ],
)
def test_command_creates_nothing_public(server, url, sources, tmp_path, line):
    words = line.format(node=server.address, url=url, sources=sources).split()
    assert watch(tmp_path, *words) == set()


def test_output_of_the_shell_is_private(url, tmp_path):
    assert watch(tmp_path, "shell", url, "-e", ".once rows.txt", "-e", "SELECT 1") == set()
    assert (tmp_path / "rows.txt").exists()


def test_databases_of_an_archive_stay_private(addresses, tmp_path, until):
    (address,) = addresses(1)
    archive, folder = tmp_path / "archive", tmp_path / "work"
    with dqlite.Node(address, tmp_path / "node") as node, node.connect("app") as conn:
        conn.executescript("CREATE TABLE t (v BLOB); INSERT INTO t VALUES (zeroblob(3000000))")
    with dqlite.Node(address, tmp_path / "node", archive=archive) as node:
        until(lambda: node.status()["archived_s"])

    folder.mkdir()
    assert watch(folder, "archive", "verify", archive) == set()
    assert watch(folder, "restore", archive, "app", "-o", "app.db") == set()
