"""Runs migrations with small timeouts. The node has a statement_timeout of 2 s."""

import sys
import time

import django
import pytest
from django.conf import settings
from django.db import OperationalError, connections, migrations
from django.db.migrations.state import ProjectState

TIMEOUT = 0.2
ENDLESS = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT count(*) FROM n"

database = {"ENGINE": "dqlite.django", "NAME": "app", "HOST": sys.argv[1]}
options = {"timeout": TIMEOUT, "busy_timeout": 0}  # else a statement gets a second more
settings.configure(DATABASES={"default": database, "limited": {**database, "OPTIONS": options}})
django.setup()
default, limited = connections["default"], connections["limited"]


def migrate(connection, *operations):
    migration = migrations.Migration("0002", "shop")
    migration.operations = list(operations)
    with connection.schema_editor() as editor:
        migration.apply(ProjectState(), editor)


def value(connection, sql):
    return connection.cursor().execute(sql).fetchone()[0]


default.cursor().execute("CREATE TABLE t (x)")
for connection in (default, limited):
    connection.ensure_connection()
    connection.connection.create_function("slowly", 0, lambda: time.sleep(2 * TIMEOUT))
core = default.connection._core  # noqa: SLF001 - nothing public shortens the default
core.options = core.options._replace(timeout=TIMEOUT)  # instead of a minute

# The default timeout ends no migration, and returns afterwards.
SLOW = "INSERT INTO t VALUES (slowly())"
in_python = migrations.RunPython(lambda _, editor: editor.connection.cursor().execute(SLOW))
migrate(default, migrations.RunSQL(SLOW), in_python)
with pytest.raises(OperationalError, match=r"within 0\.\d+ s"):
    default.cursor().execute(f"INSERT INTO t {ENDLESS}")

# Neither does the user's.
migrate(limited, migrations.RunSQL("SELECT slowly()"))
with pytest.raises(OperationalError, match=r"within 0\.\d+ s"):
    limited.cursor().execute(f"INSERT INTO t {ENDLESS}")

# The node's timeout does, and the migration fails with that error.
endless = migrations.RunSQL(["DELETE FROM t", f"INSERT INTO t {ENDLESS}"])
with pytest.raises(OperationalError, match=r"^interrupted: over"):
    migrate(default, endless)
assert not default.in_atomic_block
assert value(default, "PRAGMA foreign_keys") == 1
assert value(default, "SELECT count(*) FROM t") == 2


def lose_session(*_):
    default.connection._core.session.terminate()  # noqa: SLF001 - as a failover does


def defer_endless(_, editor):
    editor.deferred_sql.append(f"INSERT INTO t {ENDLESS}")


# The editor checks the foreign keys and runs deferred SQL at its end. An error there ends it, too.
for last in (lose_session, defer_endless):
    with pytest.raises(OperationalError, match=r"was lost|^interrupted: over"):
        migrate(default, migrations.RunSQL("DELETE FROM t"), migrations.RunPython(last))
    assert not default.in_atomic_block
    assert value(default, "PRAGMA foreign_keys") == 1
    assert value(default, "SELECT count(*) FROM t") == 2

# A program that ends the editor itself may name only the class of its error.
editor = default.schema_editor().__enter__()
editor.execute("DELETE FROM t")
editor.__exit__(RuntimeError, None, None)
assert value(default, "SELECT count(*) FROM t") == 2

connections.close_all()
