//! Sessions and statements as JSON or text, for commands and for the status document. PURE.

use dqlite_control::status::Session;
use dqlite_proto::activity::{SessionInfo, StatementInfo};
use serde_json::{Value, json};

/// A session: a client connection that has opened a database, or that dumps, copies, restores or
/// archives. Times are seconds.
pub fn describe_session(session: &SessionInfo) -> Value {
    json!(Session::from(session.clone()))
}

/// How far the transaction of a session has come; `None` while it has written less than 1 MiB.
pub fn describe_progress(session: &SessionInfo) -> Option<String> {
    let written = session.written_bytes >> 20;
    if written == 0 {
        return None;
    }

    Some(match session.replicated_bytes {
        Some(bytes) => format!("committing, {} of {written} MiB replicated", bytes >> 20),
        None => format!("{written} MiB written"),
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
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_is_shown_from_one_mebibyte_on() {
        let progress = |written, replicated| {
            let mut session = SessionInfo::default();
            (session.written_bytes, session.replicated_bytes) = (written, replicated);
            describe_progress(&session)
        };

        assert_eq!(progress(4096, None), None);
        assert_eq!(progress(5 << 20, None).unwrap(), "5 MiB written");
        assert_eq!(
            progress(5 << 20, Some(2 << 20)).unwrap(),
            "committing, 2 of 5 MiB replicated"
        );
    }
}
