//! Options that can be changed while the node runs.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use dqlite_control::Options;
use dqlite_control::options::{Complaint, LogLevel, NodeConfig, TraceSql, find};
use serde_json::{Value, json};
use tracing::Level;

use crate::statement_times::StatementTimes;

/// New values of options. `None` keeps the present value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Deserialize)]
#[serde(default)]
pub struct RuntimeChanges {
    /// The least severe messages that are logged.
    pub log_level: Option<LogLevel>,
    /// The log level of executed statements.
    pub trace_sql: Option<TraceSql>,
    /// Statements that take longer than this are logged; 0 logs none.
    pub slow_statement_ms: Option<u32>,
    /// The maximum number of nodes that are asked for the leader at the same time.
    pub leader_probe_limit: Option<u32>,
}

impl RuntimeChanges {
    /// Checks and reads new values. If one is invalid, the error lists all invalid ones.
    pub fn from_options(options: &Options) -> Result<Self, Vec<Complaint>> {
        let mut complaints: Vec<Complaint> = Vec::new();
        for (name, value) in options {
            let checked = match find(name) {
                Some(option) if option.changes_at_runtime => option.check(value),
                _ => Err("cannot be changed while the node runs".into()),
            };
            complaints.extend(
                checked
                    .err()
                    .map(|reason| Complaint::new(name, value, reason)),
            );
        }
        if !complaints.is_empty() {
            return Err(complaints);
        }
        serde_json::from_value(Value::Object(options.clone()))
            .map_err(|error| vec![Complaint::new("set", &Value::Null, error.to_string())])
    }
}

/// The current values, readable by all threads. The log level is kept by the log.
#[derive(Debug)]
pub(crate) struct RuntimeOptions {
    trace_sql: AtomicU32,
    slow_statement_ms: AtomicU32,
    leader_probe_limit: AtomicU32,
    /// Counts the duration of statements if somebody can read it.
    statement_times: Option<StatementTimes>,
}

impl RuntimeOptions {
    pub(crate) fn new(config: &NodeConfig) -> Self {
        Self {
            trace_sql: AtomicU32::new(config.trace_sql as u32),
            slow_statement_ms: AtomicU32::new(config.slow_statement_ms),
            leader_probe_limit: AtomicU32::new(config.leader_probe_limit),
            statement_times: config.admin_address.is_some().then(StatementTimes::default),
        }
    }

    pub(crate) fn change(&self, changes: RuntimeChanges) {
        let store = |option: &AtomicU32, value: Option<u32>| {
            if let Some(value) = value {
                option.store(value, Ordering::Relaxed);
            }
        };
        store(&self.trace_sql, changes.trace_sql.map(|level| level as u32));
        store(&self.slow_statement_ms, changes.slow_statement_ms);
        store(&self.leader_probe_limit, changes.leader_probe_limit);
    }

    /// Returns true if the duration of statements is needed.
    pub(crate) fn times_statements(&self) -> bool {
        self.statement_times.is_some() || self.logs_statements()
    }

    pub(crate) fn statement_times(&self) -> Option<&StatementTimes> {
        self.statement_times.as_ref()
    }

    /// Returns true if statements may be logged.
    pub(crate) fn logs_statements(&self) -> bool {
        self.trace_sql() != TraceSql::Off || self.slow_statement_ms.load(Ordering::Relaxed) != 0
    }

    fn trace_sql(&self) -> TraceSql {
        let stored = self.trace_sql.load(Ordering::Relaxed);
        let mut levels = TraceSql::ALL.iter().copied();
        levels
            .find(|level| *level as u32 == stored)
            .unwrap_or(TraceSql::Off)
    }

    /// Returns the log level of executed statements.
    pub(crate) fn trace_level(&self) -> Option<Level> {
        match self.trace_sql() {
            TraceSql::Off => None,
            TraceSql::Error => Some(Level::ERROR),
            TraceSql::Warn => Some(Level::WARN),
            TraceSql::Info => Some(Level::INFO),
            TraceSql::Debug => Some(Level::DEBUG),
            TraceSql::Trace => Some(Level::TRACE),
        }
    }

    /// Returns the duration after which a statement is logged as slow.
    pub(crate) fn slow_statement(&self) -> Option<Duration> {
        let limit = self.slow_statement_ms.load(Ordering::Relaxed);
        (limit != 0).then(|| Duration::from_millis(limit.into()))
    }

    /// Returns the maximum number of nodes that are asked for the leader at the same time.
    pub(crate) fn max_leader_probes(&self) -> usize {
        self.leader_probe_limit.load(Ordering::Relaxed).max(1) as usize
    }

    /// Returns the current values for the status document.
    pub(crate) fn to_json(&self) -> Value {
        json!({
            "trace_sql": self.trace_sql(),
            "slow_statement_ms": self.slow_statement_ms.load(Ordering::Relaxed),
            "leader_probe_limit": self.leader_probe_limit.load(Ordering::Relaxed),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn changes(options: &Value) -> Result<RuntimeChanges, Vec<Complaint>> {
        RuntimeChanges::from_options(options.as_object().unwrap())
    }

    #[test]
    fn invalid_values_are_rejected() {
        for (name, value) in [
            ("log_level", json!("loud")),
            ("trace_sql", json!("loud")),
            ("trace_sql", json!(1)),
            ("slow_statement_ms", json!(-1)),
            ("slow_statement_ms", json!(4_294_967_296_u64)),
            ("leader_probe_limit", json!(0)),
            ("leader_probe_limit", json!(257)),
            ("leader_probe_limit", json!("10")),
            ("voters", json!(3)),
            ("no_option", json!(3)),
        ] {
            let complaints = changes(&json!({ name: value })).unwrap_err();
            assert_eq!(complaints.len(), 1);
            assert!(
                complaints[0]
                    .to_string()
                    .starts_with(&format!("{name} = {value}: "))
            );
        }
    }

    #[test]
    fn one_invalid_value_rejects_all_changes() {
        let values = json!({"trace_sql": "info", "slow_statement_ms": "x"});
        assert_eq!(changes(&values).unwrap_err().len(), 1);
    }

    #[test]
    fn every_runtime_option_can_be_changed() {
        let all = json!({"log_level": "debug", "trace_sql": "info", "slow_statement_ms": 1,
                         "leader_probe_limit": 1});
        let options = NodeConfig::OPTIONS.iter();
        let known: Vec<&str> = options
            .filter(|option| option.changes_at_runtime)
            .map(|option| option.name)
            .collect();
        assert_eq!(known.len(), all.as_object().unwrap().len());
        let changed = changes(&all).unwrap();
        assert!(known.iter().all(|name| all.get(name).is_some()));
        assert!(changed.log_level.is_some() && changed.leader_probe_limit.is_some());
    }

    #[test]
    fn absent_options_keep_their_value() {
        let options = json!({"address": "h:1", "data_dir": "/n", "slow_statement_ms": 7});
        let config = NodeConfig::from_options(options.as_object().unwrap()).unwrap();
        let current = RuntimeOptions::new(&config);
        assert!(current.times_statements());
        assert_eq!(current.trace_level(), None);
        current.change(changes(&json!({"trace_sql": "debug"})).unwrap());
        assert_eq!(current.trace_level(), Some(Level::DEBUG));
        assert_eq!(current.slow_statement(), Some(Duration::from_millis(7)));
        assert_eq!(current.max_leader_probes(), 10);
        current.change(changes(&json!({"trace_sql": "off", "slow_statement_ms": 0})).unwrap());
        assert!(!current.times_statements());
    }
}
