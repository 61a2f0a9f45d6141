"""The names of sqlalchemy-dqlite 0.8.0."""

from __future__ import annotations

import sqlalchemy as sa

import sqlalchemydqlite
from sqlalchemydqlite.aio import DqliteDialect_aio
from sqlalchemydqlite.base import DqliteDialect


def test_dialects_are_those_of_the_urls() -> None:
    assert sa.make_url("dqlite://h:1/a").get_dialect() is sqlalchemydqlite.dialect is DqliteDialect
    assert sa.make_url("dqlite+aio://h:1/a").get_dialect() is sqlalchemydqlite.dialect_aio
    assert sqlalchemydqlite.dialect_aio is DqliteDialect_aio


def test_upsert_with_the_types_of_the_package(url: str) -> None:
    notes = sa.Table(
        "notes",
        sa.MetaData(),
        sa.Column("id", sqlalchemydqlite.INTEGER, primary_key=True),
        sa.Column("body", sqlalchemydqlite.JSON),
    )
    insert = sqlalchemydqlite.insert(notes).values(id=1, body=["old"])
    upsert = insert.on_conflict_do_update(index_elements=["id"], set_={"body": ["new"]})

    engine = sa.create_engine(f"{url}?session_mode=immediate")
    with engine.begin() as conn:
        notes.create(conn)
        conn.execute(upsert)
        conn.execute(upsert)
        assert conn.execute(sa.select(notes)).all() == [(1, ["new"])]
    engine.dispose()
