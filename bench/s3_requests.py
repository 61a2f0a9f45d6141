"""The requests that continuous backup sends to S3 in a day, extrapolated from a run against a mock.

cargo build --locked --release -p dqlite-cli
tools/loopback-only python bench/s3_requests.py [--idle-seconds 3600] [--busy-seconds 600]
"""

from __future__ import annotations

import argparse
import os
import sys
import tempfile
import threading
import time
from collections import Counter
from pathlib import Path

from archive import ROOT, archiver

import dqlite
from dqlite.testing import Cluster

sys.path.append(str(ROOT / "tests/s3"))
from mock_bucket import Mock

DAY_S = 24 * 3600
WRITE_INTERVAL_S = 0.1
KINDS = ("PUT", "LIST", "GET", "DELETE")


def count(mock: Mock, seconds: float, conn: dqlite.Connection | None) -> Counter[str]:
    """Count the requests by kind, while `conn`, if there is one, writes."""
    requests: Counter[str] = Counter()
    mock.rule = lambda it: requests.update(["LIST" if "list-type" in it.query else it.command])
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        if conn:
            conn.execute("INSERT INTO t (v) VALUES (randomblob(100))")
        time.sleep(WRITE_INTERVAL_S)
    return requests.copy()


def main() -> None:
    """Print a row for an idle cluster, and one for constant writes."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--executable", type=Path, default=ROOT / "target/release/dqlite")
    parser.add_argument("--idle-seconds", type=float, default=3600)
    parser.add_argument("--busy-seconds", type=float, default=600)
    arguments = parser.parse_args()
    with (
        tempfile.TemporaryDirectory() as directory,
        Mock("bucket") as mock,
        Cluster(directory, executable=arguments.executable) as cluster,
        dqlite.connect(cluster.url("app")) as conn,
    ):
        threading.Thread(target=mock.serve_forever, daemon=True).start()
        os.environ.update(AWS_ACCESS_KEY_ID=mock.key, AWS_SECRET_ACCESS_KEY=mock.key)
        conn.execute("CREATE TABLE t (v)")
        place = f"s3://bucket/app?endpoint={mock.url}"
        phases = [("idle", arguments.idle_seconds, None), ("writes", arguments.busy_seconds, conn)]
        with archiver(arguments.executable, cluster.url("app"), place):
            for name, seconds, writer in phases:
                requests = count(mock, seconds, writer)
                cells = (f"{requests[kind] * DAY_S / seconds:,.0f} {kind}" for kind in KINDS)
                print(f"{name}: {', '.join(cells)}", flush=True)
        mock.shutdown()


if __name__ == "__main__":
    main()
