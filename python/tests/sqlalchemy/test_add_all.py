"""New objects share their INSERT, and each gets the id of its own row."""

import pytest
import sqlalchemy as sa
from sqlalchemy import orm
from sqlalchemy.dialects.sqlite import insert as upsert

import dqlite
from dqlite.sqlalchemy import _inserts

MODES = [
    "session_mode=auto",
    "session_mode=immediate",
    "session_mode=concurrent",
    "isolation_level=read_committed",
]
TABLE = "CREATE TABLE item (id INTEGER PRIMARY KEY, name TEXT);"
NAMES = [f"name {it * 7 % 30}" for it in range(30)]

SCHEMAS = {
    "largest rowid": f"{TABLE} INSERT INTO item VALUES ({2**63 - 1}, 'last')",
    "ids that run out": f"{TABLE} INSERT INTO item VALUES ({2**63 - 10}, 'last')",
    "trigger that inserts": f"""{TABLE}
        CREATE TRIGGER copy AFTER INSERT ON item BEGIN INSERT INTO item (name) VALUES ('copy'); END
    """,
    "trigger that deletes the last row": f"""{TABLE}
        INSERT INTO item VALUES (1000, 'last');
        CREATE TRIGGER prune AFTER INSERT ON item WHEN new.id = 1001 BEGIN
            INSERT INTO moved VALUES (new.id, new.name); DELETE FROM item;
        END
    """,
    "replaced rows": """
        CREATE TABLE item (id INTEGER PRIMARY KEY, name TEXT UNIQUE ON CONFLICT REPLACE);
        INSERT INTO item (name) VALUES ('name 7'), ('name 0')
    """,
    "key that is no rowid": """
        CREATE TABLE item (id BIGINT PRIMARY KEY DEFAULT (random()), name TEXT)
    """,
    "no rowid": """
        CREATE TABLE item (id INTEGER PRIMARY KEY DEFAULT (random()), name TEXT) WITHOUT ROWID
    """,
}


class Base(orm.DeclarativeBase):
    pass


class Item(Base):
    __tablename__ = "item"
    id = sa.Column(sa.Integer, primary_key=True)
    name = sa.Column(sa.Text)


ITEMS = Item.__table__


def inserts_of(engine):
    """Return a list that gets each INSERT of the engine."""
    sent = []

    @sa.event.listens_for(engine, "before_cursor_execute")
    def note(_connection, _cursor, sql, *_):
        if sql.startswith("INSERT"):
            sent.append(sql)

    return sent


def add_all(session, names):
    """Flush new objects, and return their names by their ids."""
    session.add_all(items := [Item(name=name) for name in names])
    session.flush()
    return {it.id: it.name for it in items}


def stored(conn, table="item"):
    return dict(map(tuple, conn.fetch(f"SELECT id, name FROM {table}")))


def test_many_objects_take_few_statements(engines, conn):
    conn.execute(TABLE)
    sent = inserts_of(engine := engines())
    with orm.Session(engine) as session, session.begin():
        added = add_all(session, [f"name {it * 7919 % 3000}" for it in range(3000)])

    assert (len(sent), len(added)) == (3, 3000)
    assert added == stored(conn)


@pytest.mark.parametrize("engines", ["sqlite"], indirect=True)
@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize("schema", SCHEMAS)
def test_objects_get_their_own_ids_also_if_those_do_not_ascend(engines, conn, mode, schema):
    conn.executescript(f"CREATE TABLE moved (id, name); {SCHEMAS[schema]}")
    sent = inserts_of(engine := engines(mode))
    with orm.Session(engine) as session, session.begin():
        added = add_all(session, NAMES)

    assert (len(sent), len(added)) == (1, len(NAMES))
    assert added.items() <= (stored(conn) | stored(conn, "moved")).items()


@pytest.mark.parametrize("engines", ["sqlite", "dqlite-aio"], indirect=True)
@pytest.mark.parametrize(
    "modes",
    [*((mode, "concurrent") for mode in MODES), (MODES[-1], "read_committed")],
)
@pytest.mark.parametrize("key", ["PRIMARY KEY", "PRIMARY KEY AUTOINCREMENT"])
def test_objects_get_their_own_ids_beside_reserved_ones(engines, conn, url, modes, key):
    mode, rival_mode = modes
    conn.execute(TABLE.replace("PRIMARY KEY", key))
    sql = "INSERT INTO item (name) VALUES ('rival') RETURNING id"
    with dqlite.connect(url) as rival, orm.Session(engines(mode)) as session:
        # The ids 1 to 5 are free again, and the rival keeps 6.
        conn.begin(rival_mode)
        for _ in range(5):
            conn.fetch(sql)
        rival.begin(rival_mode)
        ((reserved,),) = rival.fetch(sql)
        conn.rollback()

        added = add_all(session, NAMES[:3]) | add_all(session, NAMES[3:])
        session.commit()
        rival.commit()

    assert len(added) == len(NAMES)
    assert stored(conn) == added | {reserved: "rival"}


@pytest.mark.parametrize("engines", ["sqlite"], indirect=True)
@pytest.mark.parametrize(
    "schema",
    [
        f"""{TABLE} CREATE TRIGGER skip BEFORE INSERT ON item WHEN new.name = 'name 7'
            BEGIN SELECT RAISE(IGNORE); END""",
        """CREATE TABLE item (id INTEGER PRIMARY KEY, name TEXT UNIQUE ON CONFLICT IGNORE);
            INSERT INTO item (name) VALUES ('name 7')""",
    ],
    ids=["trigger", "conflict"],
)
def test_skipped_row_fails_the_flush(engines, conn, schema):
    conn.executescript(schema)
    before = stored(conn)
    with orm.Session(engines()) as session, pytest.raises(orm.exc.FlushError, match="number of"):
        add_all(session, NAMES)
    assert stored(conn) == before


def test_given_and_missing_ids_keep_their_order(engines, conn):
    conn.execute(TABLE)
    sent = inserts_of(engine := engines())
    insert = sa.insert(ITEMS).returning(ITEMS.c.id, sort_by_parameter_order=True)
    with engine.begin() as connection:
        ids = connection.scalars(insert, [{"id": it} for it in (9, None, "3", None, 5)]).all()
    assert (ids, len(sent)) == ([9, 10, 3, 11, 5], 1)


def test_rows_that_need_their_own_statement_get_it(engines, conn):
    conn.execute(TABLE)
    insert, in_order = sa.insert(ITEMS), {"sort_by_parameter_order": True}
    count = sa.select(sa.func.count()).select_from(ITEMS).scalar_subquery()
    rename = upsert(ITEMS).on_conflict_do_update(["id"], set_={"name": sa.bindparam("new")})

    with engines().begin() as connection:

        def returned(statement, column, rows):
            return connection.scalars(statement.returning(column, **in_order), rows).all()

        assert returned(insert.values(name=count), Item.name, [{"id": 1}, {"id": 2}]) == ["0", "1"]

        rows = [{"id": 1, "new": "a"}, {"id": 2, "new": "b"}]
        assert returned(rename, Item.name, rows) == ["a", "b"]

        rows = [{"name": "c", "tail": "1"}, {"name": "d", "tail": "2"}]
        assert returned(insert, Item.name + sa.bindparam("tail"), rows) == ["c1", "d2"]

        keyless = sa.Table("item", sa.MetaData(), sa.Column("id", sa.Integer))
        assert returned(sa.insert(keyless), keyless.c.id, [{}, {}]) == [5, 6]


def test_large_objects_are_split_by_their_size(engines, conn, monkeypatch):
    monkeypatch.setattr(_inserts, "_MAX_STATEMENT_LENGTH", 100)
    conn.execute(TABLE)
    sent = inserts_of(engine := engines())
    with orm.Session(engine) as session, session.begin():
        added = add_all(session, ["a" * 200, "b" * 50, "c" * 50, "d", "e", "f", "g" * 99])

    assert [sql.count("?") for sql in sent] == [1, 2, 3, 1]
    assert added == stored(conn)


@pytest.mark.parametrize("engines", ["sqlite"], indirect=True)
def test_upstream_with_an_unknown_sqlite_gets_one_row_at_a_time(engines, conn, monkeypatch):
    monkeypatch.setattr("dqlite.sqlalchemy.base.HAS_BUILT_IN_FUNCTIONS", "SELECT 0")
    monkeypatch.setattr(_inserts, "_LAST_CHECKED_SQLITE", (3, 35))
    conn.execute(TABLE)
    sent = inserts_of(engine := engines())
    with orm.Session(engine) as session, session.begin():
        added = add_all(session, NAMES)

    assert len(sent) == len(NAMES)
    assert added == stored(conn)
