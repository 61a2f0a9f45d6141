"""Backups, exports and other copies have no rows that were deleted or overwritten."""

from __future__ import annotations

import random
import sqlite3
import subprocess
from contextlib import closing

import pytest

import dqlite
from dqlite import _native, dbapi, transfer
from dqlite._node.diagnostics import executable


def fill_and_erase(conn):
    """Leave the word ERASED in each kind of unused space, and in no row."""
    sizes = random.Random(7)
    conn.execute("PRAGMA secure_delete = OFF")
    conn.execute("BEGIN")
    conn.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, v)")
    conn.execute("CREATE INDEX by_v ON t (v)")
    conn.execute("CREATE TABLE keyed (k PRIMARY KEY) WITHOUT ROWID")
    conn.execute("CREATE VIEW shown AS SELECT 1")
    conn.execute(f"CREATE TABLE wide (v DEFAULT '{'w' * 70_000}')")
    conn.execute("CREATE TABLE dropped (v DEFAULT 'ERASED')")
    for number in range(300):
        word = "kept" if number % 3 == 0 else "ERASED"
        value = f"{number} " + word * sizes.choice([1, 5, 40, 300, 2_000, 20_000])
        conn.execute("INSERT INTO t VALUES (?, ?)", (number - 5, value))
        conn.execute("INSERT INTO keyed VALUES (?), (?)", (value, number))
        conn.execute("INSERT INTO dropped VALUES (?)", (value,))
    conn.execute("COMMIT")

    conn.execute("UPDATE t SET v = hex(zeroblob(length(v) / 3)) WHERE v GLOB '*ERASED' AND id % 2")
    conn.execute("DELETE FROM t WHERE v GLOB '*ERASED'")
    conn.execute("DELETE FROM keyed WHERE k GLOB '*ERASED'")
    conn.execute("DROP TABLE dropped")


def rows(conn):
    tables = "t", "keyed", "sqlite_master"
    return [[tuple(row) for row in conn.execute(f"SELECT * FROM {it}")] for it in tables]


def assert_clean(file, expected):
    assert file.read_bytes().count(b"ERASED") == 0
    with closing(sqlite3.connect(file)) as copy:
        assert copy.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
        assert rows(copy) == expected


@pytest.mark.parametrize("way", ["backup", "export", "connection", "serialize", "replaced"])
def test_copy_has_no_deleted_rows(url, tmp_path, monkeypatch, way):
    monkeypatch.chdir(tmp_path)
    file = tmp_path / "copy.db"
    with closing(dbapi.connect(url, isolation_level=None)) as conn:
        fill_and_erase(conn)
        expected = rows(conn)
        if way == "backup":
            transfer.backup(url, file)
        elif way == "export":
            subprocess.run([executable(), "export", url, "-o", file], check=True)
        elif way == "connection":
            conn.backup(file)
        elif way == "serialize":
            file.write_bytes(conn.serialize())
        else:
            (tmp_path / "new.sql").write_text("CREATE TABLE new (v);")
            transfer.restore("new.sql", url, force=True)
            (file,) = tmp_path.glob("*-before-restore-*.db")
    assert_clean(file, expected)


def test_file_from_an_archive_has_no_deleted_rows(addresses, tmp_path, until):
    (address,) = addresses(1)
    with dqlite.Node(address, tmp_path / "node") as node:
        node.wait_ready()
        with closing(dbapi.connect(f"{address}/app", isolation_level=None)) as conn:
            fill_and_erase(conn)
            expected = rows(conn)
    with dqlite.Node(address, tmp_path / "node", archive=tmp_path / "archive") as node:
        until(lambda: node.status()["archived_s"])

    command = [executable(), "restore", "archive", "app", "-o", "copy.db"]
    subprocess.run(command, check=True, cwd=tmp_path)
    assert_clean(tmp_path / "copy.db", expected)


def create(file, page_size=4096, auto_vacuum="NONE"):
    with closing(sqlite3.connect(file, isolation_level=None)) as conn:
        conn.execute(f"PRAGMA page_size = {page_size}")
        conn.execute(f"PRAGMA auto_vacuum = {auto_vacuum}")
        fill_and_erase(conn)
        assert b"ERASED" in file.read_bytes()
        return rows(conn)


@pytest.mark.parametrize("auto_vacuum", ["NONE", "FULL", "INCREMENTAL"])
@pytest.mark.parametrize("page_size", [512, 1024, 4096, 32768, 65536])
def test_each_layout_is_cleared(tmp_path, page_size, auto_vacuum):
    expected = create(tmp_path / "file.db", page_size, auto_vacuum)
    _native.Admin.clear_unused_space(tmp_path / "file.db")
    assert_clean(tmp_path / "file.db", expected)


def damage(content, kind):
    """Change a file whose page 2 is the root of the table t."""

    def number(at, size=4):
        return int.from_bytes(content[at : at + size], "big")

    def start_of(page):
        return (page - 1) * 4096

    root, trunk = start_of(2), start_of(number(32))
    leaf = start_of(number(root + number(root + 12, 2)))
    assert (content[root], content[leaf]) == (5, 13)
    at, value = {
        "free page is in use": (trunk + 8, (2).to_bytes(4, "big")),
        "freelist is lost": (32, bytes(4)),
        "cycle": (root + 8, (2).to_bytes(4, "big")),
        "cell is lost": (leaf + 3, (number(leaf + 3, 2) - 1).to_bytes(2, "big")),
        "page is lost": (leaf, bytes(4096)),
        "page size": (16, b"\x00\x07"),
    }[kind]
    content[at : at + len(value)] = value


@pytest.mark.parametrize(
    "kind",
    [
        "free page is in use",
        "freelist is lost",
        "cycle",
        "cell is lost",
        "page is lost",
        "page size",
    ],
)
def test_damaged_file_stays_as_it_is(tmp_path, kind):
    file = tmp_path / "file.db"
    create(file)
    content = bytearray(file.read_bytes())
    damage(content, kind)
    file.write_bytes(content)

    _native.Admin.clear_unused_space(file)
    assert file.read_bytes() == content


def test_random_damage_is_never_made_worse(tmp_path):
    def readable():
        with closing(sqlite3.connect(file)) as conn:
            conn.text_factory = bytes
            try:
                return conn.execute("SELECT * FROM t").fetchall()
            except (sqlite3.Error, UnicodeDecodeError):
                return None

    file = tmp_path / "file.db"
    with closing(sqlite3.connect(file)) as conn, conn:
        conn.executescript("PRAGMA page_size = 512; PRAGMA secure_delete = OFF; CREATE TABLE t (v)")
        conn.executemany("INSERT INTO t VALUES (?)", [["v" * n] for n in range(0, 900, 23)])
        conn.execute("DELETE FROM t WHERE rowid % 3 = 0")
    intact, choose = file.read_bytes(), random.Random(1)

    for _ in range(500):
        content = bytearray(intact)
        page = choose.randrange(len(content) // 512)
        content[page * 512 + choose.randrange(choose.choice([16, 512]))] ^= 1 << choose.randrange(8)
        file.write_bytes(content)
        before = readable()
        _native.Admin.clear_unused_space(file)
        assert readable() == before
