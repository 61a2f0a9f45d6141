"""The Django backend with a real node; `make test-django` runs Django's own tests."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

import dqlite
from dqlite.testing import Cluster

PROJECT = Path(__file__).parent / "project"

SETTINGS = """
import django
from django.conf import settings
settings.configure(DATABASES={{"default": {{"ENGINE": "dqlite.django", {wrong}}}}})
django.setup()
from django.db import connection
connection.ensure_connection()
"""


@pytest.mark.long
@pytest.mark.timeout(180)
@pytest.mark.parametrize(
    ("script", "says"),
    [
        ("drive", "driven"),
        ("bad_input", "refused"),
        ("flush", "flushed"),
        ("functions", "computed"),
        ("zones", "converted"),
    ],
)
def test_project_runs_end_to_end(
    server: dqlite.Node, database: str, script: str, says: str
) -> None:
    command = [sys.executable, "-W", "error::ResourceWarning", str(PROJECT / f"{script}.py")]
    command += [server.address, database]
    done = subprocess.run(command, capture_output=True, text=True, timeout=170, check=False)
    assert done.returncode == 0, done.stderr
    assert done.stdout == f"{says}\n"


def test_node_without_time_zones_gets_plain_sql(
    addresses: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("TZDIR", str(tmp_path / "none"))
    with dqlite.Node(addresses(1)[0], tmp_path / "node") as node:
        monkeypatch.undo()
        node.wait_ready(30)
        command = [sys.executable, str(PROJECT / "zones.py"), node.address, "app", "plain"]
        done = subprocess.run(command, capture_output=True, text=True, timeout=50, check=False)
    assert done.stdout == "converted\n", done.stderr


@pytest.mark.long
@pytest.mark.parametrize(
    ("wrong", "text"),
    [
        ("", "needs a NAME"),
        ("'NAME': 'x', 'USER': 'me'", "no USER"),
        ("'NAME': 'x', 'OPTIONS': {'transaction_mode': 'odd'}", "configured to 'odd'"),
        ("'NAME': 'x', 'OPTIONS': {'transaction_mode': 'FIRST_WRITE'}", "to 'FIRST_WRITE'"),
        ("'NAME': 'x', 'HOST': '127.0.0.1:1', 'OPTIONS': {'connect_timeout': 0.3}", "127.0.0.1:1"),
        ("'NAME': 'x', 'OPTIONS': {'colour': 1}", "unknown names: colour"),
    ],
)
def test_invalid_settings_are_reported(wrong: str, text: str) -> None:
    program = SETTINGS.format(wrong=wrong)
    done = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, timeout=30, check=False
    )
    assert done.returncode != 0
    assert text in done.stderr.splitlines()[-1] or text in done.stderr, done.stderr


FORK = """
import os, sys
from django.conf import settings
settings.configure(DATABASES={{"default": {{
    "ENGINE": "dqlite.django", "NAME": {name!r}, "HOST": {host!r}, "CONN_MAX_AGE": None,
    "CONN_HEALTH_CHECKS": {checks}}}}})
import django
django.setup()
from django.db import close_old_connections, connection, transaction

def request():
    close_old_connections()
    with transaction.atomic(), connection.cursor() as cursor:
        return cursor.execute("SELECT 7").fetchone()[0]

assert request() == 7
child = os.fork()
if child == 0:
    status = 1
    try:
        status = int([request() for _ in range(3)] != [7, 7, 7])
    finally:
        os._exit(status)
assert request() == 7
sys.exit(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
"""


@pytest.mark.parametrize("checks", [False, True])
def test_forked_worker_opens_its_own_connection(
    server: dqlite.Node, database: str, checks: bool
) -> None:
    program = FORK.format(name=database, host=server.address, checks=checks)
    command = [sys.executable, "-c", program]
    done = subprocess.run(command, capture_output=True, text=True, timeout=50, check=False)
    assert done.returncode == 0, done.stderr


TEST_SETTINGS = """
SECRET_KEY = "of a test"
INSTALLED_APPS = ["django.contrib.contenttypes", "django.contrib.auth"]
DATABASES = {{"default": {{"ENGINE": "dqlite.django", "NAME": {name!r}, "HOST": {host!r}}}}}
"""
TEST_CASES = """
from django.contrib.auth.models import User
from django.test import TestCase, TransactionTestCase

class Rolled(TestCase):
    def test_create(self):
        User.objects.create(username="ann")
        self.assertEqual(User.objects.count(), 1)

class Flushed(TransactionTestCase):
    test_create = Rolled.test_create
"""


@pytest.mark.long
@pytest.mark.timeout(180)
def test_test_runs_repeat_without_questions(
    server: dqlite.Node, database: str, tmp_path: Path
) -> None:
    """A run may also follow one that kept its database."""
    settings = TEST_SETTINGS.format(name=database, host=server.address)
    (tmp_path / "conf.py").write_text(settings)
    (tmp_path / "test_one.py").write_text(TEST_CASES)
    (tmp_path / "test_two.py").write_text(TEST_CASES)
    command = [sys.executable, "-m", "django", "test", "--settings", "conf", "--pythonpath", "."]
    for options in ([], [], ["--parallel", "2"], ["--keepdb"], ["--keepdb", "--parallel", "2"], []):
        done = subprocess.run(
            [*command, *options],
            cwd=tmp_path,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode == 0, (options, done.stderr)


def test_aliases_with_both_engine_names_share_a_test_database() -> None:
    program = """
from django.conf import settings
engines = {"default": "dqlite.django", "other": "dqlite.django.sqlite3"}
settings.configure(DATABASES={name: {"ENGINE": it, "NAME": "app"} for name, it in engines.items()})
from django.db import connections
old, new = connections.all()
assert type(old) is type(new)
assert old.creation.test_db_signature() == new.creation.test_db_signature()
assert new.settings_dict["ENGINE"] == "dqlite.django.sqlite3"
"""
    subprocess.run([sys.executable, "-c", program], timeout=50, check=True)


def test_connection_that_is_not_open_is_not_usable() -> None:
    program = """
from django.conf import settings
settings.configure(DATABASES={"default": {"ENGINE": "dqlite.django.sqlite3", "NAME": "app"}})
from django.db import connection
assert connection.is_usable() is False
"""
    subprocess.run([sys.executable, "-c", program], timeout=50, check=True)


def test_backup_that_would_copy_a_file_is_refused() -> None:
    program = """
import django
from django.conf import settings
from django.core.checks import run_checks
from django.db import connection

ours, file = "dqlite.django.sqlite3", "django.db.backends.sqlite3"
engines = {"default": ours, "file": file}
settings.configure(DATABASES={name: {"ENGINE": it, "NAME": "app"} for name, it in engines.items()})
django.setup()
connection.vendor  # loads the backend, as any model does

def errors(by_alias, by_engine):
    settings.DBBACKUP_CONNECTORS = {name: {"CONNECTOR": it} for name, it in by_alias.items()}
    settings.DBBACKUP_CONNECTOR_MAPPING = by_engine
    return [it.id for it in run_checks() if it.is_serious()]

copies, dumps = "dbbackup.db.sqlite.SqliteCPConnector", "dbbackup.db.sqlite.SqliteConnector"
assert run_checks() == []
assert errors({"default": copies}, {}) == ["dqlite.E002"]
assert errors({}, {ours: copies}) == ["dqlite.E002"]
assert errors({"default": dumps}, {ours: copies}) == []
assert errors({"file": copies}, {file: copies}) == []
"""
    subprocess.run([sys.executable, "-c", program], timeout=50, check=True)


def test_foreign_tables_are_not_emptied_without_consent(
    server: dqlite.Node, database: str, tmp_path: Path
) -> None:
    (tmp_path / "conf.py").write_text(TEST_SETTINGS.format(name=database, host=server.address))
    (tmp_path / "test_one.py").write_text(TEST_CASES)
    with dqlite.connect(f"dqlite://{server.address}/test_{database}") as conn:
        conn.execute("CREATE TABLE mine (x)")
        command = [sys.executable, "-m", "django", "test", "--settings=conf", "--pythonpath=."]
        done = subprocess.run(
            command, cwd=tmp_path, input="no\n", capture_output=True, text=True, check=False
        )
        assert done.returncode != 0
        assert conn.fetchval("SELECT count(*) FROM mine") == 0


@pytest.mark.long
@pytest.mark.cluster
@pytest.mark.timeout(120)
def test_run_atomic_loses_and_repeats_nothing_in_a_failover(own_trio: Any, until: Any) -> None:
    command = [sys.executable, str(PROJECT / "failover.py"), ",".join(own_trio.addresses)]
    streams = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    with subprocess.Popen(command, **streams) as program:
        for _ in range(2):
            assert len(program.stdout.read(50)) == 50, program.stderr.read().decode()
            killed = own_trio.kill_leader()
            until(lambda killed=killed: killed.restarts > 0, 30)
        assert len(program.stdout.read(50)) == 50, program.stderr.read().decode()
        _, errors = program.communicate(timeout=60)
    assert program.returncode == 0, errors.decode()


LEVELS = """
from django.conf import settings
settings.configure(DATABASES={{"default": {{
    "ENGINE": "dqlite.django", "NAME": {name!r}, "HOST": {host!r}, "OPTIONS": {options}}}}})
import django
django.setup()
from django.db import connection, transaction
from dqlite.django.reads import reading

def ask(sql):
    with connection.cursor() as cursor:
        return cursor.execute(sql).fetchone()

with connection.cursor() as cursor:
    cursor.execute("CREATE TABLE t (a)")
for number in range(1, 31):
    with transaction.atomic(), connection.cursor() as cursor:
        cursor.execute("INSERT INTO t VALUES (%s)", [number])
        assert ask("SELECT count(*) FROM t") == (number,)
    assert ask("SELECT max(a) FROM t") == (number,)
with reading("linearizable"):
    assert ask("SELECT count(*) FROM t") == (30,)
assert ask("SELECT count(*) FROM sqlite_schema") == (1,)  # a barrier needs no table
connection.close()
"""


@pytest.mark.parametrize("options", [{}, {"consistency": "local", "max_staleness": 20}])
def test_option_and_block_choose_who_answers_reads(
    server: dqlite.Node, database: str, options: dict[str, Any]
) -> None:
    program = LEVELS.format(name=database, host=server.address, options=options)
    command = [sys.executable, "-W", "error::ResourceWarning", "-c", program]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 0, done.stderr


@pytest.mark.cluster
@pytest.mark.parametrize("arrives", [True, False], ids=["committed", "absent"])
def test_failover_during_the_commit_needs_no_token(
    trio: Cluster, failing_relay: Any, arrives: bool
) -> None:
    with dqlite.connect(trio.url("marks")) as conn:
        conn.executescript("DROP TABLE IF EXISTS marks; CREATE TABLE marks (x)")
        failing_relay.lose(b"COMMIT", arrives=arrives)
        command = [sys.executable, str(PROJECT / "failed_over.py")]
        env = os.environ | {"DQLITE_URL": failing_relay.url("marks")}
        done = subprocess.run(command, env=env, capture_output=True, text=True, check=False)

        assert done.stdout == ("1\n" if arrives else "2\n"), done.stderr
        assert conn.fetchval("SELECT count(*) FROM marks") == 1
