"""``redirect_sqlite3``: each way to a redirected path is served, refused, or reported."""

from __future__ import annotations

import _sqlite3
import os
import sqlite3
import subprocess
import sys
from contextlib import closing
from functools import partial
from pathlib import Path
from sqlite3 import connect as early_connect
from unittest import mock

import pytest

from dqlite.redirect import redirect_sqlite3

WRITE = "CREATE TABLE orders (item)"


class EarlySubclass(sqlite3.Connection):
    pass


class EarlySubclassWithInit(sqlite3.Connection):
    def __init__(self, name):
        sqlite3.Connection.__init__(self, name)


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    """An empty current directory."""
    path = tmp_path / "current"
    path.mkdir()
    monkeypatch.chdir(path)
    return path


def write(connection):
    with closing(connection):
        connection.execute(WRITE)


def tables(conn):
    return [row[0] for row in conn.fetch("SELECT name FROM sqlite_master")]


def local_databases(folder):
    """Return the names of all files other than placeholders."""
    files = [file for file in folder.iterdir() if b"dqlite placeholder" not in file.read_bytes()]
    return [file.name for file in files]


def public_names():
    modules, names = (sqlite3, sqlite3.dbapi2), ("connect", "Connection", "Cursor")
    return [id(getattr(module, name)) for module in modules for name in names]


def later_subclass():
    return type("Own", (sqlite3.Connection,), {})


SERVED = {
    "class as factory": lambda: sqlite3.connect("app.db", factory=sqlite3.Connection),
    "early subclass": lambda: EarlySubclass(database=Path("app.db"), check_same_thread=False),
    "early subclass with __init__": lambda: EarlySubclassWithInit("app.db"),
    "later subclass": lambda: later_subclass()("app.db"),
    "later subclass as factory": lambda: early_connect("app.db", factory=later_subclass()),
    "early subclass as factory": lambda: sqlite3.connect("app.db", 5, 0, "", True, EarlySubclass),
    "function as factory": lambda: sqlite3.connect("app.db", factory=partial(later_subclass())),
    "uri without the argument": lambda: sqlite3.connect("file:app.db?mode=rwc"),
    "uri as bytes": lambda: sqlite3.connect(b"file:app.db"),
}


@pytest.mark.parametrize("way", SERVED)
def test_way_reaches_the_cluster(url, conn, folder, way):
    with redirect_sqlite3({"app.db": url}):
        write(SERVED[way]())
    assert (tables(conn), local_databases(folder)) == (["orders"], [])


def test_positional_uri_keeps_its_mode(url):
    with redirect_sqlite3({"app.db": url}), pytest.raises(sqlite3.Error, match="readonly"):
        write(sqlite3.connect("file:app.db?mode=ro", 5, 0, "", True, sqlite3.Connection, 128, True))


@pytest.mark.parametrize(
    "uri",
    [
        "file:a%20b%3f%C3%BC.db?cache=shared#?mode=memory",
        "file://localhost{folder}/app.db",
        "file://{folder}/./app.db",
        "file:not-utf-8-%ff.db",
        "file:app.db%00ignored",
        "file:with\ttab+and%.db",
        "file:app.db?mode=memory&%6Dode=rwc",
    ],
)
def test_uri_names_the_file_that_sqlite_opens(url, conn, folder, uri):
    uri = uri.format(folder=folder)
    write(sqlite3.connect(uri, uri=True))
    (file,) = folder.iterdir()
    file.unlink()

    with redirect_sqlite3({file: url}):
        write(sqlite3.connect(uri, uri=True))
    assert (tables(conn), local_databases(folder)) == (["orders"], [])


def test_redirected_path_may_be_a_uri(url, conn):
    with redirect_sqlite3({"file:app.db?cache=shared": url}):
        write(sqlite3.connect("file:app.db?cache=shared", uri=True))
    assert tables(conn) == ["orders"]


@pytest.mark.parametrize("name", ["data/app.db", "volume/app.db"])
def test_link_that_is_made_after_the_redirect_is_followed(url, conn, name):
    with redirect_sqlite3({"data/app.db": url}):
        Path("volume").mkdir()
        Path("data").symlink_to("volume")
        write(sqlite3.connect(name))
    assert tables(conn) == ["orders"]


def test_hard_link_to_a_placeholder_is_the_same_file(url, conn):
    with redirect_sqlite3({"app.db": url}):
        sqlite3.connect("app.db").close()
        os.link("app.db", "other.db")
        write(sqlite3.connect("other.db"))
    assert tables(conn) == ["orders"]


def test_hard_link_to_an_old_database_is_a_local_file(url):
    write(sqlite3.connect("app.db"))
    os.link("app.db", "kept.db")
    with redirect_sqlite3({"app.db": url}), closing(sqlite3.connect("kept.db")) as kept:
        assert kept.execute("SELECT name FROM sqlite_master").fetchall() == [("orders",)]


@pytest.mark.parametrize("module", [sqlite3, sqlite3.dbapi2])
def test_redirect_applies_after_a_patch_has_put_one_original_back(url, conn, module):
    before = public_names()
    with mock.patch.object(module, "connect", wraps=module.connect):
        first = redirect_sqlite3({"first.db": url})
    with first, redirect_sqlite3({"app.db": url}):
        write(module.connect("app.db"))
    assert (tables(conn), public_names()) == (["orders"], before)


def test_relative_path_stays_in_its_directory_and_its_namesake_warns(url, conn, monkeypatch):
    Path("below").mkdir()
    with redirect_sqlite3({"app.db": url}):
        monkeypatch.chdir("below")
        write(sqlite3.connect("../app.db"))
        with pytest.warns(RuntimeWarning, match="current directory has changed"):
            write(sqlite3.connect("app.db"))
    assert (tables(conn), Path("app.db").exists()) == (["orders"], True)


REFUSED = {
    "early connect": early_connect,
    "class": sqlite3.Connection,
    "private module": _sqlite3.connect,
    "uri": lambda name: early_connect(f"file:{name}", uri=True),
}


@pytest.mark.parametrize("way", REFUSED)
def test_way_is_refused_without_a_local_database(url, way):
    Path("empty.db").touch()
    with redirect_sqlite3({"app.db": url, "empty.db": url, "new.db": url}):
        write(sqlite3.connect("app.db"))
        for name in ("app.db", "empty.db", "new.db"):
            with pytest.raises(sqlite3.NotSupportedError, match=f"{name}' is redirected"):
                REFUSED[way](name)
        write(REFUSED[way]("other.db"))
        assert not Path("new.db").exists()

    write(REFUSED[way]("app.db"))


@pytest.mark.parametrize("way", [*REFUSED, "subclass"])
def test_way_opens_an_old_database_with_one_warning(url, conn, caplog, way):
    write(sqlite3.connect("app.db"))
    with redirect_sqlite3({"app.db": url}):
        for _ in range(2):
            with closing(REFUSED.get(way, EarlySubclass)("app.db")) as old:
                dump = "".join(old.iterdump())
        with closing(sqlite3.connect("app.db", factory=EarlySubclass)) as new:
            new.executescript(dump)

    assert tables(conn) == ["orders"]
    assert caplog.text.count("opens the old local file") == 1


@pytest.mark.parametrize(
    "script",
    ["ATTACH 'app.db' AS app; CREATE TABLE app.t (a)", f"{WRITE}; VACUUM INTO 'app.db'"],
)
def test_local_write_before_the_placeholder_is_reported_once_at_the_next_connection(url, script):
    with redirect_sqlite3({"app.db": url}), closing(sqlite3.connect(":memory:")) as local:
        local.executescript(script)
        with pytest.warns(RuntimeWarning, match="cluster does not have these changes"):
            sqlite3.connect("app.db").close()


def test_write_to_the_wal_by_an_earlier_connection_is_reported_at_the_end(url):
    before = public_names()
    with closing(sqlite3.connect("app.db")) as earlier:
        earlier.execute("PRAGMA journal_mode = WAL")
        redirection = redirect_sqlite3({"app.db": url})
        earlier.execute(WRITE)
        with pytest.raises(RuntimeWarning, match=r"app\.db' was written"):  # warnings are errors
            redirection.undo()
    assert public_names() == before


def test_write_by_a_child_process_is_reported_at_exit(url):
    child = f"import sqlite3; sqlite3.connect('app.db').execute({WRITE!r})"
    parent = f"""
import subprocess, sys
from pathlib import Path
from dqlite.redirect import redirect_sqlite3
redirect_sqlite3({{"app.db": {url!r}, "touched.db": {url!r}}})
Path("touched.db").touch()
subprocess.run([sys.executable, "-c", {child!r}], check=True)
"""
    done = subprocess.run(
        [sys.executable, "-c", parent], capture_output=True, text=True, check=True
    )
    assert "app.db' was written" in done.stderr
    assert "touched.db" not in done.stderr


def test_wrapper_of_the_program_still_opens_local_files(url, monkeypatch):
    monkeypatch.setattr(sqlite3, "connect", lambda name: early_connect(name, factory=EarlySubclass))
    with redirect_sqlite3({"app.db": url}), closing(sqlite3.connect("other.db")) as local:
        assert type(local) is EarlySubclass


def test_redirections_end_in_any_order(url, conn):
    before = public_names()
    first = redirect_sqlite3({"first.db": url})
    imported_meanwhile = sqlite3.connect
    with redirect_sqlite3({"second.db": url}):
        first.undo()
        write(sqlite3.connect("first.db"))
        write(imported_meanwhile("second.db"))
    assert public_names() == before
    assert (tables(conn), local_databases(Path())) == (["orders"], ["first.db"])


def test_later_redirection_of_a_path_wins_until_it_ends(url):
    def foreign_keys():
        with closing(sqlite3.connect("app.db")) as connection:
            return connection.execute("PRAGMA foreign_keys").fetchone()[0]

    with redirect_sqlite3({"app.db": url}):
        with redirect_sqlite3({"app.db": url}, foreign_keys=True):
            assert foreign_keys() == 1
        assert foreign_keys() == 0
