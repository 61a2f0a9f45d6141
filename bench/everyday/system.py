"""The system on which a work runs, and how a work makes its tables there."""

from __future__ import annotations

from dataclasses import dataclass
from functools import cached_property
from pathlib import Path

from drivers import Driver, is_file, is_postgres
from parts.shop_sql import inserts

TEXT = "'name ' || (i * 7919 % 200003) || ' of some length'"
"""A text for the number `i`. The order of the texts is not that of the numbers."""


@dataclass
class System:
    target: str
    read_committed: bool
    folder: Path
    """For the files of a work."""
    executable: Path
    postgres: Path
    """The directory of PostgreSQL's programs."""

    @property
    def is_postgres(self) -> bool:
        return is_postgres(self.target)

    @property
    def is_file(self) -> bool:
        return is_file(self.target)

    @property
    def is_ours(self) -> bool:
        return not self.is_postgres and not self.is_file

    @cached_property
    def driver(self) -> Driver:
        """The connection that all works share."""
        return self.connect()

    def connect(self) -> Driver:
        return Driver(self.target, read_committed=self.read_committed)

    def create(self, table: str, columns: str) -> None:
        """Replaces a table. It has an `id` before these columns."""
        key = "bigserial" if self.is_postgres else "INTEGER"
        self.driver.rows(f"DROP TABLE IF EXISTS {table}")
        self.driver.rows(f"CREATE TABLE {table} (id {key} PRIMARY KEY, {columns})")

    def fill(self, table: str, count: int, row: str) -> None:
        """Inserts the ids from 1 to `count`. `row` gives the other columns from the id `i`."""
        for sql in inserts(table, f"i, {row}", count):
            self.driver.rows(sql)

        # In a database that has run for a while, autovacuum would have seen the table.
        if self.is_postgres and count:
            self.driver.rows(f"SELECT setval(pg_get_serial_sequence('{table}', 'id'), {count})")
            self.driver.rows(f"VACUUM ANALYZE {table}")

    def items(self, count: int) -> None:
        """Replaces the table `items`."""
        self.create("items", "name TEXT, price bigint")
        self.fill("items", count, f"{TEXT}, i * 7919 % 100003")
