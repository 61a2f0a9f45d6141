//! Runs an archiver until a signal stops it.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver};
use std::time::{Duration, Instant};
use std::{io, thread};

use dqlite_archive::{Archive, Archiver, Error, Event, Remote, Time};
use dqlite_client::Config;

use crate::cli::failure::{Failure, Result};
use crate::cli::terminal_text::escaped;
use crate::system;

/// How long the last commits and their check may take after a signal.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);

enum Message {
    Event(Event),
    Signal,
    /// The last commits are uploaded, and their check begins.
    Uploaded,
    /// It has the time up to which the check has found all commits.
    Ended(dqlite_archive::Result<Option<Time>>),
}

/// Archives all databases, and keeps the points of the time `keep`.
pub(crate) fn run(config: Config, archive: Archive, keep: Option<Duration>) -> Result<()> {
    let (sender, messages) = mpsc::channel();
    let signals = sender.clone();
    system::on_stop(move |_| drop(signals.send(Message::Signal)))?;
    if let Some(line) = archive.describe_credentials() {
        say(&line);
    }
    let mut leader = Remote::new(config);
    let (place, events) = (archive.to_string(), sender.clone());
    let on_event = move |event| drop(events.send(Message::Event(event)));
    let archiver = Arc::new(Archiver::new(archive, keep, on_event));
    let running = Arc::clone(&archiver);
    thread::spawn(move || {
        let ended = catch_unwind(AssertUnwindSafe(|| {
            running.run(&mut leader)?;
            drop(sender.send(Message::Uploaded));
            running.check_stored(&mut leader)
        }));
        let crashed = |_| Err(Error::Output("the archiver has crashed".to_owned()));
        sender
            .send(Message::Ended(ended.unwrap_or_else(crashed)))
            .is_ok()
    });
    supervise(&archiver, &place, &messages)
}

/// Prints the events until the archiver has ended.
fn supervise(archiver: &Archiver, place: &str, messages: &Receiver<Message>) -> Result<()> {
    let mut deadline: Option<Instant> = None;
    let mut is_uploaded = false;
    loop {
        let left = deadline.map(|end| end.saturating_duration_since(Instant::now()));
        match messages.recv_timeout(left.unwrap_or(Duration::MAX)) {
            Ok(Message::Event(event)) => say(&match event {
                Event::Archiving(time) => format!("archiving to {place}: up to date at {time}"),
                Event::Problem(error) => format!("{error}; trying again"),
                Event::Warning(text) => text,
            }),
            Ok(Message::Signal) if deadline.is_none() => {
                archiver.stop();
                deadline = Some(Instant::now() + STOP_TIMEOUT);
            }
            Ok(Message::Uploaded) => is_uploaded = true,
            Ok(Message::Ended(ended)) => {
                if let Some(time) = ended? {
                    say(&format!("stopped: {place} has all commits until {time}"));
                }
                return Ok(());
            }
            Ok(Message::Signal) | Err(_) if is_uploaded && archiver.failure().is_none() => {
                say(&format!(
                    "stopped before the files of {place} were checked; run `dqlite archive verify`"
                ));
                return Ok(());
            }
            Ok(Message::Signal) | Err(_) => {
                return Err(Failure::failed("the last commits may not be stored"));
            }
        }
    }
}

fn say(text: &str) {
    use io::Write as _;
    // The archive matters more than its log.
    let _ = writeln!(io::stderr(), "dqlite: {}", escaped(text));
}
