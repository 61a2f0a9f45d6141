"""Results in which Django's backends for SQLite and PostgreSQL agree, or PostgreSQL's is right."""

import subprocess
import sys
from pathlib import Path

PROJECT = Path(__file__).parent / "project"


def run(script, server, database):
    command = [sys.executable, PROJECT / f"{script}.py", server.address, database]
    done = subprocess.run(command, capture_output=True, text=True, timeout=50, check=False)
    assert done.returncode == 0, done.stderr


def test_raw_sql_returns_dates_times_and_booleans(server, database):
    run("raw_rows", server, database)
