"""The status and the metrics of a node with more databases and queues than they list."""

import json
import random
import re
import subprocess
import sys
import urllib.request
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import dqlite

TENANTS = [f"tenant{number:03}" for number in range(600)]
NOW_MS = "(unixepoch() * 1000)"
HOUR_MS = 3_600_000


def read(admin, path, key=None):
    headers = {"Dqlite-Credential": key} if key else {}
    request = urllib.request.Request(f"http://{admin}/{path}", headers=headers)
    with urllib.request.urlopen(request, timeout=30) as page:
        return page.read().decode()


def series(admin, metric):
    """Return the values of a metric by the values of their labels."""
    found = re.findall(rf"(?m)^{metric}(\{{.*\}})? (.*)$", read(admin, "metrics"))
    return {tuple(re.findall(r'"(.*?)"', labels)): float(value) for labels, value in found}


def run(*words):
    command = [sys.executable, "-m", "dqlite", *words, "--json"]
    return json.loads(subprocess.run(command, capture_output=True, check=True).stdout)


def create(node, databases):
    def create_one(name):
        with node.connect(name) as conn:
            conn.execute("CREATE TABLE t (n)")

    with ThreadPoolExecutor(8) as threads:
        list(threads.map(create_one, databases))


@pytest.fixture
def watched(tmp_path, addresses):
    address, admin = addresses(2)
    with dqlite.Node(address, tmp_path / "node", admin_address=admin) as node:
        yield node, admin


def test_jobs_and_leases_of_the_last_database_are_shown_until_its_drop(watched, until, tmp_path):
    node, admin = watched
    key = (tmp_path / "node" / "console.key").read_text().strip()
    create(node, TENANTS[:300])

    def leases():
        lists = json.loads(read(admin, "activity", key))["databases"]
        return lists and [(it["database"], it["name"]) for it in lists["leases"]["rows"]]

    with node.connect("work") as conn, conn.lease("cron"):
        conn.queue("mail").put("Ada")
        assert until(lambda: series(admin, "dqlite_queue_due_jobs")) == {("work", "mail"): 1}
        assert until(leases) == [("work", "cron")]
    until(lambda: series(admin, "dqlite_databases") == {(): 301})

    with dqlite.Client(node.address) as client:
        client.drop_database("work")
    until(lambda: series(admin, "dqlite_databases") == {(): 300})
    until(lambda: not series(admin, "dqlite_queue_due_jobs"))


def test_stuck_and_failing_queues_have_series_among_many_others(watched, until):
    node, admin = watched
    with node.connect("app") as conn:
        conn.queue("z-stuck").put(0)
        conn.execute(f"UPDATE _dqlite_jobs SET due_at = due_at - {5 * HOUR_MS}")
        insert = "INSERT INTO _dqlite_jobs (queue, priority, created_at, due_at)"
        conn.executemany(
            f"{insert} VALUES (?, 0, 0, {NOW_MS} - {HOUR_MS})", [(name,) for name in TENANTS]
        )
        failed = conn.queue("z-failing").put(0)
        dead = f"state = 'dead', attempt = 1, ended_at = {NOW_MS}"
        conn.execute(f"UPDATE _dqlite_jobs SET {dead} WHERE id = ?", failed)

    failing = until(lambda: series(admin, "dqlite_queue_last_dead_timestamp_seconds"))
    waits = series(admin, "dqlite_queue_oldest_due_seconds")
    assert list(failing) == [("app", "z-failing")]
    assert waits["app", "z-stuck"] >= 5 * 3600
    assert (len(waits), series(admin, "dqlite_unlisted_queues")) == (500, {(): 102})


def test_job_becomes_due_and_grows_older_without_a_commit(watched, until):
    node, admin = watched
    with node.connect("app") as conn:
        conn.queue("mail").put("Ada", delay=7)

    def waited():
        return series(admin, "dqlite_queue_oldest_due_seconds").get(("app", "mail"))

    first = until(waited)
    assert series(admin, "dqlite_queue_delayed_jobs") == {("app", "mail"): 0}
    until(lambda: waited() > first)


def test_oldest_backup_has_a_series_behind_the_listed_databases(tmp_path, addresses, until):
    address, admin = addresses(2)
    with dqlite.Node(address, tmp_path) as node:
        create(node, TENANTS)
    times = dict.fromkeys(TENANTS, 2000) | {TENANTS[-1]: 1000, "tenant400-dropped": 500}
    (tmp_path / "last-backups").write_text(json.dumps(times))

    with dqlite.Node(address, tmp_path, admin_address=admin):
        until(lambda: series(admin, "dqlite_databases") == {(): 600})
        backups = series(admin, "dqlite_last_backup_timestamp_seconds")
        assert series(admin, "dqlite_unlisted_backups") == {(): 88}
    assert (len(backups), min(backups, key=backups.get)) == (512, (TENANTS[-1],))


@pytest.mark.parametrize("priority", ["0", "i"])
def test_count_of_a_backlog_writes_no_file(tmp_path, addresses, priority):
    def written_bytes():
        return int(re.search(r"wchar: (\d+)", Path(f"/proc/{node.pid}/io").read_text())[1])

    (address,) = addresses(1)
    with dqlite.Node(address, tmp_path) as node, node.connect("app") as conn:
        conn.queue("mail").put(0)
        conn.execute(
            "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 199999) "
            "INSERT INTO _dqlite_jobs (queue, priority, created_at, due_at) "
            f"SELECT 'mail', {priority}, i, i FROM n"
        )

    # After a restart, no checkpoint is due.
    with dqlite.Node(address, tmp_path) as node:
        run("databases", address)
        before = written_bytes()
        (row,) = run("jobs", f"{address}/app")
        assert (row["due"], (written_bytes() - before) >> 20) == (200_000, 0)


@pytest.mark.parametrize(("jobs", "priorities"), [(300, 3), (4000, 100)])
def test_counts_agree_with_each_job(conn, url, jobs, priorities):
    draw = random.Random(1)
    conn.queue("q0").put(0)
    conn.execute("DELETE FROM _dqlite_jobs")
    now = conn.fetchval(f"SELECT {NOW_MS}")

    counts, oldest_hours, rows = Counter(), Counter(), []
    for _ in range(jobs):
        queue, state = f"q{draw.randrange(40)}", draw.choice(["waiting", "running", "dead", "done"])
        attempt = draw.randrange(2) if state == "waiting" else 1
        hours = draw.choice([-9, -5, -1, 2, 7])
        ended_at = now if state in {"dead", "done"} else None
        priority = draw.randrange(priorities)
        rows.append((queue, state, priority, now + hours * HOUR_MS, attempt, ended_at))

        # The second half of a claim takes eight hours.
        overdue_hours = -hours - 8 * (state == "running")
        if ended_at:
            counts[queue, state] += 1
        elif overdue_hours > 0:
            counts[queue, "due"] += 1
            oldest_hours[queue] = max(oldest_hours[queue], overdue_hours)
        else:
            counts[queue, "delayed" if state == "waiting" else "running"] += 1
        counts[queue, "retrying"] += state == "waiting" and attempt
    conn.executemany(
        "INSERT INTO _dqlite_jobs (queue, state, priority, due_at, attempt, ended_at, created_at, "
        f"grace_ms) VALUES (?, ?, ?, ?, ?, ?, 0, {8 * HOUR_MS})",
        rows,
    )

    shown = run("jobs", url)
    assert {row["queue"] for row in shown} == {row[0] for row in rows}
    for row in shown:
        kinds = ["due", "delayed", "running", "retrying", "dead"]
        assert [row[kind] for kind in kinds] == [counts[row["queue"], kind] for kind in kinds], row
        assert row["oldest_due_s"] // 3600 == oldest_hours[row["queue"]], row
