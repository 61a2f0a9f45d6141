# ruff: noqa: D103, PLC0415, PLR2004, S101 - tests, each of which imports its own library
"""Unchanged libraries on a cluster of three nodes. Each loses the leader while it writes."""

from __future__ import annotations

import asyncio
import datetime as dt
import decimal
import sqlite3
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from itertools import count, takewhile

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

    def url_of(self, database: str) -> str:
        """Return the URL of another database of the cluster."""
        return self._cluster.url(database)

    def fail_over(self, write: Callable[[int], object], stored: str, rows: int = 1) -> None:
        """Kill two leaders while this thread calls `write` with rising numbers, without a pause.

        The query `stored` must then give each acknowledged number, and every number `rows` times.
        """
        acknowledged: list[int] = []
        errors: list[Exception] = []

        def wait_for_writes() -> None:
            goal, deadline = len(acknowledged) + 10, time.monotonic() + 60
            while len(acknowledged) < goal:
                assert time.monotonic() < deadline, f"no write succeeds: {errors[-1:]}"
                time.sleep(0.01)

        def kill_leaders() -> None:
            for _ in range(2):
                wait_for_writes()
                self._cluster.kill_leader()
            wait_for_writes()

        with ThreadPoolExecutor() as threads:
            killing = threads.submit(kill_leaders)
            for number in takewhile(lambda _: not killing.done(), count()):
                try:
                    write(number)
                    acknowledged.append(number)
                except Exception as error:  # noqa: BLE001 - as a program that only logs errors
                    errors.append(error)
                    time.sleep(0.01)
            killing.result()
        with dqlite.connect(self.url) as connection:
            found = Counter(int(row[0]) for row in connection.fetch(stored))
        assert set(acknowledged) <= set(found)
        assert set(found.values()) == {rows}

    def value(self, sql: str) -> object:
        """Ask the cluster itself."""
        with dqlite.connect(self.url) as connection:
            return connection.fetchval(sql)


@pytest.fixture
def place(tmp_path, monkeypatch) -> Iterator[Place]:
    monkeypatch.chdir(tmp_path)
    with Cluster(tmp_path / "nodes") as cluster:
        yield Place(cluster, "app")

    # No library has a local database. beets makes copies before it migrates.
    for path in tmp_path.rglob("*"):
        if path.is_file() and "nodes" not in path.parts and path.suffix != ".bak":
            assert not path.read_bytes().startswith(b"SQLite format 3"), path


def page(application: Callable[..., object], path: str, **environment: str) -> str:
    """Call a WSGI application in this process, and return its page."""
    from webob import Request

    response = Request.blank(path, environment).get_response(application)
    assert response.status_code == 200, response.text
    return response.text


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

    @db.atomic()
    def write(number: int) -> None:
        for _ in range(2):
            Book.create(author=ada, price=number, published=dt.date(2000, 1, 1))

    place.fail_over(write, "SELECT price FROM book WHERE published = '2000-01-01'", rows=2)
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
            loop = asyncio.get_running_loop()
            await asyncio.to_thread(
                place.fail_over,
                lambda n: asyncio.run_coroutine_threadsafe(Author.create(name=n), loop).result(),
                "SELECT name FROM author WHERE name <> 'Ada'",
            )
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
        place.fail_over(lambda n: cache.set(n, n, tag="n"), "SELECT key FROM Cache WHERE tag = 'n'")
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
        place.fail_over(lambda n: huey.put(str(n), n), "SELECT key FROM kv")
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
            place.fail_over(
                lambda n: store.put(("users", "n"), str(n), {"n": n}),
                "SELECT key FROM store WHERE prefix = 'users.n'",
            )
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
        place.fail_over(
            lambda n: client.set_tag(run, f"n{n}", n), "SELECT value FROM tags WHERE key GLOB 'n*'"
        )
        client.log_metric(run, "loss", 0.25, step=2)
        (found,) = client.search_runs([experiment], "metrics.loss < 0.3 and params.rate = '0.1'")
        assert found.info.run_id == run
    assert place.value("SELECT count(*) FROM metrics") == 2


def test_program_that_never_rolls_back(place):
    def write(number: int) -> None:
        try:
            for _ in range(3):
                connection.execute("INSERT INTO t VALUES (?)", [number])
        finally:
            connection.commit()

    with redirect_sqlite3({"app.db": place.url}), closing(sqlite3.connect("app.db")) as connection:
        connection.executescript("CREATE TABLE t (n); CREATE TEMP TABLE scratch (n)")
        place.fail_over(write, "SELECT n FROM t", rows=3)


def test_beets(place, monkeypatch, tmp_path):
    monkeypatch.setenv("BEETSDIR", str(tmp_path))
    from beets.library import Item, Library

    def write(number: int) -> None:
        nonlocal library
        # beets keeps its own lock after a failed commit, so that `Library` must be replaced.
        used, library = library or Library("library.db"), None
        used.add(Item(title="n", track=number))
        library = used

    with redirect_sqlite3({"library.db": place.url}):
        library = Library("library.db")
        library.add_album([Item(title="Blue", artist="Ada", album="First", mood="calm")])
        place.fail_over(
            write,
            "SELECT track FROM items WHERE title = 'n'",
        )
        assert [item.title for item in library.items("artist::^A mood:calm")] == ["Blue"]
        assert [album.album for album in library.albums()] == ["First"]


def test_datasette(place):
    from datasette.app import Datasette

    with redirect_sqlite3({"app.sqlite": place.url}), closing(asyncio.new_event_loop()) as loop:
        sqlite3.connect("app.sqlite").close()  # Datasette serves only files that exist
        site, run = Datasette(["app.sqlite"]), loop.run_until_complete
        write = site.get_database("app").execute_write
        run(write("CREATE TABLE t (id INTEGER PRIMARY KEY, n)"))
        place.fail_over(
            lambda n: run(write("INSERT INTO t (n) VALUES (?)", [n])), "SELECT n FROM t"
        )
        for page in ("/", "/app", "/app/t?_facet=n", "/app/t/1", "/app/t.csv"):
            assert run(site.client.get(page)).status_code == 200, page
        assert run(site.client.get("/app/t.json?n__lt=2")).json()["rows"] == [[1, 0], [2, 1]]
        endless = "WITH RECURSIVE c AS (SELECT 1 UNION ALL SELECT 1 FROM c) SELECT count(*) FROM c"
        assert "took too long" in run(site.client.get("/app", params={"sql": endless})).text


def test_openai_agents_session(place):
    from agents import SQLiteSession

    with redirect_sqlite3({"chat.db": place.url}), closing(asyncio.new_event_loop()) as loop:
        session, run = SQLiteSession("ada", "chat.db"), loop.run_until_complete
        place.fail_over(
            lambda n: run(session.add_items([{"role": "user", "content": str(n)}] * 2)),
            "SELECT message_data ->> 'content' FROM agent_messages",
            rows=2,
        )
        items = run(session.get_items())
        assert (items[0]["content"], run(session.pop_item())) == ("0", items[-1])
        session.close()


def test_trac(place, tmp_path):
    path = tmp_path / "project"
    file = path / "db" / "trac.db"

    with redirect_sqlite3({file: place.url}):
        from trac.env import Environment
        from trac.ticket.model import Ticket
        from trac.ticket.query import Query
        from trac.web.main import dispatch_request

        def write(number: int) -> None:
            ticket = Ticket(project)
            ticket.populate({"summary": str(number), "reporter": "ada", "status": "new"})
            ticket.insert()

        project = Environment(str(path), create=True)
        place.fail_over(write, "SELECT summary FROM ticket")
        project.shutdown()

    assert not file.exists()  # as on a second machine
    with redirect_sqlite3({file: place.url}):
        project = Environment(str(path))
        assert not project.needs_upgrade()
        found = Query.from_string(project, "reporter=ada").count()
        assert found == place.value("SELECT count(*) FROM ticket")
        assert "ada" in page(dispatch_request, "/ticket/1", **{"trac.env_path": str(path)})
        project.shutdown()


def test_pydal(place, monkeypatch):
    from pydal import DAL, Field
    from pydal.adapters.sqlite import SQLite

    # The line that the manual gives: pyDAL calls `sqlite3.Connection`, which a redirect refuses.
    monkeypatch.setattr(SQLite, "connector", lambda a: sqlite3.connect(a.dbpath, **a.driver_args))

    def write(number: int) -> None:
        try:
            for _ in range(2):
                db.book.insert(number=number, published=dt.date(1843, 9, 1))
            db.commit()
        except sqlite3.Error:
            db.rollback()
            raise

    with redirect_sqlite3({"storage.sqlite": place.url}):
        db = DAL("sqlite://storage.sqlite", folder=".")
        db.define_table("book", Field("number", "integer"), Field("published", "date"))
        place.fail_over(write, "SELECT number FROM book", rows=2)
        book = db(db.book.published.year() == 1843).select(orderby=db.book.id).first()
        assert (book.number, book.published) == (0, dt.date(1843, 9, 1))
        db.close()


def test_roundup(place, tmp_path):
    from roundup import instance
    from roundup.admin import AdminTool
    from roundup.cgi.wsgi_handler import RequestDispatcher

    home = tmp_path / "tracker"
    paths = {home / "db" / f"db-{name}": place.url_of(name) for name in ("otk", "session")}
    paths[home / "db" / "db"] = place.url

    def write(number: int) -> None:
        with closing(tracker.open("admin")) as db:
            db.issue.create(title=str(number))
            db.commit()

    with redirect_sqlite3(paths):
        admin = AdminTool()
        admin.force = True
        settings = "tracker_web=http://localhost/,mail_domain=localhost,mail_debug=mail.log"
        admin.do_install(str(home), ["install", "classic", "sqlite", settings])
        admin.do_initialise(str(home), ["initialise", "password"])
        tracker = instance.open(str(home))
        place.fail_over(write, "SELECT _title FROM _issue")

    assert not (home / "db" / "db").exists()  # as on a second machine
    with redirect_sqlite3(paths):
        tracker = instance.open(str(home))
        assert tracker.exists()
        with closing(tracker.open("admin")) as db:
            assert len(db.issue.list()) == place.value("SELECT count(*) FROM _issue")
        assert "issue1" in page(RequestDispatcher(str(home)), "/issue")


def test_devpi_server(place, tmp_path):
    from devpi_server.config import get_pluginmanager, parseoptions
    from devpi_server.init import init
    from devpi_server.main import xom_from_config

    file = tmp_path / "server" / ".sqlite"
    arguments = ["devpi-server", "--serverdir", str(file.parent)]

    def start():
        return xom_from_config(parseoptions(get_pluginmanager(), [*arguments, "--offline-mode"]))

    def write(number: int) -> None:
        with server.keyfs.write_transaction():
            server.model.create_user(f"n{number}", password=None)

    with redirect_sqlite3({file: place.url}):
        assert init(argv=[*arguments, "--no-root-pypi"]) == 0
        server = start()
        place.fail_over(write, "SELECT substr(key, 2) + 0 FROM kv WHERE key GLOB 'n*/.config'")

    assert not file.exists()  # as on a second machine
    with redirect_sqlite3({file: place.url}):
        assert '"n0"' in page(start().create_app(), "/n0", HTTP_ACCEPT="application/json")


def test_sqlitedict_with_autocommit(place):
    from sqlitedict import SqliteDict

    with (
        redirect_sqlite3({"dict.db": place.url}),
        SqliteDict("dict.db", autocommit=True) as stored,
    ):
        place.fail_over(lambda n: stored.update({str(n): [n]}), "SELECT key FROM unnamed")
        assert stored["0"] == [0]


def test_changed_peewee_is_named(monkeypatch):
    import peewee

    monkeypatch.delattr(peewee.SqliteDatabase, "_add_conn_hooks")
    monkeypatch.delitem(sys.modules, "dqlite.peewee", raising=False)
    with pytest.raises(ImportError, match=f"_add_conn_hooks, which peewee {peewee.__version__}"):
        import dqlite.peewee  # noqa: F401 - the import checks


def test_changed_tortoise_is_named(monkeypatch):
    from tortoise.backends.sqlite.client import SqliteClient

    from dqlite.tortoise import DqliteClient

    owner = next(base for base in SqliteClient.__mro__ if "_post_connect" in vars(base))
    monkeypatch.delattr(owner, "_post_connect")
    with pytest.raises(dqlite.NotSupportedError, match="_post_connect, which Tortoise"):
        DqliteClient("localhost/app", connection_name="default")
