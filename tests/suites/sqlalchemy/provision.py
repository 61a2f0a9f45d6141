"""Database hooks of SQLAlchemy's test suite."""

from __future__ import annotations

from typing import Any

from sqlalchemy.testing.provision import (
    create_db,
    drop_db,
    post_configure_engine,
    stop_test_class_outside_fixtures,
    temp_table_keyword_args,
)


@create_db.for_db("dqlite", "sqlite")
def _create_db(cfg: Any, eng: Any, ident: str) -> None:
    """Do nothing: opening a database creates it."""


@drop_db.for_db("dqlite", "sqlite")
def _drop_db(cfg: Any, eng: Any, ident: str) -> None:
    """Do nothing: the suite removes the directory of its node."""


@post_configure_engine.for_db("dqlite", "sqlite")
def _post_configure_engine(url: Any, engine: Any, follower_ident: Any) -> None:
    """Do nothing: no file needs to be attached."""


@temp_table_keyword_args.for_db("dqlite", "sqlite")
def _temp_table_keyword_args(cfg: Any, eng: Any) -> Any:
    return {"prefixes": ["TEMPORARY"]}


@stop_test_class_outside_fixtures.for_db("dqlite", "sqlite")
def _stop_test_class_outside_fixtures(config: Any, db: Any, cls: Any) -> None:
    db.dispose()
