"""The life of a Django site that follows docs/production.md. `make soak-production` runs this.

    released commit | upgrade | restarts | crashes | overload | quiet | verdict

Customers order throughout. The exit status is 1 if a row or an effect outside the database is lost
or doubled, if a read is stale, if a request fails without a fault, or if a resource grows.
"""

import argparse
import collections
import contextlib
import random
import sqlite3
import statistics
import sys
import tempfile
import time
from pathlib import Path

import verdict
from customers import Customers
from machines import Site
from phases import Life

CUSTOMERS = 3
ORDER_PAUSE_S = 0.2
# The archive lacks about the last second.
ARCHIVE_DELAY_S = 5


def main():
    arguments = parse_arguments()
    print(f"3 machines, seed {arguments.seed}", flush=True)
    arguments.logs.mkdir(parents=True, exist_ok=True)
    logs = arguments.logs.resolve() / f"soak-production-{arguments.seed}"

    with tempfile.TemporaryDirectory() as directory:
        site = Site(Path(directory), logs)
        try:
            violations = soak(site, arguments)
        finally:
            site.kill_all()

    for violation in violations:
        print(f"VIOLATION: {violation}")
    print("FAILED" if violations else "CORRECT")
    return 1 if violations else 0


def soak(site, arguments):
    customers = Customers(site.machines)
    life = Life(site, customers, random.Random(arguments.seed))

    life.start(arguments.released.resolve())
    with customers.ordering(CUSTOMERS, ORDER_PAUSE_S):
        life.live(arguments.duration)
    life.wait_for_parcels()

    copies = copy_data(site)
    rows = copies["machine 1"]
    record = verdict.Record(
        phases=life.phases,
        requests=customers.requests,
        deployments=life.deployments,
        **{kind: read_effects(site, kind) for kind in ("payments", "mails", "parcels")},
        **rows,
    )
    report(record)
    life.usage.report()

    violations = verdict.violations(record)
    if not violations:
        violations += [f"the checks miss this fault: {it}" for it in verdict.missed_faults(record)]
    violations += [f"{name} differs from machine 1" for name, it in copies.items() if it != rows]
    return violations + life.usage.violations()


def parse_arguments():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--released", type=Path, required=True, help="its package dqlite")
    parser.add_argument("--logs", type=Path, required=True)
    parser.add_argument("--duration", type=float, required=True, help="in seconds")
    parser.add_argument("--seed", type=int, default=random.randrange(1_000_000))
    return parser.parse_args()


def copy_data(site):
    """Return the rows of each replica, and those of a restore. Nobody may write any more."""
    copies = {}
    for machine in site.machines:
        file = machine.root / "replica.db"
        source = ("--from", machine.node_address, "--fresh")
        site.command("backup", f"{site.hosts}/app", *source, "-o", file)
        copies[str(machine)] = read_rows(file)

    time.sleep(ARCHIVE_DELAY_S)
    file = site.directory / "restored.db"
    site.command("restore", site.archive, "app", "-o", file)
    site.command("archive", "verify", site.archive)
    copies["the restore from the archive"] = read_rows(file)
    return copies


def read_rows(file):
    with contextlib.closing(sqlite3.connect(file)) as data:

        def column(name, table):
            return [value for (value,) in data.execute(f"SELECT {name} FROM {table} ORDER BY id")]

        return {
            "orders": column("key", "shop_order"),
            "shipments": column("key", "shop_shipment"),
            "migrations": column("number", "shop_deployment"),
            "sold": sum(column("sold", "shop_item")),
        }


def read_effects(site, kind):
    lines = (site.outside / kind).read_text().splitlines()
    return [(key, float(seconds)) for key, seconds in map(str.split, lines)]


def report(record):
    print("phase      seconds  orders  median ms  longest ms  failed requests")
    for phase in record.phases:
        seconds = verdict.order_seconds(record, phase) or [0]
        errors = [it.answer["error"] for it in record.requests_in(phase) if "error" in it.answer]
        print(
            f"{phase.name:10}{phase.ended - phase.began:8.0f}{len(seconds):8}"
            f"{statistics.median(seconds) * 1000:11.0f}{max(seconds) * 1000:12.0f}{len(errors):17}"
        )
        for text, count in collections.Counter(it[:100] for it in errors).most_common(5):
            print(f"  {count:5}  {text}")

    reads = [it for it in record.requests if "missing" in it.answer]
    print(
        f"{len(record.orders)} orders, {len(record.payments)} payments, {len(record.mails)} mails, "
        f"{len(record.parcels)} parcels, {record.deployments} deployments"
    )
    print(f"{len(reads)} reading requests")


if __name__ == "__main__":
    sys.exit(main())
