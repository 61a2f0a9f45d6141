"""Loads SQLAlchemy's pytest plug-in and registers the dialects."""

import pytest
from sqlalchemy.dialects import registry

for name in ("dqlite", "dqlite.native"):
    registry.register(name, "dqlite.sqlalchemy", "DqliteDialect")
registry.register("dqlite.aio", "dqlite.sqlalchemy", "DqliteDialect_aio")
registry.register("sqlite.dqlite", "dqlite.sqlalchemy", "SQLiteDialect_dqlite")
# The suite passes asyncio URLs to `create_engine`, so this dialect needs a name of its own here.
registry.register("sqlite.dqlite_aio", "dqlite.sqlalchemy.sqlite", "SQLiteDialect_dqlite_aio")
pytest.register_assert_rewrite("sqlalchemy.testing.assertions")

import provision  # noqa: E402, F401 - registers hooks when imported
from sqlalchemy.testing.plugin.pytestplugin import *  # noqa: E402, F403
