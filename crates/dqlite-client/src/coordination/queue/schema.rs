//! PURE: the tables, indexes and triggers of job queues.
//!
//! During a rolling upgrade, workers of version 0.4.0 use the same `_dqlite_jobs`. So its first
//! columns and its indexes stay, and triggers keep the other tables in step with any writer.

/// Changes the signal of the queue of the row `new`.
macro_rules! signal {
    () => {
        "UPDATE _dqlite_queue_signals SET changes = changes + 1 WHERE queue = new.queue; \
         INSERT INTO _dqlite_queue_signals (queue) SELECT new.queue \
         WHERE NOT EXISTS (SELECT 1 FROM _dqlite_queue_signals WHERE queue = new.queue);"
    };
}

/// Passes the key of the row `old` to the job that waits for that key.
macro_rules! pass_key {
    () => {
        "UPDATE _dqlite_jobs SET key = next_key, next_key = NULL WHERE queue = old.queue \
         AND next_key = old.key AND ended_at IS NULL AND started_at IS NULL;"
    };
}

/// Asks a worker to put the job that follows the row `old` in its schedule.
macro_rules! request_plan {
    () => {
        concat!(
            concat!(
                "UPDATE _dqlite_schedules SET plan_at = max(old.due_at, ",
                now!(),
                ") "
            ),
            "WHERE queue = old.queue AND name = old.schedule"
        )
    };
}

/// Selects the next job of the schedule `new`, if that job has other times than the schedule.
macro_rules! has_other_times {
    () => {
        "queue = new.queue AND schedule = new.name AND (period_ms IS NOT new.period_ms \
         OR (due_at - new.offset_ms) % period_ms OR EXISTS (SELECT 1 FROM _dqlite_schedules \
         WHERE queue = new.queue AND name = new.name AND (cron, zone) IS NOT (new.cron, new.zone)))"
    };
}

/// Puts the first job of the schedule `new`, if that has a period and no job.
///
/// With unchanged times, a `plan_at` stays for a worker. It follows a cancelled run, so the next
/// time from now may be that very run, or lie after an overdue one.
///
/// The statement passes over a skipped run by itself. `_dqlite_jobs_stay_skipped` would leave only
/// a `plan_at`, which the update from a cron expression to a period then clears.
#[rustfmt::skip]
macro_rules! put_first_job {
    () => {
        concat!(
            "INSERT INTO _dqlite_jobs (queue, schedule, period_ms, priority, payload, created_at, \
             due_at) SELECT new.queue, new.name, new.period_ms, \
             coalesce(new.priority, stored.priority, 0), new.payload, ", now!(), ", \
             first_run + iif(first_run IS stored.skipped_at, new.period_ms, 0) FROM (SELECT \
             start - (start + new.period_ms - new.offset_ms % new.period_ms) % new.period_ms \
             + new.period_ms AS first_run \
             FROM (SELECT ", start_of_times!("new.queue", "new.name"), " AS start)) \
             LEFT JOIN _dqlite_schedules AS stored \
             ON stored.queue = new.queue AND stored.name = new.name \
             WHERE new.period_ms IS NOT NULL AND NOT (stored.plan_at IS NOT NULL \
             AND stored.period_ms IS new.period_ms \
             AND (stored.offset_ms - new.offset_ms) % new.period_ms IS 0) \
             AND NOT EXISTS (SELECT 1 FROM _dqlite_jobs \
             WHERE queue = new.queue AND schedule = new.name)"
        )
    };
}

/// Records that the run of the row `old` is skipped, unless its time has passed.
#[rustfmt::skip]
macro_rules! record_skip {
    () => {
        concat!(
            "UPDATE _dqlite_schedules SET skipped_at = old.due_at \
             WHERE queue = old.queue AND name = old.schedule AND old.due_at > ", now!()
        )
    };
}

/// The first value of `counted_from` in a row of `_dqlite_schedules`.
macro_rules! init_counted_from {
    () => {
        "UPDATE _dqlite_schedules SET counted_from = coalesce(plan_at, (SELECT created_at \
         FROM _dqlite_jobs WHERE queue = _dqlite_schedules.queue AND schedule = name), 0)"
    };
}

/// The table of the jobs.
pub const JOBS: &str = "_dqlite_jobs";
/// The table whose changes wake the workers of a queue.
pub const SIGNALS: &str = "_dqlite_queue_signals";

/// Creates or migrates the tables; see [`Action::Migrate`](crate::coordination::calls::Action).
#[rustfmt::skip]
pub const SCHEMA: &[&str] = &[
    "CREATE TABLE IF NOT EXISTS _dqlite_jobs (id INTEGER PRIMARY KEY AUTOINCREMENT, \
     queue TEXT NOT NULL, state TEXT NOT NULL DEFAULT 'waiting', priority INTEGER NOT NULL, \
     due_at INTEGER NOT NULL, key TEXT, schedule TEXT, period_ms INTEGER, \
     attempt INTEGER NOT NULL DEFAULT 0, claim INTEGER, grace_ms INTEGER, warned INTEGER, \
     created_at INTEGER NOT NULL, started_at INTEGER, ended_at INTEGER, position INTEGER, \
     history INTEGER, error TEXT, result, payload)",
    "ALTER TABLE _dqlite_jobs ADD COLUMN ready_at INTEGER",
    "ALTER TABLE _dqlite_jobs ADD COLUMN first_due_at INTEGER",
    "ALTER TABLE _dqlite_jobs ADD COLUMN next_key TEXT",
    "ALTER TABLE _dqlite_jobs ADD COLUMN process TEXT",
    "ALTER TABLE _dqlite_jobs ADD COLUMN interruptions INTEGER",
    "ALTER TABLE _dqlite_jobs ADD COLUMN is_suspect INTEGER",
    "ALTER TABLE _dqlite_jobs ADD COLUMN returned_at INTEGER",
    "ALTER TABLE _dqlite_jobs ADD COLUMN former_schedule TEXT",
    // Older tables do not tell when a pause has begun. The start of the attempt is near enough.
    "UPDATE _dqlite_jobs SET returned_at = started_at \
     WHERE state = 'waiting' AND started_at IS NOT NULL AND returned_at IS NULL",
    // The statistics use this index.
    "CREATE INDEX IF NOT EXISTS _dqlite_jobs_due ON _dqlite_jobs (queue, priority, due_at) \
     WHERE ended_at IS NULL",
    concat!(
        "CREATE INDEX IF NOT EXISTS _dqlite_jobs_next ON _dqlite_jobs (queue, ", ready_priority!(),
        " DESC, due_at) WHERE ", is_pending!()
    ),
    "CREATE INDEX IF NOT EXISTS _dqlite_jobs_running ON _dqlite_jobs (queue, claim) \
     WHERE state = 'running'",
    concat!(
        "CREATE INDEX IF NOT EXISTS _dqlite_jobs_returned ON _dqlite_jobs (queue, returned_at) \
         WHERE ", is_returned!()
    ),
    "CREATE INDEX IF NOT EXISTS _dqlite_jobs_ended ON _dqlite_jobs (queue, state, position) \
     WHERE position IS NOT NULL",
    "CREATE UNIQUE INDEX IF NOT EXISTS _dqlite_jobs_keys ON _dqlite_jobs (queue, key) \
     WHERE key IS NOT NULL AND ended_at IS NULL",
    "CREATE INDEX IF NOT EXISTS _dqlite_jobs_next_keys ON _dqlite_jobs (queue, next_key) \
     WHERE next_key IS NOT NULL AND ended_at IS NULL",
    "CREATE UNIQUE INDEX IF NOT EXISTS _dqlite_jobs_schedules ON _dqlite_jobs (queue, schedule) \
     WHERE schedule IS NOT NULL",
    "CREATE TRIGGER IF NOT EXISTS _dqlite_jobs_forget AFTER UPDATE OF history ON _dqlite_jobs \
     BEGIN DELETE FROM _dqlite_jobs \
     WHERE queue = new.queue AND state = new.state AND position <= new.position - new.history; END",
    concat!(
        "CREATE TRIGGER IF NOT EXISTS _dqlite_jobs_end AFTER UPDATE OF ended_at ON _dqlite_jobs \
         WHEN old.key IS NOT NULL AND old.ended_at IS NULL AND new.ended_at IS NOT NULL BEGIN ",
        pass_key!(), " END"
    ),
    concat!(
        "CREATE TRIGGER IF NOT EXISTS _dqlite_jobs_return AFTER UPDATE OF state ON _dqlite_jobs \
         WHEN old.state = 'running' AND new.state = 'waiting' \
         BEGIN UPDATE _dqlite_jobs SET returned_at = ", now!(), " WHERE id = new.id; END"
    ),
    "CREATE TABLE IF NOT EXISTS _dqlite_paused_queues (queue TEXT PRIMARY KEY) WITHOUT ROWID",

    // A node wakes a waiting client by page. The padding gives each signal a page of its own, so a
    // job wakes only the workers of its queue. A missing signal is a valid one.
    "CREATE TABLE IF NOT EXISTS _dqlite_queue_signals (id INTEGER PRIMARY KEY, \
     queue TEXT NOT NULL UNIQUE, changes INTEGER NOT NULL DEFAULT 2, \
     padding BLOB DEFAULT (zeroblob(2100)))",
    "CREATE TRIGGER IF NOT EXISTS _dqlite_queue_signals_forget AFTER INSERT \
     ON _dqlite_queue_signals \
     BEGIN DELETE FROM _dqlite_queue_signals WHERE id <= new.id - 1000; END",
    concat!(
        "CREATE TRIGGER IF NOT EXISTS _dqlite_jobs_put AFTER INSERT ON _dqlite_jobs BEGIN ",
        signal!(), " END"
    ),
    concat!(
        "CREATE TRIGGER IF NOT EXISTS _dqlite_jobs_change AFTER UPDATE OF due_at, ended_at, key \
         ON _dqlite_jobs WHEN new.state = 'waiting' OR (old.is_suspect AND new.state <> 'running') \
         BEGIN ", signal!(), " END"
    ),

    // Each schedule has its next job in `_dqlite_jobs`, or else a time in `plan_at`.
    "CREATE TABLE IF NOT EXISTS _dqlite_schedules (id INTEGER PRIMARY KEY, queue TEXT NOT NULL, \
     name TEXT NOT NULL, period_ms INTEGER, offset_ms INTEGER, cron TEXT, zone TEXT, \
     plan_at INTEGER, planned_for INTEGER, error TEXT, payload, UNIQUE (queue, name))",
    "CREATE INDEX IF NOT EXISTS _dqlite_schedules_plans ON _dqlite_schedules (queue, plan_at) \
     WHERE plan_at IS NOT NULL",
    // A writer that knows no priority inserts NULL, and so keeps the stored one.
    "ALTER TABLE _dqlite_schedules ADD COLUMN priority INTEGER",
    "ALTER TABLE _dqlite_schedules ADD COLUMN last_run_at INTEGER",
    "ALTER TABLE _dqlite_schedules ADD COLUMN last_job INTEGER",
    "ALTER TABLE _dqlite_schedules ADD COLUMN skipped_at INTEGER",
    "ALTER TABLE _dqlite_schedules ADD COLUMN postponed_from INTEGER",
    "DROP TRIGGER IF EXISTS _dqlite_schedules_define",
    concat!(
        "CREATE TRIGGER _dqlite_schedules_define BEFORE INSERT ON _dqlite_schedules BEGIN ",
        // An overdue run survives a change of the times. It makes room for the next job, and has
        // the name of its schedule in `former_schedule` until its first claim.
        "UPDATE _dqlite_jobs SET former_schedule = schedule, schedule = NULL \
         WHERE due_at <= ", now!(), " AND ", has_other_times!(), "; ",
        // A future job is replaced. It first loses its time, or its run would count as skipped.
        "UPDATE _dqlite_jobs SET due_at = -1 WHERE ", has_other_times!(), "; \
         DELETE FROM _dqlite_jobs WHERE queue = new.queue AND schedule = new.name AND due_at = -1; \
         UPDATE _dqlite_jobs SET payload = new.payload, \
         priority = coalesce(new.priority, priority) \
         WHERE queue = new.queue AND schedule = new.name; ",
        put_first_job!(), "; END"
    ),
    "DROP TRIGGER IF EXISTS _dqlite_schedules_plan",
    concat!(
        "CREATE TRIGGER _dqlite_schedules_plan AFTER UPDATE OF planned_for \
         ON _dqlite_schedules BEGIN INSERT INTO _dqlite_jobs (queue, schedule, period_ms, \
         priority, payload, created_at, due_at) VALUES (new.queue, new.name, new.period_ms, \
         coalesce(new.priority, 0), new.payload, ", now!(), ", new.planned_for) \
         ON CONFLICT DO NOTHING; END"
    ),
    // `postponed_from` keeps the first `plan_at` while workers cannot compute the times.
    "CREATE TRIGGER IF NOT EXISTS _dqlite_schedules_settle AFTER UPDATE OF plan_at \
     ON _dqlite_schedules WHEN new.postponed_from IS NOT NULL \
     AND (new.plan_at IS NULL OR (new.cron, new.zone) IS NOT (old.cron, old.zone)) \
     BEGIN UPDATE _dqlite_schedules SET postponed_from = NULL WHERE id = new.id; END",
    "CREATE TRIGGER IF NOT EXISTS _dqlite_schedules_delete AFTER DELETE ON _dqlite_schedules \
     BEGIN DELETE FROM _dqlite_jobs WHERE queue = old.queue AND schedule = old.name; END",
    // The claim of a job with a period puts the next job, so a stored schedule goes on.
    "DROP TRIGGER IF EXISTS _dqlite_jobs_fire",
    concat!(
        "CREATE TRIGGER _dqlite_jobs_fire AFTER UPDATE OF schedule ON _dqlite_jobs \
         WHEN old.schedule IS NOT NULL AND new.schedule IS NULL BEGIN INSERT INTO _dqlite_jobs \
         (queue, schedule, period_ms, priority, payload, created_at, due_at) \
         SELECT old.queue, old.schedule, old.period_ms, old.priority, old.payload, new.started_at, \
         new.started_at - (new.started_at - old.due_at) % old.period_ms + old.period_ms \
         WHERE new.state = 'running' AND old.period_ms IS NOT NULL; ",
        request_plan!(), " AND (new.state <> 'running' OR old.period_ms IS NULL); END"
    ),
    concat!(
        "CREATE TRIGGER IF NOT EXISTS _dqlite_jobs_delete AFTER DELETE ON _dqlite_jobs \
         WHEN old.ended_at IS NULL BEGIN ", pass_key!(), " ", request_plan!(), "; END"
    ),

    // Stored schemas have these triggers apart from `_dqlite_jobs_fire`.
    concat!(
        "CREATE TRIGGER IF NOT EXISTS _dqlite_jobs_run AFTER UPDATE OF schedule ON _dqlite_jobs \
         WHEN old.schedule IS NOT NULL AND new.schedule IS NULL AND new.state = 'running' \
         BEGIN UPDATE _dqlite_schedules SET last_job = old.id, last_run_at = ", now!(),
        " WHERE queue = old.queue AND name = old.schedule; END"
    ),
    concat!(
        "CREATE TRIGGER IF NOT EXISTS _dqlite_jobs_run_kept AFTER UPDATE OF state ON _dqlite_jobs \
         WHEN old.former_schedule IS NOT NULL AND new.state = 'running' \
         BEGIN UPDATE _dqlite_schedules SET last_job = old.id, last_run_at = ", now!(),
        " WHERE queue = old.queue AND name = old.former_schedule; \
         UPDATE _dqlite_jobs SET former_schedule = NULL WHERE id = old.id; END"
    ),
    concat!(
        "CREATE TRIGGER IF NOT EXISTS _dqlite_jobs_skip_cancelled AFTER UPDATE OF schedule \
         ON _dqlite_jobs WHEN old.schedule IS NOT NULL AND new.state = 'dead' BEGIN ",
        record_skip!(), "; END"
    ),
    concat!(
        "CREATE TRIGGER IF NOT EXISTS _dqlite_jobs_skip_deleted AFTER DELETE ON _dqlite_jobs \
         WHEN old.schedule IS NOT NULL BEGIN ", record_skip!(), "; END"
    ),
    // A change of the times forgets `plan_at`, and the new times may include the skipped run. So
    // do the former times, which return when an old worker restarts during a deployment.
    // The deletion requests a plan from now on, which would pass over a later overdue run.
    "CREATE TRIGGER IF NOT EXISTS _dqlite_jobs_stay_skipped AFTER INSERT ON _dqlite_jobs \
     WHEN new.schedule IS NOT NULL BEGIN DELETE FROM _dqlite_jobs \
     WHERE queue = new.queue AND schedule = new.schedule AND due_at = (SELECT skipped_at \
     FROM _dqlite_schedules WHERE queue = new.queue AND name = new.schedule); \
     UPDATE _dqlite_schedules SET plan_at = new.due_at \
     WHERE queue = new.queue AND name = new.schedule AND skipped_at = new.due_at; END",
    // In older tables, only a `plan_at` in the future tells of a skipped run.
    concat!(
        "UPDATE _dqlite_schedules SET skipped_at = plan_at \
         WHERE skipped_at IS NULL AND error IS NULL AND plan_at > ", now!()
    ),

    // `counted_from` is the latest time from which a next run was counted. While it lies in the
    // future, the schedule needs a review; see `next_run`. Only a review lowers it: the clock may
    // be corrected between the read of `plan_at` and the insert of the job.
    "ALTER TABLE _dqlite_schedules ADD COLUMN counted_from INTEGER",
    "ALTER TABLE _dqlite_schedules ADD COLUMN resume_at INTEGER",
    concat!(init_counted_from!(), " WHERE counted_from IS NULL"),
    "CREATE INDEX IF NOT EXISTS _dqlite_schedules_counted \
     ON _dqlite_schedules (queue, counted_from)",
    "CREATE INDEX IF NOT EXISTS _dqlite_schedules_resumes ON _dqlite_schedules (queue, resume_at) \
     WHERE resume_at IS NOT NULL",
    concat!(
        "CREATE TRIGGER IF NOT EXISTS _dqlite_schedules_count AFTER INSERT ON _dqlite_schedules \
         BEGIN ", init_counted_from!(), " WHERE id = new.id; END"
    ),
    "CREATE TRIGGER IF NOT EXISTS _dqlite_schedules_count_plan AFTER UPDATE OF plan_at \
     ON _dqlite_schedules WHEN new.plan_at IS NOT old.plan_at AND new.plan_at > new.counted_from \
     BEGIN UPDATE _dqlite_schedules SET counted_from = new.plan_at WHERE id = new.id; END",
    "CREATE TRIGGER IF NOT EXISTS _dqlite_schedules_count_job AFTER INSERT ON _dqlite_jobs \
     WHEN new.schedule IS NOT NULL BEGIN UPDATE _dqlite_schedules \
     SET counted_from = new.created_at \
     WHERE queue = new.queue AND name = new.schedule AND counted_from < new.created_at; END",
];
