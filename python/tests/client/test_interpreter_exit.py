"""The interpreter exits cleanly with open connections, and while threads wait for a node."""

import runpy
import subprocess
import sys
from pathlib import Path

import pytest

PROGRAM = """
import sys, threading, time
import dqlite

def query():
    with dqlite.connect(sys.argv[1]) as connection:
        while True:
            connection.fetchval("SELECT 1")
            started.set()

started = threading.Event()
for _ in range(8):
    threading.Thread(target=query, daemon=True).start()
assert started.wait(30)
time.sleep(float(sys.argv[2]))
"""


@pytest.mark.long
def test_exit_during_queries(url):
    for pause in range(10):
        program = [sys.executable, "-c", PROGRAM, url, str(pause / 500)]
        ended = subprocess.run(program, capture_output=True, text=True, timeout=50, check=False)
        assert (ended.returncode, ended.stderr) == (0, "")


WAITS_FOR_A_LEADER = """
import sys, threading, time
import dqlite

def connect():
    dqlite.connect(f"dqlite://{sys.argv[1]}/app", connect_timeout=3600)

threading.Thread(target=connect, daemon=True).start()
time.sleep(0.2)
"""

RUNS_A_POLICY = """
import sys, threading, time
import sqlalchemy

def reject_slowly(address):
    started.set()
    time.sleep(0.2)
    return False

started = threading.Event()
options = {"connect_timeout": 3600, "redirect_policy": reject_slowly}
engine = sqlalchemy.create_engine(f"dqlite://{sys.argv[1]}/app", connect_args=options)
threading.Thread(target=engine.connect, daemon=True).start()
assert started.wait(30)
"""

# The process outlives its interpreter by a second, as it can on a busy machine.
ENDS_SLOWLY = """
import ctypes
libc = ctypes.CDLL(None)
libc.__cxa_atexit(libc.sleep, ctypes.c_void_p(1), None)
"""


def end_slowly(code, address):
    program = [sys.executable, "-c", ENDS_SLOWLY + code, address]
    ended = subprocess.run(program, capture_output=True, text=True, timeout=50, check=False)
    return ended.returncode, ended.stderr


@pytest.mark.skipif(sys.platform != "linux", reason="needs the C library of Linux")
def test_exit_while_a_thread_waits_for_a_leader(addresses):
    assert end_slowly(WAITS_FOR_A_LEADER, addresses(1)[0]) == (0, "")


@pytest.mark.skipif(sys.platform != "linux", reason="needs the C library of Linux")
def test_exit_while_a_thread_runs_the_redirect_policy(server):
    # The node reports another name for itself, so the client asks the policy.
    other_name = server.address.replace("127.0.0.1", "localhost")
    assert end_slowly(RUNS_A_POLICY, other_name) == (0, "")


INSIDE_CALLBACK = Path(__file__).with_name("exit_inside_callback.py")


@pytest.mark.long
@pytest.mark.parametrize("place", runpy.run_path(str(INSIDE_CALLBACK))["PLACES"])
def test_exit_while_a_thread_runs_code_that_dqlite_has_called(url, place):
    program = [sys.executable, INSIDE_CALLBACK, url, place]
    ended = subprocess.run(program, capture_output=True, text=True, timeout=50, check=False)
    assert (ended.returncode, ended.stderr) == (0, "")


NEVER_RETURNS = """
import sys, threading
import dqlite

def wait_forever():
    started.set()
    threading.Event().wait()

started = threading.Event()
connection = dqlite.connect(sys.argv[1])
connection.create_function("f", 0, wait_forever)
threading.Thread(target=connection.execute, args=["SELECT f()"], daemon=True).start()
assert started.wait(30)
"""


@pytest.mark.long
def test_function_that_never_returns_does_not_prevent_the_exit(url):
    program = [sys.executable, "-c", NEVER_RETURNS, url]
    ended = subprocess.run(program, capture_output=True, text=True, timeout=50, check=False)
    assert (ended.returncode, ended.stderr) == (0, "")


POLLS_FOREVER = """
import sys, threading, time
import dqlite

def poll():
    started.set()
    try:
        while True:
            time.sleep(0.001)
    finally:
        print("a daemon thread runs no handler at the exit", file=sys.stderr)

def rows():
    yield from [(1,), (2,)]
    yield (poll(),)

started = threading.Event()
connection = dqlite.connect(sys.argv[1])
connection.execute("CREATE TABLE t (a)")
connection.create_function("f", 0, poll)
threading.Thread(target=lambda: {call}, daemon=True).start()
assert started.wait(30)
"""


@pytest.mark.long
@pytest.mark.skipif(sys.platform != "linux", reason="needs the C library of Linux")
@pytest.mark.parametrize(
    "call", ['execute("SELECT f()")', 'executemany("INSERT INTO t VALUES (?)", rows())']
)
def test_exit_while_a_thread_polls_in_code_that_dqlite_has_called(url, call):
    assert end_slowly(POLLS_FOREVER.format(call=f"connection.{call}"), url) == (0, "")


JOINS_AT_EXIT = """
import atexit, sys, threading

def flush():
    stopping.set()
    thread.join(20)

def query_at_the_end():
    stopping.wait()
    print(connection.fetchval("SELECT 'flushed'"))

# Python calls the function that was registered first after all others.
atexit.register(flush)
import dqlite

connection = dqlite.connect(sys.argv[1])
stopping = threading.Event()
thread = threading.Thread(target=query_at_the_end, daemon=True)
thread.start()
"""

CLEARS_ATEXIT = """
import atexit, sys, threading
import dqlite

def query():
    print(dqlite.connect(sys.argv[1]).fetchval("SELECT 'answered'"))

query()
atexit._clear()  # as multiprocessing does in a forked process
thread = threading.Thread(target=query, daemon=True)
thread.start()
thread.join(20)
"""


@pytest.mark.parametrize(
    ("code", "printed"),
    [(JOINS_AT_EXIT, "flushed\n"), (CLEARS_ATEXIT, "answered\nanswered\n")],
    ids=["joined_at_exit", "functions_cleared"],
)
def test_threads_work_until_the_atexit_functions_have_run(url, code, printed):
    program = [sys.executable, "-c", code, url]
    ended = subprocess.run(program, capture_output=True, text=True, timeout=50, check=False)
    assert (ended.returncode, ended.stdout, ended.stderr) == (0, printed, "")


LEFT_OPEN = """
import asyncio, os, sys
import dqlite, dqlite.aio, dqliteclient, dqlitedbapi.aio

url, address, own_address, folder, holder = sys.argv[1:]
LARGE = (
    "with recursive n(i) as (select 1 union all select i + 1 from n limit 5000) "
    "select i, zeroblob(1000) from n"
)

def open_synchronous():
    node = dqlite.Node(own_address, folder)
    node.start()
    pool = dqlite.ConnectionPool(url)
    stream = dqlite.connect(url).execute(LARGE).fetch_arrow_stream()
    return node, dqlite.ConnectionPool(url), pool.acquire().execute(LARGE), stream

async def open_asynchronous():
    pool = await dqlite.create_pool(url)
    conn = await pool.acquire()
    return (
        pool,
        await conn.execute(LARGE),
        conn.watch("select 1"),
        await dqliteclient.connect(address),
        await dqliteclient.create_pool([address]),
        await dqlitedbapi.aio.aconnect(address),
    )

sys.modules[holder].left_open = open_synchronous(), asyncio.run(open_asynchronous())
os.package = dqlite  # Python clears only the modules that are still referenced
"""


# Python clears the globals of `os` after those of dqlite, and those of `__main__` before them.
@pytest.mark.parametrize("holder", ["__main__", "os"])
def test_finalizers_print_nothing_at_exit(url, server, addresses, tmp_path, holder):
    arguments = [url, server.address, addresses(1)[0], str(tmp_path), holder]
    program = [sys.executable, "-W", "always::ResourceWarning", "-c", LEFT_OPEN, *arguments]
    ended = subprocess.run(program, capture_output=True, text=True, timeout=50, check=False)
    assert (ended.returncode, ended.stderr) == (0, "")
