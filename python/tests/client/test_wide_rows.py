"""Names in rows of many columns, which are looked up in a table and not compared one by one."""

from __future__ import annotations

import pickle
from types import SimpleNamespace

import pytest

import dqlite
from dqlitedbapi.row import Row


def row_of(kind, names):
    cursor = SimpleNamespace(description=[(name,) for name in names])
    return kind(cursor, tuple(range(len(names))))


@pytest.mark.parametrize("kind", [dqlite.Record, Row])
def test_dict_of_a_row_reads_each_name_once(kind):
    # A search through the names would make 10 billion comparisons.
    names = [f"column{n}" for n in range(100_000)]
    row = row_of(kind, names)
    assert dict(row) == {name: n for n, name in enumerate(names)}
    assert [row[name.upper()] for name in names] == list(row)


@pytest.mark.parametrize("filler", [0, 100])
@pytest.mark.parametrize(("kind", "exact"), [(dqlite.Record, 1), (Row, 0)])
def test_names_mean_the_same_in_narrow_and_wide_rows(kind, exact, filler):
    made = row_of(kind, ["Id", "id", "id", "É", *(f"c{n}" for n in range(filler))])
    for row in (made, pickle.loads(pickle.dumps(made))):
        assert (row["Id"], row["id"], row["ID"], row["É"]) == (0, exact, 0, 3)
        assert row.get("é", "missing") == "missing"
