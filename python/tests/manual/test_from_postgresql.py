"""The steps of the page From PostgreSQL work, and its differences are those of both databases."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = [pytest.mark.long, pytest.mark.needs("postgres")]

PAGE = (Path(__file__).parents[3] / "docs/from-postgresql.md").read_text()
MOVE_IN, MOVE_OUT = re.findall(r"^```python\n(.*?)^```$", PAGE, re.DOTALL | re.MULTILINE)
COPY_IN, COPY_OUT = re.findall(r"^```sh\n(.*?)^```$", PAGE, re.DOTALL | re.MULTILINE)
DIFFERENCES = Path(__file__).with_name("postgresql_differences.py")

MANAGE = "from django.core.management import execute_from_command_line as run\nrun()"
APPS = 'INSTALLED_APPS = ["django.contrib.sessions"]\n'
SESSION = "INSERT INTO django_session VALUES ('key', 'Grüße', '2030-01-02 03:04:05.678901+00')"


def test_project_moves_in_and_back(postgresql, tmp_path):
    old, back = postgresql.create_database(), postgresql.create_database()
    ours = {"ENGINE": "dqlite.django.sqlite3", "NAME": "app", "OPTIONS": {"data_dir": "data"}}
    (tmp_path / "mysite").mkdir()
    (tmp_path / "manage.py").write_text(MANAGE)

    def use(database):
        settings = f"{APPS}DATABASES = {{'default': {database}}}"
        (tmp_path / "mysite/settings.py").write_text(settings)

    def write(name, code, database):
        login = '"NAME": "{NAME}", "HOST": "{HOST}", "USER": "{USER}"'.format_map(database)
        code = re.sub(r'"NAME": "shop\w*", "HOST": "db", "USER": "shop"', login, code)
        (tmp_path / name).write_text(code.replace("/var/lib/app", "data"))

    def run(commands):
        path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        env = os.environ | {"PATH": path, "PYTHONDONTWRITEBYTECODE": "1"}
        subprocess.run(["sh", "-ec", commands], cwd=tmp_path, env=env, check=True)

    use(old)
    run("python manage.py migrate --settings mysite.settings")
    with postgresql.connect(old["NAME"]) as conn:
        conn.execute(SESSION)
        before = conn.execute("SELECT * FROM django_session").fetchall()

    use(ours)
    write("move_in.py", MOVE_IN, old)
    run(COPY_IN)
    write("move_out.py", MOVE_OUT, back)
    run(COPY_OUT)

    with postgresql.connect(back["NAME"]) as conn:
        assert conn.execute("SELECT * FROM django_session").fetchall() == before


def test_each_difference_shows_beside_postgresql(postgresql, server, database):
    # As on most servers, the order of text is that of a language.
    theirs = postgresql.create_database("template0 LOCALE_PROVIDER icu ICU_LOCALE 'en'")
    ours = {"ENGINE": "dqlite.django.sqlite3", "NAME": database, "HOST": server.address}

    tables = PAGE.partition("\n## Differences\n")[2].partition("\n## ")[0]
    listed = re.findall(r"^\| (?!what \|)(.+?) \|", tables, re.MULTILINE)
    for settings in theirs, ours:
        command = [sys.executable, DIFFERENCES, json.dumps(settings)]
        shown = subprocess.check_output(command, text=True)
        assert sorted(shown.splitlines()) == sorted(listed)
