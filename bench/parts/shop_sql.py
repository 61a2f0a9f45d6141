"""The tables, the rows and the work of the shop, for SQLite and for PostgreSQL."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

CUSTOMERS = 50_000
PRODUCTS = 5_000
LINES_PER_ORDER = 2
BATCH_ROWS = 100_000
UPDATE, ORDER = "update", "order"

SCHEMA = [
    "CREATE TABLE customers (id INTEGER PRIMARY KEY, name TEXT, seen bigint, spent bigint)",
    "CREATE TABLE products (id INTEGER PRIMARY KEY, name TEXT, stock bigint)",
    (
        "CREATE TABLE orders "
        "(id INTEGER PRIMARY KEY, uuid TEXT UNIQUE, customer bigint, created bigint, address TEXT)"
    ),
    "CREATE TABLE lines (id INTEGER PRIMARY KEY, order_id bigint, product bigint, amount bigint)",
    "CREATE INDEX orders_customer ON orders (customer)",
    "CREATE INDEX orders_created ON orders (created)",
    "CREATE INDEX lines_order_id ON lines (order_id)",
    "CREATE INDEX lines_product ON lines (product)",
]


@dataclass(frozen=True)
class Dialect:
    """The expressions that differ between the systems."""

    uuid: str
    now: str
    keep_id: str
    """What the first statement needs at its end, so that the later ones have its id as `:id`."""

    @property
    def address(self) -> str:
        return f"{self.uuid} || ' Long Street, ' || {self.uuid} || ' Some Town'"

    def load(self, orders: int) -> Iterator[str]:
        """The statements that create and fill a shop. A prime scatters customers and products."""
        yield from SCHEMA

        customer = f"{self.uuid} || {self.uuid}, {self.now}, 100000"
        yield from inserts("customers (name, seen, spent)", customer, CUSTOMERS)
        yield from inserts("products (name, stock)", f"{self.uuid}, 1000000", PRODUCTS)

        order = f"{self.uuid}, i * 7919 % {CUSTOMERS} + 1, {self.now}, {self.address}"
        yield from inserts("orders (uuid, customer, created, address)", order, orders)

        line = f"(i - 1) / {LINES_PER_ORDER} + 1, i * 7919 % {PRODUCTS} + 1, 1"
        yield from inserts("lines (order_id, product, amount)", line, LINES_PER_ORDER * orders)

    def statements(self, work: str) -> list[str]:
        """The statements of one commit. `:key` is a random customer."""
        if work == UPDATE:
            return ["UPDATE customers SET seen = seen + 1 WHERE id = :key"]

        product = f":key % {PRODUCTS} + 1"
        order = f"({self.uuid}, :key, {self.now}, {self.address})"
        lines = f"(:id, {product}, 1), (:id, {PRODUCTS}, 2)"
        return [
            f"INSERT INTO orders (uuid, customer, created, address) VALUES {order}{self.keep_id}",
            f"INSERT INTO lines (order_id, product, amount) VALUES {lines}",
            f"UPDATE products SET stock = stock - 1 WHERE id = {product}",
            "UPDATE customers SET spent = spent + 100 WHERE id = :key",
        ]


SQLITE_DIALECT = Dialect(
    uuid="lower(hex(randomblob(16)))",
    now="unixepoch()",
    keep_id="",
)
POSTGRES_DIALECT = Dialect(
    uuid="md5(random()::text)",
    now="extract(epoch FROM now())::bigint",
    keep_id=r" RETURNING id \gset",
)


def inserts(table: str, row: str, count: int) -> Iterator[str]:
    """Statements that insert a row for each `i` from 1 to `count`."""
    for first in range(1, count + 1, BATCH_ROWS):
        last = min(first + BATCH_ROWS - 1, count)
        numbers = f"SELECT CAST({first} AS bigint) UNION ALL SELECT i + 1 FROM n WHERE i < {last}"
        yield f"WITH RECURSIVE n (i) AS ({numbers}) INSERT INTO {table} SELECT {row} FROM n"
