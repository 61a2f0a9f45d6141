//! Progress on stderr: one changing line in a terminal, or JSON lines for programs.

use std::io::{self, IsTerminal as _, Write as _};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use serde_json::json;

use crate::cli::exit_status::ExitStatus;
use crate::cli::terminal_text::{escaped, escaped_line};

use super::failure::{Failure, Result};

/// How progress is shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum ProgressMode {
    /// One line if stderr is a terminal, else nothing.
    Auto,
    /// A JSON object per line.
    Json,
    /// Nothing.
    None,
}

/// The unit of the numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unit {
    Rows,
    Bytes,
}

const INTERVAL: Duration = Duration::from_millis(200);

/// Reports the progress of one command.
#[derive(Debug)]
pub(crate) struct Progress {
    mode: ProgressMode,
    phase: &'static str,
    item: String,
    unit: Unit,
    done: u64,
    total: u64,
    since: Instant,
    shown: Option<Instant>,
}

impl Progress {
    pub(crate) fn new(mode: ProgressMode) -> Self {
        let mode = match mode {
            ProgressMode::Auto if !io::stderr().is_terminal() => ProgressMode::None,
            mode => mode,
        };
        Self {
            mode,
            phase: "",
            item: String::new(),
            unit: Unit::Rows,
            done: 0,
            total: 0,
            since: Instant::now(),
            shown: None,
        }
    }

    /// Begins a phase. `total` is 0 if it is not known.
    pub(crate) fn begin(&mut self, phase: &'static str, unit: Unit, total: u64) {
        (self.phase, self.unit) = (phase, unit);
        (self.done, self.total) = (0, total);
        self.item.clear();
        (self.since, self.shown) = (Instant::now(), None);
        self.show();
    }

    /// Names what is worked on, such as a table.
    pub(crate) fn item(&mut self, name: &str) {
        if self.item != name {
            name.clone_into(&mut self.item);
            self.show();
        }
    }

    /// Sets what is done.
    pub(crate) fn reach(&mut self, done: u64) {
        self.done = done;
        let is_over = done == self.total;
        if is_over || self.shown.is_none_or(|shown| shown.elapsed() >= INTERVAL) {
            self.show();
        }
    }

    /// Sets what is done, and the total that turned out.
    pub(crate) fn set(&mut self, done: u64, total: u64) {
        if (done, total) != (self.done, self.total) {
            self.total = total;
            self.reach(done);
        }
    }

    /// Adds to what is done.
    pub(crate) fn add(&mut self, done: u64) {
        self.reach(self.done + done);
    }

    /// Runs work that cannot report by itself. Meanwhile another thread shows what is `done`.
    pub(crate) fn during<T>(
        &mut self,
        done: impl Fn() -> u64 + Sync,
        work: impl FnOnce() -> T,
    ) -> T {
        if self.mode == ProgressMode::None {
            return work();
        }

        let result = thread::scope(|scope| {
            // The thread ends when the sender is dropped, also after a panic of the work.
            let (_is_running, end) = mpsc::channel::<()>();
            let (progress, done) = (&mut *self, &done);
            scope.spawn(move || {
                while end.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                    progress.set(done(), progress.total);
                }
            });
            work()
        });
        self.done = done();
        self.show();
        result
    }

    pub(crate) const fn total(&self) -> u64 {
        self.total
    }

    /// Writes a message that does not belong to the result.
    pub(crate) fn note(&mut self, text: &str) {
        self.clear();
        match self.mode {
            ProgressMode::Json => line(&json!({ "type": "note", "text": text }).to_string()),
            _ => line(&format!("dqlite: {}", escaped(text))),
        }
    }

    /// Reports the failure of the command.
    pub(crate) fn fail(&mut self, failure: Failure) -> Result<ExitStatus> {
        self.clear();
        if self.mode != ProgressMode::Json {
            return Err(failure);
        }
        let status = failure.status as u8;
        let error = json!({ "type": "error", "status": status, "message": failure.message });
        line(&error.to_string());
        Ok(failure.status)
    }

    /// Removes the line, before other output.
    pub(crate) fn clear(&self) {
        if self.mode == ProgressMode::Auto && self.shown.is_some() {
            // Nobody can be told if stderr is closed.
            let _ = write!(io::stderr(), "\r\x1b[K");
        }
    }

    fn show(&mut self) {
        if self.mode == ProgressMode::None {
            return;
        }
        self.shown = Some(Instant::now());
        let seconds = self.since.elapsed().as_secs_f64();
        #[expect(clippy::cast_precision_loss, reason = "a rate for people")]
        let rate = self.done as f64 / seconds.max(0.001);
        if self.mode == ProgressMode::Json {
            let unit = if self.unit == Unit::Rows {
                "rows"
            } else {
                "bytes"
            };
            return line(
                &json!({
                    "type": "progress", "phase": self.phase, "item": self.item, "unit": unit,
                    "done": self.done, "total": self.total, "rate": rate.round(),
                })
                .to_string(),
            );
        }
        let mut text = format!("{} {}", self.phase, escaped_line(&self.item));
        if self.done > 0 || self.total > 0 {
            text = format!("{} {}", text.trim_end(), self.amount(self.done));
            if let Some(percent) = self.done.saturating_mul(100).checked_div(self.total) {
                text = format!("{text} of {} ({percent}%)", self.amount(self.total));
            }
            if seconds > 0.5 {
                #[expect(
                    clippy::cast_possible_truncation,
                    clippy::cast_sign_loss,
                    reason = "a rate"
                )]
                let rate = self.amount(rate as u64);
                text = format!("{text}, {rate}/s");
            }
        }
        let _ = write!(io::stderr(), "\r\x1b[K{text}");
    }

    fn amount(&self, number: u64) -> String {
        match self.unit {
            Unit::Rows => format!("{} rows", grouped(number)),
            Unit::Bytes => size(number),
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.clear();
    }
}

fn line(text: &str) {
    // Nobody can be told if stderr is closed.
    let _ = writeln!(io::stderr(), "{text}");
}

/// A number with commas between thousands.
pub(crate) fn grouped(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::new();
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// A number with its noun, such as `1 row` or `2 rows`.
pub(crate) fn counted(number: u64, noun: &str) -> String {
    let plural = if number == 1 { "" } else { "s" };
    format!("{} {noun}{plural}", grouped(number))
}

/// A number of bytes in MB, or in kB if it is small.
pub(crate) fn size(bytes: u64) -> String {
    #[expect(clippy::cast_precision_loss, reason = "one decimal is shown")]
    let kilobytes = bytes as f64 / 1e3;
    if kilobytes < 1e3 {
        return format!("{kilobytes:.1} kB");
    }
    format!("{:.1} MB", kilobytes / 1e3)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_readable() {
        assert_eq!(grouped(0), "0");
        assert_eq!(grouped(999), "999");
        assert_eq!(grouped(1_234_567), "1,234,567");
        assert_eq!(counted(1, "row"), "1 row");
        assert_eq!(counted(0, "row"), "0 rows");
        assert_eq!(size(12_340_000), "12.3 MB");
        assert_eq!(size(8192), "8.2 kB");
    }
}
