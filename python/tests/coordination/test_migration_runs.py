"""Django's and Alembic's migrations run once, whichever processes start them.

Each project has two migrations. The second adds a column, and doubles a price of 10 between two
calls of `gate`. Alembic has the ``env.py`` of its own templates.
"""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import alembic.command
import alembic.config
import pytest

import dqlite
from dqlite.node import EXECUTABLE

pytestmark = pytest.mark.long

TTL = 1.0
LEASE = "dqlite-migrations"

GATES = """
import os, pathlib, time
from dqlite._core.coordination import migration_lease

migration_lease.TTL_S = float(os.environ.get("TTL", 3600))
migration_lease.WAIT_TIMEOUT_S = float(os.environ.get("WAIT_TIMEOUT", 3600))

def gate(name):
    if os.environ.get("PAUSE") == name:
        pathlib.Path("paused").touch()
        while not os.path.exists("go"):
            time.sleep(0.01)
"""
DOUBLE = "UPDATE shop_item SET price = 2 * price"

DJANGO_HEAD = """
import os
from django.db import migrations as m, models
from gates import gate

def at(name):
    return m.RunPython(lambda *_: gate(name), m.RunPython.noop)

class Migration(m.Migration):
"""
DJANGO_FIRST = """
    operations = [
        m.CreateModel(
            "Item", [("id", models.AutoField(primary_key=True)), ("price", models.IntegerField())]
        ),
        m.RunSQL("INSERT INTO shop_item (price) VALUES (10)", m.RunSQL.noop),
    ]
"""
DJANGO_SECOND = f"""
    dependencies = [("shop", "0001_first")]
    atomic = "NOT_ATOMIC" not in os.environ
    operations = [
        at("before"),
        m.RunSQL("{DOUBLE}", "UPDATE shop_item SET price = price / 2"),
        m.AddField("Item", "paid", models.BooleanField(default=False, db_index=True)),
        at("after"),
    ]
"""
DJANGO_SQUASHED = """
    replaces = [("shop", "0001_first"), ("shop", "0002_second")]
    operations = [m.RunSQL("CREATE TABLE shop_item (price)", "DROP TABLE shop_item")]
"""
DJANGO_MODELS = """
from django.db.models.signals import post_migrate, pre_migrate
from gates import gate

pre_migrate.connect(lambda **_: gate("planned"), weak=False)
post_migrate.connect(lambda **_: gate("finished"), weak=False)
"""

ALEMBIC_FIRST = """
import sqlalchemy as sa
from alembic import op

revision, down_revision = "first", None

def upgrade():
    op.create_table("shop_item", sa.Column("id", sa.Integer, primary_key=True),
                    sa.Column("price", sa.Integer))
    op.execute("INSERT INTO shop_item (price) VALUES (10)")
"""
ALEMBIC_SECOND = f"""
import contextlib, os
import sqlalchemy as sa
from alembic import op
from gates import gate

revision, down_revision = "second", "first"

def upgrade():
    is_atomic = "NOT_ATOMIC" not in os.environ
    with contextlib.nullcontext() if is_atomic else op.get_context().autocommit_block():
        gate("before")
        op.add_column("shop_item", sa.Column("paid", sa.Boolean))
        gate("altered")
        op.execute("{DOUBLE}")
        gate("after")
"""


class Run:
    """A process in the folder of a project."""

    def __init__(self, folder: Path, number: int, arguments, env) -> None:
        self._output = folder / f"output{number}"
        with self._output.open("w") as output:
            self.process = subprocess.Popen(
                [sys.executable, *arguments],
                cwd=folder,
                env={**os.environ, **{name: str(value) for name, value in env.items()}},
                stdout=output,
                stderr=output,
            )

    @property
    def output(self) -> str:
        return self._output.read_text()

    def succeed(self) -> str:
        assert self.process.wait(50) == 0, self.output
        return self.output

    def fail(self) -> str:
        assert self.process.wait(50) != 0, self.output
        return self.output


class Project:
    """The files of a project, and its runs."""

    migrate: tuple[str, ...]

    def __init__(self, folder: Path, until) -> None:
        self.folder, self._until, self.runs = folder, until, []
        self.write("gates.py", GATES)

    def write(self, name: str, text: str) -> None:
        (self.folder / name).parent.mkdir(parents=True, exist_ok=True)
        (self.folder / name).write_text(text)

    def start(self, *arguments, **env) -> Run:
        self.runs.append(Run(self.folder, len(self.runs), arguments or self.migrate, env))
        return self.runs[-1]

    def start_paused(self, gate: str, *arguments, **env) -> Run:
        run = self.start(*arguments, PAUSE=gate, **env)
        self._until(lambda: (self.folder / "paused").exists() or run.process.poll() is not None)
        assert run.process.poll() is None, run.output
        return run

    def await_waiting(self, waiter: Run, holder: Run | None) -> None:
        self._until(lambda: "Waiting" in waiter.output or waiter.process.poll() is not None)
        if holder is None:
            assert "Waiting for the transaction that has the write lock" in waiter.output
        else:
            assert f"migrations of {socket.gethostname()}:{holder.process.pid} " in waiter.output

    def resume(self) -> None:
        (self.folder / "go").touch()


class Django(Project):
    command = ("-m", "django")
    migrate = (*command, "migrate")

    def configure(self, hosts: list[str], database: str, alias="default", **options) -> None:
        ours = {"ENGINE": "dqlite.django", "NAME": database, "HOST": ",".join(hosts)}
        databases = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}}
        databases[alias] = {**ours, "OPTIONS": options}
        self.write("conf.py", f"import gates\nINSTALLED_APPS = ['shop']\nDATABASES = {databases}")
        self.write("shop/__init__.py", "")
        self.write("shop/models.py", DJANGO_MODELS)
        self.write("shop/migrations/__init__.py", "")
        self.write("shop/migrations/0001_first.py", DJANGO_HEAD + DJANGO_FIRST)
        self.write("shop/migrations/0002_second.py", DJANGO_HEAD + DJANGO_SECOND)

    def start(self, *arguments, **env) -> Run:
        return super().start(*arguments, DJANGO_SETTINGS_MODULE="conf", **env)

    def is_complete(self, conn) -> bool:
        names = [row[0] for row in conn.fetch("SELECT name FROM django_migrations ORDER BY id")]
        return names == ["0001_first", "0002_second"]


class Alembic(Project):
    command = ("-m", "alembic")
    migrate = (*command, "upgrade", "head")

    def __init__(self, folder: Path, until, scheme: str, template: str) -> None:
        super().__init__(folder, until)
        self._scheme, self._template = scheme, template

    def configure(self, hosts: list[str], database: str, **options) -> None:
        ini, scripts = self.folder / "alembic.ini", self.folder / "scripts"
        alembic.command.init(alembic.config.Config(ini), str(scripts), self._template)

        query = "&".join(f"{k}={v}" for k, v in {"hosts": ",".join(hosts), **options}.items())
        url = f"{self._scheme}://{hosts[0]}/{database}?{query}"
        ini.write_text(ini.read_text().replace("driver://user:pass@localhost/dbname", url))
        self.write("scripts/versions/first.py", ALEMBIC_FIRST)
        self.write("scripts/versions/second.py", ALEMBIC_SECOND)

    def edit_environment(self, old: str, new: str) -> None:
        text = (self.folder / "scripts/env.py").read_text()
        assert old in text
        self.write("scripts/env.py", text.replace(old, new))

    def is_complete(self, conn) -> bool:
        return [row[0] for row in conn.fetch("SELECT * FROM alembic_version")] == ["second"]


@pytest.fixture
def empty_project(request, tmp_path, until):
    folder = tmp_path / "project"
    if request.param == "django":
        made = Django(folder, until)
    else:
        made = Alembic(folder, until, *request.param.split("-"))
    yield made

    for run in made.runs:
        run.process.kill()
        run.process.wait()


@pytest.fixture
def project(empty_project, server, database):
    empty_project.configure([server.address], database, busy_timeout=0.5)
    return empty_project


def projects(*kinds):
    return pytest.mark.parametrize("empty_project", kinds, indirect=True)


SYNC, ASYNC = "sqlite+dqlite-generic", "sqlite+dqlite-async"
django, both = projects("django"), projects("django", SYNC)


def price(conn) -> int:
    return conn.fetchval("SELECT sum(price) FROM shop_item")


def is_free(conn) -> bool:
    return conn.lease(LEASE).holder() is None


@projects("django", SYNC, ASYNC, "dqlite-generic")
def test_later_runs_wait_for_a_long_migration_and_plan_anew(project, conn):
    first = project.start_paused("after", TTL=TTL)
    others = [project.start(), project.start()]
    for other in others:
        project.await_waiting(other, first)

    # The migration has the write lock for longer than the ttl and the busy timeout.
    with pytest.raises(subprocess.TimeoutExpired):
        others[0].process.wait(2 * TTL)
    project.resume()

    for run in (first, *others):
        run.succeed()
    assert price(conn) == 20
    assert project.is_complete(conn)
    assert is_free(conn)


@both
def test_lone_run_is_not_reported_as_blocking_writers(project, server, conn, database, until):
    def blocked():
        return [it for it in server.status()["blocked"] if it["holder"]["database"] == database]

    def is_renewing():
        sessions = dqlite.Client(server.address).sessions()
        return any(it.database == database and it.state == "active" for it in sessions)

    # The renewals of the run wait for longer than the 3 s after which a writer is reported.
    run = project.start_paused("after", TTL=TTL)
    until(is_renewing)
    with pytest.raises(subprocess.TimeoutExpired):
        run.process.wait(4)
    assert blocked() == []

    with ThreadPoolExecutor() as threads:
        conn.execute("PRAGMA busy_timeout = 50000")
        write = threads.submit(conn.execute, "CREATE TABLE other (x)")
        try:
            until(blocked)
        finally:
            project.resume()
        write.result()
    run.succeed()


@projects("django", ASYNC)
def test_three_runs_begin_together_on_an_empty_database(project, conn):
    for run in [project.start() for _ in range(3)]:
        run.succeed()
    assert price(conn) == 20
    assert project.is_complete(conn)


@both
def test_migration_without_a_transaction_runs_once(project, conn):
    first = project.start_paused("after", NOT_ATOMIC=1)
    assert price(conn) == 20
    second = project.start(NOT_ATOMIC=1)
    project.await_waiting(second, first)
    project.resume()

    first.succeed()
    second.succeed()
    assert price(conn) == 20
    assert project.is_complete(conn)


@pytest.mark.parametrize(
    ("empty_project", "gate"), [("django", "after"), (SYNC, "altered")], indirect=["empty_project"]
)
@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGSTOP])
def test_next_run_replaces_one_that_stops_in_its_transaction(project, conn, gate, number):
    first = project.start_paused(gate, TTL=TTL)
    first.process.send_signal(number)
    project.start().succeed()

    project.resume()
    first.process.send_signal(signal.SIGCONT)
    first.fail()
    assert price(conn) == 20
    assert project.is_complete(conn)


@pytest.mark.parametrize(
    ("empty_project", "gate", "env"),
    [
        ("django", "planned", {}),
        ("django", "before", {"NOT_ATOMIC": 1}),
        (SYNC, "before", {}),
        (ASYNC, "before", {"NOT_ATOMIC": 1}),
    ],
    indirect=["empty_project"],
)
def test_frozen_run_is_refused_after_another_has_taken_over(project, conn, gate, env):
    first = project.start_paused(gate, TTL=TTL, **env)
    first.process.send_signal(signal.SIGSTOP)
    project.start().succeed()
    conn.execute("UPDATE shop_item SET paid = 1")

    project.resume()
    first.process.send_signal(signal.SIGCONT)
    assert "another run has taken over the migrations" in first.fail()
    assert tuple(conn.fetchrow("SELECT price, paid FROM shop_item")) == (20, 1)
    assert project.is_complete(conn)


@pytest.mark.cluster
@pytest.mark.parametrize(
    ("empty_project", "gate"), [("django", "after"), (ASYNC, "altered")], indirect=["empty_project"]
)
def test_waiting_run_applies_a_migration_that_a_failover_has_ended(empty_project, own_trio, gate):
    project = empty_project
    project.configure(own_trio.addresses, "app")
    first = project.start_paused(gate)
    second = project.start()
    project.await_waiting(second, first)

    own_trio.wait_for_leader(other_than=own_trio.kill_leader())
    project.resume()
    first.fail()
    second.succeed()

    with dqlite.connect(own_trio.url("app")) as conn:
        assert price(conn) == 20
        assert project.is_complete(conn)


@both
def test_wait_ends_at_its_deadline_and_names_the_holder(project, conn):
    program = "import gates, runpy, sys; runpy.run_module(sys.argv.pop(1), run_name='__main__')"
    with conn.lease(LEASE):
        output = project.start("-c", program, *project.migrate[1:], WAIT_TIMEOUT=0.3).fail()

    holder = f"{socket.gethostname()}:{os.getpid()}"
    assert f"gave up after waiting 0.3 s for the migrations of {holder}" in output
    assert conn.fetchval("SELECT count(*) FROM sqlite_master WHERE name = 'shop_item'") == 0


@both
def test_client_that_may_not_write_finds_nothing_to_do(empty_project, addresses, tmp_path):
    project, (address,) = empty_project, addresses(1)
    secret, credential = tmp_path / "secret", tmp_path / "credential"
    subprocess.run([EXECUTABLE, "secret", "new", secret], check=True)
    issue = [EXECUTABLE, "secret", "issue", secret, "--name", "reader", "--read-only"]
    subprocess.run([*issue, "-o", tmp_path / "read-only"], check=True)

    with dqlite.Node(address, tmp_path / "node", secret_file=secret):
        project.configure([address], "app", secret_file=str(credential))
        credential.write_bytes(secret.read_bytes())
        credential.chmod(0o600)
        project.start().succeed()

        credential.write_bytes((tmp_path / "read-only").read_bytes())
        project.start().succeed()


@django
def test_commands_of_django_that_only_read_do_not_wait(project, conn):
    project.start().succeed()
    commands = [
        ("migrate", "--plan"),
        ("migrate", "--check"),
        ("showmigrations",),
        ("sqlmigrate", "shop", "0002"),
        ("inspectdb",),
    ]
    program = f"""
import django
from django.core.management import call_command
django.setup()
for command in {commands}:
    call_command(*command)
"""
    with conn.lease(LEASE):
        output = project.start("-c", program).succeed()
    assert "class ShopItem" in output
    assert "dqlite_lease" not in output


@django
@pytest.mark.parametrize("is_squashed", [False, True])
def test_migration_of_django_is_rolled_back_with_its_record(project, conn, is_squashed):
    def refuse(event, row):
        conn.execute(
            f"CREATE TRIGGER refusal BEFORE {event} ON django_migrations "
            f"WHEN {row}.name = '0002_second' BEGIN SELECT raise(ABORT, 'no record'); END"
        )

    def contents():
        tables = conn.fetch("SELECT sql FROM sqlite_master WHERE tbl_name = 'shop_item'")
        return tables, conn.fetch("SELECT name FROM django_migrations")

    project.start(*project.migrate, "shop", "0001").succeed()
    if is_squashed:
        conn.executescript("DROP TABLE shop_item; DELETE FROM django_migrations")
        project.write("shop/migrations/0001_squashed.py", DJANGO_HEAD + DJANGO_SQUASHED)

    # The index of the second migration is deferred SQL.
    for arguments, event, row in ((), "INSERT", "new"), (("shop", "zero"), "DELETE", "old"):
        before = contents()
        refuse(event, row)
        output = project.start(*project.migrate, *arguments).fail()
        assert "no record" in output
        assert " OK" not in output
        assert contents() == before

        conn.execute("DROP TRIGGER refusal")
        project.start(*project.migrate, *arguments).succeed()


OWN_COMMAND = """
from django.core.management.commands import migrate
from django.db import connection
from django.db.migrations.executor import MigrationExecutor
from gates import gate

class Command(migrate.Command):
    def handle(self, *args, **options):
        executor = MigrationExecutor(connection)
        targets = executor.loader.graph.leaf_nodes()
        plan = executor.migration_plan(targets)
        gate("planned")
        executor.migrate(targets, plan{part})
"""


@django
def test_own_command_plans_anew(project, conn):
    project.write("shop/management/commands/migrate.py", OWN_COMMAND.format(part=""))
    slow = project.start_paused("planned")
    project.start().succeed()

    project.resume()
    slow.succeed()
    assert price(conn) == 20
    assert project.is_complete(conn)


@django
def test_outdated_plan_that_cannot_be_made_anew_is_refused(project, conn):
    project.write("shop/management/commands/partly.py", OWN_COMMAND.format(part="[:1]"))
    slow = project.start_paused("planned", *project.command, "partly")
    project.start().succeed()

    project.resume()
    assert "another run has applied shop.0001_first" in slow.fail()
    assert price(conn) == 20


@django
@pytest.mark.parametrize("gate", ["after", "finished"])
def test_call_command_waits_on_a_second_database(empty_project, server, database, conn, gate):
    project = empty_project
    project.configure([server.address], database, alias="other")
    program = (
        "import django, django.core.management as commands; django.setup(); "
        "commands.call_command('migrate', database='other')"
    )
    first = project.start_paused(gate, "-c", program)
    second = project.start("-c", program)
    project.await_waiting(second, first)

    project.resume()
    first.succeed()
    second.succeed()
    assert price(conn) == 20


@projects(SYNC)
def test_commands_of_alembic_that_only_read_do_not_wait(project, conn):
    project.start().succeed()
    conn.execute("DROP TABLE shop_item")
    project.edit_environment(
        "target_metadata = None", "import sqlalchemy; target_metadata = sqlalchemy.MetaData()"
    )

    with conn.lease(LEASE):
        current = project.start(*project.command, "current")
        check = project.start(*project.command, "check")
        offline = project.start(*project.migrate, "--sql")
        assert "second (head)" in current.succeed()
        assert "No new upgrade operations" in check.succeed()
        assert DOUBLE in offline.succeed()


@projects(SYNC)
def test_lease_lasts_until_the_commit_of_alembics_caller(project, conn):
    block = "    with connectable.connect() as connection:"
    project.edit_environment(block, block.replace(".connect(", ".begin("))
    run = "\n            context.run_migrations()"
    project.edit_environment(run, run + "; import gates; gates.gate('returned')")

    first = project.start_paused("returned")
    second = project.start()
    project.await_waiting(second, first)

    project.resume()
    first.succeed()
    second.succeed()
    assert price(conn) == 20
    assert is_free(conn)


@projects(SYNC)
def test_run_in_an_open_transaction_waits_for_the_write_lock(project, conn):
    block = "    with connectable.connect() as connection:"
    begun = block.replace(".connect(", ".begin(") + "\n        connection.exec_driver_sql('BEGIN')"
    project.edit_environment(block, begun)

    first = project.start_paused("after")
    second = project.start()
    project.await_waiting(second, None)

    project.resume()
    first.succeed()
    second.succeed()
    assert price(conn) == 20


@projects(SYNC)
def test_revision_can_switch_foreign_keys_off_after_ddl(project, conn):
    project.write(
        "scripts/versions/third.py",
        """
from alembic import op

revision, down_revision = "third", "second"

def upgrade():
    op.execute("PRAGMA foreign_keys = ON")
    op.execute("CREATE TABLE part (item REFERENCES shop_item ON DELETE CASCADE)")
    with op.get_bind().begin_nested():
        op.execute("INSERT INTO part VALUES (1)")
    op.execute("PRAGMA foreign_keys = OFF")
    op.execute("CREATE INDEX by_item ON part (item)")
    op.execute("VACUUM")
    with op.batch_alter_table("shop_item", recreate="always") as batch:
        batch.drop_column("paid")
""",
    )
    project.start().succeed()
    assert conn.fetchval("SELECT count(*) FROM part") == 1
