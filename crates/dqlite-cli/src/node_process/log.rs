//! The log of the node on standard error, whose level can be changed.

use std::io;
use std::sync::OnceLock;

use dqlite_control::options::LogLevel;
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{Registry, fmt, reload};

static LEVEL: OnceLock<reload::Handle<LevelFilter, Registry>> = OnceLock::new();

/// Starts to log. May be called once.
pub(crate) fn to_stderr(level: LogLevel) {
    let (filter, handle) = reload::Layer::new(filter(level));
    let lines = fmt::layer().with_writer(io::stderr).with_ansi(false);
    let all = tracing_subscriber::registry().with(filter);
    all.with(lines.with_target(false)).init();
    // `init` panics at a second call, so this is always the first value.
    let _ = LEVEL.set(handle);
}

/// Changes the least severe level that is logged.
pub(crate) fn set_level(level: LogLevel) -> Result<(), String> {
    let handle = LEVEL.get().ok_or("the log is not started yet")?;
    let changed = handle.reload(filter(level));
    changed.map_err(|reason| reason.to_string())
}

fn filter(level: LogLevel) -> LevelFilter {
    match level {
        LogLevel::Error => LevelFilter::ERROR,
        LogLevel::Warn => LevelFilter::WARN,
        LogLevel::Info => LevelFilter::INFO,
        LogLevel::Debug => LevelFilter::DEBUG,
        LogLevel::Trace => LevelFilter::TRACE,
    }
}
