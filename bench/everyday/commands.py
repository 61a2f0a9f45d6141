"""Works of the command line: `dqlite`, `psql` and `pg_dump`, and `sqlite3`."""

from __future__ import annotations

import subprocess
import sys
from functools import partial
from itertools import count, repeat
from pathlib import Path

from everyday.catalog import Turns, work
from everyday.system import System

ROWS = 200_000
COMMAND_TIMEOUT_S = 120


@work(f"CSV import of {ROWS:,} rows")
def csv_import(system: System) -> Turns:
    text = "id,name,price\n" + "".join(f"{i},name {i * 7919},{i}\n" for i in range(1, ROWS + 1))
    for turn in count():
        # Each turn has a new file, because `dqlite import` resumes the import of a known one.
        path = system.folder / f"import-{turn}.csv"
        path.write_text(text)
        system.items(0)

        if system.is_postgres:
            yield partial(psql, system, rf"\copy items FROM '{path}' CSV HEADER")
        elif system.is_file:
            yield partial(run, "sqlite3", system.target, f".import --csv --skip 1 {path} items")
        else:
            yield partial(run, system.executable, "import", path, system.target, "--table", "items")


@work(f"CSV export of {ROWS:,} rows")
def csv_export(system: System) -> Turns:
    system.items(ROWS)
    path = system.folder / "export.csv"
    while True:
        path.unlink(missing_ok=True)
        if system.is_postgres:
            yield partial(psql, system, rf"\copy items TO '{path}' CSV HEADER")
        elif system.is_file:
            commands = [f".once {path}", "SELECT * FROM items"]
            yield partial(run, "sqlite3", "-csv", "-header", system.target, *commands)
        else:
            options = ["--table", "items", "-o", path]
            yield partial(run, system.executable, "export", system.target, *options)


@work(f"a dump of {ROWS:,} rows")
def dump(system: System) -> Turns:
    command: list[str | Path] = [system.executable, "shell", system.target, "-e", ".dump items"]
    if system.is_postgres:
        command = [system.postgres / "pg_dump", "--table", "items", system.target]
    elif system.is_file:
        command = ["sqlite3", system.target, ".dump items"]

    system.items(ROWS)
    yield from repeat(partial(run, *command))


@work("a new Python process with one query")
def start_python(system: System) -> Turns:
    module = "psycopg" if system.is_postgres else "sqlite3" if system.is_file else "dqlite"
    program = f"""
import {module}
connection = {module}.connect({system.target!r})
connection.execute("SELECT 1").fetchall()
connection.close()
"""
    yield from repeat(partial(run, sys.executable, "-c", program))


def psql(system: System, command: str) -> None:
    run(system.postgres / "psql", "--no-psqlrc", "--command", command, system.target)


def run(*command: str | Path) -> None:
    streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.DEVNULL, "stderr": subprocess.PIPE}
    done = subprocess.run(command, text=True, check=False, timeout=COMMAND_TIMEOUT_S, **streams)
    if done.returncode:
        raise RuntimeError(done.stderr)
