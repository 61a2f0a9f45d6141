"""`run_worker` for threads and for asyncio, and `dqlite jobs` and `dqlite leases`."""

from __future__ import annotations

import asyncio
import json
import os
import subprocess
import sys
import threading
import urllib.request

import pytest

import dqlite
import dqlite.aio

WORKERS = {
    "threads": """
import sys, dqlite
def handle(job):
    print("begun", flush=True)
    sys.stdin.readline()
with dqlite.ConnectionPool(sys.argv[1], connect_timeout=3600) as pool:
    dqlite.run_worker({pool.queue("q"): handle}, concurrency=2)
""",
    "asyncio": """
import asyncio, sys, dqlite.aio
async def handle(job):
    print("begun", flush=True)
    await asyncio.to_thread(sys.stdin.readline)
async def main():
    async with dqlite.create_pool(sys.argv[1], connect_timeout=3600) as pool:
        await dqlite.aio.run_worker({pool.queue("q"): handle}, concurrency=2)
asyncio.run(main())
""",
}


def start(kind, url) -> subprocess.Popen:
    command = [sys.executable, "-c", WORKERS[kind], url]
    return subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)


@pytest.mark.parametrize("kind", WORKERS)
def test_running_job_finishes_after_sigterm(conn, url, kind):
    job_id = conn.queue("q").put("x")
    with start(kind, url) as worker:
        assert worker.stdout.readline() == "begun\n"
        worker.terminate()
        with pytest.raises(subprocess.TimeoutExpired):
            worker.wait(1.5)
        worker.communicate("\n")
    assert (worker.returncode, conn.queue("q").find(job_id).state) == (0, "done")


@pytest.mark.parametrize("kind", WORKERS)
def test_idle_worker_obeys_sigterm_without_a_leader(tmp_path, addresses, kind, until):
    with dqlite.Node(*addresses(1), tmp_path) as node, node.connect("app") as conn:
        job_id = conn.queue("q").put("x")
        with start(kind, f"dqlite://{node.address}/app") as worker:
            try:
                print(file=worker.stdin, flush=True)
                until(lambda: conn.queue("q").find(job_id).state == "done")
                node.stop()
                with pytest.raises(subprocess.TimeoutExpired):
                    worker.wait(1)
                worker.terminate()
                assert worker.wait(20) == 0
            finally:
                worker.kill()


def test_threads_survive_errors_exits_and_hung_handlers(url):
    released = threading.Event()
    handlers = {"hang": released.wait, "raise": lambda: 1 / 0, "exit": lambda: sys.exit(3)}
    with dqlite.ConnectionPool(url) as pool:
        queue = pool.queue("q", attempts=1, timeout=1)
        ids = [queue.put(name) for name in (*handlers, "fine")]
        dqlite.run_worker({queue: lambda job: handlers.get(job.payload, str)()}, burst=True)
        released.set()
        errors = [(queue.find(it).error or "")[:11] for it in ids]
        assert errors == ["the attempt", "ZeroDivisio", "SystemExit:", ""]
        assert queue.find(ids[-1]).state == "done"
        with pytest.raises(dqlite.ProgrammingError, match="asynchronous"):
            dqlite.run_worker({queue: asyncio.sleep})


async def test_task_of_a_job_is_cancelled_with_the_job(url):
    async def handle(job) -> None:
        if job.payload == "cancel":
            await cancelled.cancel(job.id)
        if job.payload != "fine":
            await asyncio.sleep(3600)

    async with dqlite.create_pool(url) as pool:
        timed, cancelled = pool.queue("a", attempts=1, timeout=0.2), pool.queue("b", ttl=0.4)
        await timed.put("hang")
        await cancelled.put("cancel")
        fine = await cancelled.put("fine")
        await dqlite.aio.run_worker({timed: handle, cancelled: handle}, burst=True)
        assert "timeout" in (await timed.dead_letters())[0].error
        assert (await cancelled.dead_letters())[0].error == "cancelled"
        assert (await cancelled.find(fine)).state == "done"


def run(*arguments, status=0):
    command = [dqlite.node.EXECUTABLE, *map(str, arguments)]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == status, done.stderr
    return json.loads(done.stdout) if "--json" in arguments else done.stdout + done.stderr


def test_operator_sees_and_changes_jobs(conn, url):
    assert "no database" in run("jobs", url, status=1)
    queue = conn.queue("q")
    dead, running, waiting = (queue.put({"n": n}) for n in range(3))
    queue.schedule("report", cron="0 0 1 1 *", zone="Europe/Berlin")
    queue.get().reject("first \x1b[2J\nsecond")
    job = queue.get()
    run("jobs", "pause", url, "q")
    (row,) = run("jobs", url, "--json")
    assert list(row.values())[:7] == ["q", "paused", 1, 1, 1, 0, 1]
    assert [it["id"] for it in run("jobs", "list", url, "--state", "dead", "--json")] == [dead]
    assert run("jobs", "show", url, running, "--json")["process"].endswith(f":{os.getpid()}")
    assert run("jobs", "schedules", url, "--json")[0]["next_run"].endswith("12-31T23:00:00Z")
    shown = run("jobs", "show", url, dead) + run("jobs", "list", url)
    assert ("second" in shown, '{"n": 0}' in shown, "\x1b" in shown) == (True, True, False)
    for command, which in ("retry", dead), ("cancel", job.id), ("resume", "q"):
        run("jobs", command, url, which)
    assert [queue.find(it).state for it in (dead, running)] == ["waiting", "dead"]
    assert "only a dead letter" in run("jobs", "retry", url, waiting, status=1)
    assert "no job 99" in run("jobs", "cancel", url, 99, status=1)
    assert "has no jobs" in run("jobs", "pause", url, "typo", status=1)
    assert "a number" in run("jobs", "show", url, status=64)


def test_schedule_without_a_job_is_due_from_the_time_of_its_run(conn, url):
    conn.queue("q").schedule("yearly", cron="0 0 1 1 *")
    conn.execute("UPDATE _dqlite_schedules SET plan_at = plan_at - 1000")
    (row,) = run("jobs", url, "--json")
    assert (row["queue"], row["due"], row["oldest_due_s"]) == ("q", 0, 0)

    conn.execute("UPDATE _dqlite_schedules SET plan_at = 1700000000000")
    late_s = conn.fetchval("SELECT unixepoch() - unixepoch('2024-01-01')")
    run("jobs", "pause", url, "q")
    (row,) = run("jobs", url, "--json")
    assert (row["state"], row["due"]) == ("paused", 1)
    assert late_s <= row["oldest_due_s"] < late_s + 24 * 3600


def test_claim_is_due_once_its_whole_ttl_has_passed(conn, url):
    queue = conn.queue("q", ttl=4000)
    queue.put("x")
    job = queue.get()
    for running, due in (1, 0), (0, 1):
        conn.execute("UPDATE _dqlite_jobs SET due_at = due_at - 3000 * 1000")
        (row,) = run("jobs", url, "--json")
        assert (row["running"], row["due"]) == (running, due)
    assert row["oldest_due_s"] >= 2000
    job.complete()


def test_metric_of_the_last_failure_ignores_a_time_in_the_future(tmp_path, addresses, until):
    address, admin = addresses(2)

    def failures() -> list[float]:
        with urllib.request.urlopen(f"http://{admin}/metrics", timeout=30) as page:
            lines = page.read().decode().splitlines()
        return [float(it.split()[-1]) for it in lines if it.startswith("dqlite_queue_last_dead")]

    with dqlite.Node(address, tmp_path, admin_address=admin) as node, node.connect("app") as conn:
        with conn.transaction():
            for _ in range(2):
                conn.queue("q").put("x")
            conn.execute("UPDATE _dqlite_jobs SET state = 'dead', ended_at = 7000")
            conn.execute("UPDATE _dqlite_jobs SET ended_at = created_at * 2 WHERE id = 2")
        assert until(failures) == [7]


def test_metric_of_the_alert_rises_for_queues_without_a_worker(tmp_path, addresses, until):
    address, admin = addresses(2)

    def late_queues() -> set[str]:
        with urllib.request.urlopen(f"http://{admin}/metrics", timeout=30) as page:
            lines = page.read().decode().splitlines()
        samples = [it for it in lines if it.startswith("dqlite_queue_oldest_due_seconds")]
        return {it.split('"')[3] for it in samples if float(it.split()[-1]) > 600}

    with dqlite.Node(address, tmp_path, admin_address=admin) as node, node.connect("app") as conn:
        with conn.transaction():
            conn.queue("schedule").schedule("tick", cron="* * * * *")
            conn.queue("claim").put("x")
            conn.execute("UPDATE _dqlite_schedules SET plan_at = plan_at - 3600000")
            conn.execute(
                "UPDATE _dqlite_jobs SET state = 'running', claim = 7, grace_ms = 15000,"
                " due_at = due_at - 3600000"
            )
        assert until(late_queues) == {"schedule", "claim"}


def test_operator_sees_the_holders_of_leases(conn, url):
    with conn.lease("free"), conn.lease("held", ttl=30) as lease:
        lease.publish("h1:80")
        free, held = run("leases", url, "--json")
    assert (free["value"], held["value"], held["ttl_s"]) == (None, '"h1:80"', 30)
    assert held["process"].endswith(f":{os.getpid()}")
    assert run("leases", url) == "none\n"
