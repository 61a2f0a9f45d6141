"""Start the cluster in a directory, and print what each of its nodes has stored, as a pickle."""

import json
import pickle
import sys
import time
from contextlib import ExitStack, suppress
from pathlib import Path

import dqlite

TIMEOUT_S = 60
USED_TOKEN = "0123456789abcdef0123456789abcdef"
TABLES = "SELECT name FROM sqlite_schema WHERE type IN ('table', 'view') AND name NOT GLOB '_*'"
SCHEMA = "SELECT name FROM sqlite_schema WHERE sql NOT NULL AND name NOT GLOB '_*' ORDER BY name"


def make_leader(addresses, node):
    deadline = time.monotonic() + TIMEOUT_S
    while time.monotonic() < deadline:
        with suppress(dqlite.Error), dqlite.Client(addresses) as client:
            if client.leader() == node.address:
                return
            client.transfer(node.id)
        time.sleep(0.02)
    sys.exit(f"{node.address} does not become the leader")


def read_database(addresses, database):
    with dqlite.connect(addresses, database=database, types="raw") as connection:

        def rows(sql):
            return [tuple(row) for row in connection.fetch(sql)]

        return {
            "integrity": connection.fetchval("PRAGMA integrity_check"),
            "schema": [name for (name,) in rows(SCHEMA)],
            "rows": {name: rows(f"SELECT * FROM {name}") for (name,) in rows(TABLES)},
        }


def knows_token(addresses):
    with dqlite.connect(addresses, database="app") as connection:
        return connection.run_transaction(lambda _: False, token=USED_TOKEN, if_applied=True)


def continue_work(addresses, cursor):
    """Read the feed after `cursor`, take over the leases, and run the jobs that are left."""
    with dqlite.connect(addresses, database="work") as connection:
        queue = connection.queue("mail", backoff=0)
        found = {"jobs": [queue.find(job_id) for job_id in range(1, 6)], "tokens": {}, "ran": {}}
        for name in "released", "held":
            with connection.lease(name, timeout=TIMEOUT_S) as lease:
                found["tokens"][name] = lease.token
        for _ in range(2):
            with queue.get(TIMEOUT_S) as job:
                found["ran"][job.payload] = job.attempt
        found["duplicate"] = queue.put("again", key="once")
        found["has_schedule"] = connection.queue("timers").unschedule("digest")
        connection.execute("DELETE FROM items")
        found["feed"] = list(connection.changes(cursor))
        return found


def main():
    top, databases = Path(sys.argv[1]), sys.argv[3:]
    options = {"on_damage": "fail", "page_file_threshold_bytes": int(sys.argv[2])}
    facts = json.loads((top / "facts.json").read_text())
    addresses = facts["addresses"]
    with ExitStack() as stack:
        nodes = [
            dqlite.Node(address, top / f"n{n}", cluster=addresses, ready_grace=0, **options)
            for n, address in enumerate(addresses, 1)
        ]
        for node in nodes:
            stack.enter_context(node)
        copies = []
        for node in nodes:
            # The leader answers from its own copy.
            make_leader(addresses, node)
            copies.append({name: read_database(addresses, name) for name in databases})
        work = continue_work(addresses, facts["cursor"]) if "cursor" in facts else None
        pickle.dump((copies, knows_token(addresses), work), sys.stdout.buffer)


if __name__ == "__main__":
    main()
