"""A changed private part of SQLAlchemy or Alembic gives an error with the library's version."""

from __future__ import annotations

import re

import alembic
import pytest
import sqlalchemy as sa
from alembic import command
from alembic.operations.batch import ApplyBatchImpl
from alembic.runtime.environment import EnvironmentContext
from alembic.runtime.migration import MigrationContext
from sqlalchemy.engine.default import DefaultDialect
from sqlalchemy.event import registry
from sqlalchemy.orm import Session

import dqlite
from dqlite.sqlalchemy import _private, run_transaction

SQLALCHEMY = f"SQLAlchemy {sa.__version__}"
ALEMBIC = f"Alembic {alembic.__version__}"


def refuses(part, library):
    return pytest.raises(dqlite.NotSupportedError, match=re.escape(f"{part}, which {library} "))


def test_engine_is_refused_if_an_override_would_not_be_called(engines, monkeypatch):
    monkeypatch.delattr(DefaultDialect, "_set_connection_characteristics")
    with refuses("_set_connection_characteristics", SQLALCHEMY):
        engines()


def test_work_does_not_run_without_the_event_handlers(engines, monkeypatch):
    session, runs = Session(engines()), []
    monkeypatch.delattr(registry._EventKey, "remove")  # noqa: SLF001 - the changed part
    with refuses("_EventKey.remove", SQLALCHEMY):
        run_transaction(session, runs.append)
    assert runs == []


def test_renamed_attribute_is_not_assigned():
    class Connection:
        pass

    connection = Connection()
    with refuses("Connection._transaction", SQLALCHEMY):
        _private.reactivate(connection, Session().begin())
    assert vars(connection) == {}


def test_command_does_not_run_without_the_lease_if_its_destination_is_renamed(engines, monkeypatch):
    runs = []

    def upgrade(*arguments):
        runs.append(arguments)
        return []

    upgrade.__module__ = command.__name__
    monkeypatch.setattr(
        EnvironmentContext, "get_revision_argument", lambda self: self.context_opts["target"]
    )
    with engines().connect() as connection:
        context = MigrationContext.configure(connection, opts={"fn": upgrade, "target": "head"})
        with refuses("destination_rev", ALEMBIC):
            context.run_migrations()
    assert runs == []


def test_table_of_a_batch_is_known_by_the_name_that_alembic_gives(monkeypatch):
    assert _private.is_table_of_batch("_alembic_tmp_users")
    assert not _private.is_table_of_batch("users")

    monkeypatch.delattr(ApplyBatchImpl, "_calc_temp_name")
    with refuses("_calc_temp_name", ALEMBIC):
        _private.is_table_of_batch("users")
