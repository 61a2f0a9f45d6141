"""A real PostgreSQL. Mark its tests with `needs("postgres")`."""

from __future__ import annotations

import itertools
import os
import shutil
import signal
import subprocess
import tempfile
from pathlib import Path

import psycopg
import pytest

NOBODY = 65534


class PostgreSQL:
    """A server that listens only on a Unix socket in its folder."""

    def __init__(self, folder):
        self._folder = str(folder)
        self._numbers = itertools.count(1)

    def connect(self, database="postgres"):
        """Return a connection of psycopg, in autocommit mode."""
        return psycopg.connect(host=self._folder, user="postgres", dbname=database, autocommit=True)

    def is_ready(self):
        try:
            self.connect().close()
        except psycopg.OperationalError:
            return False
        return True

    def create_database(self, template="template1"):
        """Return the entry of Django's DATABASES for a new database."""
        name = f"test{next(self._numbers)}"
        with self.connect() as conn:
            conn.execute(f"CREATE DATABASE {name} TEMPLATE {template}")

        engine = "django.db.backends.postgresql"
        return {"ENGINE": engine, "NAME": name, "HOST": self._folder, "USER": "postgres"}


@pytest.fixture(scope="session")
def postgresql(program, until):
    """One server for all tests; each creates its own databases."""
    installed = Path(program("postgres")).resolve()

    # PostgreSQL refuses to run as root. Another user can enter neither pytest's folders nor, maybe,
    # the checkout, so the server gets a folder of its own, with a copy of its files.
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        version = installed.parents[1].name
        for part in f"lib/postgresql/{version}", f"share/postgresql/{version}":
            unused = shutil.ignore_patterns("bitcode", "man")
            shutil.copytree(installed.parents[4] / part, folder / part, ignore=unused)
        programs = folder / f"lib/postgresql/{version}/bin"

        process = {"cwd": folder}
        if os.geteuid() == 0:
            os.chown(folder, NOBODY, NOBODY)
            process |= {"user": NOBODY, "group": NOBODY, "extra_groups": []}

        create = [programs / "initdb", "data", "--username=postgres", "--auth=trust", "--no-sync"]
        subprocess.run([*create, "--encoding=UTF8", "--locale=C.UTF-8"], check=True, **process)

        serve = [programs / "postgres", "-D", "data", "-k", folder, "--listen_addresses="]
        with subprocess.Popen([*serve, "--fsync=off", "--jit=off"], **process) as server:
            try:
                found = PostgreSQL(folder)
                until(found.is_ready)
                yield found
            finally:
                server.send_signal(signal.SIGINT)  # ends the open sessions, too
