"""Works of Django's ORM, on a library of authors and books."""

from __future__ import annotations

from datetime import UTC, datetime
from functools import partial
from itertools import count, repeat

from django.db import connection, transaction
from django.db.models import IntegerField, Sum
from django.db.models.functions import TruncMonth

from everyday.catalog import Turns, work
from everyday.models import Author, Book
from everyday.system import TEXT, System

NOW = datetime(2026, 5, 1, 12, tzinfo=UTC)


@work("Django: `bulk_create` of 10,000", has_transactions=True)
def bulk_create(system: System) -> Turns:
    while True:
        library(system, books=0)
        yield partial(Book.objects.bulk_create, new_books(10_000))


@work("Django: `bulk_update` of 1,000", has_transactions=True)
def bulk_update(system: System) -> Turns:
    library(system, books=1000)
    books = list(Book.objects.all())
    while True:
        for book in books:
            book.price += 1
            book.title += "!"
        yield partial(Book.objects.bulk_update, books, ["price", "title"])


@work("Django: 300 saves")
def save_each(system: System) -> Turns:
    library(system, books=0)
    while True:
        yield partial(save, new_books(300))


@work("Django: 500 saves in a block", has_transactions=True)
def save_in_block(system: System) -> Turns:
    library(system, books=0)
    while True:
        yield partial(transaction.atomic(save), new_books(500))


@work("Django: 100 tests that roll back", has_transactions=True)
def rolled_back_tests(system: System) -> Turns:
    """A `TestCase` has a transaction, and each of its tests has a savepoint."""

    @transaction.atomic
    def run() -> None:
        for _ in range(100):
            with transaction.atomic():
                save(new_books(3))
                assert Book.objects.count() == 103
                assert Book.objects.first()
                transaction.set_rollback(True)

    library(system, books=100)
    yield from repeat(run)


@work("Django: a delete that cascades to 20,000", has_transactions=True)
def delete_cascade(system: System) -> Turns:
    while True:
        library(system, books=20_000, authors=10_000)
        yield Author.objects.all().delete


@work("Django: `iterator` over 30,000")
def iterator(system: System) -> Turns:
    library(system, books=30_000)
    yield from repeat(lambda: sum(book.price for book in Book.objects.iterator()))


@work("Django: `iterator` with 1,000 queries")
def iterator_with_queries(system: System) -> Turns:
    library(system, books=1000)
    yield from repeat(lambda: [book.author.name for book in Book.objects.iterator()])


@work("Django: `values_list` of 100,000")
def values_list(system: System) -> Turns:
    library(system, books=50_000)
    rows = Book.objects.values_list("id", "title", "price")
    yield from repeat(lambda: [list(rows.all()) for _ in range(2)])


@work("Django: `prefetch_related` of 3,000")
def prefetch(system: System) -> Turns:
    library(system, books=3000, authors=3000)
    yield from repeat(lambda: list(Author.objects.prefetch_related("book_set")))


@work("Django: `in_bulk` of 15,000")
def in_bulk(system: System) -> Turns:
    library(system, books=15_000)
    yield from repeat(lambda: Book.objects.in_bulk(range(1, 15_001)))


@work("Django: 10 reports by month")
def report_by_month(system: System) -> Turns:
    library(system, books=50_000)
    months = Book.objects.values(month=TruncMonth("created")).annotate(Sum("price"))
    yield from repeat(lambda: [list(months.all()) for _ in range(10)])


@work("Django: 20 searches with `icontains`")
def search(system: System) -> Turns:
    library(system, books=50_000)
    books = Book.objects
    yield from repeat(lambda: [books.filter(title__icontains=f"{n}7").count() for n in range(20)])


@work("Django: 50 migrations beside 100,000 rows", limit=None)
def add_columns(system: System) -> Turns:
    """Each adds a column to the authors. The books do not change."""
    numbers = count()

    def run() -> None:
        for _ in range(50):
            field = IntegerField(null=True)
            field.set_attributes_from_name(f"added_{next(numbers)}")
            with connection.schema_editor() as editor:
                editor.add_field(Author, field)

    library(system, books=100_000)
    yield from repeat(run)


def library(system: System, books: int, authors: int = 100) -> None:
    """Replaces both tables. The books are ten minutes apart."""
    for table in ("everyday_book", "everyday_author"):
        system.driver.rows(f"DROP TABLE IF EXISTS {table}")
    with connection.schema_editor() as editor:
        editor.create_model(Author)
        editor.create_model(Book)

    created = "datetime('2025-01-01', (10 * i) || ' minutes')"
    if system.is_postgres:
        created = "timestamptz '2025-01-01 00:00Z' + i * interval '10 minutes'"
    book = f"{TEXT}, i % 500, i % 2 = 0, {created}, i % {authors} + 1"
    system.fill("everyday_author", authors, TEXT)
    system.fill("everyday_book", books, book)


def new_books(number: int) -> list[Book]:
    return [
        Book(author_id=1, title=f"title {i * 7919 % number}", price=i, is_sold=False, created=NOW)
        for i in range(number)
    ]


def save(books: list[Book]) -> None:
    for book in books:
        book.save()
