//! Repeats the closing of a segment until it succeeds.
//!
//! *Engine*: it ignores a failure, and closes the later segments. The next start takes the file
//! that is still open for the end of the log, and applies its old entries over the newest data.
//! Later segments, snapshots and truncations all wait for this call, so it must not give up.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;

use crate::error::Error;

const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Raft stops after so many failures. Its host ends the process, and with it the attempts.
const MAX_FAILURES: u64 = 10;

type Fail = Box<dyn Fn(Error) + Send>;

/// Libdqlite passes only the directory to the thread that closes segments.
static RUNNING: Mutex<BTreeMap<PathBuf, Fail>> = Mutex::new(BTreeMap::new());

/// Runs raft's event loop. `fail` stops raft from another thread.
pub(crate) fn during(directory: &Path, fail: impl Fn(Error) + Send + 'static, run: impl FnOnce()) {
    RUNNING.lock().insert(directory.to_owned(), Box::new(fail));
    run();
    RUNNING.lock().remove(directory);
}

/// Fails only if the file is gone, or during a start, which reports the error.
pub(crate) fn retry(
    directory: &Path,
    name: &str,
    close: impl Fn() -> Result<(), String>,
) -> Result<(), String> {
    let mut failures = 0;
    while let Err(reason) = close() {
        failures += 1;
        let may_exist = directory.join(name).try_exists().unwrap_or(true);
        let message = format!("close the segment {name}: {reason}");
        match RUNNING.lock().get(directory).filter(|_| may_exist) {
            None => return Err(reason),
            Some(_) if failures == 1 => tracing::warn!("{message}; tries again"),
            Some(fail) if failures == MAX_FAILURES => fail(Error::Other(message)),
            Some(_) => {}
        }
        thread::sleep(RETRY_DELAY);
    }
    Ok(())
}
