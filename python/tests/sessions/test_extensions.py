"""The node option `extensions`, with sqlite-vec."""

import subprocess

import pytest
import sqlite_vec

import dqlite
import dqlite.transfer
from dqlite._node.diagnostics import executable

VEC = sqlite_vec.loadable_path()
NEAREST = "SELECT rowid FROM items WHERE vector MATCH '[9, 1]' AND k = 2"


@pytest.fixture(scope="module")
def server(addresses, tmp_path_factory):
    with dqlite.Node(addresses(1)[0], tmp_path_factory.mktemp("vec"), extensions=[VEC]) as node:
        yield node


def nearest(conn):
    return [row[0] for row in conn.fetch(NEAREST)]


def test_backup_and_restore_keep_the_index(conn, url, tmp_path):
    conn.execute("CREATE VIRTUAL TABLE items USING vec0(vector float[2])")
    conn.executemany("INSERT INTO items (vector) VALUES (?)", [(f"[{n}, 1]",) for n in range(1, 6)])
    conn.execute("BEGIN")
    conn.execute("INSERT INTO items (vector) VALUES ('[9, 1]')")
    conn.execute("ROLLBACK")
    assert nearest(conn) == nearest(conn.with_consistency("local")) == [5, 4]
    dqlite.transfer.backup(url, tmp_path / "copy.db")
    dqlite.transfer.restore(tmp_path / "copy.db", url + "_restored")
    with dqlite.connect(url + "_restored") as restored:
        restored.execute("INSERT INTO items (vector) VALUES ('[8, 1]')")
        assert nearest(restored) == [6, 5]


def shell(url, script):
    command = [executable(), "shell", url]
    return subprocess.check_output(command, input=script, text=True, timeout=120)


def test_dump_loads_with_all_types_of_vectors(conn, url):
    conn.executescript("""
        CREATE VIRTUAL TABLE items USING vec0(vector float[2], Small int8[2], bits BIT[8],
            owner integer partition key, is_new boolean, weight float, +note text);
        CREATE VIRTUAL TABLE named USING vec0(id text primary key, vector float[1]);
        INSERT INTO named VALUES ('a', '[1]');
        CREATE TABLE items_tags AS SELECT 1;
        CREATE TABLE items_tags_vector_chunks00 AS SELECT 2;
    """)
    insert = "INSERT INTO items VALUES (NULL, ?, vec_int8('[1, 2]'), vec_bit(x'05'), 1, 0, 2.0, ?)"
    for number, note in enumerate(["a", None, "b", "c"]):
        conn.execute(insert, (f"[{number}, 1]", note))
    conn.execute("DELETE FROM items WHERE rowid IN (1, 4)")
    shell(url + "_copy", shell(url, ".dump"))
    with dqlite.connect(url + "_copy") as copy:
        for table in ["items", "named", "items_tags", "items_tags_vector_chunks00"]:
            assert copy.fetch(f"SELECT * FROM {table}") == conn.fetch(f"SELECT * FROM {table}")
        copy.execute(insert, ("[9, 1]", None))
        assert nearest(copy) == [5, 3]


def test_tools_without_the_extension_name_the_shell(conn):
    conn.execute("CREATE VIRTUAL TABLE items USING vec0(vector float[2])")
    with pytest.raises(dqlite.NotSupportedError, match=r"vec0.*use \.dump in dqlite shell"):
        list(conn.iterdump())


def test_clients_cannot_load_extensions(conn):
    with pytest.raises(dqlite.Error, match="not authorized"):
        conn.fetchval("SELECT load_extension(?)", VEC)


def test_node_does_not_start_without_its_extension(addresses, tmp_path):
    (address,) = addresses(1)
    with pytest.raises(dqlite.NodeConfigError, match="must be a list of paths"):
        dqlite.Node(address, tmp_path, extensions=VEC)
    node = dqlite.Node(address, tmp_path, extensions=[VEC, tmp_path / "absent"])
    with pytest.raises(dqlite.NodeStartError, match=r"extensions.*absent.*cannot be loaded"):
        node.start()


@pytest.mark.slow
def test_members_with_other_extensions_warn(addresses, tmp_path, until):
    first, second = both = addresses(2)
    events = []
    with (
        dqlite.Node(first, tmp_path / "1", extensions=[VEC]),
        dqlite.Node(second, tmp_path / "2", cluster=both, on_event=events.append),
    ):
        (warning,) = until(lambda: [it for it in events if it.get("code") == "other_extensions"])
    assert f"{first} has the extensions [vec0], and this node has []" in str(warning)
