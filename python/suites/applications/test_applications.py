# ruff: noqa: D103, PLC0415, PLR2004, S101 - tests, each of which imports its own library
"""Unchanged libraries on a cluster of three nodes. Each loses the leader while it works."""

from __future__ import annotations

import asyncio
import datetime as dt
import decimal
from collections.abc import Iterator

import pytest

import dqlite
from dqlite.redirect import redirect_sqlite3
from dqlite.testing import Cluster


class Place:
    """A database, and a way to replace its leader."""

    def __init__(self, cluster: Cluster, database: str) -> None:
        """Nothing is sent."""
        self._cluster = cluster
        self.url = cluster.url(database)

    def fail_over(self) -> None:
        """Kill the leader, and wait for the next one."""
        self._cluster.kill_leader()
        self.value("SELECT 1")

    def value(self, sql: str) -> object:
        """Ask the cluster itself."""
        with dqlite.connect(self.url) as connection:
            return connection.fetchval(sql)


@pytest.fixture
def place(tmp_path, monkeypatch) -> Iterator[Place]:
    monkeypatch.chdir(tmp_path)
    with Cluster(tmp_path / "nodes") as cluster:
        yield Place(cluster, "app")
    assert not [path for path in tmp_path.rglob("*.db") if "nodes" not in path.parts]


def test_peewee(place):
    import peewee
    from playhouse import db_url

    from dqlite.peewee import DqliteDatabase

    db = DqliteDatabase(place.url, pragmas={"journal_mode": "wal", "foreign_keys": 1})

    class Author(db.Model):
        name = peewee.TextField(unique=True)

    class Book(db.Model):
        author = peewee.ForeignKeyField(Author)
        price = peewee.DecimalField()
        published = peewee.DateField()

    db.create_tables([Author, Book])
    with db.atomic():
        ada = Author.create(name="Ada")
        with pytest.raises(peewee.IntegrityError), db.atomic():
            Author.create(name="Ada")
        Book.create(author=ada, price=decimal.Decimal("1.5"), published=dt.date(1843, 9, 1))
    assert db_url.connect(place.url.rpartition(",")[0].partition(",")[0] + "/app").get_tables()
    place.fail_over()
    book = Book.select().join(Author).where(Author.name.regexp("^A"), Book.published.year == 1843)
    assert book.get().price == decimal.Decimal("1.5")
    with pytest.raises(peewee.IntegrityError):
        Book.create(author=99, price=1, published=dt.date(1843, 9, 1))
    db.close()


def test_tortoise(place):
    from tortoise import Tortoise, exceptions, transactions
    from tortoise_models import Author, Book

    import dqlite.tortoise  # noqa: F401 - it registers the scheme

    async def work() -> None:
        url = f"{place.url}?install_regexp_functions=True"
        await Tortoise.init(db_url=url, modules={"models": ["tortoise_models"]})
        try:
            await Tortoise.generate_schemas()
            async with transactions.in_transaction():
                ada = await Author.create(name="Ada")
                await Book.bulk_create([Book(author=ada, price=decimal.Decimal(n)) for n in "12"])
            place.fail_over()
            assert await Book.filter(author__name__iposix_regex="^a").count() == 2
            assert await Book.filter(price=decimal.Decimal(2)).update(price=3) == 1
            with pytest.raises(exceptions.IntegrityError):
                await Book.create(author_id=99, price=1)
            assert len((await Author.get(name="Ada").prefetch_related("books")).books) == 2
        finally:
            await Tortoise.close_connections()

    asyncio.run(work())


def test_diskcache(place):
    import diskcache

    with (
        redirect_sqlite3({"cache/cache.db": place.url}),
        diskcache.Cache("cache", disk_min_file_size=1 << 30) as cache,
    ):
        cache.set("large", b"x" * 100_000, tag="blobs")
        cache["object"] = {"a": 1}
        cache.set("old", 1, expire=-1)
        assert cache.incr("count") == 1
        place.fail_over()
        assert (cache["object"], cache.get("old")) == ({"a": 1}, None)
        assert (len(cache["large"]), cache.incr("count")) == (100_000, 2)
        assert cache.evict("blobs") == 1
    assert place.value("SELECT value FROM Cache WHERE key = 'count'") == 2


def test_huey(place):
    from huey import SqliteHuey

    with redirect_sqlite3({"huey.db": place.url}):
        huey = SqliteHuey(filename="huey.db")

        @huey.task()
        def add(a: int, b: int) -> int:
            return a + b

        later, first = add(1, 2), add(3, 4, priority=1)
        place.fail_over()
        assert huey.pending_count() == place.value("SELECT count(*) FROM task") == 2
        assert [huey.execute(huey.dequeue()) for _ in range(2)] == [7, 3]
        assert (first(), later(), huey.dequeue()) == (7, 3, None)
        huey.storage.close()


def test_langgraph_store(place):
    from langgraph.store.sqlite import AsyncSqliteStore, SqliteStore

    async def read() -> object:
        async with AsyncSqliteStore.from_conn_string("store.db") as store:
            return (await store.aget(("users", "ada"), "prefs")).value

    with redirect_sqlite3({"store.db": place.url}):
        with SqliteStore.from_conn_string("store.db") as store:
            store.setup()
            store.put(("users", "ada"), "prefs", {"theme": "dark"})
            store.put(("users", "grace"), "prefs", {"theme": "light"})
            place.fail_over()
            assert store.get(("users", "grace"), "prefs").value == {"theme": "light"}
            (found,) = store.search(("users",), filter={"theme": "dark"})
            assert found.namespace == ("users", "ada")
            assert store.list_namespaces(max_depth=1) == [("users",)]
        assert asyncio.run(read()) == {"theme": "dark"}


def test_mlflow_tracking_store(place, monkeypatch):
    monkeypatch.setenv("MLFLOW_DISABLE_TELEMETRY", "true")
    from mlflow import MlflowClient

    with redirect_sqlite3({"mlflow.db": place.url}):
        client = MlflowClient("sqlite:///mlflow.db")
        experiment = client.create_experiment("trial")
        run = client.create_run(experiment).info.run_id
        client.log_param(run, "rate", "0.1")
        client.log_metric(run, "loss", 0.5, step=1)
        place.fail_over()
        client.log_metric(run, "loss", 0.25, step=2)
        (found,) = client.search_runs([experiment], "metrics.loss < 0.3 and params.rate = '0.1'")
        assert found.info.run_id == run
    assert place.value("SELECT count(*) FROM metrics") == 2
