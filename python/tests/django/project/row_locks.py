"""The rows that queries lock at READ COMMITTED. It has the arguments of transactions.py."""

from __future__ import annotations

import sys
import uuid

import pytest
from read_committed import with_options
from transactions import HOST, NAME, Item, main

# isort: split
from django.apps import AppConfig, apps
from django.db import OperationalError, connection, connections, models, transaction
from django.db.models import Count, Exists, F, OuterRef, Subquery, Window
from django.db.models.functions import Greatest, RowNumber

import dqlite
from dqlite.django.reads import reading
from dqlite.django.retry import run_atomic


class Base(models.Model):
    class Meta:
        abstract = True
        app_label = "shop"

    def __str__(self):
        return self.name


class Shelf(Base):
    id = models.UUIDField(primary_key=True, default=uuid.uuid4)
    name = models.TextField()


class Book(Base):
    name = models.TextField()
    shelf = models.ForeignKey(Shelf, models.CASCADE, null=True)


class Atlas(Book):
    title = models.TextField()


class Copy(Base):
    pk = models.CompositePrimaryKey("book_id", "number")
    book = models.ForeignKey(Book, models.CASCADE)
    number = models.IntegerField()
    name = models.TextField()


NAMES = {Shelf: "name", Book: "name", Atlas: "title", Copy: "name"}


def create_library():
    # Only the models of an installed app have reverse relations.
    apps.set_installed_apps([AppConfig("shop", sys.modules[__name__])])
    with connection.schema_editor() as editor:
        for model in NAMES:
            editor.create_model(model)

    top, low = (Shelf.objects.create(name=name) for name in ("top", "low"))
    first = Book.objects.create(name="b", shelf=top)
    Book.objects.create(name="a", shelf=low)
    Book.objects.create(name="d")
    Atlas.objects.create(name="c", title="maps", shelf=top)
    Copy.objects.bulk_create(Copy(book=first, number=n, name=f"copy{n}") for n in (1, 2))


def locked():
    """Return the names of the rows that another client cannot update."""
    found = set()
    with dqlite.connect(f"dqlite://{HOST}/{NAME}", busy_timeout=0) as other:
        for model, column in NAMES.items():
            table = model._meta.db_table  # noqa: SLF001
            for (name,) in other.fetch(f"SELECT {column} FROM {table}"):
                other.begin("read_committed")
                try:
                    other.execute(f"UPDATE {table} SET {column} = '' WHERE {column} = ?", name)
                except dqlite.BusyError:
                    found.add(name)
                other.rollback()
    return " ".join(sorted(found))


def queries_lock_their_rows():
    """Each query has the result that it has without a lock."""
    joined = Book.objects.select_related("shelf").order_by("name")
    numbered = Book.objects.annotate(number=Window(RowNumber(), order_by="name"))
    for query, options, expected in (
        (Book.objects.order_by("-name"), {}, "a b c d"),
        (Book.objects.order_by("name")[1:3], {}, "b c"),
        (Book.objects.order_by("name")[3:], {}, "d"),
        (Book.objects.filter(name__in=["a", "%s"]).values("id"), {}, "a"),
        (Book.objects.filter(name="b").values_list("name", "shelf__name", "name"), {}, "b top"),
        (Book.objects.annotate(id2=F("id") * -2).order_by("id2")[:1], {}, "c"),
        (Book.objects.annotate(id2=Greatest("id", 2)).order_by("-id2")[:1], {}, "c"),
        (Book.objects.filter(name="b").values(true=F("name")), {}, "b"),
        (Book.objects.order_by("-shelf__name", "id")[:1], {}, "b top"),
        (joined[:1], {}, "a low"),
        (joined[:1], {"of": ["self"]}, "a"),
        (joined[:1], {"of": ["shelf"]}, "low"),
        (joined.filter(name="d"), {}, "d"),
        (Shelf.objects.filter(book__name="a"), {}, "a low"),
        (Atlas.objects.all(), {}, "c maps"),
        (Atlas.objects.all(), {"of": ["self"]}, "maps"),
        (Atlas.objects.all(), {"of": ["book_ptr"]}, "c"),
        (Copy.objects.filter(number=2), {}, "copy2"),
        (Copy.objects.filter(number=1).values_list("pk"), {}, "copy1"),
        (numbered.order_by("number")[:2], {}, "a b"),
        (Book.objects.filter(id=1).values("name").distinct(), {}, "b"),
        (Book.objects.filter(id=1).annotate(n=Count("copy")).values("n"), {}, "b copy1 copy2"),
    ):
        locking = query.select_for_update(**options)
        with transaction.atomic():
            assert list(locking) == list(query), locking.query
            assert locked() == expected, (locked(), str(locking.query))

    books = Book.objects.select_for_update().order_by("name")
    of_shelf = books.filter(shelf=OuterRef("id"))
    for query, result, expected in (
        (Book.objects.filter(id__in=books[:2]).order_by("name"), ["a", "b"], "a b"),
        (Shelf.objects.filter(Exists(of_shelf.filter(name="c"))), ["top"], "c"),
        (Book.objects.filter(name=Subquery(books.values("name")[:1])), ["a"], "a"),
    ):
        with transaction.atomic():
            assert [row.name for row in query] == result
            assert locked() == expected, (locked(), str(query.query))

    for level in "local", "fresh", "linearizable":
        with reading(level), transaction.atomic():
            assert books.first().name == "a"
            assert locked() == "a"


def options_of_a_lock():
    """A block goes on after ``nowait``. Only a lock with the key stops a new child."""
    connections["audit"] = with_options(isolation_level="read committed", busy_timeout=0)
    ours, theirs = (Book.objects.using(alias).order_by("name") for alias in ("default", "audit"))

    with transaction.atomic(), transaction.atomic("audit"):
        assert ours.select_for_update(skip_locked=True).first().name == "a"
        with pytest.raises(OperationalError) as caught, transaction.atomic("audit"):
            theirs.select_for_update(nowait=True).first()
        assert caught.value.__cause__.sqlite_errorname == "SQLITE_LOCKED"

        assert theirs.select_for_update(skip_locked=True).first().name == "b"
        names = ours.select_for_update(skip_locked=True).values_list("name", flat=True)
        assert list(names) == list(names.distinct()) == ["a", "c", "d"]

    with transaction.atomic():
        book = ours.select_for_update(no_key=True).get(name="a")
        Copy.objects.using("audit").create(book_id=book.id, number=1, name="new")
        ours.select_for_update().get(name="a")
        with pytest.raises(OperationalError, match="is locked"):
            Copy.objects.using("audit").create(book_id=book.id, number=2, name="newer")


def second_alias_writes():
    """A block that wants the write lock fails at once, and so waits for no hour."""
    connections["audit"] = with_options(timeout=3600)
    with transaction.atomic():
        Item.objects.update(n=1)
        Item.objects.using("audit").create(name="log")

        with transaction.atomic("audit"):
            assert Item.objects.using("audit").count() == 2
        refusal = pytest.raises(OperationalError, match="this thread holds locks on rows")
        with refusal, transaction.atomic("audit"):
            Item.objects.using("audit").create(name="never")
        transaction.set_rollback(True)

    assert list(Item.objects.values_list("name", "n")) == [("first", 0), ("log", 0)]


def serializable_work_takes_the_write_lock():
    """Migrations and `run_atomic` rely on it. So does raw SQL on several tables."""

    def has_write_lock():
        return locked().startswith("a b c copy1 copy2 d low")

    assert run_atomic(has_write_lock)
    with connection.schema_editor():
        Item.objects.update(n=1)
        assert has_write_lock()

    with transaction.atomic():
        Item.objects.update(n=2)
        assert not locked()
        cursor, mark = connection.cursor(), connection.ops.for_update_sql()
        cursor.execute(f"SELECT * FROM shop_book AS b WHERE b.id = %s {mark};", [1])
        assert locked() == "b"
        cursor.execute(f"SELECT * FROM shop_book, shop_shelf {mark}")
        assert has_write_lock()


if __name__ == "__main__":
    create_library()
    main(globals())
