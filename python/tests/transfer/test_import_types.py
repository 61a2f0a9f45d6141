"""An import never stores a value that the type of its column would misread."""

from __future__ import annotations

import csv
import datetime as dt
import io
import json
import math
import subprocess
import tarfile
import uuid

import pytest
import sqlalchemy as sa

import dqlite
from dqlite import transfer
from dqlite._node.diagnostics import executable

TOKEN = "6f1c2a9e-0b7d-4c55-9a31-2d8e4f6a7b10"
DIGITS = TOKEN.replace("-", "")
PLAIN = "CREATE TABLE {} (id INTEGER PRIMARY KEY, v {})"
DJANGO = f"CREATE TABLE IF NOT EXISTS django_migrations (name); {PLAIN}"
# peewee lays its statements out as Django does.
PEEWEE = 'CREATE TABLE "{}" ("id" INTEGER NOT NULL PRIMARY KEY, "v" {})'


@pytest.fixture
def sql(url):
    """Runs statements, and returns the rows of the last as they are stored."""
    with dqlite.connect(url, types="raw") as conn:

        def run(text, *values):
            *earlier, last = text.split("; ")
            for statement in earlier:
                conn.execute(statement)
            return [tuple(row) for row in conn.fetch(last, values)]

        yield run


@pytest.fixture
def load(url, tmp_path):
    """Imports a file into the table of its name."""

    def load(name, content, *options):
        if content is not None:
            (tmp_path / name).write_bytes(content.encode() if isinstance(content, str) else content)
        command = [executable(), "import", name, url, *options]
        return subprocess.run(command, capture_output=True, text=True, cwd=tmp_path, check=False)

    return load


def numbered(values):
    """A CSV file as Excel writes it. Its line ends and its header are those of an export."""
    text = io.StringIO()
    csv.writer(text).writerows([("id", "v"), *enumerate(values, 2)])
    return text.getvalue()


# For each column: what becomes of the texts that fit, and the texts that do not.
COLUMNS = {
    "boolean": (
        PLAIN,
        "BOOLEAN",
        {"t": 1, "f": 0, "TRUE": 1, "False": 0, "yes": 1, "0": 0, "1.0": 1, " ": None},
        ["2", "-1", "maybe", r"\N"],
    ),
    "integer": (
        PLAIN,
        "bigint unsigned",
        {"7": 7, "007": 7, "+5": 5, "3.0": 3, "1 000": 1000},
        ["1.5", "n/a", "t", "9223372036854775808", "Infinity", "1 day"],
    ),
    "real": (
        PLAIN,
        "real",
        {"1e+100": 1e100, "-Infinity": -math.inf, "1,234.5": 1234.5},
        ["NaN", "$5", "5%"],
    ),
    "decimal comma": (PLAIN, "DECIMAL(9, 2)", {"12,5": 12.5, "1.234,00": 1234}, ["n/a"]),
    "decimal of Django": (
        DJANGO,
        "decimal",
        {"1.250": 1.25, "1234567890123.45": 1234567890123.45, str(10**18): 10**18},
        ["NaN", "Infinity", "1234567890123.4375", "0.12345678901234567891", "1234567890123456"],
    ),
    "blob": (PLAIN, "BLOB", {r"\x00ff": b"\0\xff", r"\x": b"", "0a": b"\n"}, ["word", TOKEN]),
    "bytea": (PLAIN, "BYTEA", {r"\x00ff": b"\0\xff"}, ["word"]),
    "date": (
        PLAIN,
        "DATE",
        dict.fromkeys(
            [
                *("2024-02-13", "2024/2/13", "13/02/2024", "2/13/2024", "13.02.2024", "20240213"),
                *("13-Feb-2024", "February 13, 2024", "2024-02-13 00:00:00", "2/13/2024 0:00"),
            ],
            "2024-02-13",
        )
        | {"01.02.2024": "2024-02-01", "02/02/2024": "2024-02-02"},
        [
            *("01/02/2024", "01-02-2024", "13/02/24", "2023-02-29", "45335", "0000-00-00"),
            *("infinity", "0044-03-15 BC", "12024-02-13", "2024-02-13 09:30:00"),
        ],
    ),
    "datetime": (
        PLAIN,
        "TIMESTAMP",
        {
            "2026-03-01T09:30:00.5Z": "2026-03-01T09:30:00.5Z",
            "2026-03-01 09:30:00+05:30": "2026-03-01 09:30:00+05:30",
            "2026-03-01 09:30:00.120 +00:00": "2026-03-01 09:30:00.120 +00:00",
            "2026-03-01 09:30:00.12-03": "2026-03-01 09:30:00.120000-03:00",
            "1890-01-01 05:21:10+05:21:10": "1890-01-01 00:00:00+00:00",
            "3/13/2026 1:05 PM": "2026-03-13 13:05:00",
            "3/13/2026 12:05:01 AM": "2026-03-13 00:05:01",
            "1700000000": 1_700_000_000,
        },
        ["45335.5", "-infinity", "2026-03-01 09:30:00 CST", "3/13/2026 13:05 AM"],
    ),
    "datetime of Django": (
        DJANGO,
        "DATETIME_CHAR",
        dict.fromkeys(["2026-03-01T09:30:00.000000", "01.03.2026 09:30"], "2026-03-01 09:30:00"),
        ["1700000000", "2026-03-01 09:30:00.1234567", "2026-03-01 09:30:00+00"],
    ),
    "datetime of Django without migrations": (
        PLAIN,
        "datetime_char",
        {"2026-03-01 09:30:00.000000": "2026-03-01 09:30:00"},
        ["2026-03-01 09:30:00+00"],
    ),
    "datetime of peewee": (
        PEEWEE,
        "DATETIME",
        {"2026-03-01 09:30:00+05:30": "2026-03-01 09:30:00+05:30"},
        [],
    ),
    "time": (PLAIN, "TIME", {"09:30:00+02:00": "09:30:00+02:00"}, ["09:30:00+99:00", "9:30 CET"]),
    "time of Django": (
        DJANGO,
        "time",
        {"9:30": "09:30:00", "09:30:00.5": "09:30:00.500000", "9:30 pm": "21:30:00"},
        ["24:00:00", "09:30:00+02", "0.5", "23:59:60"],
    ),
    "UUID of Django": (DJANGO, "char(32)", {TOKEN: DIGITS, TOKEN.upper(): DIGITS}, ["word"]),
    "char(32) of UUIDs": (PLAIN, "CHAR(32)", {TOKEN: DIGITS, DIGITS.upper(): DIGITS.upper()}, []),
    "char(32) of text": (PLAIN, "CHAR(32)", {TOKEN: TOKEN, "word": "word"}, []),
    "char(32) of peewee": (PEEWEE, "CHAR(32)", {"word": "word"}, []),
    "varchar": (DJANGO, "varchar(32)", {TOKEN: TOKEN, "t": "t", r"\N": r"\N"}, []),
    "uuid": (PLAIN, "UUID", {TOKEN: TOKEN}, ["word", "1" * 32]),
}


@pytest.mark.parametrize(("create", "declared", "fitting", "bad"), COLUMNS.values(), ids=COLUMNS)
def test_converts_or_skips(sql, load, tmp_path, create, declared, fitting, bad):  # noqa: PLR0917
    sql(create.format("t", declared))
    done = load("t.csv", numbered([*fitting, *bad]), "--on-bad-row=skip", "--rejects=bad.csv")
    assert done.returncode == 0, done.stderr
    assert repr([v for (v,) in sql("SELECT v FROM t")]) == repr(list(fitting.values()))

    if bad:
        rejects = list(csv.DictReader((tmp_path / "bad.csv").read_text().splitlines()))
        assert [row["v"].removeprefix("'") for row in rejects] == bad
        assert all(row["line"] == row["id"] and "column v" in row["reason"] for row in rejects)


def test_refusal_names_line_and_column_and_imports_nothing(sql, load, url, tmp_path):
    sql(PLAIN.format("t", "DATE"))
    done = load("t.csv", numbered(["13/02/2024", "01/02/2024"]))
    assert done.returncode == 2
    assert 'line 3, column v (DATE): "01/02/2024" may begin with the day' in done.stderr

    with pytest.raises(dqlite.DataError, match="line 3, column v"):
        transfer.import_file(tmp_path / "t.csv", url)
    command = [executable(), "shell", url, "-e", ".import t.csv t"]
    shell = subprocess.run(command, capture_output=True, text=True, cwd=tmp_path, check=False)
    assert "line 3, column v" in shell.stderr
    assert sql("SELECT * FROM t") == []


@pytest.mark.parametrize(
    ("name", "content"),
    [
        ("t.csv", '"id","v","n"\r\n"1","f",""\r\n'),
        ("t.csv", 'id,v,n\r\n"1","f",""\r\n'),
        ("t.csv", 'id,v,n\n1,"f",\n'),
        ("t.json", '[\n\t{\n\t\t"id":\t1,\n\t\t"v":\t"f",\n\t\t"n":\t""\n\t}\n]'),
    ],
)
def test_quotes_of_other_programs_keep_no_text(sql, load, name, content):
    sql("CREATE TABLE t (id INTEGER, v BOOL, n INTEGER)")
    assert load(name, content).returncode == 0
    assert sql("SELECT * FROM t") == [(1, 0, None)]


def test_char_32_keeps_hyphens_if_its_rows_have_them(sql, load):
    sql(PLAIN.format("t", "char(32)"))
    sql("INSERT INTO t VALUES (1, ?)", TOKEN)
    assert load("t.csv", numbered([TOKEN])).returncode == 0
    assert sql("SELECT v FROM t") == [(TOKEN,), (TOKEN,)]


@pytest.mark.parametrize(("zone", "hour"), [("UTC", "09"), ("Europe/Berlin", "11")])
def test_offsets_need_the_zone_of_djangos_times(sql, load, zone, hour):
    sql(DJANGO.format("t", "DATETIME_CHAR"))
    times = ["09:30:00+00", "15:00:00+05:30", "09:30:00Z", "09:30:00 UTC", "10:30:00 +0100"]
    done = load("t.csv", numbered([f"2026-07-01 {time}" for time in times]))
    assert done.returncode == 2
    assert "line 2, column v" in done.stderr
    assert "--time-zone" in done.stderr

    assert load("t.csv", None, "--time-zone", zone).returncode == 0
    assert sql("SELECT v FROM t") == [(f"2026-07-01 {hour}:30:00",)] * len(times)


def test_time_zone_reaches_the_ends_of_the_calendar(sql, load):
    sql(DJANGO.format("t", "datetime"))
    times = ["9999-12-31 23:59:59+00", "0001-01-01 00:00:00+01"]
    load("t.csv", numbered(times), "--time-zone=UTC", "--on-bad-row=skip")
    assert sql("SELECT v FROM t") == [("9999-12-31 23:59:59",)]


@pytest.mark.parametrize(
    ("stored", "written", "expected"),
    [
        ("2020-01-01 00:00:00.000000", "2026-03-01 09:30:00", ["2026-03-01 09:30:00.000000"]),
        ("2020-01-01 00:00:00.123456", "2026-03-01 09:30:00", ["2026-03-01 09:30:00"]),
        ("2020-01-01 00:00:00", "2026-03-01 09:30:00+01", []),
        ("2020-01-01 00:00:00+00:00", "2026-03-01 09:30:00+01", ["2026-03-01 09:30:00+01:00"]),
    ],
)
def test_rows_show_how_a_column_spells_times(sql, load, stored, written, expected):
    sql(PLAIN.format("t", "DATETIME"))
    sql("INSERT INTO t VALUES (1, ?)", stored)
    done = load("t.csv", numbered([written]))
    assert ("--time-zone" in done.stderr) == (not expected)
    assert [v for (v,) in sql("SELECT v FROM t WHERE id > 1")] == expected


@pytest.mark.parametrize(
    ("dialect", "options"), [("sqlite+dqlite", ["--time-zone=UTC"]), ("dqlite", [])]
)
def test_sqlalchemy_finds_the_rows_of_postgresql(sql, load, url, dialect, options):
    sql("CREATE TABLE alembic_version (version_num)")
    values = {
        "paid": (sa.Boolean, "f", False),
        "day": (sa.Date, "2026-03-01", dt.date(2026, 3, 1)),
        "clock": (sa.Time, "09:30:00", dt.time(9, 30)),
        "local": (sa.DateTime, "2026-03-01 09:30:00", dt.datetime(2026, 3, 1, 9, 30)),
        "at": (
            sa.DateTime(timezone=True),
            "2026-03-01 09:30:00+00",
            dt.datetime(2026, 3, 1, 9, 30, tzinfo=dt.UTC),
        ),
        "token": (sa.Uuid, TOKEN, uuid.UUID(TOKEN)),
        "data": (sa.LargeBinary, r"\x00ff", b"\0\xff"),
    }
    table = sa.Table("t", sa.MetaData(), *(sa.Column(name, it[0]) for name, it in values.items()))
    engine = sa.create_engine(f"{dialect}://{url.rpartition('://')[2]}", poolclass=sa.NullPool)
    table.create(engine)

    content = f"{','.join(values)}\n{','.join(it[1] for it in values.values())}\n"
    done = load("t.csv", content, *options)
    assert done.returncode == 0, done.stderr
    with engine.connect() as db:
        for name, (_, _, value) in values.items():
            assert db.execute(table.select().where(table.c[name] == value)).all(), name


def test_text_format_of_postgresql_keeps_its_values(sql, load):
    sql("CREATE TABLE t (paid BOOL, data BLOB, note TEXT, blank TEXT NOT NULL)")
    rows = [["t", r"\\x00ff", r'"a\tb\\N\b\f\v', ""], [r"\N", r"\N", r"\\N", ""]]
    rows += [["f", r"\\x", "'=1", ""], ["f", r"\N", '"quoted"', ""], ["", "", "", ""]]
    done = load("t.tsv", "".join("\t".join(row) + "\n" for row in rows), "--no-header")
    assert done.returncode == 0, done.stderr
    assert sql("SELECT * FROM t") == [
        (1, b"\0\xff", '"a\tb\\N\b\f\v', ""),
        (None, None, r"\N", ""),
        (0, b"", "'=1", ""),
        (0, None, '"quoted"', ""),
    ]


@pytest.mark.parametrize(
    ("content", "options", "of_postgresql", "of_tsv"),
    [
        ("1\t\t0\n", ["--no-header"], "", None),
        ("id\tv\tpaid\n1\t\tf\n", [], "", None),
        ('1\t"a"\tf\n', ["--no-header"], '"a"', "a"),
    ],
)
def test_text_format_without_a_null_must_be_named(  # noqa: PLR0917
    sql, load, content, options, of_postgresql, of_tsv
):
    sql("CREATE TABLE t (id INTEGER, v TEXT, paid BOOL)")
    done = load("t.tsv", content, *options)
    assert f"line {content.count(chr(10))}, column v" in done.stderr

    for way_out in "--format postgresql", "--quotes on":
        assert way_out in done.stderr
        assert load("t.tsv", None, *options, *way_out.split()).returncode == 0
    assert sql("SELECT v FROM t") == [(of_postgresql,), (of_tsv,)]


def test_empty_number_excludes_the_text_format(sql, load):
    sql("CREATE TABLE t (id INTEGER, v TEXT, paid BOOL)")
    assert load("t.tsv", "\t\tf\n", "--no-header").returncode == 0
    assert sql("SELECT * FROM t") == [(None, None, 0)]


ODD = [
    *("t", "maybe", "", " ", r"\N", "01/02/2024", "2024-01-02T03:04:05+02:00", "2024-01-02 03:04"),
    *(TOKEN, "a,b", 'a"', "a\tb\nc", "=1", "'=1", "Inf", "-inf", "NaN", "1,5", "9:30", None),
    *(0, 1, 2, -1, 1.125, 0.1 + 0.2, 1e20, math.inf, -math.inf, 20240102, 1_700_000_000),
    *(2**62, "12", "007", "1 000", "May 1, 2024"),
]
TYPES = [
    *("BOOL", "BOOLEAN", "integer", "real", "decimal", "BLOB", "DATE", "DATE_CHAR", "time"),
    *("datetime", "DATETIME_CHAR", "char(32)", "UUID", "TEXT", "", "JSON", "BYTEA", "LONGBLOB"),
]


@pytest.mark.parametrize("beside", ["django_migrations", "alembic_version", "other"])
@pytest.mark.parametrize("format", ["csv", "tsv", "jsonl"])
def test_export_returns_values_that_do_not_fit(sql, url, tmp_path, beside, format):
    sql(f"CREATE TABLE {beside} (name)")
    columns = ", ".join(f'"c{at}" {declared}' for at, declared in enumerate(TYPES))
    for table in "old", "new":
        sql(f'CREATE TABLE "{table}" ("id" integer, {columns})')
    for number, value in enumerate(ODD):
        sql(f"INSERT INTO old VALUES (?{', ?' * len(TYPES)})", number, *[value] * len(TYPES))
    # Only JSON tells these texts from an empty blob and a number.
    sql("UPDATE old SET c5 = x'00ff', c16 = x'12', c17 = x'' WHERE c5 IN ('', '12')")

    file = tmp_path / f"new.{format}"
    transfer.export(url, file, table="old")
    transfer.import_file(file, url)
    for old, new in zip(sql("SELECT * FROM old"), sql("SELECT * FROM new"), strict=True):
        assert repr(new) == repr(old)


@pytest.mark.parametrize(
    ("declared", "value"),
    [
        *(("REAL", "1,5"), ("DATE", "May 1, 2024"), ("", "1,5"), ("BLOB", ""), ("BLOB", "12")),
        *(("REAL", b"\x12"), ("TEXT", b"\xff"), ("UUID", uuid.UUID(TOKEN).bytes), ("", b"")),
    ],
)
def test_export_refuses_what_only_json_returns(sql, url, tmp_path, declared, value):
    sql(PLAIN.format("t", declared))
    sql("INSERT INTO t VALUES (1, NULL), (2, ?)", value)
    with pytest.raises(dqlite.Error, match=r"row 2, column v .* --format jsonl"):
        transfer.export(url, tmp_path / "t.csv", table="t")
    assert not (tmp_path / "t.csv").exists()

    transfer.export(url, tmp_path / "t.jsonl", table="t")
    sql("DELETE FROM t")
    transfer.import_file(tmp_path / "t.jsonl", url)
    assert sql("SELECT v FROM t") == [(None,), (value,)]


def test_export_keeps_the_only_copy_of_deleted_rows(sql, url, tmp_path):
    sql(PLAIN.format("t", "TEXT"))
    sql("INSERT INTO t VALUES (1, x'ff')")
    transfer.export(url, tmp_path / "t.csv", query="DELETE FROM t RETURNING *")
    assert (tmp_path / "t.csv").read_text() == "id,v\n1,ff\n"


@pytest.mark.parametrize(
    ("create", "declared", "value"),
    [(DJANGO, "datetime", "2026-03-01T09:30:00"), (PLAIN, "CHAR(32)", TOKEN)],
)
def test_export_of_a_query_keeps_spellings(  # noqa: PLR0917
    sql, url, tmp_path, create, declared, value
):
    sql(create.format("t", declared))
    sql("INSERT INTO t VALUES (1, ?)", value)
    transfer.export(url, tmp_path / "t.csv", query="SELECT * FROM t")
    sql("DELETE FROM t")
    transfer.import_file(tmp_path / "t.csv", url)
    assert sql("SELECT v FROM t") == [(value,)]


def test_export_of_a_query_returns_values_that_do_not_fit(sql, url, tmp_path):
    sql(PLAIN.format("t", "INTEGER"))
    sql("INSERT INTO t VALUES (1, 'n/a'), (2, ''), (3, 1.5)")
    transfer.export(url, tmp_path / "t.jsonl", query="-- lost\nSELECT id + 3 AS id, v FROM t")
    transfer.import_file(tmp_path / "t.jsonl", url)
    assert sql("SELECT v FROM t WHERE id > 3") == [("n/a",), ("",), (1.5,)]


@pytest.mark.parametrize("format", ["csv", "tsv"])
def test_export_returns_json_text_of_a_blob_column(sql, url, tmp_path, format):
    sql(PLAIN.format("t", "BLOB"))
    rows = [(1, '{"a": 1}'), (2, b"\0\xff")]
    sql("INSERT INTO t VALUES (?, ?), (?, ?)", *rows[0], *rows[1])
    transfer.export(url, tmp_path / f"t.{format}", table="t")
    sql("DELETE FROM t")
    transfer.import_file(tmp_path / f"t.{format}", url)
    assert sql("SELECT * FROM t") == rows


@pytest.mark.parametrize("create", [DJANGO, PLAIN], ids=["Django", "other"])
@pytest.mark.parametrize("format", ["csv", "jsonl"])
def test_export_of_a_query_returns_a_sum_of_decimals(sql, url, tmp_path, create, format):
    sql(create.format("t", "decimal"))
    sql("INSERT INTO t VALUES (1, 0.1 + 0.2), (2, 'n/a')")
    transfer.export(url, tmp_path / f"t.{format}", query="SELECT * FROM t")
    sql("DELETE FROM t")
    transfer.import_file(tmp_path / f"t.{format}", url)
    assert sql("SELECT v FROM t") == [(0.1 + 0.2,), ("n/a",)]


def test_export_of_another_table_is_converted(sql, url, tmp_path):
    sql(PLAIN.format("old", "DATETIME"))
    sql(DJANGO.format("new", "DATETIME_CHAR"))
    sql("INSERT INTO old VALUES (1, '2026-03-01 10:30:00+01:00')")
    transfer.export(url, tmp_path / "new.csv", table="old")
    transfer.import_file(tmp_path / "new.csv", url, time_zone="UTC")
    assert sql("SELECT v FROM new") == [("2026-03-01 09:30:00",)]


def test_marks_are_invisible_to_other_programs(sql, url, tmp_path):
    sql(PLAIN.format("t", "BOOL"))
    sql("INSERT INTO t VALUES (1, 't'), (2, 1)")
    for name in "t.csv", "t.json":
        transfer.export(url, tmp_path / name, table="t")
    assert (tmp_path / "t.csv").read_text() == 'id,v\n1,"t"\n2,1\n'
    assert json.loads((tmp_path / "t.json").read_text()) == [{"id": 1, "v": "t"}, {"id": 2, "v": 1}]


def test_dumps_of_postgresql_are_refused_with_advice(load, tmp_path):
    archive = b"PGDMP\x01\x0e\x00\x04\x08\x01"
    (tmp_path / "folder").mkdir()
    (tmp_path / "folder/toc.dat").write_bytes(archive)
    with tarfile.open(tmp_path / "a.tar", "w", format=tarfile.USTAR_FORMAT) as tar:
        tar.add(tmp_path / "folder/toc.dat", "toc.dat")
    plain = "--\n-- PostgreSQL database dump\n--\n\nSET lock_timeout = 0;\n"

    for name, content in [("a.sql", plain), ("a.dump", archive), ("a.tar", None), ("folder", None)]:
        done = load(name, content)
        assert done.returncode == 2, name
        assert "dump of PostgreSQL" in done.stderr
        assert "manage.py dqlite_copy" in done.stderr
