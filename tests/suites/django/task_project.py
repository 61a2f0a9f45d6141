# ruff: noqa: D103
"""The tasks of `test_tasks.py`, and their settings."""

import json
import os
import signal
import subprocess
import sys
from contextlib import suppress

import django
from django.conf import settings

import dqlite

BACKEND = "dqlite.django.tasks.TaskBackend"
SCHEDULES = json.loads(os.environ.get("SCHEDULES", "{}"))
settings.configure(
    DATABASES={
        "default": {
            "ENGINE": "dqlite.django",
            "NAME": "tasks",
            "HOST": os.environ["DQLITE_SUITE_HOST"],
            "AUTOCOMMIT": os.environ.get("AUTOCOMMIT") != "off",
            "OPTIONS": json.loads(os.environ.get("OPTIONS", "{}")),
        }
    },
    LOGGING=json.loads(os.environ.get("LOGGING", "{}")),
    INSTALLED_APPS=["dqlite.django"],
    TASKS={
        "default": {"BACKEND": BACKEND, "QUEUES": ["default", "mail"]},
        "atomic": {"BACKEND": BACKEND, "OPTIONS": {"atomic": True, "ttl": 2, "backoff": 0}},
        "released": {"BACKEND": BACKEND, "OPTIONS": {"schedules": SCHEDULES} if SCHEDULES else {}},
        "timed": {
            "BACKEND": BACKEND,
            "OPTIONS": {
                "schedules": {
                    "sum": {"task": "task_project.add", "args": [1, 2], "cron": "* * * * * *"}
                }
            },
        },
    },
)
django.setup()

from django.db import OperationalError, connection, transaction  # noqa: E402 - after the settings
from django.tasks import task  # noqa: E402


@task
def add(first, second):
    return first + second


@task(priority=50)
def urgent():
    pass


@task
def fork():
    if os.fork() == 0:
        sys.exit()
    os.wait()


@task(queue_name="mail")
async def greet(name):
    return {"hello": name}


@task(takes_context=True, backend="atomic")
def write(context, fate):
    connection.cursor().execute("INSERT INTO log VALUES (%s, %s)", [fate, context.attempt])
    if fate == "raises":
        raise KeyError(fate)
    if fate == "catches":  # as around a save() that violates a constraint
        with suppress(KeyError), transaction.mark_for_rollback_on_error():
            raise KeyError(fate)
    if fate == "fails over" and context.attempt == 1:
        connection.connection._core.session.terminate()  # noqa: SLF001 - nothing public does
        with suppress(OperationalError), transaction.mark_for_rollback_on_error():
            connection.cursor().execute("SELECT 1")
        connection.cursor().execute("SELECT 1")
    if fate == "ended by an administrator":
        with dqlite.Client(os.environ["DQLITE_SUITE_HOST"]) as client:
            (own,) = (it for it in client.sessions() if it.state == "idle in transaction")
        subprocess.run([sys.executable, "-m", "dqlite", "kill", own.node, str(own.id)], check=True)
    if fate == "frozen":
        os.kill(os.getpid(), signal.SIGSTOP)
    if fate == "killed" and context.attempt == 1:
        os.kill(os.getpid(), signal.SIGKILL)
