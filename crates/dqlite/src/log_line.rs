//! Reads the level of a log line, and passes the line on.

use std::io::{self, Write as _};

use dqlite_control::options::LogLevel;
use tracing::Dispatch;
use tracing::subscriber::NoSubscriber;

/// A line of a node's log; see [`Event::Log`](crate::Event::Log).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogLine<'a> {
    /// The level. Lines of C libraries have none and count as warnings.
    pub level: LogLevel,
    /// The message, without time and level.
    pub text: &'a str,
}

impl<'a> LogLine<'a> {
    /// Splits a line into level and message.
    ///
    /// ```
    /// use dqlite::{LogLevel, LogLine};
    ///
    /// let line = LogLine::parse("2026-01-31T12:00:00.000000Z  INFO state joining -> ready");
    /// assert_eq!((line.level, line.text), (LogLevel::Info, "state joining -> ready"));
    /// ```
    pub fn parse(line: &'a str) -> Self {
        Self::with_level(line).unwrap_or(Self {
            level: LogLevel::Warn,
            text: line,
        })
    }

    fn with_level(line: &'a str) -> Option<Self> {
        let (time, rest) = line.split_once(' ')?;
        let (word, text) = rest.trim_start().split_once(' ')?;
        let mut levels = LogLevel::ALL.iter().copied();
        let level = levels.find(|level| level.as_str().eq_ignore_ascii_case(word))?;
        (time.ends_with('Z') && time.starts_with(|c: char| c.is_ascii_digit()))
            .then_some(Self { level, text })
    }

    /// Logs a warning that belongs to no running node.
    pub(crate) fn warn(text: &'a str) {
        let level = LogLevel::Warn;
        let line = Self { level, text };
        line.trace();
        line.print_if_not_traced();
    }

    /// Sends the line to the subscriber of this process, at its own level.
    pub(crate) fn trace(self) {
        let text = self.text;
        match self.level {
            LogLevel::Error => tracing::error!(target: "dqlite::node", "{text}"),
            LogLevel::Warn => tracing::warn!(target: "dqlite::node", "{text}"),
            LogLevel::Info => tracing::info!(target: "dqlite::node", "{text}"),
            LogLevel::Debug => tracing::debug!(target: "dqlite::node", "{text}"),
            LogLevel::Trace => tracing::trace!(target: "dqlite::node", "{text}"),
        }
    }

    /// Prints a warning or an error on stderr, unless this process has a subscriber. Otherwise
    /// nobody would learn of a full disk.
    pub(crate) fn print_if_not_traced(self) {
        let is_serious = matches!(self.level, LogLevel::Error | LogLevel::Warn);
        if is_serious && tracing::dispatcher::get_default(Dispatch::is::<NoSubscriber>) {
            // A closed stderr must not end the supervisor, as the panic of `eprintln!` would.
            let _ = writeln!(io::stderr(), "dqlite: {}", self.text);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_without_level_are_warnings() {
        for text in [
            "realloc(): invalid next size",
            "",
            "INFO",
            "an INFO message",
        ] {
            let line = LogLine::parse(text);
            assert_eq!((line.level, line.text), (LogLevel::Warn, text));
        }
    }
}
