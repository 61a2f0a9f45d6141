"""Which rows of its target `dqlite_copy` replaces. The project is in `project/routed`."""

from __future__ import annotations

import json
import os
import shutil
import sqlite3
import subprocess
import sys
import uuid
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

import pytest

import dqlite

pytestmark = pytest.mark.long

PROJECT = Path(__file__).parent / "project" / "routed"
COPY = "dqlite_copy old default"
COPIED = "'default' has the rows that 'old' had"


@contextmanager
def commands(folder, apps="dqlite.django", **databases):
    """Yield a function that runs a command of the project, and returns its output."""
    env = {"DJANGO_SETTINGS_MODULE": "settings", "DATABASES": json.dumps(databases), "APPS": apps}
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    program = [sys.executable, PROJECT / "commands.py"]

    with subprocess.Popen(program, cwd=folder, env=os.environ | env, **pipes) as process:

        def manage(line):
            print(line, file=process.stdin, flush=True)
            return process.stdout.readline()

        yield manage


def file(path):
    return {"ENGINE": "django.db.backends.sqlite3", "NAME": str(path)}


def change(path, sql):
    with closing(sqlite3.connect(path)) as conn:
        conn.executescript(sql)


@pytest.fixture(scope="module")
def sources(tmp_path_factory):
    folder = tmp_path_factory.mktemp("sources")
    files = {"default": file(folder / "old.db"), "logs": file(folder / "old_logs.db")}
    with commands(folder, apps="", **files) as manage:
        manage("migrate")
        manage("migrate --database logs --run-syncdb")

    change(folder / "old.db", "INSERT INTO entries VALUES (1, 'paid', 5), (2, 'due', 7)")
    change(folder / "old_logs.db", "INSERT INTO entries VALUES (1, 'login')")
    return folder


class Project:
    """`old` and `old_logs` are filled files. `default` and `logs` are new, and on a node."""

    def __init__(self, stack, folder, address):
        self.databases = {alias: file(folder / f"{alias}.db") for alias in ("old", "old_logs")}
        self.connections = {}
        for alias in "default", "logs":
            name = f"{alias}{uuid.uuid4().hex}"
            self.databases[alias] = {"ENGINE": "dqlite.django", "NAME": name, "HOST": address}
            self.connections[alias] = stack.enter_context(dqlite.connect(address, database=name))

        self.target = self.connections["default"]
        self.manage = stack.enter_context(commands(folder, **self.databases))

    def rows(self, table, alias="default"):
        return [tuple(row) for row in self.connections[alias].fetch(f"SELECT * FROM {table}")]


@pytest.fixture
def project(sources, server, tmp_path):
    for name in "old.db", "old_logs.db":
        shutil.copy(sources / name, tmp_path)
    with ExitStack() as stack:
        yield Project(stack, tmp_path, server.address)


def test_change_in_any_column_of_a_migrated_row_is_refused(project):
    project.manage("migrate")

    for table, column, value in [
        ("shop_plan", "parent_id", 2),
        ("shop_plan", "token", "5" * 32),
        ("shop_plan", "since", "2001-01-01 00:00:00"),
        ("shop_plan_includes", "to_plan_id", 3),
        ("shop_plan_includes", "id", 9),
    ]:
        first = f"WHERE id = (SELECT min(id) FROM {table})"
        before = project.target.fetchval(f"SELECT +{column} FROM {table} {first}")
        project.target.execute(f"UPDATE {table} SET {column} = ? {first}", [value])
        rows = project.rows(table)

        assert f"may be yours, in {table}." in project.manage(COPY)
        assert project.rows(table) == rows
        project.target.execute(f"UPDATE {table} SET {column} = ? {first}", [before])

    assert COPIED in project.manage(COPY)


def test_copy_follows_a_failed_migrate_and_runs_no_migration(project, tmp_path):
    (tmp_path / "broken").touch()
    assert "NotImplementedError" in project.manage("migrate")
    (tmp_path / "broken").unlink()

    # The backend needs no entry in INSTALLED_APPS for the record.
    with commands(tmp_path, apps="", **project.databases) as manage:
        manage("migrate")

    assert COPIED in project.manage(COPY)
    assert (tmp_path / "mails").read_text() == "installed\n"


def test_rows_from_before_a_migrate_stay_the_users_until_a_flush(project):
    project.manage("migrate shop 0001")
    project.target.execute("UPDATE shop_plan SET parent_id = 1")
    project.manage("migrate")
    project.manage("migrate")

    assert "run `manage.py flush --database default`" in project.manage(COPY)
    assert project.target.fetchval("SELECT count(parent_id) FROM shop_plan") == 2

    project.manage("flush --database default --no-input")
    assert project.rows("django_content_type")
    assert COPIED in project.manage(COPY)


def test_migrate_without_work_does_not_claim_the_rows_of_a_running_site(project, tmp_path):
    project.manage("migrate")
    (tmp_path / "visitor").touch()
    project.manage("migrate")

    assert "may be yours, in entries." in project.manage(COPY)


def test_swapped_aliases_get_no_advice_that_deletes_rows(project, tmp_path):
    project.manage("migrate")
    change(tmp_path / "old.db", "DELETE FROM shop_plan_includes; DELETE FROM shop_plan")

    refusal = project.manage("dqlite_copy default old")  # the new database has more rows
    assert "Check that the source comes first" in refusal
    assert "flush" not in refusal


def test_each_alias_of_a_router_gets_all_columns_or_an_error(project, tmp_path):
    project.manage("migrate")
    project.manage("migrate --database logs --run-syncdb")

    # The router knows no alias `old`, which is no reason to leave the table out.
    change(tmp_path / "old.db", "ALTER TABLE entries RENAME cents TO amount")
    assert "CommandError: cannot copy 'old' to 'default': 'old' lacks the column" in (
        project.manage(COPY)
    )
    change(tmp_path / "old.db", "ALTER TABLE entries RENAME amount TO cents")

    output = project.manage(COPY) + project.manage("dqlite_copy old_logs logs")
    assert "Not copied" not in output
    assert project.rows("entries") == [(1, "paid", 5), (2, "due", 7)]
    assert project.rows("entries", "logs") == [(1, "login")]
