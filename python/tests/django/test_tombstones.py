"""The tombstone of a schedule that is removed twice."""

from __future__ import annotations

import pytest

from dqlite.django._schedules import compat as tombstones


@pytest.mark.parametrize(("last_run_at", "plan_at"), [(None, 1000), (2000, 3000)])
def test_second_removal_replaces_the_tombstone_only_after_a_run(conn, last_run_at, plan_at):
    for values in [1000, None, 9000], [3000, last_run_at, None]:
        conn.queue("django:default").schedule("purge", cron="@daily")
        tombstones.install(conn)
        conn.execute("DELETE FROM _dqlite_jobs")
        conn.execute(
            "UPDATE _dqlite_schedules SET plan_at = ?, last_run_at = ?, skipped_at = ?", values
        )
        conn.execute("DELETE FROM _dqlite_schedules")

    (row,) = conn.fetch("SELECT plan_at, skipped_at FROM _dqlite_schedule_tombstones")
    assert tuple(row) == (plan_at, 9000)
