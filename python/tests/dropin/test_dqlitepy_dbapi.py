"""`dqlitepy.connect`, `dqlitepy.dbapi` and `dqlitepy.sqlalchemy`."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
import sqlalchemy as sa
from sqlalchemy import orm
from sqlalchemy.dialects import sqlite

import dqlite
import dqlitepy
import dqlitepy.sqlalchemy
from dqlitepy import dbapi


def test_connect_starts_node_and_close_stops_it(
    addresses: Any, tmp_path: Path, no_children_left: None
) -> None:
    conn = dqlitepy.connect(addresses(1)[0], tmp_path / "n")
    with conn:
        conn.execute("CREATE TABLE t(a)")
        conn.cursor().execute("INSERT INTO t VALUES (?)", (1,))
    assert conn.closed
    assert not conn.node.is_running


def test_statements_autocommit_until_begin(server: dqlite.Node, database: str) -> None:
    conn = dbapi.connect(server, database)
    conn.execute("CREATE TABLE t(a)")
    conn.execute("INSERT INTO t VALUES (1)")
    assert not conn.in_transaction
    conn.begin()
    conn.execute("INSERT INTO t VALUES (2)")
    conn.rollback()
    conn.begin()
    conn.execute("INSERT INTO t VALUES (3)")
    conn.commit()
    assert conn.execute("SELECT a FROM t ORDER BY a").fetchall() == [(1,), (3,)]
    conn.close()


def test_foreign_keys_are_enforced(server: dqlite.Node, database: str) -> None:
    with dbapi.connect(server, database) as conn:
        conn.execute("CREATE TABLE t(id INTEGER PRIMARY KEY, parent REFERENCES t)")
        with pytest.raises(dbapi.IntegrityError):
            conn.execute("INSERT INTO t VALUES (1, 2)")


def test_context_manager_commits_and_closes(server: dqlite.Node, database: str) -> None:
    with dbapi.connect(server, database) as conn:
        conn.execute("CREATE TABLE t(a UNIQUE)")
        conn.begin()
        conn.execute("INSERT INTO t VALUES (1)")
    assert conn.closed
    with pytest.raises(dbapi.IntegrityError), dbapi.connect(server, database) as conn:
        conn.begin()
        conn.execute("INSERT INTO t VALUES (2)")
        conn.execute("INSERT INTO t VALUES (1)")
    conn = dbapi.connect(server, database)
    assert conn.execute("SELECT a FROM t").fetchall() == [(1,)]
    conn.close()


def test_registered_node_is_found_by_name(server: dqlite.Node, database: str) -> None:
    dqlitepy.sqlalchemy.register_dqlite_node(server, "shared")
    assert dqlitepy.sqlalchemy.get_registered_node("shared") is server
    with pytest.raises(ValueError, match="unheard"):
        dqlitepy.sqlalchemy.get_registered_node("unheard")
    engine = sa.create_engine(f"dqlite:///{database}?node=shared")
    with engine.connect() as conn:
        assert conn.execute(sa.text("SELECT 1")).scalar_one() == 1
    engine.dispose()


def test_cursor_takes_the_published_arguments(server: dqlite.Node, database: str) -> None:
    with dbapi.connect(server, database) as conn:
        cursor = conn.cursor()
        assert isinstance(cursor, dbapi.Cursor)
        cursor.setinputsizes(sizes=[1])
        cursor.setoutputsize(size=1, column=0)

        cursor.execute("CREATE TABLE t(a)", None)
        cursor.executemany(operation="INSERT INTO t VALUES (?)", seq_of_parameters=[(1,), (2,)])
        cursor.execute(operation="SELECT a FROM t WHERE a > ?", parameters=(1,))
        assert cursor.fetchall() == [(2,)]


def test_subclass_of_json_converts_between_values_and_text(url: str) -> None:
    class Reversed(dqlitepy.sqlalchemy.JSON):
        cache_ok = True

        def process_bind_param(self, value: Any, dialect: Any) -> Any:
            return super().process_bind_param(value, dialect)[::-1]

        def process_result_value(self, value: Any, dialect: Any) -> Any:
            return super().process_result_value(value[::-1], dialect)

    table = sa.Table("t", sa.MetaData(), sa.Column("j", Reversed))
    engine = sa.create_engine(url)
    with engine.begin() as conn:
        table.create(conn)
        conn.execute(table.insert(), {"j": {"a": 1}})
        assert conn.scalar(sa.text("SELECT j FROM t")) == '}1 :"a"{'
        assert conn.scalar(sa.select(table.c.j)) == {"a": 1}
    engine.dispose()


@pytest.mark.parametrize("options", [{}, {"none_as_null": False}])
def test_json_stores_none_as_null_and_is_otherwise_that_of_sqlite(url: str, options: Any) -> None:
    class Base(orm.DeclarativeBase):
        pass

    class Pair(Base):
        __tablename__ = "pairs"
        id = sa.Column(sa.Integer, primary_key=True)
        ours = sa.Column(dqlitepy.sqlalchemy.JSON(**options))
        plain = sa.Column(sqlite.JSON(**{"none_as_null": True, **options}))

    values = [{"a": [1, "b"]}, "5", 5, 1.5, True, None, dqlitepy.sqlalchemy.JSON.NULL]
    engine = sa.create_engine(url)
    Base.metadata.create_all(engine)
    with orm.Session(engine) as session:
        session.add_all(Pair(ours=value, plain=value) for value in values)
        session.commit()

        assert session.scalar(sa.text("SELECT count(*) FROM pairs WHERE ours IS NOT plain")) == 0
        rows = session.execute(sa.select(Pair.ours, Pair.plain)).all()
        assert [repr(row.ours) for row in rows] == [repr(row.plain) for row in rows]

        found = sa.select(Pair.ours["a"]).where(Pair.ours[("a", 1)].as_string() == "b")
        assert session.scalars(found).all() == [[1, "b"]]
        assert session.scalar(sa.select(Pair.id).where(Pair.ours == values[0])) == 1
    engine.dispose()


def test_none_in_a_new_object_takes_the_default_of_its_json_column(url: str) -> None:
    class Base(orm.DeclarativeBase):
        pass

    class Item(Base):
        __tablename__ = "items"
        id = sa.Column(sa.Integer, primary_key=True)
        tags = sa.Column(dqlitepy.sqlalchemy.JSON, default=dict)

    engine = sa.create_engine(url)
    Base.metadata.create_all(engine)
    with orm.Session(engine) as session:
        session.add_all([Item(id=1, tags=None), Item(id=2, tags=sa.null())])
        assert session.scalars(sa.select(Item.tags).order_by(Item.id)).all() == [{}, None]
    engine.dispose()
