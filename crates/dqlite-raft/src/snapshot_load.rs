//! Reads the snapshot of a start on another thread, while raft reads the log.

use std::cell::RefCell;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::{self, JoinHandle};

use crate::interface::{Snapshot, StateMachine};
use crate::{read_ahead, snapshot_file};

type Loaded = io::Result<Arc<dyn Snapshot>>;

enum Load {
    Expected(Arc<dyn StateMachine>),
    Running(PathBuf, JoinHandle<Loaded>),
}

thread_local! {
    /// Libdqlite passes nothing of its caller to the function that learns the file's name.
    static LOAD: RefCell<Option<Load>> = const { RefCell::new(None) };
}

/// Starts raft, which calls [`begin`] and [`finish`] if it has a snapshot.
pub(crate) fn during<T>(machine: &Arc<dyn StateMachine>, start: impl FnOnce() -> T) -> T {
    LOAD.set(Some(Load::Expected(Arc::clone(machine))));
    let result = start();
    // Raft has found the log damaged.
    drop(join());
    result
}

/// *Engine*: it loads the directory a second time after it has put damaged segments aside.
pub(crate) fn begin(path: &Path) {
    LOAD.set(match LOAD.take() {
        Some(Load::Expected(machine)) => {
            let thread = thread::Builder::new().name("dqlite-load".to_owned());
            let file = path.to_owned();
            let thread = thread.spawn(move || read(&file, &*machine));
            thread.ok().map(|it| Load::Running(path.to_owned(), it))
        }
        other => other,
    });
}

/// Returns the snapshot in this file, whether or not its load has begun.
pub(crate) fn finish(path: &Path, machine: &dyn StateMachine) -> Loaded {
    let loaded = join().filter(|(file, _)| file == path);
    loaded.map_or_else(|| read(path, machine), |(_, loaded)| loaded)
}

fn join() -> Option<(PathBuf, Loaded)> {
    match LOAD.take()? {
        Load::Expected(_) => None,
        Load::Running(path, thread) => Some((path, thread.join().ok()?)),
    }
}

pub(crate) fn read(path: &Path, machine: &dyn StateMachine) -> Loaded {
    let file = snapshot_file::open(path)?;
    read_ahead::with(file, |input| machine.read_snapshot(input))
}
