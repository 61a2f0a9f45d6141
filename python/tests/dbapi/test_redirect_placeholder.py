"""``redirect_sqlite3``: a redirected database has a file, which SQLite itself refuses."""

from __future__ import annotations

import errno
import os
import shutil
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from dqlite.redirect import redirect_sqlite3
from dqlite.testing import free_addresses

APP = Path("app.db")


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    """An empty current directory."""
    path = tmp_path / "current"
    path.mkdir()
    monkeypatch.chdir(path)
    return path


def start(url, path=APP):
    """Run a program that makes its schema if its file is missing. Return its number of starts."""
    with redirect_sqlite3({path: url}):
        is_new = not path.exists()
        with closing(sqlite3.connect(path)) as connection, connection:
            if is_new:
                connection.execute("CREATE TABLE starts (n INTEGER PRIMARY KEY)")
            return connection.execute("INSERT INTO starts DEFAULT VALUES").lastrowid


def test_database_exists_at_the_second_start_and_on_a_second_machine(url, folder):
    Path("second").mkdir()
    assert [start(url), start(url), start(url, "second" / APP)] == [1, 2, 3]
    assert sorted(path.name for path in folder.rglob("*")) == ["second"]


def test_placeholder_of_an_emptied_database_is_removed(url, conn):
    start(url)
    with redirect_sqlite3({APP: url}):
        left_by_a_crash = APP.read_bytes()
    APP.write_bytes(left_by_a_crash)
    conn.run_transaction(lambda _: conn.execute("DROP TABLE starts"), token="leaves our table")
    assert start(url) == 1


def test_placeholder_comes_with_the_first_connection_that_may_write(url):
    with redirect_sqlite3({APP: url}):
        sqlite3.connect("file:app.db?mode=ro", uri=True).close()
        assert not APP.exists()
        sqlite3.connect(APP).close()
        assert APP.exists()


@pytest.mark.parametrize("sql", ["ATTACH 'app.db' AS app", "VACUUM INTO 'app.db'"])
def test_local_statement_fails_at_the_placeholder(url, sql):
    start(url)

    with redirect_sqlite3({APP: url}), closing(sqlite3.connect(":memory:")) as local:
        content = APP.read_bytes()
        local.execute("CREATE TABLE t (a)")
        with pytest.raises(sqlite3.DatabaseError, match=r"not a database|already exists"):
            local.execute(sql)
        assert APP.read_bytes() == content


def test_process_without_the_redirect_fails_at_the_placeholder(url):
    start(url)
    program = "import sqlite3; sqlite3.connect('app.db').execute('CREATE TABLE t (a)')"
    with redirect_sqlite3({APP: url}):
        done = subprocess.run([sys.executable, "-c", program], capture_output=True, check=False)
    assert b"file is not a database" in done.stderr


@pytest.mark.parametrize(
    "create",
    [
        lambda connection: connection.execute("CREATE TABLE t (a)"),
        lambda connection: connection.executescript("CREATE TABLE t (a)"),
        lambda connection: connection.cursor().executescript("CREATE TABLE t (a)"),
        lambda connection: connection.execute("BEGIN").execute("CREATE TABLE t (a)"),
        lambda connection: (
            connection.execute("BEGIN").execute("CREATE TABLE t (a)").execute("COMMIT")
        ),
    ],
)
def test_placeholder_is_empty_until_a_schema_is_committed(url, create):
    with redirect_sqlite3({APP: url}), closing(sqlite3.connect(APP)) as connection:
        connection.executescript("BEGIN; CREATE TABLE t (a); ROLLBACK; CREATE TEMP TABLE u (a)")
        assert APP.stat().st_size == 0
        with connection:
            create(connection)
        assert APP.stat().st_size > 0


def test_script_that_fails_later_fills_the_placeholder(url):
    with redirect_sqlite3({APP: url}), closing(sqlite3.connect(APP)) as connection:
        with pytest.raises(sqlite3.OperationalError, match="syntax"):
            connection.executescript("CREATE TABLE t (a); nonsense")
        assert APP.stat().st_size > 0


def test_script_that_leaves_a_transaction_open_fills_the_placeholder(url):
    with redirect_sqlite3({APP: url}), closing(sqlite3.connect(APP)) as connection:
        connection.executescript("CREATE TABLE t (a); BEGIN")
        assert APP.stat().st_size > 0


@pytest.mark.parametrize(("name", "value"), [("autocommit", True), ("isolation_level", None)])
def test_setting_that_commits_fills_the_placeholder(url, name, value):
    with redirect_sqlite3({APP: url}), closing(sqlite3.connect(APP)) as connection:
        connection.execute("BEGIN").execute("CREATE TABLE t (a)")
        assert APP.stat().st_size == 0
        setattr(connection, name, value)
        assert APP.stat().st_size > 0


@pytest.mark.parametrize("copy", [shutil.copy, shutil.copy2, shutil.copyfile])
def test_copy_is_reported_and_cannot_be_opened(url, conn, caplog, copy):
    with redirect_sqlite3({APP: url}), closing(sqlite3.connect(APP)):
        conn.execute("CREATE TABLE t (a)")  # by another client, so the placeholder is still empty
        copy(APP, "backup.db")
        copy("backup.db", "other.db")
    assert caplog.text.count("is no backup") == 1

    # The copy does not pass for a new database at the old path either.
    copy("backup.db", APP)
    for name in ("backup.db", APP):
        with (
            closing(sqlite3.connect(name)) as local,
            pytest.raises(sqlite3.DatabaseError, match="not a database"),
        ):
            local.execute("SELECT * FROM sqlite_master")


def test_copy_of_an_old_file_at_the_path_is_reported(url, caplog):
    with closing(sqlite3.connect(APP)) as local:
        local.execute("CREATE TABLE old (a)")
    with redirect_sqlite3({APP: url}):
        shutil.copy(APP, "backup.db")
    assert "is no backup" in caplog.text
    assert Path("backup.db").read_bytes() == APP.read_bytes()


def test_placeholder_that_another_process_holds_makes_way_after_the_redirect(url):
    start(url)
    program = f"""
from dqlite.redirect import redirect_sqlite3
with redirect_sqlite3({{"app.db": {url!r}}}):
    print(flush=True)
    input()
"""
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen([sys.executable, "-c", program], **pipes) as holder:
        holder.stdout.readline()
        start(url)
        with closing(sqlite3.connect(APP)) as local:
            local.execute("CREATE TABLE t (a)")
        holder.communicate(b"\n")
    assert APP.read_bytes().startswith(b"SQLite format 3")


def test_last_redirect_removes_the_placeholder(url):
    with redirect_sqlite3({APP: url}):
        sqlite3.connect(APP).close()
    assert not APP.exists()

    start(url)
    with redirect_sqlite3({APP: url}):
        program = f"import dqlite.redirect as r; r.redirect_sqlite3({{'app.db': {url!r}}}).undo()"
        subprocess.run([sys.executable, "-c", program], check=True)
        assert APP.exists()
    assert not APP.exists()


@pytest.mark.skipif(sys.platform == "darwin", reason="macOS has no holds")
def test_exit_of_the_last_process_removes_the_placeholder(url):
    program = f"""
import atexit, sqlite3
from dqlite.redirect import redirect_sqlite3
atexit.register(lambda: print(sqlite3.connect("app.db").execute("SELECT n FROM starts").fetchall()))
redirect_sqlite3({{"app.db": {url!r}}})
"""
    start(url)
    with redirect_sqlite3({APP: url}):
        subprocess.run([sys.executable, "-c", program], check=True)
        assert APP.exists()

    # The hold of another path in the directory keeps nothing, and a late handler creates nothing.
    with redirect_sqlite3({"other.db": url}):
        assert subprocess.check_output([sys.executable, "-c", program]).strip() == b"[(1,)]"
        assert not APP.exists()


@pytest.mark.skipif(sys.platform != "linux", reason="the locks of Linux")
@pytest.mark.parametrize("call", ["flock", "lockf"])
def test_program_gets_and_keeps_its_own_lock_on_the_path(url, call):
    fcntl = pytest.importorskip("fcntl")
    at_once = fcntl.LOCK_EX | fcntl.LOCK_NB
    rival = f"import fcntl; fcntl.{call}(open('app.db', 'a'), {at_once})"

    with (
        redirect_sqlite3({APP: url}),
        closing(sqlite3.connect(APP)) as connection,
        APP.open("a") as locked,
    ):
        getattr(fcntl, call)(locked, at_once)
        connection.execute("CREATE TABLE t (a)")
        redirect_sqlite3({APP: url}).undo()
        done = subprocess.run([sys.executable, "-c", rival], capture_output=True, check=False)
    assert b"BlockingIOError" in done.stderr


def test_refused_connection_is_not_tried_again(caplog):
    (down,) = free_addresses(1)
    redirect_sqlite3({APP: f"{down}/a"}, connect_timeout=8).undo()
    assert f"no node listens at {down}" in caplog.text


def test_path_opens_as_a_file_after_the_redirect(url):
    start(url)
    with closing(sqlite3.connect(APP)) as local:
        local.execute("CREATE TABLE t (a)")
    assert APP.read_bytes().startswith(b"SQLite format 3")


@pytest.mark.parametrize("content", [b"", b"notes", b"dqlite placeholder\n" * 100])
def test_file_of_the_user_stays(url, conn, content):
    APP.write_bytes(content)
    for sql in ("SELECT 1", "CREATE TABLE t (a)"):  # without and with a schema
        conn.execute(sql)
        with redirect_sqlite3({APP: url}):
            sqlite3.connect(APP).close()
        sqlite3.connect(APP).close()
        assert APP.read_bytes() == content


def test_file_that_appears_during_the_creation_stays(url, folder, monkeypatch):
    monkeypatch.setattr(os, "fsync", lambda _descriptor: APP.write_text("theirs"))
    start(url)
    assert [path.read_text() for path in folder.iterdir()] == ["theirs"]


def test_link_without_a_file_stays_a_link(url):
    APP.symlink_to("volume.db")
    assert [start(url), start(url), APP.is_symlink()] == [1, 2, True]


def test_missing_directory_is_not_created(url, conn, folder):
    conn.execute("CREATE TABLE t (a)")
    with redirect_sqlite3({"data/app.db": url}), closing(sqlite3.connect("data/app.db")) as served:
        assert served.execute("SELECT count(*) FROM t").fetchone() == (0,)
    assert list(folder.iterdir()) == []


@pytest.mark.parametrize("code", [errno.EROFS, errno.ENOSPC, errno.EPERM])
def test_directory_that_takes_no_file_does_not_stop_the_program(
    url, folder, monkeypatch, caplog, code
):
    def refuse(*_paths):
        raise OSError(code, os.strerror(code))

    monkeypatch.setattr(os, "link", refuse)  # permissions would not stop root
    assert (start(url), list(folder.iterdir())) == (1, [])
    assert "cannot create the placeholder" in caplog.text


def test_cluster_that_is_down_is_asked_once_and_changes_no_file(url, conn, caplog):
    start(url)
    (down,) = free_addresses(1)
    paths = {APP: f"{down}/a", "b.db": f"{down}/b", "c.db": url}

    with redirect_sqlite3({APP: url}), redirect_sqlite3(paths, connect_timeout=0.5):
        assert [Path(path).exists() for path in paths] == [True, False, True]
    assert caplog.text.count("cannot tell whether the database") == 1
    assert conn.fetchval("SELECT count(*) FROM starts") == 1
