"""``--keep`` never deletes a good backup for an empty one."""

from __future__ import annotations

import json
import sqlite3
import subprocess
from contextlib import closing
from pathlib import Path

import pytest

import dqlite
from dqlite._node.diagnostics import executable

pytestmark = pytest.mark.cluster

EMPTYING = ["DROP TABLE t", "DELETE FROM t"]


@pytest.fixture(autouse=True)
def _in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def backup(target, year, *options, status=0):
    """Make a backup with ``last=1``, and date it back. Return its path and the messages."""
    command = [executable(), "backup", target, "-o", "kept", "--keep=last=1", "--json", *options]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == status, done.stderr
    if status:
        return None, done.stderr

    report = json.loads(done.stdout)
    made = Path(report.get("file") or report["directory"])
    Path(f"{made}.sha256").unlink(missing_ok=True)
    series, _, rest = made.name.rpartition("-")
    return made.rename(made.with_name(f"{series}-{year}0101{rest[8:]}")), done.stderr


def kept():
    return sorted(Path("kept").iterdir())


@pytest.mark.parametrize("options", [[], ["--compress"]], ids=["plain", "compressed"])
@pytest.mark.parametrize("emptying", EMPTYING)
def test_good_backup_outlasts_empty_ones(conn, url, emptying, options):
    conn.execute("CREATE TABLE t AS SELECT 1 AS v")
    good, _ = backup(url, 2001, *options)

    conn.execute(emptying)
    backup(url, 2002, *options)
    empty, _ = backup(url, 2003, *options)
    assert kept() == [good, empty]

    conn.execute("CREATE TABLE again AS SELECT 1 AS v")
    newest, _ = backup(url, 2004, *options)
    assert kept() == [newest]


def test_records_of_migrations_make_no_backup_good(conn, url):
    conn.execute("CREATE TABLE t AS SELECT 1 AS v")
    good, _ = backup(url, 2001)

    conn.execute("DELETE FROM t")
    with conn.lease("dqlite-migrations"):
        for table in "django_migrations", "auth_permission", "alembic_version":
            conn.execute(f"CREATE TABLE {table} AS SELECT 1 AS v")
    migrated, _ = backup(url, 2002)
    assert kept() == [good, migrated]


def test_empty_files_of_an_earlier_version_do_not_count(conn, url, database):
    conn.execute("CREATE TABLE t AS SELECT 1 AS v")
    good, _ = backup(url, 2001)
    for year in 2002, 2003:
        with closing(sqlite3.connect(f"kept/{database}-{year}0101T000000Z.db")) as empty:
            empty.execute("VACUUM")

    command = [executable(), "backup", url, "-o", "kept", "--keep=last=2"]
    subprocess.run(command, check=True)
    assert good.exists()
    assert not list(Path("kept").glob("*-2002*"))


def test_unreadable_file_is_neither_counted_nor_deleted(conn, url, database):
    conn.execute("CREATE TABLE t AS SELECT 1 AS v")
    cut, _ = backup(url, 2001, "--compress")
    cut.write_bytes(cut.read_bytes()[:20])

    newest, said = backup(url, 2002)
    assert kept() == [cut, newest]
    assert f"not removed: {cut}" in said


def test_backup_of_a_dropped_database_deletes_nothing(server, url, database):
    with dqlite.connect(url) as conn:
        conn.execute("CREATE TABLE t AS SELECT 1 AS v")
    good, _ = backup(url, 2001)
    dqlite.Client(server.address).drop_database(database)

    _, said = backup(url, 2002, status=1)
    assert f"there is no database {database}" in said
    assert kept() == [good]


def test_schedule_goes_on_after_a_drop(server, url, database):
    def create():
        with dqlite.connect(url) as conn:
            conn.execute("CREATE TABLE t AS SELECT 1 AS v")

    create()
    command = [executable(), "backup", url, "-o", "kept", "--every=1s", "--keep=last=1"]
    output = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    with subprocess.Popen(command, text=True, **output) as schedule:
        try:
            assert any("checked" in line for line in schedule.stdout)
            dqlite.Client(server.address).drop_database(database)
            assert any("no backup: there is no database" in line for line in schedule.stdout)
            create()
            assert any("checked" in line for line in schedule.stdout)
        finally:
            schedule.terminate()


@pytest.mark.parametrize("emptying", [*EMPTYING, None])
def test_set_with_the_last_good_copy_stays(addresses, emptying):
    with dqlite.Node(addresses(1)[0], "data") as node:
        for name in "other", "shop":
            with node.connect(name) as conn:
                conn.execute("CREATE TABLE t AS SELECT 1 AS v")
        good, _ = backup(node.address, 2001, "--all")

        # Earlier versions wrote only these fields.
        entries = json.loads((good / "manifest.json").read_text())["databases"]
        entries = [{key: entry[key] for key in ("name", "file", "sha256")} for entry in entries]
        (good / "manifest.json").write_text(json.dumps({"databases": entries}))

        if emptying is None:
            dqlite.Client(node.address).drop_database("shop")
        else:
            with node.connect("shop") as conn:
                conn.execute(emptying)
        backup(node.address, 2002, "--all")
        newest, said = backup(node.address, 2003, "--all")

    assert kept() == [good, newest]
    assert ("the dropped database shop" in said) == (emptying is None)
