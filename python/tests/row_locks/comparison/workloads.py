"""Reads `workloads.toml`: the schemas and the statements, in the dialects of both databases."""

from __future__ import annotations

import re
from pathlib import Path
from typing import NamedTuple

import tomllib


class Sql(NamedTuple):
    sqlite: str
    postgresql: str

    @classmethod
    def parse(cls, text):
        parts = text.split(" || ")
        return cls(parts[0], parts[-1])

    @property
    def counts_rows(self):
        return self.sqlite.startswith(("INSERT", "UPDATE", "DELETE"))

    @property
    def ends_transaction(self):
        return self.sqlite in {"COMMIT", "ROLLBACK"}


class Workload:
    def __init__(self, name, document):
        self.name = name
        self.takes_whole_lock = document[name].get("takes_whole_lock", False)

        lines = lines_of(document, name, "schema")
        self.schema = [with_keys(Sql.parse(line)) for line in lines]
        self.inserts = [sql for sql in self.schema if sql.counts_rows]

        text = "\n".join(sql.sqlite for sql in map(Sql.parse, lines))
        self.tables = re.findall(r"CREATE (?:VIRTUAL )?TABLE (\w+)", text)
        self.virtual_tables = re.findall(r"CREATE VIRTUAL TABLE (\w+)", text)
        self._tables_with_generated_ids = re.findall(r"(\w+)\(id AUTO", text)

        statements = [line.split(" ", 1) for line in lines_of(document, name, "statements")]
        self.weights = [int(weight) for weight, _ in statements]
        self.templates = [template for _, template in statements]

    def comparable(self, table, rows):
        """Return the rows of a table in a fixed order, and without generated ids."""
        start = 1 if table in self._tables_with_generated_ids else 0
        return sorted((row[start:] for row in rows), key=repr)


def lines_of(document, name, part):
    workload = document[name]
    base = workload.get(f"{part}_of")
    inherited = lines_of(document, base, part) if base else []
    return inherited + workload.get(part, "").replace("\n  || ", " || ").splitlines()


def with_keys(sql):
    sqlite = re.sub("id (KEY|AUTO)", "id integer PRIMARY KEY AUTOINCREMENT", sql.sqlite)
    postgresql = sql.postgresql.replace("id KEY", "id integer PRIMARY KEY")
    return Sql(sqlite, postgresql.replace("id AUTO", "id serial PRIMARY KEY"))


_DOCUMENT = tomllib.loads(Path(__file__).with_name("workloads.toml").read_text())
WORKLOADS = {name: Workload(name, _DOCUMENT) for name in _DOCUMENT}
