# ruff: noqa: D101, D102, PT009, PT027 - this environment has no pytest
"""The backend for Django's tasks framework, and its worker. `run.py` runs this with Django 6."""

import io
import json
import os
import signal
import subprocess
import sys
import threading
import time
import unittest
from contextlib import closing, contextmanager
from datetime import datetime, timedelta
from itertools import product
from unittest import mock

from task_project import add, fork, greet, write

# isort: split
from django.core.management import call_command
from django.db import connection, connections, transaction
from django.tasks import task_backends
from django.tasks.exceptions import TaskResultDoesNotExist
from django.utils import timezone

import dqlite
from dqlite.django import _schedules
from dqlite.django.management.commands.dqlite_worker import _ScheduleKeeper

MANAGE = "import task_project, django.core.management as it; it.execute_from_command_line()"
WORKER = [sys.executable, "-c", MANAGE, "dqlite_worker", "--verbosity=0"]
WAIT_TIMEOUT_S = 60

# The same worker, but it renews its listing often.
EAGER = "import dqlite.django._schedules as it; it.RENEWAL_INTERVAL_S = 0.1"
EAGER_WORKER = [sys.executable, "-c", f"{EAGER}; {MANAGE}", "dqlite_worker", "--verbosity=0"]
OLD_RELEASE = {"digest": "0 1 1 1 *", "legacy": "0 2 1 1 *"}
NEW_RELEASE = {"digest": "0 3 1 1 *", "invoices": "0 4 1 1 *"}


@contextmanager
def worker_of(release, *options):
    """Run a worker whose settings have these cron expressions by name."""
    schedules = {name: {"task": "task_project.add", "cron": it} for name, it in release.items()}
    environment = {**os.environ, "SCHEDULES": json.dumps(schedules)}
    command = [*EAGER_WORKER, "--backend=released", *options]
    with subprocess.Popen(command, env=environment) as worker:
        try:
            yield worker
        finally:
            worker.terminate()


class Deployments(unittest.TestCase):
    def setUp(self):
        call_command("flush", interactive=False, verbosity=0)
        self.driver = connection.connection
        self.queue = task_backends["released"].queue("default", connections["default"])
        self.queue.delete(self.queue.put("creates the tables"))

    def stored(self, column="cron"):
        query = f"SELECT name, {column} FROM _dqlite_schedules WHERE queue = ?"  # noqa: S608
        return {row[0]: row[1] for row in self.driver.fetch(query, [self.queue.name])}

    def age_listings(self, condition):
        update = "UPDATE _dqlite_schedule_listings SET due_at = 0 WHERE "
        self.driver.execute(update + condition)

    def wait_for(self, schedules, *, while_listings_age=False):
        deadline = time.monotonic() + WAIT_TIMEOUT_S
        while self.stored() != schedules and time.monotonic() < deadline:
            if while_listings_age:
                self.age_listings("is_stopped")
            time.sleep(0.05)
        self.assertEqual(self.stored(), schedules)

    def test_old_worker_that_starts_last_leaves_no_trace(self):
        with worker_of(NEW_RELEASE):
            self.wait_for(NEW_RELEASE)
            self.driver.execute("UPDATE _dqlite_schedules SET id = id + 100")
            before = self.stored("id")["invoices"]

            with worker_of(OLD_RELEASE):
                self.wait_for({**NEW_RELEASE, **OLD_RELEASE})
            self.wait_for(NEW_RELEASE, while_listings_age=True)
            self.assertEqual(self.stored("id")["invoices"], before)

    def test_worker_without_the_option_removes_only_the_schedules_of_former_settings(self):
        with worker_of(OLD_RELEASE):
            self.wait_for(OLD_RELEASE)
        self.queue.schedule("by hand", cron="0 5 1 1 *")

        with worker_of({}):
            self.wait_for({"by hand": "0 5 1 1 *"}, while_listings_age=True)

    def test_worker_without_the_option_removes_former_schedules_at_its_start(self):
        with worker_of(OLD_RELEASE):
            self.wait_for(OLD_RELEASE)
        self.queue.schedule("by hand", cron="0 5 1 1 *")

        with worker_of({}, "--burst") as worker:
            self.assertEqual(worker.wait(WAIT_TIMEOUT_S), 0)
        self.assertEqual(self.stored(), {"by hand": "0 5 1 1 *"})

    def test_running_worker_restores_what_a_worker_of_a7e9b047_removes(self):
        with worker_of(NEW_RELEASE):
            self.wait_for(NEW_RELEASE)
            with self.driver.transaction():
                self.queue.unschedule("invoices")
                for name, cron in OLD_RELEASE.items():
                    self.queue.schedule(name, cron=cron)

            # That worker may still run, and would not store its own schedule again.
            self.wait_for({**OLD_RELEASE, **NEW_RELEASE})

    def test_schedule_of_a_killed_worker_is_removed_in_two_steps_and_logged(self):
        with worker_of(OLD_RELEASE) as worker:
            self.wait_for(OLD_RELEASE)
            worker.kill()

        def store_an_hour_later():
            self.age_listings("true")
            _schedules.renew(self.driver, self.queue, {})

        store_an_hour_later()
        self.assertEqual(self.stored(), OLD_RELEASE)
        with self.assertLogs("django.tasks", "WARNING") as logs:
            store_an_hour_later()
        self.assertEqual(self.stored(), {})
        self.assertEqual([it.args[0] for it in logs.records], sorted(OLD_RELEASE))

    def test_starting_worker_removes_the_schedules_of_one_that_was_killed_long_ago(self):
        with worker_of(OLD_RELEASE) as worker:
            self.wait_for(OLD_RELEASE)
            worker.kill()
        self.age_listings("true")

        with worker_of(NEW_RELEASE, "--burst") as worker:
            self.assertEqual(worker.wait(WAIT_TIMEOUT_S), 0)
        self.assertEqual(self.stored(), NEW_RELEASE)

    def test_starting_worker_keeps_a_listing_that_is_renewed_before_its_last_look(self):
        with worker_of(OLD_RELEASE) as worker:
            self.wait_for(OLD_RELEASE)
            worker.kill()
        self.age_listings("true")

        # The starting worker gets the write lock twice before the owner of the listing does.
        renewal = "UPDATE _dqlite_schedule_listings SET due_at = unixepoch() + 20"
        pauses = iter(["SELECT 1", renewal])
        with mock.patch.object(_schedules, "time") as clock:
            clock.sleep.side_effect = lambda _: self.driver.execute(next(pauses))
            _schedules.store(self.driver, self.queue, {})
        self.assertEqual(self.stored(), OLD_RELEASE)

    def test_start_that_is_interrupted_forgets_no_listing(self):
        with worker_of(OLD_RELEASE) as killed:
            self.wait_for(OLD_RELEASE)
            with worker_of(NEW_RELEASE, "--burst") as stopped:
                self.assertEqual(stopped.wait(WAIT_TIMEOUT_S), 0)
            killed.kill()
        self.age_listings("true")

        with mock.patch.object(_schedules, "time") as clock, self.assertRaises(SystemExit):
            clock.sleep.side_effect = SystemExit
            _schedules.store(self.driver, self.queue, {})

        with self.assertLogs("django.tasks", "WARNING"):
            for _ in range(2):
                self.age_listings("true")
                _schedules.renew(self.driver, self.queue, {})
        self.assertEqual(self.stored(), {})

    def test_running_worker_keeps_the_schedules_of_one_that_restarts(self):
        with worker_of(NEW_RELEASE, "--burst") as worker:
            self.assertEqual(worker.wait(WAIT_TIMEOUT_S), 0)
        _schedules.renew(self.driver, self.queue, {})
        self.assertEqual(self.stored(), NEW_RELEASE)

    def test_scheduled_task_has_its_priority_also_after_a_worker_of_a7e9b047(self):
        backend = task_backends["released"]
        given = {"task": "task_project.urgent", "every": 3600}
        with mock.patch.dict(backend.options, schedules={"urgent": given}):
            wanted = backend.schedules()["default"]

        # That worker has stored the same schedule, without a priority.
        self.queue.schedule("urgent", wanted["urgent"]["payload"], every=3600)
        self.driver.execute("UPDATE _dqlite_schedules SET priority = NULL")
        _schedules.store(self.driver, self.queue, wanted)
        next_job = "SELECT priority FROM _dqlite_jobs WHERE schedule = 'urgent'"
        self.assertEqual(self.driver.fetchval(next_job), 50)

    def test_renewal_without_a_change_begins_no_transaction(self):
        wanted = task_backends["timed"].schedules()["default"]
        _schedules.store(self.driver, self.queue, wanted)
        with mock.patch.object(type(self.driver), "transaction") as begin:
            _schedules.renew(self.driver, self.queue, wanted)
        begin.assert_not_called()

    def test_renewal_stays_in_the_queue_of_the_write_lock(self):
        busy = dqlite.BusyError("database is locked")
        backend = task_backends["released"]
        with (
            closing(_ScheduleKeeper(backend, [])) as keeper,
            mock.patch.object(_schedules, "renew", side_effect=[busy, busy, None]) as renew,
        ):
            keeper._renew("default", connections["default"])  # noqa: SLF001 - the subject
        self.assertEqual(renew.call_count, 3)

    def test_frozen_worker_does_not_return_as_the_newest(self):
        def listings():
            return self.driver.fetchval("SELECT count(*) FROM _dqlite_schedule_listings")

        with worker_of(OLD_RELEASE):
            self.wait_for(OLD_RELEASE)
            with worker_of(NEW_RELEASE):
                self.wait_for({**OLD_RELEASE, **NEW_RELEASE})
                self.driver.execute(
                    "DELETE FROM _dqlite_schedule_listings WHERE names LIKE '%legacy%'"
                )
                deadline = time.monotonic() + WAIT_TIMEOUT_S
                while listings() == 1 and time.monotonic() < deadline:
                    time.sleep(0.05)
                self.assertEqual(self.stored(), {**OLD_RELEASE, **NEW_RELEASE})

    def test_next_worker_removes_the_schedules_of_a_stopped_one_at_once(self):
        for autocommit, release in product(["on", "off"], [OLD_RELEASE, NEW_RELEASE]):
            with (
                mock.patch.dict(os.environ, AUTOCOMMIT=autocommit),
                worker_of(release, "--burst") as worker,
            ):
                self.assertEqual(worker.wait(WAIT_TIMEOUT_S), 0)
            self.assertEqual(self.stored(), release)


class Tasks(unittest.TestCase):
    def setUp(self):
        call_command("flush", interactive=False, verbosity=0)
        connection.cursor().execute("CREATE TABLE IF NOT EXISTS log (fate, attempt)")
        connection.cursor().execute("DELETE FROM log")

    def test_flush_and_inspectdb_know_our_tables(self):
        result, own = add.enqueue(1, 2), connection.connection.queue("own")
        kept, models = own.put("x"), io.StringIO()
        call_command("flush", interactive=False, verbosity=0)
        self.assertRaises(TaskResultDoesNotExist, result.refresh)
        self.assertIsNotNone(own.find(kept))
        call_command("inspectdb", stdout=models)
        self.assertNotIn("_dqlite", models.getvalue())

    def test_atomic_task_waits_for_a_migration_that_follows_its_claim(self):
        backend, driver = task_backends["atomic"], connection.connection
        result = write.enqueue("waits")
        job = backend.queue("default", connections["default"]).get()

        self.addCleanup(setattr, driver, "busy_timeout", driver.busy_timeout)
        driver.busy_timeout = 0.05
        with dqlite.connect(os.environ["DQLITE_SUITE_HOST"], database="tasks") as migration:
            migration.execute("BEGIN IMMEDIATE")
            end = threading.Timer(0.5, migration.execute, ["COMMIT"])
            end.start()
            backend.run(job, "default")
            end.join()

        result.refresh()
        self.assertEqual((result.status, result.attempts), ("SUCCESSFUL", 1))

    def test_killed_task_is_not_retried(self):
        backend = task_backends["atomic"]
        result = write.enqueue("ended by an administrator")
        with closing(connections.create_connection("default")) as own:
            job = backend.queue("default", own).get()
            with mock.patch.dict(backend.options, retry_on_error=True):
                backend.run(job, "default")

        result.refresh()
        self.assertEqual((result.status, result.attempts), ("FAILED", 1))
        self.assertIn("SessionKilledError", result.errors[0].traceback)

    def test_unknown_task_waits_for_another_worker_for_a_day(self):
        queue = task_backends["default"].queue("default", connections["default"])
        fresh, stale = (queue.put({"task": "task_project.unknown"}) for _ in range(2))
        connection.cursor().execute("UPDATE _dqlite_jobs SET due_at = 1 WHERE id = %s", [stale])
        subprocess.run([*WORKER, "--burst"], check=True, capture_output=True)
        self.assertEqual((queue.find(fresh).state, queue.find(fresh).attempt), ("waiting", 0))
        self.assertEqual(queue.find(stale).state, "dead")

    def test_worker_prints_a_failed_task_once(self):
        stream = {"class": "logging.StreamHandler"}
        unrelated = {"version": 1, "disable_existing_loggers": False, "handlers": {"own": stream}}
        with_handler = {**unrelated, "root": {"handlers": ["own"]}}
        for log_settings in {}, unrelated, with_handler:
            add.enqueue(1, "two")
            environment = {**os.environ, "LOGGING": json.dumps(log_settings)}
            done = subprocess.run(
                [*WORKER, "--burst"], env=environment, check=True, capture_output=True, text=True
            )
            self.assertEqual(done.stderr.count("TypeError: unsupported operand"), 1, log_settings)

    def test_worker_whose_clock_is_ahead_leaves_an_unknown_task_to_another(self):
        backend = task_backends["default"]
        queue = backend.queue("default", connections["default"])
        job_id = queue.put({"task": "task_project.unknown"})
        with (
            mock.patch("dqlite.django.tasks.datetime", wraps=datetime) as clock,
            self.assertLogs("django.tasks", "WARNING"),
        ):
            clock.now.return_value = timezone.now() + timedelta(days=2)
            backend.run(queue.get(), "default")
        self.assertEqual(queue.find(job_id).state, "waiting")

    def test_worker_stores_the_schedules_of_the_settings(self):
        queue, driver = (
            task_backends["timed"].queue("default", connections["default"]),
            connection.connection,
        )
        queue.schedule("removed", every=3600)
        results = "SELECT result FROM _dqlite_jobs WHERE queue = ? AND state = 'done'"
        with subprocess.Popen([*WORKER, "--backend=timed"]) as worker:
            deadline = time.monotonic() + WAIT_TIMEOUT_S
            while not driver.fetch(results, [queue.name]) and time.monotonic() < deadline:
                time.sleep(0.05)
            worker.terminate()
        self.assertEqual(driver.fetchval(results, [queue.name]), "3")
        self.assertEqual([queue.unschedule(it) for it in ("removed", "sum")], [False, True])

    def test_frozen_atomic_task_does_not_keep_the_write_lock(self):
        write.enqueue("frozen")
        with subprocess.Popen([*WORKER, "--backend=atomic"]) as worker:
            try:
                os.waitpid(worker.pid, os.WUNTRACED)
                connection.connection.run_transaction(lambda it: it.execute("DELETE FROM log"))
            finally:
                worker.kill()

    def test_results_errors_and_delays(self):
        with transaction.atomic():
            rolled_back = add.enqueue(0, 0)
            transaction.set_rollback(True)
        self.assertRaises(TaskResultDoesNotExist, rolled_back.refresh)
        self.assertRaises(TaskResultDoesNotExist, add.get_result, "nonsense")
        later = add.using(run_after=timezone.now() + timedelta(hours=1)).enqueue(1, 1)
        low, high = add.enqueue(1, second=2), add.using(priority=5).enqueue(1, "a")
        greeted = greet.enqueue("Ada")
        subprocess.run([*WORKER, "--burst"], check=True, capture_output=True)
        for result in (later, low, high, greeted):
            result.refresh()
        self.assertEqual((later.status, later.attempts), ("READY", 0))
        self.assertEqual((low.return_value, greeted.return_value), (3, {"hello": "Ada"}))
        self.assertEqual((high.status, high.errors[0].exception_class), ("FAILED", TypeError))
        self.assertLessEqual(high.finished_at, low.started_at)

    def test_exit_of_a_forked_child_does_not_fail_the_task(self):
        result = fork.enqueue()
        subprocess.run([*WORKER, "--burst"], check=True, timeout=WAIT_TIMEOUT_S)
        result.refresh()
        self.assertEqual(result.status, "SUCCESSFUL")

    def test_atomic_task_that_is_rolled_back_is_not_successful(self):
        result = write.enqueue("catches")
        command = [*WORKER, "--backend=atomic", "--burst"]
        subprocess.run(command, check=True, capture_output=True, timeout=WAIT_TIMEOUT_S)
        result.refresh()
        self.assertEqual(result.status, "FAILED")
        self.assertIs(result.errors[0].exception_class, transaction.TransactionManagementError)

    def test_atomic_task_that_has_caught_a_failover_runs_again(self):
        result = write.enqueue("fails over")
        command = [*WORKER, "--backend=atomic", "--burst"]
        subprocess.run(command, check=True, capture_output=True, timeout=WAIT_TIMEOUT_S)
        result.refresh()
        self.assertEqual(result.status, "SUCCESSFUL")
        rows = connection.cursor().execute("SELECT * FROM log").fetchall()
        self.assertEqual(rows, [("fails over", 2)])

    def test_atomic_task_commits_at_read_committed(self):
        command = [*WORKER, "--backend=atomic", "--burst"]
        level = json.dumps({"isolation_level": "read committed"})
        for autocommit in "on", "off":
            write.enqueue("raises")
            write.enqueue(autocommit)
            env = {**os.environ, "AUTOCOMMIT": autocommit, "OPTIONS": level}
            subprocess.run(command, env=env, check=True, timeout=WAIT_TIMEOUT_S)

        rows = connection.cursor().execute("SELECT * FROM log").fetchall()
        self.assertEqual(rows, [("on", 1), ("off", 1)])

    def test_atomic_task_writes_once(self):
        results = [write.enqueue("raises"), write.enqueue("killed")]
        command = [*WORKER, "--backend=atomic"]
        killed = subprocess.run(command, check=False, capture_output=True, timeout=WAIT_TIMEOUT_S)
        self.assertEqual(killed.returncode, -signal.SIGKILL)
        with subprocess.Popen([*command, "--threads=2"]) as worker:
            deadline = time.monotonic() + WAIT_TIMEOUT_S
            while not results[1].is_finished and time.monotonic() < deadline:
                time.sleep(0.05)
                results[1].refresh()
            worker.terminate()
        self.assertEqual(worker.returncode, 0)
        rows = connection.cursor().execute("SELECT * FROM log").fetchall()
        self.assertEqual(rows, [("killed", 2)])


if __name__ == "__main__":
    unittest.main()
