"""A changed private part of Django gives an error with Django's version."""

from __future__ import annotations

import subprocess
import sys

import django
import pytest

PROGRAM = """
from django.conf import settings
settings.configure(DATABASES={{"default": {{"ENGINE": "dqlite.django", "NAME": "app"}}}})

from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.migrations.executor import MigrationExecutor
from django.core.handlers.base import BaseHandler
from django.db import transaction
{change}

import dqlite.django.base
"""


@pytest.mark.long
@pytest.mark.parametrize(
    ("change", "part"),
    [
        ("del BaseDatabaseWrapper._savepoint_commit", "DatabaseWrapper._savepoint_commit"),
        ("del MigrationExecutor.unapply_migration", "MigrationExecutor.unapply_migration"),
        ("del BaseHandler.make_view_atomic", "BaseHandler.make_view_atomic"),
        ("transaction._non_atomic_requests = lambda view, _: view", "view._non_atomic_requests"),
    ],
    ids=["override", "wrapped function", "atomic views", "exempt views"],
)
def test_changed_part_is_named_with_the_version(change: str, part: str) -> None:
    command = [sys.executable, "-c", PROGRAM.format(change=change)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=50, check=False)
    error = f"ImproperlyConfigured: dqlite needs {part}, which Django {django.__version__} "
    assert error in done.stderr
