//! Sessions and statements as JSON, for commands and for the status document. PURE.

use dqlite_proto::activity::{SessionInfo, StatementInfo};
use serde_json::{Value, json};

/// A session. Times are seconds.
pub fn describe_session(session: &SessionInfo) -> Value {
    json!({
        "id": session.id,
        "node": session.node,
        "peer": session.peer,
        "credential": session.credential,
        "application": session.application,
        "database": session.database,
        "state": session.state,
        "statement": session.statement,
        "age_s": session.age.as_secs_f64(),
        "state_age_s": session.state_age.as_secs_f64(),
        "transaction_age_s": session.transaction_age.map(|it| it.as_secs_f64()),
        "holds_lock": session.holds_lock,
        "waits_for": session.waits_for,
    })
}

/// The totals of a statement. Times are seconds.
pub fn describe_statement(totals: &StatementInfo) -> Value {
    json!({
        "database": totals.database,
        "statement": totals.statement,
        "calls": totals.calls,
        "errors": totals.errors,
        "rows": totals.rows,
        "time_s": totals.time.as_secs_f64(),
        "lock_wait_s": totals.lock_wait.as_secs_f64(),
        "conflicts": totals.conflicts,
        "early_locks": totals.early_locks,
        "learned_locks": totals.learned_locks,
    })
}
