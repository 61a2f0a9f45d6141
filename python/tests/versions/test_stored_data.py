"""Data that a released commit stored opens whole.

Each archive in `stored_data` has the name of the commit that wrote it. `closed` is one node with
compressed snapshots. `killed` is three nodes that were killed at once while four clients were
writing; `facts.json` has the number of acknowledged writes of each client. Since 8937a087, the
database `work` has jobs, leases and a change feed, and `facts.json` has a cursor of that feed.
`format2` is the cluster of 8937a087, killed after its data had moved to the page file. `paged` had
the page file from its start. `format3` is the cluster `a7e9b047-killed`, continued by ef7e726e and
killed again: after its snapshots are entries with differences, in all encodings. The logs of
ae8cb237 have differences too. Those of 6e1904e4 and 550d17ce also have receipts; these clusters
have no database `work`. The jobs are dated years back, so that they are due on any clock.
"""

import hashlib
import json
import math
import pickle
import struct
import subprocess
import sys
from collections import Counter
from itertools import product
from pathlib import Path

import pytest

pytestmark = pytest.mark.long

HERE = Path(__file__).parents[1] / "stored_data"
# The directories belong to their addresses, whose ports may be taken outside of such a network.
LOOPBACK_ONLY = Path(__file__).parents[3] / "tools/loopback-only"
FORMAT_1 = [
    "2f010bc-closed",
    "2f010bc-killed",
    "c9ceebe-killed",
    "8937a087-killed",
    "a7e9b047-killed",
]
FORMAT_2 = ["format2-killed", "a7e9b047-paged-killed"]
FORMAT_3 = ["format3-killed", "ae8cb237-killed", "6e1904e4-killed", "550d17ce-killed"]
PAGED = [*FORMAT_2, "ae8cb237-paged-killed", "6e1904e4-paged-killed", "550d17ce-paged-killed"]

PEOPLE = [
    (1, "Ada", -(2**63), 5e-324, b""),
    (2, "", 2**63 - 1, -sys.float_info.max, b"\0"),
    (3, "𝔘𝔫𝔦𝔠𝔬𝔡𝔢 \n\t'quoted' \"twice\"", 0, 0.1, bytes(range(256))),  # noqa: RUF001
    (4, None, None, None, None),
    (5, "x" * 20_000, -1, math.inf, struct.pack("<q", -2) * 3000),
]


def blob(number):
    return hashlib.sha256(str(number).encode()).digest()[:6] + bytes(number % 97)


def order(number):
    customer, is_paid = number * 1_000_003 % 9973, number % 2 == 0
    note = f"Bestellung Nr. {number} für Zoë ☃" if number % 7 else None
    return number, customer, number / 8, note, blob(number), is_paid, "2026-12-18 15:00:00"


def stored_rows():
    """Return the rows of all tables and views, by database."""
    orders = [order(number) for number in range(5000)]
    events = [(n, f"event {n % 10}", blob(1_000_000 + n)) for n in range(1500) if n % 10 != 3]
    return {
        "app": {
            "people": PEOPLE,
            "orders": orders,
            "paid_orders": [(row[0], row[2]) for row in orders if row[5]],
            "totals": [(-1, 1), *Counter(row[1] for row in orders).items()],
        },
        "archive": {"events": events},
        "empty": {},
        "names with spaces.db": {"t": [("there",)]},
    }


def check_writes(rows, acknowledged):
    counts = Counter(writer for writer, _, _ in rows)
    for writer, least in enumerate(acknowledged):
        # The last write may have been stored before its client got the answer.
        assert counts[writer] in {least, least + 1}
    assert sorted(rows) == [
        (writer, number, blob(writer * 1_000_000 + number))
        for writer in range(len(acknowledged))
        for number in range(counts[writer])
    ]


def check_work(work):
    assert [(job.state, job.payload, job.result, job.error) for job in work["jobs"]] == [
        ("done", {"to": "Zoë"}, [1, None], None),
        ("dead", b"\0\xff", None, "useless"),
        ("running", "claimed", None, None),
        ("waiting", "due", None, None),
        ("waiting", "delayed", None, None),
    ]
    assert work["ran"] == {"claimed": 2, "due": 1}
    assert (work["duplicate"], work["has_schedule"]) == (None, True)
    assert work["tokens"] == {"released": 3, "held": 2}
    inserted, updated = {"id": 1, "v": b"\0"}, {"id": 1, "v": 0.1}
    assert [(one.altered, [(it.old, it.new) for it in one.changes]) for one in work["feed"]] == [
        ([], [(None, inserted), (inserted, updated)]),
        (["items"], []),
        ([], [({**updated, "w": None}, None)]),
    ]


@pytest.mark.cluster
@pytest.mark.namespaces
@pytest.mark.needs("ip", "xz")
@pytest.mark.parametrize(
    ("name", "threshold_bytes"),
    [*product(FORMAT_1 + FORMAT_3, [0, 128 << 20]), *product(PAGED, [128 << 20])],
)
def test_stored_directory_opens_whole(name, threshold_bytes, tmp_path):
    # The Python of `make test-musl` has no lzma.
    unpack = ["tar", "--no-same-owner", "-xf", HERE / f"{name}.tar.xz"]
    subprocess.run(unpack, cwd=tmp_path, check=True)
    facts, expected = json.loads((tmp_path / "facts.json").read_text()), stored_rows()
    reader = [LOOPBACK_ONLY, sys.executable, HERE / "read_cluster.py", tmp_path]
    printed = subprocess.check_output([*reader, str(threshold_bytes), *expected, "writes"])
    copies, knows_token, work = pickle.loads(printed)

    assert knows_token
    assert (tmp_path / "n1/pages").exists() == (threshold_bytes == 0 or name in PAGED)
    if "cursor" in facts:
        check_work(work)
    assert len(copies) == len(facts["addresses"])
    for copy in copies:
        assert {database["integrity"] for database in copy.values()} == {"ok"}
        assert {"count_orders", "orders_by_customer", "orders_paid"} <= set(copy["app"]["schema"])
        for database, tables in expected.items():
            assert copy[database]["rows"].keys() == tables.keys()
            for table, rows in tables.items():
                assert sorted(copy[database]["rows"][table]) == sorted(rows), table
        check_writes(copy["writes"]["rows"].get("writes", []), facts.get("acknowledged", []))
