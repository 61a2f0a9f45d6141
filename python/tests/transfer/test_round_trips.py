"""What dqlite writes, it reads: exports and dumps of random schemas and values."""

from __future__ import annotations

import csv
import itertools
import math
import re
import sqlite3
import subprocess
from contextlib import closing
from pathlib import Path

import pytest
from hypothesis import HealthCheck, Phase, given, settings
from hypothesis import strategies as st

from dqlite._node.diagnostics import executable

AWKWARD = [
    *("", " ", " a ", "007", "12", "1.50", "1e5", "Inf", "NULL", "10.120.130.140", "=1+1", "'=x"),
    *('"', '"open', 'a"', "a,b", "a;b", "a|b", "a\tb", "a\nb", "a\r\nb", "\r", "\\", "\\r\r"),
    *("C:\\new", "a\0b", "£5", "\ufeff", "'; --", "\n.quit\n", "cafe"),
]
TEXTS = st.sampled_from(AWKWARD) | st.text(max_size=8)
INTEGERS = st.integers(-(2**63), 2**63 - 1)
REALS = st.floats(allow_nan=False) | st.sampled_from([0.1 + 0.2, 1.125, 1e16, math.inf])
BLOBS = st.binary(max_size=4)
VALUES = {
    "TEXT": TEXTS,
    "INTEGER": INTEGERS,
    "REAL": REALS,
    "BLOB": BLOBS,
    "BOOLEAN": st.sampled_from([0, 1]),
    "DATETIME": st.sampled_from([1_700_000_000, "2024-01-02 03:04:05"]),
    "": INTEGERS | REALS | st.sampled_from(["", "word", "a,b"]),
}
"""The values that text formats keep in a column of each type."""
NAMES = st.sampled_from(
    ["a", "order", "two words", 'q"', "x,y", "ü", "2024", "=f", "rowid", "t\tb"]
)
WORDS = st.lists(st.sampled_from(["red", "foxes", "agreed", "Über", "a-b"]), max_size=4).map(
    " ".join
)

_numbers = itertools.count()


def quoted(name):
    return '"' + name.replace('"', '""') + '"'


@st.composite
def tables(draw, values=VALUES):
    """The definitions of the columns, and rows."""
    names = draw(st.lists(NAMES, min_size=1, max_size=6, unique=True))
    types = [draw(st.sampled_from(list(values))) for _ in names]
    row = st.tuples(*(values[kind] | st.none() for kind in types))
    # Each example costs a dozen processes, so it has many values.
    count = draw(st.sampled_from([20, 10, 1, 0]))
    rows = draw(st.lists(row, min_size=count, max_size=count))
    return [f"{quoted(name)} {kind}" for name, kind in zip(names, types, strict=True)], rows


def create(file, name, columns, rows, rest=""):
    file.execute(f"CREATE TABLE {name} ({', '.join(columns)}{rest})")
    marks = ", ".join("?" * len(columns))
    file.executemany(f"INSERT INTO {name} VALUES ({marks})", rows)
    file.commit()


def typed(rows):
    return [[(type(value), value) for value in row] for row in rows]


class Place:
    """A directory and a node, in which commands must succeed."""

    def __init__(self, directory: Path, address: str) -> None:
        self.directory = directory / f"example{next(_numbers)}"
        self.directory.mkdir()
        self._address = address

    def target(self, name):
        return f"{self._address}/{self.directory.name}{name}"

    def run(self, *words, stdin=b""):
        command = [executable(), *words]
        done = subprocess.run(
            command, input=stdin, capture_output=True, cwd=self.directory, check=False
        )
        assert done.returncode == 0, (words, done.stderr)
        return done.stdout

    def open(self, name):
        return closing(sqlite3.connect(self.directory / name))

    def copy(self, name):
        """Open the pages of a database, which shows also what the protocol would cut."""
        self.run("export", self.target(name), "-o", f"{name}.db")
        return self.open(f"{name}.db")


def check(examples, test, *strategies):
    options = settings(
        max_examples=examples,
        deadline=None,
        database=None,
        phases=[Phase.generate],  # shrinking would take minutes
        derandomize=examples == EXAMPLES[0],
        suppress_health_check=list(HealthCheck),
    )
    options(given(*strategies)(test))()


EXAMPLES = [6, pytest.param(40, marks=[pytest.mark.slow, pytest.mark.timeout(900)])]


@pytest.mark.long
@pytest.mark.parametrize("examples", EXAMPLES)
def test_exports_are_imported_into_an_equal_table(server, tmp_path, examples):
    formats = ["csv", "tsv", "jsonl", "json"]

    def round_trip(table, generated):
        columns, rows = table
        place = Place(tmp_path, server.address)
        app = place.target("app")
        with place.open("old.db") as old:
            for name in ["original", *formats]:
                create(old, name, columns, rows if name == "original" else [], generated)
            expected = typed(old.execute("SELECT * FROM original"))
        place.run("import", "old.db", app)
        for name in formats:
            place.run("export", app, "--table", "original", "-o", f"{name}.{name}")
            place.run("import", f"{name}.{name}", app)
        with place.copy("app") as new:
            for name in formats:
                assert typed(new.execute(f"SELECT * FROM {name}")) == expected, name

    check(examples, round_trip, tables(), st.sampled_from(["", ", computed AS (1 + 1)"]))


PIECES = [*"'''=+-@\uff1d \t\r\n\"\\,;|.1e\0\ufeff", "C:", "n", "inf", "sep="]
ANY_TEXT = st.lists(st.sampled_from(PIECES), max_size=5).map("".join) | TEXTS


def assert_texts_return(place, names, rows):
    """Import the files of both formats and that of the shell into tables of TEXT."""
    app = place.target("app")
    with place.open("old.db") as old:
        for table in "original", "csv", "tsv", "shell":
            columns = [f"{quoted(name)} TEXT" for name in names]
            create(old, table, columns, rows if table == "original" else [])
    place.run("import", "old.db", app)

    for table, file in [("csv", "t.csv"), ("tsv", "t.tsv")]:
        place.run("export", app, "--table", "original", "-o", file)
        place.run("import", file, app, "--table", table)
    script = [".mode csv", ".headers on", ".once s.csv", "SELECT * FROM original;"]
    place.run("shell", app, stdin="\n".join([*script, ".import s.csv shell"]).encode())

    with place.copy("app") as new:
        for table in "csv", "tsv", "shell":
            assert new.execute(f"SELECT * FROM {table}").fetchall() == rows, table
    with (place.directory / "t.csv").open(newline="", encoding="utf-8") as file:
        cells = [
            cell for row in csv.reader(line.replace("\0", "0") for line in file) for cell in row
        ]
    formulas = [cell for cell in cells if cell.startswith(tuple("=+-@\t\r"))]
    assert all(re.fullmatch(r"[-+][\d.eE+-]+", cell) for cell in formulas)


def assert_new_table_is_equal(place, names, rows):
    """Import the CSV file of `assert_texts_return`."""
    place.run("import", "t.csv", place.target("new"))
    with place.copy("new") as new:
        found = new.execute("SELECT * FROM t")
        assert found.fetchall() == rows
        assert [column[0] for column in found.description] == names


@pytest.mark.long
@pytest.mark.parametrize("examples", EXAMPLES)
def test_any_texts_return_from_csv_and_tsv(server, tmp_path, examples):
    # A first row of numbers counts as no header.
    name = NAMES.filter("2024".__ne__) | st.sampled_from(["'=g", "-h", "@i"])

    @st.composite
    def texts(draw):
        names = draw(st.lists(name, min_size=1, max_size=3, unique=True))
        count = draw(st.sampled_from([60, 3, 1]))
        row = st.tuples(*(ANY_TEXT | st.none() for _ in names))
        return names, draw(st.lists(row, min_size=count, max_size=count))

    def round_trip(table):
        names, rows = table
        # A new column that has only numerals gets numbers.
        rows = [*rows, ("word",) * len(names)]
        place = Place(tmp_path, server.address)
        assert_texts_return(place, names, rows)
        assert_new_table_is_equal(place, names, rows)

    check(examples, round_trip, texts())


@pytest.mark.long
@pytest.mark.parametrize(
    ("name", "texts"),
    [
        ("=v", ["=1", "'=1", "''=1", "'\tx", "\rx", "' -1", "+49 30 1", "-5", "'-5", "-inf"]),
        ("v", ["a;b", "c;d"]),
        ("v", ["a|b", "c|d"]),
        ("v", ["Plan B:\nnone", "C:\\new", "A:\tB:\r\nC:\n", 'x\\D:\n"E:\t', "a\nb"]),
        ("v", ["", None, " "]),
    ],
)
def test_texts_that_mislead_a_guess_return(server, tmp_path, name, texts):
    place, rows = Place(tmp_path, server.address), [(text,) for text in texts]
    assert_texts_return(place, [name], rows)
    assert_new_table_is_equal(place, [name], rows)


@pytest.mark.long
@pytest.mark.parametrize("texts", [["12", "1.50"], ["1,5", "1 000"], ["1,234", "5,678"]])
def test_numerals_return_into_a_text_column(server, tmp_path, texts):
    assert_texts_return(Place(tmp_path, server.address), ["v"], [(text,) for text in texts])


@pytest.mark.parametrize(
    ("option", "text"), [("--keep-formulas", "'=1"), ("--unescape-formulas", "=1")]
)
def test_option_says_whether_an_apostrophe_stays(server, tmp_path, option, text):
    place = Place(tmp_path, server.address)
    (place.directory / "t.csv").write_text("v\n'=1\n")
    place.run("import", "t.csv", place.target("app"), option)
    with place.copy("app") as new:
        assert new.execute("SELECT v FROM t").fetchall() == [(text,)]


def test_tsv_keeps_a_number_with_three_decimals_among_texts(server, tmp_path):
    place = Place(tmp_path, server.address)
    app = place.target("app")
    script = "CREATE TABLE a (v); CREATE TABLE b (v); INSERT INTO a VALUES (1.125), ('word')"
    place.run("shell", app, "-e", script)
    place.run("export", app, "--table", "a", "-o", "b.tsv")
    place.run("import", "b.tsv", app)
    with place.copy("app") as new:
        assert new.execute("SELECT * FROM b").fetchall() == [(1.125,), ("word",)]


INDEXES = [
    "fts5(body)",
    "fts4(body)",
    "fts5(body, content='')",
    "fts5(body, content='', tokenize=porter)",
    "fts5(body, content='', tokenize=trigram)",
    "fts5(body, content=documents)",
    "fts4(body, content=documents)",
]
REST = """
    CREATE VIRTUAL TABLE plain USING fts5(body);
    CREATE VIRTUAL TABLE terms USING fts5vocab(plain, row);
    INSERT INTO plain (plain, rank) VALUES ('rank', 'bm25(2.0)');
    INSERT INTO plain SELECT * FROM documents;
    CREATE TABLE counted (id INTEGER PRIMARY KEY AUTOINCREMENT, later REFERENCES keyed);
    CREATE TABLE keyed (k PRIMARY KEY) WITHOUT ROWID;
    INSERT INTO counted VALUES (5, 'orphan'), (9, NULL);
    DELETE FROM counted WHERE id = 9;
    CREATE TRIGGER never AFTER INSERT ON documents BEGIN DELETE FROM t; END;
    PRAGMA user_version = 7;
    CREATE VIEW bodies AS SELECT * FROM documents -- a comment
"""
QUERIES = [
    *(f"SELECT _rowid_, * FROM {name}" for name in ["t", "documents", "counted"]),
    *(f"SELECT * FROM {name}" for name in ["terms", "bodies", "sqlite_sequence", "plain_config"]),
    *(
        f"SELECT rowid FROM found WHERE found MATCH '{search}'"
        for search in ["red", "agreed", "über", "fox*", '"red foxes"']
    ),
    "SELECT type, name FROM sqlite_master ORDER BY name",
    "PRAGMA user_version",
]


@pytest.mark.long
@pytest.mark.parametrize("examples", EXAMPLES)
def test_dumps_load_into_sqlite_and_dqlite(server, tmp_path, examples):
    def content(file):
        return [typed(file.execute(sql)) for sql in QUERIES]

    def round_trip(table, index, documents):
        place = Place(tmp_path, server.address)
        with place.open("old.db") as old:
            create(old, "t", *table)
            create(old, "documents", ["body"], [(body,) for body in documents])
            old.executescript(f"""
                DELETE FROM t WHERE _rowid_ = 2;
                DELETE FROM documents WHERE rowid = 2;
                CREATE VIRTUAL TABLE found USING {index};
                INSERT INTO found (rowid, body) SELECT rowid, body FROM documents WHERE rowid <> 3;
                {REST}""")
            expected = content(old)
        place.run("import", "old.db", place.target("app"))
        # Beside another table, rows are copied instead of pages.
        place.run("shell", place.target("rows"), "-e", "CREATE TABLE other (v)")
        place.run("import", "old.db", place.target("rows"))
        place.run("shell", place.target("rows"), "-e", "DROP TABLE other")
        dump = place.run("shell", place.target("app"), "--read-only", "-e", ".dump")
        place.run("shell", place.target("shell"), stdin=dump)
        place.run("import", "-", place.target("imported"), stdin=dump)
        for name in "app", "rows", "shell", "imported":
            with place.copy(name) as new:
                assert content(new) == expected, name
        with place.open("loaded.db") as loaded:
            loaded.executescript(dump.decode())
            assert content(loaded) == expected

    # Older versions of SQLite round some literals with very small exponents wrongly.
    reals = REALS.filter(lambda number: not 0 < abs(number) < 1e-290)
    anything = dict.fromkeys(VALUES, TEXTS | INTEGERS | reals | BLOBS)
    documents = st.lists(WORDS, min_size=1, max_size=5)
    check(examples, round_trip, tables(anything), st.sampled_from(INDEXES), documents)
