"""The interpreter exits cleanly while other threads wait in the native module."""

import subprocess
import sys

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


def test_exit_during_queries(url):
    for pause in range(10):
        program = [sys.executable, "-c", PROGRAM, url, str(pause / 500)]
        ended = subprocess.run(program, capture_output=True, text=True, timeout=50, check=False)
        assert (ended.returncode, ended.stderr) == (0, "")
