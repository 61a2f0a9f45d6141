"""Results that a project expects from Django's backends for SQLite and PostgreSQL."""

import subprocess
import sys
from pathlib import Path

import pytest

PROJECT = Path(__file__).parent / "project"

pytestmark = pytest.mark.timeout(180)


def run(script, server, database):
    command = [sys.executable, PROJECT / f"{script}.py", server.address, database]
    done = subprocess.run(command, capture_output=True, text=True, timeout=170, check=False)
    assert done.returncode == 0, done.stderr


def test_raw_sql_returns_dates_times_and_booleans(server, database):
    run("raw_rows", server, database)


def test_migration_checks_only_the_foreign_keys_that_it_may_have_harmed(server, database):
    run("orphans", server, database)


def test_queries_compute_decimals_exactly(server, database):
    run("arithmetic", server, database)


def test_writes_round_decimals_to_their_places(server, database):
    run("decimals", server, database)


def test_lookups_ignore_the_case_of_all_letters_and_schemas_keep_their_meaning(server, database):
    run("letter_case", server, database)
