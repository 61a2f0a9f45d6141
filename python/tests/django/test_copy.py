"""`dqlite_copy` between PostgreSQL and a node. The project is in `project/moving`."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

import dqlite

pytestmark = [pytest.mark.long, pytest.mark.needs("postgres")]

PROJECT = Path(__file__).parent / "project" / "moving"
FLUSH_BACK = "call_command('flush', database='back', interactive=False)"


def start(*arguments, **databases):
    env = os.environ | {"DJANGO_SETTINGS_MODULE": "settings", "DATABASES": json.dumps(databases)}
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    return subprocess.Popen([sys.executable, *arguments], cwd=PROJECT, env=env, **pipes)


def run(*arguments, **databases):
    with start(*arguments, **databases) as process:
        process.communicate()
    assert process.returncode == 0


class Project:
    """`old` is a filled PostgreSQL. `default`, on a node, and `back` are only migrated."""

    def __init__(self, postgresql, address):
        ours = {"ENGINE": "dqlite.django.sqlite3", "NAME": "moved", "HOST": address}
        old = postgresql.create_database()
        for database in ours, old:
            run("-m", "django", "migrate", default=database)
        back = postgresql.create_database(template=old["NAME"])
        run("checks.py", "fill", default=old)

        self.databases = {"default": ours, "old": old, "back": back}
        self.databases["same"] = old | {"PORT": 5432}
        self.databases["empty"] = postgresql.create_database()
        self.ours = dqlite.connect(address, database="moved")
        self.old, self.back = postgresql.connect(old["NAME"]), postgresql.connect(back["NAME"])
        self.process = start("copies.py", **self.databases)

    def ending_transactions(self):
        """Return code that ends the node's sessions that have a transaction."""
        address = self.databases["default"]["HOST"]
        command = [sys.executable, "-m", "dqlite", "kill", address]
        return (
            "import dqlite, subprocess\n"
            f"for it in dqlite.Client({address!r}).sessions():\n"
            "    if it.database == 'moved' and it.transaction_age is not None:\n"
            f"        subprocess.check_output([*{command!r}, str(it.id)])"
        )

    def copy(self, aliases, **code_at_output):
        print(json.dumps([aliases.split(), code_at_output]), file=self.process.stdin, flush=True)
        return self.process.stdout.readline()


@pytest.fixture(scope="module")
def project(postgresql, server):
    project = Project(postgresql, server.address)
    with project.ours, project.old, project.back, project.process:
        yield project


def refuses_changed_row(project, target, aliases):
    target.execute("UPDATE store_installation SET id = 2")
    assert "may be yours, in store_installation." in project.copy(aliases)
    assert target.execute("UPDATE store_installation SET id = 1 WHERE id = 2").rowcount == 1


def refuses_notes(project, target, aliases):
    """No model covers this table, and the copy would replace the row to which it refers."""
    target.execute("CREATE TABLE notes (kind int REFERENCES django_content_type ON DELETE CASCADE)")
    target.execute("INSERT INTO notes VALUES (1)")

    assert "which is not copied, but refers to" in project.copy(aliases)
    assert target.execute("DELETE FROM notes").rowcount == 1
    target.execute("DROP TABLE notes")


def names_table_without_snapshot(project, aliases):
    """The source ends a snapshot that is idle during a long comparison."""
    before = project.ours.fetchval("SELECT name FROM store_thing WHERE id = 1400")
    project.ours.execute("UPDATE store_thing SET name = ? WHERE id = 1400", ["x" + " " * 10])

    output = project.copy(aliases, Comparing=project.ending_transactions())
    assert "the comparison has failed: a row of store_thing" in output
    project.ours.execute("UPDATE store_thing SET name = ? WHERE id = 1400", [before])


def test_data_moves_in_and_back_and_a_failed_run_changes_nothing(project):
    old, ours, back = project.old, project.ours, project.back
    moving_in, moving_back = "old default", "default back"

    assert "'empty' lacks the migration auth.0001" in project.copy("old empty")
    assert "they are one database" in project.copy("old same")
    swapped = project.copy("default old")
    assert "'old' has rows that may be yours" in swapped
    assert "flush" not in swapped
    refuses_changed_row(project, ours, moving_in)
    refuses_notes(project, ours, moving_in)

    old.execute("UPDATE store_thing SET price = 123456789012.3456, ratio = 'NaN' WHERE id = 10")
    refusal = project.copy(moving_in)
    assert "store_thing.price has 1, such as 123456789012.3456; store_thing.ratio" in refusal
    assert "Copied" not in refusal
    old.execute("UPDATE store_thing SET price = 1e20, ratio = NULL WHERE id = 10")

    with start("copies.py", **project.databases) as killed:
        order = [["old", "default"], {"Comparing": "import os; os.kill(os.getpid(), 9)"}]
        killed.communicate(json.dumps(order))
    assert (killed.returncode, ours.fetchval("SELECT count(*) FROM store_thing")) == (-9, 0)

    # This row comes after the snapshot, so `check` must not find it.
    late = "INSERT INTO store_line (number, thing_id) VALUES (9, 2)"
    output = project.copy(moving_in, Copied=f"connections['old'].cursor().execute({late!r})")
    assert old.execute("DELETE FROM store_line WHERE number = 9").rowcount == 1
    old.execute("DELETE FROM store_log WHERE id = 9")
    assert "'default' has the rows that 'old' had" in output
    assert output.count("Not copied") == 1
    assert "Not copied: legacy: no model covers this table" in output
    assert "signal" not in output
    assert old.execute("SELECT count(*) FROM store_installation").fetchone() == (1,)
    assert "already has the same rows" in project.copy(moving_in)
    run("checks.py", "check", "5001", default=project.databases["default"])

    for column, value, error in [
        ("name", "a\0b", "'back' refuses the row id=1400 of store_thing"),
        ("name", "x" * 11, "id=1400 of store_thing: value too long"),
        ("stock", 2**31, "id=1400 of store_thing: integer out of range"),
        ("day", "never", "cannot copy 'never' in the column day of the row id=1400"),
        ("name", "x" + " " * 10, "id=1400 of store_thing is"),  # PostgreSQL cuts it silently
    ]:
        before = ours.fetchval(f"SELECT {column} FROM store_thing WHERE id = 1400")
        ours.execute(f"UPDATE store_thing SET {column} = ? WHERE id = 1400", [value])
        assert error in project.copy(moving_back)
        assert back.execute("SELECT count(*) FROM store_thing").fetchone() == (0,)
        ours.execute(f"UPDATE store_thing SET {column} = ? WHERE id = 1400", [before])

    names_table_without_snapshot(project, moving_back)
    refuses_changed_row(project, back, moving_back)
    refuses_notes(project, back, moving_back)

    # This comes after the snapshot, too.
    late = "UPDATE store_thing SET name = 'late' WHERE id = 12"
    output = project.copy(moving_back, Copied=f"connections['default'].cursor().execute({late!r})")
    assert "'back' has the rows that 'default' had" in output
    run("checks.py", "check", "5002", default=project.databases["back"])
    for table in "store_thing", "store_installation", "auth_permission":
        query = f"SELECT t::text FROM {table} t ORDER BY id"
        assert back.execute(query).fetchall() == old.execute(query).fetchall()
    assert back.execute("SELECT to_regclass('_dqlite_migrated')").fetchone() == (None,)

    # After a rehearsal, the advice leads to the next copy. `flush` skips the unmanaged table.
    refusal = project.copy(moving_back, Checking=FLUSH_BACK)
    assert "may be yours, in store_log." in refusal
    assert "flush --database back`, and then delete the rows of store_log" in refusal
    back.execute("DELETE FROM store_log")
    ending = project.ending_transactions()
    assert "'back' has the rows that 'default' had" in project.copy(moving_back, Comparing=ending)
