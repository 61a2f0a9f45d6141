"""Restores of all databases when some are damaged, and archives that are damaged."""

from __future__ import annotations

import json
import shutil
import subprocess
from pathlib import Path

import pytest

import dqlite
from dqlite._node.diagnostics import executable
from dqlite.testing import free_addresses

pytestmark = pytest.mark.cluster


@pytest.fixture(autouse=True)
def in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def run(*arguments, status=0):
    done = subprocess.run([executable(), *arguments], capture_output=True, text=True, check=False)
    assert status in {None, done.returncode}, done.stderr
    return done


NAMES = ["accounts", "cache", "orders"]
ROWS = 3000


@pytest.fixture(scope="module")
def lost_cluster(tmp_path_factory):
    """The folder of a stopped node, its archive and its backups; and a file that only cache has."""
    folder = tmp_path_factory.mktemp("lost")
    (address,) = free_addresses(1)
    numbers = f"WITH n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {ROWS})"
    files = {}
    for name in NAMES:
        before = set(folder.glob("archive/pages/*"))
        with dqlite.Node(address, folder / "data") as node:
            with node.connect(name) as conn:
                # More than one file of pages.
                conn.execute(f"CREATE TABLE t AS {numbers} SELECT i, zeroblob(2000) FROM n")
            if name == NAMES[-1]:
                run("backup", address, "--all", "-o", folder / "sets")
            archive_once(address, folder / "archive")
        files[name] = set(folder.glob("archive/pages/*")) - before
    return folder, files["cache"].pop().relative_to(folder)


def archive_once(address, place):
    command = [executable(), "archive", address, "-o", place]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as process:
        try:
            assert any("up to date" in line for line in process.stderr)
        finally:
            process.terminate()


@pytest.fixture
def cache_file(lost_cluster, in_empty_folder):
    folder, file = lost_cluster
    shutil.copytree(folder, ".", dirs_exist_ok=True, ignore=shutil.ignore_patterns("*.sock"))
    return file


def flip_bit(file):
    content = bytearray(file.read_bytes())
    content[len(content) // 2] ^= 1
    file.write_bytes(content)


def test_list_reports_a_missing_file_of_pages(cache_file):
    run("archive", "list", "archive")
    cache_file.unlink()
    assert f"{cache_file.name} is missing" in run("archive", "list", "archive", status=2).stderr


def test_archiver_uploads_again_if_a_file_of_pages_is_corrupt(cache_file, addresses, until):
    flip_bit(cache_file)
    restore = ("restore", "archive", "cache", "-o", "cache.db")
    run(*restore, status=2)
    with dqlite.Node(addresses(1)[0], "data", archive="archive"):
        until(lambda: run(*restore, status=None).returncode == 0)


def test_backup_names_the_missing_right_and_does_not_retry(addresses, monkeypatch):
    (address,) = addresses(1)
    run("secret", "new", "secret")
    run("secret", "issue", "secret", "--name", "shop", "--database", "shop", "-o", "shop")
    with dqlite.Node(address, "data", secret_file="secret") as node:
        node.wait_ready()
        monkeypatch.setenv("DQLITE_SECRET_FILE", "shop")
        said = run("backup", address, "app", "-o", "app.db", "--patience=2s", status=1).stderr
    assert "does not cover" in said
    assert "may lack" not in said
    assert "trying again" not in said
