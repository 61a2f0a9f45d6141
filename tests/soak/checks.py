"""Compares the data with what the clients were told, and all copies with each other."""

import contextlib
import hashlib
import sqlite3
import time

from shop import FIRST_STOCK, REVIEWS, TRACKED_TABLES
from trial import DATABASE, Told

# Orders wait during a migration, and a fault can strike that migration.
MAX_OUTAGE_S = 120

COUNTED = (
    *("orders", "deliveries", "fresh reads", "visits", "scheduled jobs"),
    *("migrations", "deployments", "revocations"),
)

# Each query returns the rows that break its rule.
RULES = {
    "the stock differs from the orders and deliveries": f"""
        SELECT id FROM shop_item WHERE stock != {FIRST_STOCK}
            + (SELECT total(quantity) FROM shop_delivery WHERE item_id = shop_item.id)
            - (SELECT total(quantity) FROM shop_order WHERE item_id = shop_item.id)""",
    "an order was not shipped exactly once": """
        SELECT id FROM shop_order
        WHERE (SELECT count(*) FROM shop_shipment WHERE order_id = shop_order.id) != 1""",
    "a shipment has no order": """
        SELECT id FROM shop_shipment WHERE order_id NOT IN (SELECT id FROM shop_order)""",
    "a scheduled time has run twice": """
        SELECT due_at FROM shop_tick GROUP BY due_at HAVING count(*) > 1""",
    "the migration of a deployment has run twice": """
        SELECT number FROM shop_deployment GROUP BY number HAVING count(*) > 1""",
    "a migration has changed a review": """
        SELECT id FROM shop_review
        WHERE stars != id % 5 OR substr(text, 34) != printf('%0400d', id)""",
    "a migration has lost reviews": f"""
        SELECT n FROM (SELECT count(*) AS n FROM shop_review) WHERE n != {REVIEWS}""",
}

# The checks must find each of these.
PLANTED_FAULTS = (
    "UPDATE shop_item SET stock = stock + 1 WHERE id = 1",
    "UPDATE shop_order SET number = number + 1000000 WHERE number < 20",
    "UPDATE shop_delivery SET number = 0",
    "DELETE FROM shop_shipment WHERE id = (SELECT min(id) FROM shop_shipment)",
    "INSERT INTO shop_shipment (order_id) SELECT min(id) FROM shop_order",
    "INSERT INTO shop_shipment (order_id) VALUES (-1)",
    "INSERT INTO shop_tick (due_at) SELECT min(due_at) FROM shop_tick",
    "INSERT INTO shop_deployment (number) VALUES (0)",
    "DELETE FROM shop_deployment WHERE number = 0",
    "UPDATE shop_visits SET total = -1",
    "UPDATE shop_review SET text = '' WHERE id = 7",
    "DELETE FROM shop_review WHERE id = 7",
)


def check_all(trial, mirror):
    """Call this when nobody writes any more."""
    replicas = [_back_up(trial, address) for address in trial.addresses]
    expected = _digests(replicas[0])

    copies = dict(zip(trial.addresses[1:], replicas[1:], strict=True))
    copies["the restore from the archive"] = _restore(trial)
    for name, copy in copies.items():
        found = _digests(copy)
        if differing := {table for table, _ in found.items() ^ expected.items()}:
            trial.violate(f"{name} differs from {trial.addresses[0]} in {sorted(differing)}")

    mirrored = _digests(mirror.path)
    for table in TRACKED_TABLES:
        if mirrored[table] != expected[table]:
            trial.violate(f"the change feed does not replay to {table}")

    with contextlib.closing(sqlite3.connect(replicas[0], isolation_level=None)) as data:
        _count_rows(trial, data)
        violations = _check_data(trial, data)
        for violation in violations:
            trial.violate(violation)
        if not violations:
            _check_the_checks(trial, data)

    _check_progress(trial)


def _back_up(trial, address):
    """The command also checks the integrity of the file."""
    file = trial.directory / f"replica-{trial.addresses.index(address)}.db"
    _run(trial, "backup", f"{trial.hosts}/{DATABASE}", "--from", address, "--fresh", "-o", file)
    return file


def _restore(trial):
    file = trial.directory / "restored.db"
    _run(trial, "restore", trial.archive, DATABASE, "--at", f"@{int(time.time())}", "-o", file)
    _run(trial, "archive", "verify", trial.archive)
    return file


def _run(trial, *arguments):
    done = trial.command(*arguments)
    assert done.returncode == 0, f"dqlite {arguments[0]}: {done.stdout}{done.stderr}"


def _digests(file):
    """Return a hash of the rows of each table."""
    digests = {}
    with contextlib.closing(sqlite3.connect(file)) as data:
        tables = data.execute("SELECT name FROM sqlite_schema WHERE type = 'table'").fetchall()
        for (table,) in [*tables, ("sqlite_schema",)]:
            digest = hashlib.sha256()
            for row in data.execute(f"SELECT * FROM {table}"):
                digest.update(repr(row).encode())
            digests[table] = digest.hexdigest()
    return digests


def _count_rows(trial, data):
    for what, table in {
        "orders": "shop_order",
        "deliveries": "shop_delivery",
        "scheduled jobs": "shop_tick",
    }.items():
        (trial.counts[what],) = data.execute(f"SELECT count(*) FROM {table}").fetchone()


def _check_data(trial, data):
    violations = []
    for rule, query in RULES.items():
        if rows := data.execute(query).fetchall():
            violations.append(f"{rule}: {len(rows)} rows, such as {rows[0]}")

    (deployed,) = data.execute("SELECT count(DISTINCT number) FROM shop_deployment").fetchone()
    if deployed != trial.counts["deployments"]:
        violations.append(f"only {deployed} migrations of deployments have run")

    (visits,) = data.execute("SELECT total FROM shop_visits").fetchone()
    if visits not in trial.possible_visits:
        violations.append(f"{visits} visits are stored, instead of {trial.possible_visits}")

    return violations + _check_ledgers(trial, data)[:20]


def _check_ledgers(trial, data):
    violations = []
    stored = {client: bytearray(len(ledger)) for client, ledger in trial.ledgers.items()}
    for client, number, copies in data.execute(
        "SELECT client, number, count(*) FROM (SELECT client, number FROM shop_order "
        "UNION ALL SELECT client, number FROM shop_delivery) GROUP BY client, number"
    ):
        if copies > 1 or number >= len(stored[client]):
            violations.append(f"write {number} of {client} is stored {copies} times")
        else:
            stored[client][number] = True

    for client, ledger in trial.ledgers.items():
        for number, (told, is_stored) in enumerate(zip(ledger, stored[client], strict=True)):
            if told == Told.APPLIED and not is_stored:
                violations.append(f"write {number} of {client} was acknowledged, and is lost")
            if told == Told.REFUSED and is_stored:
                violations.append(f"write {number} of {client} was refused, and is stored")
    return violations


def _check_the_checks(trial, data):
    for fault in PLANTED_FAULTS:
        data.execute("BEGIN")
        data.execute(fault)
        if not _check_data(trial, data):
            trial.violate(f"the checks miss this fault: {fault}")
        data.execute("ROLLBACK")


def _check_progress(trial):
    if trial.longest_outage_s > MAX_OUTAGE_S:
        trial.violate(f"no order was placed for {trial.longest_outage_s:.0f} s")

    for what in COUNTED:
        if trial.counts[what] == 0:
            trial.violate(f"there were no {what}")
