"""The rows that ``with_for_update()`` locks at READ COMMITTED."""

import pytest
import sqlalchemy as sa
from sqlalchemy import exc
from sqlalchemy.orm import DeclarativeBase, Session, aliased, joinedload, relationship

import dqlite
from dqlite.sqlalchemy import register_node, run_transaction

LEVEL = "isolation_level=read_committed"
SCHEMA = """
    CREATE TABLE shelf (hall TEXT, place INTEGER, name TEXT, PRIMARY KEY (hall, place));
    CREATE TABLE book (id INTEGER PRIMARY KEY, name TEXT, place INTEGER, is_new BOOLEAN);
    CREATE TABLE note (id INTEGER PRIMARY KEY, name TEXT, book_id REFERENCES book);
    INSERT INTO shelf VALUES ('x', 1, 'top'), ('x', 2, 'low');
    INSERT INTO book VALUES (1, 'b', 1, 1), (2, 'a', 2, 0), (3, 'c', NULL, 0);
    INSERT INTO note VALUES (1, 'note', 2);
"""
ALL = "a b c low note top"


class Base(DeclarativeBase):
    pass


class Shelf(Base):
    __tablename__ = "shelf"
    hall = sa.Column(sa.Text, primary_key=True)
    place = sa.Column(sa.Integer, primary_key=True)
    name = sa.Column(sa.Text)


class Book(Base):
    __tablename__ = "book"
    id = sa.Column(sa.Integer, primary_key=True)
    name = sa.Column(sa.Text)
    place = sa.Column(sa.Integer)
    notes = relationship("Note")


class Note(Base):
    __tablename__ = "note"
    id = sa.Column(sa.Integer, primary_key=True)
    name = sa.Column(sa.Text)
    book_id = sa.Column(sa.ForeignKey("book.id"))


BOOKS = sa.select(Book).order_by(Book.name)
NAMES = sa.select(Book.name).order_by(Book.name)


@pytest.fixture(autouse=True)
def rival(url):
    with dqlite.connect(url, busy_timeout=0) as connection:
        connection.executescript(SCHEMA)
        yield connection


def locked(rival):
    """Return the names of the rows that another client cannot update."""
    found = set()
    for table in "shelf", "book", "note":
        for (name,) in rival.fetch(f"SELECT name FROM {table}"):
            rival.begin("read_committed")
            try:
                rival.execute(f"UPDATE {table} SET name = '' WHERE name = ?", name)
            except dqlite.BusyError:
                found.add(name)
            rival.rollback()
    return " ".join(sorted(found))


def cases():
    """Return queries, the options of their locks, and the rows that they lock."""
    other = aliased(Book)
    joined = sa.select(Book.name, Shelf.name).outerjoin(Shelf, Shelf.place == Book.place)
    joined = joined.order_by(Book.name)
    twice = sa.select((Book.id * -1).label("x"), Book.name.label("x"))
    count = sa.select(sa.func.count()).select_from(Note).scalar_subquery()
    return [
        (sa.select(Book).order_by(Book.name.desc()), {}, "a b c"),
        (BOOKS.limit(1).offset(1), {}, "b"),
        (BOOKS.where(Book.name.in_(["a", "c"]) | Book.place.is_distinct_from(Book.id)), {}, "a c"),
        (twice.order_by(sa.text("x")).limit(1), {}, "c"),
        (NAMES.add_columns(count).limit(1), {}, "a"),
        (joined.limit(1), {}, "a low"),
        (joined.limit(1), {"of": Shelf}, "low"),
        (joined.limit(1), {"of": [Book.id]}, "a"),
        (joined.where(Book.name == "c"), {}, "c"),
        (sa.select(Book, other).join(other, other.id == Book.id + 2), {"of": other}, "c"),
        (BOOKS.options(joinedload(Book.notes)).limit(1), {}, "a note"),
        (BOOKS.options(joinedload(Book.notes)).limit(1), {"of": Book}, "a"),
        (sa.select(sa.text("*")).select_from(Book).where(Book.id == 2), {}, "a"),
        (sa.select(sa.func.sum(Book.id)).where(Book.id < 3), {}, "a b"),
        (sa.select(NAMES.subquery()), {}, ALL),
        (sa.select(sa.table("book", sa.column("name"))), {}, ALL),
    ]


def test_query_locks_exactly_its_rows(engines, rival):
    with Session(engines(LEVEL)) as session:
        for query, options, expected in cases():
            plain = session.execute(query)
            keys, rows = list(plain.keys()), plain.unique().all()

            result = session.execute(query.with_for_update(**options))
            assert (list(result.keys()), result.unique().all()) == (keys, rows)
            assert locked(rival) == expected, str(query)
            session.rollback()


def test_workers_claim_different_rows(engines, rival):
    engine = engines(f"{LEVEL}&consistency=fresh")
    free = sa.select(Book.id).order_by(Book.name).limit(1).with_for_update(skip_locked=True)
    next_one = free.cte()
    with engine.begin() as first, engine.begin() as second, engine.begin() as third:
        assert first.scalar(free) == 2

        claim = sa.update(Book).values(place=9).returning(Book.name)
        assert second.scalar(claim.where(Book.id.in_(free))) == "b"
        assert third.scalar(claim.where(Book.id == next_one.c.id)) == "c"


def test_strengths_conflict_as_on_postgresql(engines):
    strengths = [
        {"read": read, "key_share": key} for read in (True, False) for key in (True, False)
    ]
    engine, conflicts = engines(LEVEL), ""
    with engine.connect() as first, engine.connect() as second:
        for held in strengths:
            first.execute(NAMES.with_for_update(**held))
            for wanted in strengths:
                try:
                    second.execute(NAMES.with_for_update(nowait=True, **wanted))
                    conflicts += "."
                except exc.OperationalError:
                    conflicts += "X"
                second.rollback()
            first.rollback()
    assert conflicts == "...X" + "..XX" + ".XXX" + "XXXX"


def test_columns_keep_their_declared_types(engines):
    query = sa.select(sa.literal_column("is_new")).select_from(Book).order_by(Book.id)
    with engines(LEVEL).connect() as connection:
        plain = connection.execute(query)
        description, rows = plain.cursor.description, plain.all()

        result = connection.execute(query.with_for_update())
        assert result.cursor.description == description
        assert repr(result.all()) == repr(rows)


def test_other_modes_keep_their_text_and_take_the_write_lock(engines, rival):
    engine, sent = engines(LEVEL), []
    sa.event.listen(engine, "before_cursor_execute", lambda *it: sent.append(it[2]))
    query = NAMES.limit(1).with_for_update()

    def read(session):
        session.execute(query)
        return locked(rival)

    assert run_transaction(Session(engine), read) == ALL
    assert sent[-1] == str(query.compile(engine)) == str(NAMES.limit(1).compile(engine))
    assert run_transaction(Session(engine), read, mode="read_committed") == "a"


def test_lock_has_no_round_trip_of_its_own(relay, database):
    register_node(relay, "relay")
    engine = sa.create_engine(f"dqlite:///{database}?node=relay&{LEVEL}")
    with engine.connect() as connection:
        connection.execute(NAMES)
        relay.flights.clear()
        connection.execute(NAMES.with_for_update())
        assert len(relay.flights) == 1
    engine.dispose()
