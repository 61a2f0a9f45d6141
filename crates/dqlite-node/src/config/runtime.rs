//! Options that can be changed while the node runs.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use dqlite_control::Options;
use dqlite_control::options::{NodeConfig, TraceSql};
use parking_lot::RwLock;
use tracing::Level;

use crate::status::statement_times::StatementTimes;

/// The current values, readable by all threads.
#[derive(Debug)]
pub(crate) struct RuntimeOptions {
    current: RwLock<NodeConfig>,
    /// Copies for the path of each statement, which takes no lock.
    trace_sql: AtomicU32,
    slow_statement_ms: AtomicU32,
    /// Counts the duration of statements if somebody can read it.
    statement_times: Option<StatementTimes>,
}

impl RuntimeOptions {
    pub(crate) fn new(config: &NodeConfig) -> Self {
        Self {
            current: RwLock::new(config.clone()),
            trace_sql: AtomicU32::new(config.trace_sql as u32),
            slow_statement_ms: AtomicU32::new(config.slow_statement_ms),
            statement_times: config.admin_address.is_some().then(StatementTimes::default),
        }
    }

    /// Applies changes that were checked.
    pub(crate) fn change(&self, options: &Options) {
        let mut config = self.current.write();
        config.change(options);
        let (trace_sql, slow_statement_ms) = (config.trace_sql as u32, config.slow_statement_ms);
        self.trace_sql.store(trace_sql, Ordering::Relaxed);
        self.slow_statement_ms
            .store(slow_statement_ms, Ordering::Relaxed);
    }

    /// Reads current values.
    pub(crate) fn get<T>(&self, read: impl FnOnce(&NodeConfig) -> T) -> T {
        read(&self.current.read())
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

    /// Returns the current values for the status document. The log level is kept by the log.
    pub(crate) fn to_json(&self) -> Options {
        let options = NodeConfig::OPTIONS.iter();
        let options = options.filter(|option| option.changes_at_runtime);
        let names = options.map(|option| option.name);
        let value = |name| self.get(|config| config.value(name));
        let names = names.filter(|name| *name != "log_level");
        names
            .map(|name| (name.to_owned(), value(name).into()))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn absent_options_keep_their_value() {
        let options = json!({"address": "h:1", "data_dir": "/n", "slow_statement_ms": 7});
        let options = options.as_object().unwrap();
        let config = NodeConfig::from_options(options).unwrap();
        let current = RuntimeOptions::new(&config);
        let change = |options: Value| current.change(options.as_object().unwrap());
        assert!(current.logs_statements());
        assert_eq!(current.trace_level(), None);
        change(json!({"trace_sql": "debug", "slow_statement_ms": null}));
        assert_eq!(current.trace_level(), Some(Level::DEBUG));
        assert_eq!(current.slow_statement(), Some(Duration::from_millis(7)));
        assert_eq!(current.to_json()["trace_sql"], "debug");
        change(json!({"trace_sql": "off", "slow_statement_ms": 0}));
        assert!(!current.logs_statements());
    }
}
