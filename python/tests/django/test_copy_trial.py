"""The run of `migrate` in memory, by which `dqlite_copy` recognizes the rows of migrations."""

import subprocess
import sys

PROGRAM = """
import sys

import django
from django.conf import settings

settings.configure(
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": sys.argv[1]}},
    MAILERS={"default": {"BACKEND": "django.core.mail.backends.console.EmailBackend"}},
)
django.setup()

from django.db import connection
from dqlite.django._copy import trial

kept = connection.cursor()
kept.execute("CREATE TABLE orders AS SELECT 1 AS id")

with trial.migrated("default", runs_migrations=True):
    mailer = settings.MAILERS["default"]["BACKEND"]
    try:
        kept.execute("DELETE FROM orders")
    except RuntimeError:
        pass

print(mailer, *kept.execute("SELECT count(*) FROM orders").fetchone())
"""


def test_trial_reaches_no_real_database_and_no_mailer(tmp_path):
    command = [sys.executable, "-c", PROGRAM, tmp_path / "real.db"]
    output = subprocess.check_output(command, text=True)

    assert output.split() == ["django.core.mail.backends.dummy.EmailBackend", "1"]
