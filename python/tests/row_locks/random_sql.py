"""A random schema with many features of SQLite, and random statements for it.

Each of the three tables has the key `k`, the values `a` and `b`, and the reference `up`. Few values
make most statements meet a row, a constraint or a trigger.
"""

from __future__ import annotations

import re

TABLES = ["one", "two", "three"]

KEYS = ["1", "2", "3", "4", "5", "6", "7", "8", "2.0", "'3'"]
TEXT_KEYS = ["'a'", "'A'", "'a '"]
VALUES = [
    *KEYS,
    *TEXT_KEYS,
    *["NULL", "NULL", "0", "-0.0", "1.5", "'1.0'", "' 7'", "''", "'ä'", "x'61'", "x''", "9e999"],
    "9007199254740993",  # no REAL holds it
]

TYPES = ["", "INTEGER", "REAL", "NUMERIC", "TEXT", "BLOB"]
STRICT_TYPES = ["ANY", "ANY", "INT", "REAL", "TEXT"]
COLLATIONS = ["", "", "COLLATE NOCASE", "COLLATE RTRIM"]
CONFLICTS = ["", "", "", "ON CONFLICT REPLACE", "ON CONFLICT IGNORE"]
ACTIONS = ["NO ACTION", "CASCADE", "CASCADE", "SET NULL", "SET DEFAULT", "RESTRICT"]
EXPRESSIONS = ["a + 1", "lower(b)", "a || b", "k * 2", "typeof(a)"]

# `OR FAIL` is missing: with row locks it undoes the whole statement.
CLAUSES = ["", "", "", "", "OR IGNORE", "OR REPLACE", "OR REPLACE"]

TRIGGER_STEPS = [
    "INSERT INTO audit (k, a) VALUES ({row}.k, {row}.a)",
    "INSERT INTO audit (k, a) SELECT count(*), max(k) FROM {other}",
    "UPDATE {table} SET b = {value} WHERE k = {row}.k",
    "UPDATE {other} SET a = {row}.a WHERE k = {key}",
    "INSERT OR IGNORE INTO {other} (k, a) VALUES ({key}, {row}.b)",
    "DELETE FROM {other} WHERE k = {key}",
    "SELECT raise(IGNORE) WHERE {row}.k = {key}",
    "SELECT raise(ABORT, 'refused') WHERE {row}.k = {key}",
]

INSERTS = [
    "INSERT {clause} INTO {table} (k, a, b, up) VALUES ({key}, {value}, {value}, {parent})",
    "INSERT {clause} INTO {table} (k, up) VALUES ({key}, {parent}), ({key}, {parent})",
    "INSERT {clause} INTO {table} (k, a) VALUES ({key}, {value})",
    "INSERT {clause} INTO {table} (a, up) VALUES ({value}, {parent})",
]
WRITES = [
    *INSERTS,
    "INSERT {clause} INTO {table} (k, a, b, up) SELECT k + 4, b, a, up FROM {other} WHERE k < 5",
    "INSERT {clause} INTO {table} DEFAULT VALUES",
    "INSERT INTO {table} (k, a) VALUES ({key}, {value}), ({key}, {value}) ON CONFLICT DO NOTHING",
    (
        "INSERT INTO {table} (k, a, up) VALUES ({key}, {value}, {parent}), ({key}, 1, {parent}) "
        "ON CONFLICT DO UPDATE SET a = excluded.a, b = a, up = excluded.up"
    ),
    "INSERT INTO everything VALUES ({key}, {value})",
    "UPDATE {clause} {table} SET a = {value} WHERE {rows}",
    "UPDATE {clause} {table} SET a = b, b = a WHERE {rows}",
    "UPDATE {clause} {table} SET a = a, up = up WHERE {rows}",
    # Once a trigger has written, further rows would get the `changes()` of the replay.
    "UPDATE {clause} {table} SET b = changes() WHERE k = 2",
    "UPDATE {clause} {table} SET up = {parent} WHERE {rows}",
    "UPDATE {clause} {table} SET k = {key} WHERE {rows}",
    "UPDATE {clause} {table} SET k = k - 1 WHERE {rows}",
    "UPDATE {clause} {table} SET (k, up) = ({key}, {parent}) WHERE {rows}",
    "DELETE FROM {table} WHERE {rows}",
    "DELETE FROM {table} WHERE {rows}",
]
ROWS = ["k = {key}", "k = {key}", "k > {key}", "k % 2", "up = {key}", "a IS NOT {value}", "true"]
SAVEPOINTS = ["SAVEPOINT {name}", "SAVEPOINT {name}", "ROLLBACK TO {name}", "RELEASE {name}"]


class RandomSql:
    def __init__(self, dice):
        self._dice = dice
        self._has_sequences = dice.random() < 0.3

    def schema(self):
        """Yield the definitions, and the first rows."""
        yield "CREATE TABLE audit (id INTEGER PRIMARY KEY, k, a)"
        for number, table in enumerate(TABLES):
            yield self._table(table, parent=self._choose(TABLES[: number + 1]))
            yield from self._indexes(table)
            for _ in range(6):
                yield self._fill(self._choose(INSERTS[:3]), table=table)

            # The older rows do not store this column.
            if self._dice.random() < 0.3:
                kind = self._choose(["REAL", "INT", "TEXT"])
                yield f"ALTER TABLE {table} ADD COLUMN late {kind} DEFAULT 4"

        for number in range(self._choose([0, 0, 1, 2, 4])):
            time = self._choose(["BEFORE", "AFTER", "AFTER"])
            event = self._choose(["INSERT", "UPDATE", "UPDATE OF a", "DELETE"])
            yield self._trigger(f"trigger{number}", f"{time} {event}", self._choose(TABLES))

        yield "CREATE VIEW everything AS SELECT k, a FROM one"
        inserts = "".join(f"INSERT INTO {it} (k, a) VALUES (new.k, new.a); " for it in TABLES[:2])
        yield f"CREATE TRIGGER spread INSTEAD OF INSERT ON everything BEGIN {inserts}END"

    def statement(self):
        """Return a statement for an open transaction."""
        if self._dice.random() < 0.15:
            return self._choose(SAVEPOINTS).format(name=self._choose("sSt"))
        returning = self._maybe(0.2, " RETURNING *")
        return self._fill(self._choose(WRITES)) + returning

    def _table(self, table, parent):
        choice = self._choose
        is_strict = self._dice.random() < 0.25
        types = STRICT_TYPES if is_strict else TYPES
        key, has_rowids = choice(
            [
                ("INTEGER PRIMARY KEY", True),
                ("INTEGER PRIMARY KEY" + " AUTOINCREMENT" * self._has_sequences, True),
                (f"{choice(types)} {choice(COLLATIONS)} PRIMARY KEY {choice(CONFLICTS)}", True),
                (f"{choice(types)} {choice(COLLATIONS)} PRIMARY KEY {choice(CONFLICTS)}", False),
                (f"{choice(types)} UNIQUE", True),
            ]
        )

        columns = [f"k {key}", f"up {choice(types)} {self._reference(table, parent)}"]
        for name in "ab":
            rules = [
                self._maybe(0.5, f"DEFAULT {choice(VALUES)}"),
                self._maybe(0.15, f"UNIQUE {choice(CONFLICTS)}"),
                self._maybe(0.1, f"NOT NULL {choice(CONFLICTS)}"),
                self._maybe(0.1, f"CHECK ({name} IS NOT 4)"),
            ]
            columns.append(" ".join([name, choice(types), choice(COLLATIONS), *rules]))
        for kind in "VIRTUAL", "STORED":
            if self._dice.random() < 0.3:
                definition = f"{'ANY' if is_strict else choice(types)} AS ({choice(EXPRESSIONS)})"
                columns.append(f"{kind}_value {definition} {kind} {self._maybe(0.2, 'UNIQUE')}")
        self._dice.shuffle(columns)

        options = ["STRICT"] * is_strict + ["WITHOUT ROWID"] * (not has_rowids)
        return f"CREATE TABLE {table} ({', '.join(columns)}) {', '.join(options)}"

    def _reference(self, table, parent):
        # With `SET NULL` on a key to its own table, SQLite lets `OR REPLACE` write an orphan.
        allowed = [it for it in ACTIONS if it != "SET NULL" or parent != table]
        choice = self._choose
        default = self._maybe(0.2, "DEFAULT 1")
        actions = self._maybe(0.6, f"ON DELETE {choice(allowed)} ON UPDATE {choice(allowed)}")
        time = self._maybe(0.4, "DEFERRABLE INITIALLY DEFERRED")
        return self._maybe(0.8, f"{default} REFERENCES {parent} (k) {actions} {time}")

    def _indexes(self, table):
        for number, terms in enumerate(["(lower(a), up)", "(up) WHERE a > 3", "(b DESC, a)"]):
            if self._dice.random() < 0.25:
                unique = self._maybe(0.6, "UNIQUE")
                yield f"CREATE {unique} INDEX {table}{number} ON {table} {terms}"

    def _trigger(self, name, event, table):
        row = "old" if "DELETE" in event else "new"
        steps = [self._choose(TRIGGER_STEPS) for _ in range(self._dice.randint(1, 2))]
        body = "".join(self._fill(step, table=table, row=row) + "; " for step in steps)
        return f"CREATE TRIGGER {name} {event} ON {table} BEGIN {body}END"

    def _choose(self, options):
        """In SQLite, even an ignored row uses up an id of AUTOINCREMENT. A replay frees that id."""
        if self._has_sequences:
            options = [it for it in options if not re.search("IGNORE|CONFLICT DO", str(it))]
        return self._dice.choice(options)

    def _maybe(self, chance, text):
        return text if self._dice.random() < chance else ""

    def _fill(self, template, **fixed):
        """Each place of a template gets its own random text."""
        choices = {
            "table": TABLES,
            "other": TABLES,
            "clause": CLAUSES,
            "key": KEYS * 2 + TEXT_KEYS,
            "parent": KEYS + ["NULL"] * 8,
            "value": VALUES,
            "rows": ROWS,
        }

        def text_of(place):
            return fixed.get(place[1]) or self._fill(self._choose(choices[place[1]]))

        return re.sub(r"{(\w+)}", text_of, template)
