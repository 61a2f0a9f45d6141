//! Records the running request of a session: for the log, the metrics and a crash report.
//!
//! They get the text of a statement, never its parameters.

use std::time::{Duration, Instant};

use dqlite_proto::RequestKind;
use dqlite_proto::in_flight_record::Note;
use tracing::Level;

use crate::config::runtime::RuntimeOptions;
use crate::status::in_flight::{InFlight, Recorded};

/// Longer texts are cut.
const SHOWN_BYTES: usize = 500;

pub(super) struct StatementLog<'a> {
    live: &'a RuntimeOptions,
    in_flight: Option<&'a InFlight>,
    database: String,
    recorded: Option<Recorded<'a>>,
    timed: Option<Timed>,
}

struct Timed {
    /// Empty if no statements are logged.
    text: String,
    is_query: bool,
    since: Instant,
}

impl<'a> StatementLog<'a> {
    pub(super) fn new(
        live: &'a RuntimeOptions,
        in_flight: Option<&'a InFlight>,
        database: &str,
    ) -> Self {
        Self {
            live,
            in_flight,
            database: database.to_owned(),
            recorded: None,
            timed: None,
        }
    }

    pub(super) fn begin(&mut self, kind: RequestKind, sql: &str) {
        self.recorded = self
            .in_flight
            .map(|all| all.record(&Note::new(kind, sql.as_bytes())));
        self.timed =
            (kind != RequestKind::PREPARE && self.live.times_statements()).then(|| Timed {
                text: if self.live.logs_statements() {
                    shown(sql)
                } else {
                    String::new()
                },
                is_query: matches!(kind, RequestKind::QUERY | RequestKind::QUERY_SQL),
                since: Instant::now(),
            });
    }

    pub(super) fn end(&mut self) {
        self.recorded = None;
        let Some(Timed {
            text,
            is_query,
            since,
        }) = self.timed.take()
        else {
            return;
        };
        let took = since.elapsed();
        if let Some(times) = self.live.statement_times() {
            times.record(is_query, took);
        }
        self.log(&text, took);
    }

    fn log(&self, text: &str, took: Duration) {
        let (ms, database) = (took.as_secs_f64() * 1000.0, self.database.escape_debug());
        if let Some(limit) = self.live.slow_statement().filter(|limit| took >= *limit) {
            let limit = limit.as_millis();
            tracing::warn!("statement_slow: {ms:.3} ms (limit {limit}) in {database}: {text}");
        }
        let line = format_args!("statement: {ms:.3} ms in {database}: {text}");
        match self.live.trace_level() {
            Some(Level::ERROR) => tracing::error!("{line}"),
            Some(Level::WARN) => tracing::warn!("{line}"),
            Some(Level::INFO) => tracing::info!("{line}"),
            Some(Level::DEBUG) => tracing::debug!("{line}"),
            Some(_) => tracing::trace!("{line}"),
            None => {}
        }
    }
}

/// The beginning of a text on one line, and its length if it was cut.
fn shown(sql: &str) -> String {
    let line = sql[..sql.floor_char_boundary(SHOWN_BYTES)].replace(char::is_control, " ");
    if sql.len() > SHOWN_BYTES {
        format!("{line}... ({} bytes)", sql.len())
    } else {
        line
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_logged_text_is_one_line_of_limited_length() {
        assert_eq!(shown("SELECT\n1"), "SELECT 1");
        let long = format!("a{}", "é".repeat(400));
        assert_eq!(shown(&long), format!("a{}... (801 bytes)", "é".repeat(249)));
    }
}
