"""Blocks that begin at their first write. It has the arguments and the table of transactions.py."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial

import pytest
from transactions import HOST, NAME, Item, add_one, ask, is_locked, main, race

# isort: split
from django.core.exceptions import ImproperlyConfigured
from django.db import IntegrityError, OperationalError, connection, connections, transaction
from django.db.models import Exists, F
from django.test.utils import CaptureQueriesContext

import dqlite
from dqlite.django.retry import run_atomic


def rival_runs(sql):
    """Commit a statement as another client."""
    with dqlite.connect(f"dqlite://{HOST}/{NAME}", busy_timeout=0) as other:
        other.execute(sql)


def with_options(**options):
    """Return a new connection to the same database."""
    other = connection.copy()
    other.settings_dict["OPTIONS"] = options
    return other


def lock_in_subquery():
    """The lock precedes the outer query."""
    locked = Item.objects.select_for_update()
    for items in Item.objects.filter(id__in=locked), Item.objects.filter(Exists(locked)):
        with transaction.atomic():
            assert str(items.query)
            assert not is_locked()
            assert items.count() == 1
            assert is_locked()


def rollback_undoes_each_first_write():
    """That includes writes through the driver's connection."""
    driver, change = connection.connection, "UPDATE shop_item SET n = 9"

    def in_block():
        with driver.transaction():
            driver.execute(change)

    for write in (
        lambda: connection.cursor().execute(f"WITH unused AS (SELECT 1) {change}"),
        lambda: connection.cursor().executemany(f"{change} + %s", [[1], [2]]),
        lambda: connection.cursor().execute("PRAGMA user_version = 9"),
        lambda: driver.run_transaction(lambda it: it.execute(change)),
        in_block,
    ):
        with transaction.atomic():
            with transaction.atomic():
                write()
            transaction.set_rollback(True)
        assert (Item.objects.get().n, ask("PRAGMA user_version")) == (0, 0)


def job_is_not_completed_inside_a_block():
    """The job would count as done before the block has committed."""
    queue = connection.connection.queue("mail")
    queue.put(1)
    job = queue.get(timeout=0)
    refusal = pytest.raises(dqlite.ProgrammingError, match="inside a transaction")
    with transaction.atomic(), refusal, job.transaction():
        pass
    job.complete()


def reported_locks():
    """Each kind of lock is reported, reads the newest row, and needs a transaction."""
    assert connection.features.has_select_for_update
    kinds = [{}, {"nowait": True}, {"skip_locked": True}, {"of": ["self"]}, {"no_key": True}]
    for before, kind in enumerate(kinds):
        with transaction.atomic(), transaction.atomic():
            assert Item.objects.get().n == before
            rival_runs("UPDATE shop_item SET n = n + 1")
            assert Item.objects.select_for_update(**kind).first().n == before + 1
            assert is_locked()

    with pytest.raises(transaction.TransactionManagementError):
        Item.objects.select_for_update().get()


def lost_race_of_an_insert():
    """As in ``get_or_create()``, the block finds the rival's row after its IntegrityError."""
    with transaction.atomic():
        assert not Item.objects.filter(id=0).exists()
        rival_runs("INSERT INTO shop_item VALUES (0, 'rival', 0)")
        with pytest.raises(IntegrityError), transaction.atomic():
            Item.objects.create(id=0)
        assert not is_locked()
        add_one(Item.objects.filter(name="rival"))
    assert Item.objects.get(id=0).n == 1


def update_or_create_locks_an_existing_row():
    """As on PostgreSQL, only a unique constraint keeps two calls from creating the same row."""
    for name, runs in ("first", 1), ("new", 2):
        results = race(partial(Item.objects.update_or_create, name=name, defaults={"n": 1}))
        assert len(results) == Item.objects.filter(name=name).count() == runs


def manual_transaction():
    """Without autocommit, a first block neither conflicts nor commits."""
    transaction.set_autocommit(False)
    for end, expected in (transaction.rollback, 10), (transaction.commit, 21):
        with transaction.atomic():
            Item.objects.get()
            rival_runs("UPDATE shop_item SET n = n + 10")
            Item.objects.update(n=F("n") + 1)
        end()
        assert Item.objects.get().n == expected

    with transaction.atomic(), connection.connection.transaction():
        Item.objects.update(n=0)
    transaction.rollback()
    assert Item.objects.get().n == 21
    transaction.set_autocommit(True)


def each_block_runs_once():
    """Threads that read and change one row have no error."""
    runs = []

    def count():
        connections["default"] = with_options(isolation_level="read committed")
        for _ in range(10):
            with transaction.atomic():
                runs.append(Item.objects.get())
                add_one(Item.objects.select_for_update())
            run_atomic(add_one, Item.objects)
        connection.close()

    with ThreadPoolExecutor() as threads:
        for done in [threads.submit(count) for _ in range(3)]:
            done.result()
    assert (len(runs), Item.objects.get().n) == (30, 60)


def second_alias_fails_at_once():
    """It can read and write again afterwards, and so can an alias of another database."""
    second = with_options(timeout=3600).cursor()
    with transaction.atomic():
        add_one(Item.objects)
        with pytest.raises(OperationalError, match="this thread holds the write lock"):
            second.execute("UPDATE shop_item SET n = n + 100")
        assert second.execute("SELECT n FROM shop_item").fetchall() == [(0,)]
        with transaction.atomic("audit"):
            connections["audit"].cursor().execute("CREATE TABLE log (x)")

    second.execute("UPDATE shop_item SET n = n + 10")
    assert Item.objects.get().n == 11


def queries_are_logged_as_on_postgresql():
    """The tests of packages count queries, including BEGIN and savepoints."""
    with CaptureQueriesContext(connection) as captured, transaction.atomic():
        with transaction.atomic():
            Item.objects.get()
        with pytest.raises(IntegrityError), transaction.atomic():
            Item.objects.create(id=Item.objects.select_for_update().get().id)
        Item.objects.update(n=1)

    assert " ".join(query["sql"].split()[0] for query in captured) == (
        "BEGIN SAVEPOINT SELECT RELEASE SAVEPOINT SELECT INSERT ROLLBACK RELEASE UPDATE COMMIT"
    )


def settings_are_checked():
    """The level has a longer wait, and excludes the other modes."""
    for given, wait in ({}, 600), ({"timeout": 3}, 3), ({"busy_timeout": 25}, 25):
        other = with_options(isolation_level="READ_COMMITTED", **given)
        with closing(other), other.cursor() as cursor:
            assert cursor.execute("PRAGMA busy_timeout").fetchone() == (wait * 1000,)
            assert other.connection.timeout > wait

    with pytest.raises(ImproperlyConfigured, match="can only be 'read committed'"):
        with_options(isolation_level="serializable").connect()
    with pytest.raises(ImproperlyConfigured, match="remove one"):
        with_options(isolation_level="read committed", transaction_mode="IMMEDIATE").connect()


if __name__ == "__main__":
    main(globals())
