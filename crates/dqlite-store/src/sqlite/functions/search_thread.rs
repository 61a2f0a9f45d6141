//! Runs a search that may be long on another thread, because nothing can interrupt the matcher.
//!
//! A cancelled statement abandons the thread, which ends with its present search.

use std::sync::Mutex;
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use rusqlite::Result;

use super::arguments::{check_interrupt, invalid};
use crate::sync::lock;

const INTERRUPT_INTERVAL: Duration = Duration::from_millis(10);
const MAX_WAITING_RESULTS: usize = 256;
/// No search begins while this many abandoned threads still use CPU and memory.
const MAX_ABANDONED: usize = 4;

static ABANDONED: Mutex<Vec<JoinHandle<()>>> = Mutex::new(Vec::new());

/// Gives `consume` each result that `search` sends. `search` must end when a send fails.
pub(super) fn run<T: Send + 'static>(
    search: impl FnOnce(SyncSender<T>) + Send + 'static,
    mut consume: impl FnMut(T) -> Result<()>,
) -> Result<()> {
    while abandoned() >= MAX_ABANDONED {
        check_interrupt()?;
        thread::sleep(INTERRUPT_INTERVAL);
    }

    let (sender, results) = sync_channel(MAX_WAITING_RESULTS);
    let builder = thread::Builder::new().name("dqlite-regexp".to_owned());
    let thread = builder.spawn(|| search(sender)).map_err(invalid)?;

    loop {
        let consumed = match results.recv_timeout(INTERRUPT_INTERVAL) {
            Ok(result) => consume(result),
            Err(RecvTimeoutError::Timeout) => check_interrupt(),
            Err(RecvTimeoutError::Disconnected) => {
                return thread.join().map_err(|_| invalid("the search has failed"));
            }
        };

        // The return drops the receiver, so the thread's next send fails.
        if consumed.is_err() {
            lock(&ABANDONED).push(thread);
            return consumed;
        }
    }
}

fn abandoned() -> usize {
    let mut threads = lock(&ABANDONED);
    threads.retain(|it| !it.is_finished());
    threads.len()
}
