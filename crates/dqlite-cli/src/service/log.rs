//! The log of a service on standard error.

use std::io;

use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::fmt;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;

/// Starts to log the lines of a node that this process supervises. The node chooses their level.
pub(super) fn to_stderr(as_json: bool) {
    let lines = fmt::layer().with_writer(io::stderr).with_ansi(false);
    let own = Targets::new().with_default(LevelFilter::WARN);
    let filter = own.with_target("dqlite::node", LevelFilter::TRACE);
    let filter = filter.with_target(super::LOG_TARGET, LevelFilter::INFO);
    let all = tracing_subscriber::registry().with(filter);
    if as_json {
        let lines = lines.json().flatten_event(true).with_current_span(false);
        all.with(lines.with_span_list(false).with_target(false))
            .init();
    } else {
        all.with(lines.with_target(false)).init();
    }
}
