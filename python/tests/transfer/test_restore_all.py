"""Restores of all databases when some are damaged, and archives that are damaged."""

from __future__ import annotations

import json
import re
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


@pytest.mark.long
def test_list_reports_a_missing_file_of_pages(cache_file):
    run("archive", "list", "archive")
    cache_file.unlink()
    said = run("archive", "list", "archive", status=2).stderr
    assert f"{cache_file.name} is missing; the last point before it is" in said


def test_archiver_uploads_again_if_a_file_of_pages_is_corrupt(cache_file, addresses, until):
    flip_bit(cache_file)
    restore = ("restore", "archive", "cache", "-o", "cache.db")
    run(*restore, status=2)
    with dqlite.Node(addresses(1)[0], "data", archive="archive") as node:
        node.wait_ready()
        run("archive", "claim", node.address)
        until(lambda: run(*restore, status=None).returncode == 0)


@pytest.mark.parametrize("folder", ["pages", "recent"])
def test_archiver_uploads_again_if_a_file_is_unreadable(cache_file, addresses, until, folder):
    file = cache_file if folder == "pages" else min(Path("archive/recent").iterdir())
    file.unlink()
    file.mkdir()  # each read fails, as with a bad sector
    restore = ("restore", "archive", "cache", "-o", "cache.db")
    assert "other files are readable" in run(*restore, status=2).stderr
    with dqlite.Node(addresses(1)[0], "data", archive="archive") as node:
        node.wait_ready()
        run("archive", "claim", node.address)
        until(lambda: run(*restore, status=None).returncode == 0)


def test_corrupt_record_names_the_command_that_creates_a_node(cache_file, addresses):
    flip_bit(max(Path("archive/recent").iterdir()))
    (address,) = addresses(1)
    restore = ("restore", "archive", "--into", "new", "--address", address)
    said = run(*restore, "--all", status=2).stderr
    assert "No node was created" in said

    advice = re.search("`(--all --at .*)`", said)[1].split()
    verified = run("archive", "verify", "archive", status=2).stderr
    assert f"the last point before it is {advice[-1]}" in verified
    run(*restore, *advice)
    with dqlite.Node(address, "new") as node:
        assert row_counts(node)["cache"] == ROWS


def write_and_archive(node, names):
    for name in names:
        with node.connect(name) as conn:
            conn.execute("CREATE TABLE IF NOT EXISTS t (x)")
            conn.execute("INSERT INTO t VALUES (1)")
    archive_once(node.address, "archive")


def test_corrupt_pages_of_all_databases_name_the_command_that_creates_a_node(addresses):
    old, new = addresses(2)
    with dqlite.Node(old, "data") as node:
        for _ in range(2):
            write_and_archive(node, NAMES)
            archive_once(old, "archive")  # compaction leaves the newest file alone
            run("archive", "compact", "archive", "--keep", "7d")
    flip_bit(max(Path("archive/pages").iterdir()))
    restore = ("restore", "archive", "--into", "new", "--address", new)
    said = run(*restore, "--all", status=2).stderr
    assert "No node was created" in said

    run(*restore, *re.search("`(--all --at .*)`", said)[1].split())
    with dqlite.Node(new, "new") as node:
        assert row_counts(node) == dict.fromkeys(NAMES, 1)


def test_archive_whose_snapshots_are_corrupt_restores_after_a_new_upload(addresses, until):
    with dqlite.Node(addresses(1)[0], "data") as node:
        writes = 0

        def has_expired_first_record():
            nonlocal writes
            writes += 1
            write_and_archive(node, ["cache"])
            run("archive", "compact", "archive", "--keep", "1s")
            files = [*Path().glob("archive/packs/*"), *Path().glob("archive/recent/*")]
            return not any(file.name.startswith(f"{1:012}") for file in files)

        until(has_expired_first_record)
        for snapshot in Path("archive/snapshots").iterdir():
            flip_bit(snapshot)
        run("restore", "archive", "cache", "-o", "cache.db", status=2)
        archive_once(node.address, "archive")

    (address,) = addresses(1)
    run("restore", "archive", "--all", "--into", "new", "--address", address)
    with dqlite.Node(address, "new") as node:
        assert row_counts(node) == {"cache": writes}


def row_counts(node):
    """The number of rows of each database that has a table."""
    counts = {}
    for name in NAMES:
        with node.connect(name) as conn:
            if conn.fetchval("SELECT count(*) FROM sqlite_schema"):
                counts[name] = conn.fetchval("SELECT count(*) FROM t")
    return counts


@pytest.fixture(params=["archive", "sets"])
def damaged(request, cache_file):
    """A source in which only cache is damaged, and a function that repairs it."""
    file = cache_file if request.param == "archive" else next(Path().glob("sets/*/*cache.db"))
    flip_bit(file)
    return request.param, lambda: flip_bit(file)


@pytest.mark.long
def test_damaged_database_stops_no_other_and_the_command_can_be_repeated(damaged, addresses):
    source, repair = damaged
    (address,) = addresses(1)
    restore = ("restore", source, address, "--all", "--json")
    with dqlite.Node(address, "new") as node:
        done = run(*restore, status=2)
        assert "cache: " in done.stderr
        assert [it["database"] for it in json.loads(done.stdout)["failed"]] == ["cache"]
        assert row_counts(node) == {"accounts": ROWS, "orders": ROWS}

        repair()
        assert json.loads(run(*restore).stdout)["equal"] == ["accounts", "orders"]
        assert row_counts(node) == dict.fromkeys(NAMES, ROWS)

        with node.connect("orders") as conn:
            conn.execute("UPDATE t SET i = 0 WHERE i = 1")
        assert "orders is not empty" in run(*restore, status=5).stderr


def test_new_node_gets_all_readable_databases(damaged, addresses):
    source, repair = damaged
    (address,) = addresses(1)
    done = run("restore", source, "--all", "--into", "new", "--address", address, status=2)
    assert "cache: " in done.stderr
    with dqlite.Node(address, "new") as node:
        assert row_counts(node) == {"accounts": ROWS, "orders": ROWS}
        repair()
        run("restore", source, address, "--all")
        assert row_counts(node) == dict.fromkeys(NAMES, ROWS)


def test_database_whose_file_was_converted_counts_as_restored(addresses):
    (address,) = addresses(1)
    with dqlite.Node(address, "data") as node:
        with node.connect("app") as conn:
            conn.execute("CREATE TABLE t AS SELECT zeroblob(400000) AS v")
            conn.execute("UPDATE t SET v = 1")
        run("backup", address, "--all", "-o", "sets")
        # The restore leaves out the free pages.
        run("restore", "sets", address, "--all", "--force")
        assert "has this content already" in run("restore", "sets", address, "--all").stdout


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


def test_database_that_the_credential_lacks_does_not_stop_the_others(cache_file):
    run("secret", "new", "secret")
    covered = ["--database", "accounts", "--database", "orders"]
    run("secret", "issue", "secret", "--name", "ops", *covered, "-o", "ops")
    (address,) = free_addresses(1)

    with dqlite.Node(address, "rebuilt", secret_file="secret") as node:
        done = run("restore", "sets", f"{address}?secret_file=ops", "--all", status=1)

        assert "1 database not restored:\n  cache:" in done.stderr
        for name in "accounts", "orders":
            with node.connect(name) as conn:
                assert conn.fetchval("SELECT count(*) FROM t") == ROWS
