"""The work beside Django: HTTP, fresh reads, receipts, jobs, the change feed and revocations."""

import contextlib
import http.client
import json
import random
import sqlite3
import time

from shop import ITEMS, TRACKED_TABLES
from trial import DATABASE, Told, told_by

import dqlite

DELIVERY_PAUSE_S = 0.4
# At most crashes, a write is in flight.
VISIT_PAUSE_S = 0.005
ERROR_PAUSE_S = 0.2
# Longer than the wait for the write lock.
HTTP_TIMEOUT_S = 20
# A job must outlast any number of faults.
QUEUE_OPTIONS = {"ttl": 3, "attempts": 1000, "backoff": 0.1}


def deliver_over_http(trial, client):
    """Add to the stock with one batch, each time through another node."""
    ledger = trial.ledgers[client] = bytearray()
    token = trial.issue(client)

    while trial.rest(DELIVERY_PAUSE_S):
        ledger.append(_deliver(trial, token, client, len(ledger)))


def read_fresh(trial, client):
    """Read each delivery beside each node, as soon as it is acknowledged.

    The delivery goes over HTTP, so that the driver of the readers does not know of it.
    """
    ledger = trial.ledgers[client] = bytearray()
    token = trial.issue(client)
    query = "SELECT 1 FROM shop_delivery WHERE client = ? AND number = ? ORDER BY id DESC LIMIT 1"

    with contextlib.ExitStack() as stack:
        readers = {}
        for socket in trial.sockets:
            options = {"database": DATABASE, "secret": trial.secret, "consistency": "fresh"}
            readers[socket] = stack.enter_context(
                dqlite.connect([socket, *trial.addresses], **options)
            )

        while trial.rest(DELIVERY_PAUSE_S):
            number = len(ledger)
            ledger.append(_deliver(trial, token, client, number))
            if ledger[number] != Told.APPLIED:
                continue

            for socket, reader in random.sample(list(readers.items()), len(readers)):
                try:
                    is_seen = reader.fetchval(query, client, number)
                except dqlite.Error as error:
                    trial.note_exception("fresh read", error)
                    continue

                trial.count("fresh reads")
                if not is_seen:
                    trial.violate(f"a fresh read at {socket} misses delivery {number}")


def count_visits(trial):
    """Write without a token. After a crash, the reply must be that of the one commit."""
    with trial.connect() as conn:
        while trial.rest(VISIT_PAUSE_S):
            before = trial.possible_visits
            try:
                total = conn.fetchval("UPDATE shop_visits SET total = total + 1 RETURNING total")
            except dqlite.Error as error:
                trial.note_exception("visit", error)
                if told_by(error) == Told.UNKNOWN:
                    trial.possible_visits = range(before.start, before.stop + 1)
                trial.rest(ERROR_PAUSE_S)
                continue

            trial.count("visits")
            if total - 1 not in before:
                trial.violate(f"visit {total} follows {before.start}: one is lost or repeated")
            trial.possible_visits = range(total, total + 1)


def _deliver(trial, token, client, number):
    item, quantity = random.randint(1, ITEMS), random.randint(1, 9)
    steps = _transaction(
        f"UPDATE shop_item SET stock = stock + {quantity} WHERE id = {item}",
        "INSERT INTO shop_delivery (client, number, item_id, quantity) "
        f"VALUES ('{client}', {number}, {item}, {quantity})",
    )
    return _post(trial, token, steps)


def _transaction(*statements):
    """Return the steps that `@libsql/client` sends for a batch."""
    steps = [{"stmt": {"sql": "BEGIN IMMEDIATE"}}]
    for sql in [*statements, "COMMIT"]:
        steps.append({"stmt": {"sql": sql}, "condition": {"type": "ok", "step": len(steps) - 1}})

    has_failed = {"type": "not", "cond": {"type": "ok", "step": len(steps) - 1}}
    return [*steps, {"stmt": {"sql": "ROLLBACK"}, "condition": has_failed}]


def _post(trial, token, steps):
    requests = [{"type": "batch", "batch": {"steps": steps}}, {"type": "close"}]
    node = http.client.HTTPConnection(random.choice(trial.http_addresses), timeout=HTTP_TIMEOUT_S)

    told = Told.REFUSED
    try:
        node.connect()
        told = Told.UNKNOWN
        headers = {"Authorization": f"Bearer {token}"}
        node.request(
            "POST", f"/{DATABASE}/v3/pipeline", json.dumps({"requests": requests}), headers
        )
        response = node.getresponse()
        body = json.loads(response.read())
    except (OSError, http.client.HTTPException) as error:
        trial.note_error("delivery", type(error).__name__, str(error))
        return told
    finally:
        node.close()

    if response.status != 200:
        errors = [body]
    elif body["results"][0]["type"] == "error":
        errors = [body["results"][0]["error"]]
    else:
        errors = list(filter(None, body["results"][0]["response"]["result"]["step_errors"]))
    if not errors:
        return Told.APPLIED

    trial.note_error("delivery", errors[0]["code"], errors[0]["message"])
    # A load balancer hides the network errors above, which a stopped node causes.
    trial.forbid_in_deployment("delivery", errors[0]["message"])
    is_unknown = any(error["code"] == "DQLITE_OUTCOME_UNKNOWN" for error in errors)
    return Told.UNKNOWN if is_unknown else Told.REFUSED


def ship_orders(trial):
    with trial.connect() as conn:
        queue = conn.queue("ship", **QUEUE_OPTIONS)
        while not trial.is_over.is_set():
            run_job(trial, conn, queue, ship)


def ship_the_rest(trial, deadline):
    """Run the jobs that are left when the trial is over."""
    unshipped = "SELECT 1 FROM shop_order WHERE id NOT IN (SELECT order_id FROM shop_shipment)"
    with trial.connect() as conn:
        queue = conn.queue("ship", **QUEUE_OPTIONS)
        while conn.fetchrow(unshipped) and time.monotonic() < deadline:
            run_job(trial, conn, queue, ship)


def ship(conn, job):
    conn.execute("INSERT INTO shop_shipment (order_id) VALUES (?)", [job.payload])


def run_schedule(trial):
    def tick(conn, job):
        conn.execute("INSERT INTO shop_tick (due_at) VALUES (?)", [job.due_at])

    with trial.connect() as conn:
        queue = conn.queue("ticks", **QUEUE_OPTIONS)
        queue.schedule("each second", every=1)
        while not trial.is_over.is_set():
            run_job(trial, conn, queue, tick)


def run_job(trial, conn, queue, work):
    """Run the next job, if one is due within a second. After an error, the job runs again."""
    trial.begin_call()
    try:
        if job := queue.get(timeout=1):
            with job.transaction():
                work(conn, job)
    except dqlite.Error as error:
        trial.note_exception("job", error)
        trial.rest(ERROR_PAUSE_S)


class Mirror:
    """A local file that follows the tracked tables by the change feed."""

    def __init__(self, trial):
        self.path = trial.directory / "mirror.db"
        self._trial = trial
        self._local = sqlite3.connect(self.path, isolation_level=None, check_same_thread=False)
        self._local.execute("PRAGMA synchronous = OFF")

        self._conn = trial.connect()
        with self._conn.transaction(readonly=True):
            for table in TRACKED_TABLES:
                sql = self._conn.fetchval("SELECT sql FROM sqlite_schema WHERE name = ?", table)
                self._local.execute(sql)
                for row in self._conn.fetch(f"SELECT * FROM {table}"):
                    self._insert(table, dict(row))
            self._cursor = self._conn.change_cursor()

    def follow(self):
        with contextlib.closing(self._conn.changes(after=self._cursor, follow=True)) as feed:
            while not self._trial.is_over.is_set():
                try:
                    if changes := feed.next(1):
                        self._replay(changes)
                except dqlite.ChangeCursorError:
                    raise
                except dqlite.Error as error:
                    self._trial.note_exception("feed", error)
                    self._trial.rest(ERROR_PAUSE_S)

    def finish(self):
        """Replay the rest."""
        for changes in self._conn.changes(after=self._cursor):
            self._replay(changes)
        self._conn.close()
        self._local.close()

    def _replay(self, changes):
        assert not changes.altered, f"the feed has no rows for {changes.altered}"

        self._local.execute("BEGIN")
        for change in changes.changes:
            if change.old is not None:
                is_old = " AND ".join(f"{column} = :{column}" for column in change.old)
                found = self._local.execute(
                    f"DELETE FROM {change.table} WHERE {is_old}", change.old
                )
                assert found.rowcount == 1, f"the feed changes {change.old}, which the mirror lacks"
            if change.new is not None:
                self._insert(change.table, change.new)
        self._local.execute("COMMIT")

        self._cursor = changes.cursor
        self._trial.count("transactions in the feed")

    def _insert(self, table, row):
        values = ", ".join(f":{column}" for column in row)
        self._local.execute(f"INSERT INTO {table} ({', '.join(row)}) VALUES ({values})", row)


def revoke_clients(trial):
    """Issue credentials, use and revoke them, and keep trying the revoked ones."""
    revoked = []

    while trial.rest(trial.long_pause_s):
        name = f"guest{len(revoked)}"
        credential = trial.issue(name)
        if not _can_write(trial, credential):
            continue

        # The status is 1 while a member that answers has not followed.
        while (done := trial.command("secret", "revoke", name, trial.hosts)).returncode != 0:
            trial.note_error("revocation", f"status {done.returncode}", done.stderr)
            if not trial.rest(ERROR_PAUSE_S):
                return
        revoked.append(credential)
        trial.count("revocations")

        for former in {credential, random.choice(revoked)}:
            if _can_write(trial, former):
                trial.violate(f"the revoked credential guest{revoked.index(former)} has written")


def _can_write(trial, credential):
    try:
        with trial.connect(secret=credential) as conn:
            conn.execute(f"PRAGMA user_version = {random.randint(1, 1000)}")
    except dqlite.Error:
        return False
    return True
