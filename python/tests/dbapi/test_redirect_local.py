"""``redirect_sqlite3``: local files behave as without it. Each program needs a new process."""

from __future__ import annotations

import platform
import sqlite3
import subprocess
import sys
from contextlib import closing

import pytest

START = """
import os, sqlite3, sys
from dqlite.redirect import redirect_sqlite3

class Own(sqlite3.Connection): pass
class OwnCursor(sqlite3.Cursor): pass

def redirect():
    return redirect_sqlite3({"app.db": sys.argv[1]})

def error_of(call, *args, **kwargs):
    try:
        call(*args, **kwargs)
    except Exception as error:
        return f"{type(error).__name__}: {error}"
"""


@pytest.fixture
def run(url, tmp_path):
    def run(program, before=""):
        command = [sys.executable, "-c", before + START + program, url]
        done = subprocess.run(
            command, cwd=tmp_path, capture_output=True, text=True, timeout=60, check=False
        )
        assert done.returncode == 0, done.stderr
        return done

    return run


@pytest.mark.parametrize("end", ["", "redirection.undo()"])
def test_finalizer_saves_local_files_when_the_globals_are_gone(run, tmp_path, end):
    done = run(f"""
class Store:
    def __init__(self):
        self.db, self.connect, self.kinds = Own("first.db"), sqlite3.connect, (Own, OwnCursor)
        self.db.executescript("CREATE TABLE t (a); BEGIN")

    def __del__(self, write=os.write, text=repr, failure=Exception):
        try:
            self.save()
        except failure as error:
            write(2, text(error).encode())  # `sys.stderr` may be gone

    def save(self):
        own, cursor = self.kinds
        self.db.row_factory = self.db.row_factory
        with self.db.cursor(cursor).connection:
            own.execute(self.db, "INSERT INTO t VALUES (1)")
        for target in (self.connect("second.db"), own(b"third.db")):
            self.db.backup(target)
            target.close()
        self.db.close()

redirection = redirect()
served = Own("app.db")
served.close()
sqlite3.store = Store()  # Python clears this module after those of dqlite
sys.kept = list(sys.modules.values())
{end}
""")
    assert done.stderr == ""
    for name in ("first.db", "second.db", "third.db"):
        with closing(sqlite3.connect(tmp_path / name)) as local:
            assert local.execute("SELECT a FROM t").fetchall() == [(1,)]


@pytest.mark.skipif(sys.platform == "darwin", reason="macOS has no holds")
def test_daemon_keeps_the_file_that_has_the_number_of_a_hold(run):
    run("""
redirection = redirect()
sqlite3.connect("app.db").close()
opened = "app.db" if sys.platform == "win32" else "."
(held,) = (n for n in range(3, 256) if not error_of(os.fstat, n)
           and os.path.samestat(os.fstat(n), os.stat(opened)))

open("local.log", "w").close()
for name in ("local.log", opened):
    os.dup2(os.open(name, os.O_RDONLY), held)
    sqlite3.connect("app.db").close()
    assert os.path.samestat(os.fstat(held), os.stat(name))
redirection.undo()
os.fstat(held)
""")


def test_members_are_installed_once_and_the_originals_return(run):
    run("""
import gc, threading

def members():
    return [dict(vars(kind)) for kind in (sqlite3.Connection, sqlite3.Cursor)]

def work():
    connection = sqlite3.connect("app.db")
    barrier.wait()
    assert connection.cursor(OwnCursor).execute("SELECT 1").fetchall() == [(1,)]
    seen.append(members())
    connection.close()

originals, seen, barrier = members(), [], threading.Barrier(4)
sys.setswitchinterval(1e-6)
for _ in range(2):
    with redirect():
        threads = [threading.Thread(target=work) for _ in range(4)]
        for thread in threads: thread.start()
        for thread in threads: thread.join()
        gc.collect()
    assert members() == originals
    assert list(Own(":memory:").cursor(OwnCursor).execute("SELECT 1")) == [(1,)]
assert seen == [seen[0]] * 8 and seen[0] != originals
""")


def test_alias_of_close_releases_the_lock(run):
    run("""
class Pooled(sqlite3.Connection):
    really_close = sqlite3.Connection.close

redirect()
first = Pooled("app.db")
first.execute("BEGIN IMMEDIATE")
first.really_close()
sqlite3.connect("app.db", timeout=0.2).execute("BEGIN IMMEDIATE")
""")


def test_local_methods_look_and_fail_as_before(run):
    run("""
import copy, inspect, pickle, traceback, warnings
from unittest import mock

def observe():
    local = sqlite3.connect(":memory:")
    for kind in (sqlite3.Connection, Own):
        fake = mock.create_autospec(kind, instance=True)
        fake.commit(), fake.execute("SELECT 1"), fake.backup(local)
    with mock.patch.object(Own, "commit", return_value=7):
        assert Own(":memory:").commit() == 7
    for method in (sqlite3.Connection.backup, sqlite3.Cursor.execute):
        assert pickle.loads(pickle.dumps(method)) is copy.deepcopy(method) is method

    try:
        local.execute("nonsense")
    except sqlite3.Error as error:
        yield [frame.filename for frame in traceback.extract_tb(error.__traceback__)]
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always", DeprecationWarning)
        error_of(local.execute, "SELECT :name", [1])
    yield [warning.filename for warning in caught if warning.category is DeprecationWarning]

    yield type(local.commit), error_of(inspect.signature, local.commit)
    yield error_of(local.backup), error_of(local.backup, 1), error_of(Own), error_of(OwnCursor, 1)
    yield error_of(sqlite3.Cursor.close, local), error_of(setattr, local.cursor(), "connection", 1)
    yield error_of(local.cursor().execute), dir(local), local.Error

before = list(observe())
redirect()
assert list(observe()) == before
Own("app.db").close()
assert list(observe()) == before
""")


OTHER_BINDING = """
import sqlite3, sys
sqlite3.Connection = type("Connection", (sqlite3.Connection,), {})
sys.modules["_sqlite3"] = None
"""


COPIED_DICTIONARY = """
import gc
get_referents = gc.get_referents
gc.get_referents = lambda proxy: [dict(found) for found in get_referents(proxy)]
"""

OTHER_REFERENTS = "import gc; gc.get_referents = lambda proxy: []"


@pytest.mark.parametrize(
    ("before", "need"),
    [
        ("import sys; sys.modules['ctypes'] = None", "ctypes"),
        (OTHER_BINDING, "own module"),
        (COPIED_DICTIONARY, "members can be replaced"),
        (OTHER_REFERENTS, "members can be replaced"),
    ],
    ids=["no ctypes", "other binding", "copied dictionary", "other referents"],
)
def test_only_subclasses_are_refused_where_classes_cannot_be_wrapped(run, conn, before, need):
    program = f"""
with redirect():
    served = sqlite3.connect("app.db", factory=sqlite3.Connection)
    served.execute("CREATE TABLE t AS SELECT 7 AS a")
    for error in (
        error_of(sqlite3.connect, "app.db", factory=Own),
        error_of(Own, "app.db"),
        error_of(served.cursor, OwnCursor),
    ):
        assert error.startswith("NotSupportedError") and {need!r} in error, error
        assert "Python {platform.python_version()}" in error, error
    assert type(sqlite3.connect("local.db", factory=Own)) is Own
"""
    run(program, before)
    assert conn.fetchval("SELECT a FROM t") == 7


REFUSING_HOOK = """
import logging, sys
logging.basicConfig()

def refuse(event, args):
    if event == "sys.addaudithook":
        raise RuntimeError("no further hooks")

sys.addaudithook(refuse)
"""


@pytest.mark.parametrize("is_refused", [False, True])
def test_redirect_warns_only_if_python_drops_its_audit_hook(run, conn, is_refused):
    program = """
with redirect():
    sqlite3.connect("app.db").execute("CREATE TABLE t AS SELECT 7 AS a")
"""
    done = run(program, REFUSING_HOOK if is_refused else "import logging; logging.basicConfig()")
    warning = f"Python {platform.python_version()} does not call the audit hook"
    assert (warning in done.stderr) == is_refused, done.stderr
    assert conn.fetchval("SELECT a FROM t") == 7
