//! When a backup of each database was last reported to this node, for its metrics.
//!
//! The file `last-backups` keeps the times over a restart. It is not synced: after a power failure
//! the node shows an older time or none, and an alert errs on the safe side.
//!
//! A backup of all databases reports them one by one. So a report only adds its time to the end of
//! the JSON object. If a name is there twice, readers take the last time.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use dqlite_client::internal::whole_file::{self, Limit};
use parking_lot::Mutex;

use crate::storage::data_dir::write_unsynced;

/// Seconds since 1970, by the name of the database.
type Times = BTreeMap<String, u64>;

pub(crate) struct LastBackups {
    times: Mutex<Times>,
    /// Locked during a write. Readers of `times` never wait for the disk.
    file: Mutex<TimesFile>,
}

struct TimesFile {
    path: PathBuf,
    /// The times that may be added before the file is written anew, without the outdated ones. It
    /// is 0 while the file may be damaged.
    room: usize,
}

impl LastBackups {
    /// A missing or damaged file has no times.
    pub(in crate::replica) fn read(directory: &Path) -> Self {
        let path = directory.join("last-backups");
        let text = whole_file::read(&path, Limit::LIST).unwrap_or_default();
        Self {
            times: Mutex::new(serde_json::from_slice(&text).unwrap_or_default()),
            file: Mutex::new(TimesFile { path, room: 0 }),
        }
    }

    pub(crate) fn time_of(&self, database: &str) -> Option<u64> {
        self.times.lock().get(database).copied()
    }

    /// Shows the times of all databases. Some of those databases may have been dropped.
    pub(crate) fn inspect<T>(&self, look: impl FnOnce(&Times) -> T) -> T {
        look(&self.times.lock())
    }

    pub(crate) fn record(&self, database: &str, time: u64) {
        let mut file = self.file.lock();
        self.times.lock().insert(database.to_owned(), time);

        if file.room > 0 && append(&file.path, database, time).is_ok() {
            file.room -= 1;
        } else {
            self.rewrite(&mut file);
        }
    }

    pub(crate) fn forget(&self, database: &str) {
        let mut file = self.file.lock();
        let known = self.times.lock().remove(database);
        if known.is_some() {
            self.rewrite(&mut file);
        }
    }

    fn rewrite(&self, file: &mut TimesFile) {
        let times = self.times.lock();
        let text = serde_json::to_vec(&*times).expect("a map of strings");
        // An empty object gets no room, because an added time begins with a comma.
        file.room = times.len();
        drop(times);

        if let Err(error) = write_unsynced(&file.path, &text) {
            tracing::warn!("cannot write {}: {error}", file.path.display());
            file.room = 0;
        }
    }
}

/// Replaces the closing brace with a further time, in one write.
fn append(path: &Path, database: &str, time: u64) -> io::Result<()> {
    let file = File::options().write(true).open(path)?;
    let brace = file.metadata()?.len().checked_sub(1);
    let brace = brace.ok_or(io::ErrorKind::UnexpectedEof)?;

    let name = serde_json::to_string(database)?;
    file.write_all_at(format!(",{name}:{time}}}").as_bytes(), brace)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn file_has_the_times_after_each_change_and_stays_small() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("last-backups");
        fs::write(&path, "{\"torn").unwrap();
        let backups = LastBackups::read(directory.path());

        let mut random = fastrand::Rng::with_seed(1);
        for time in 0..500 {
            let name = ["a", "\"b\"", "c}"][random.usize(..3)];
            if time > 0 && time < 200 && random.bool() {
                backups.forget(name);
            } else {
                backups.record(name, time);
            }

            let text = fs::read(&path).unwrap();
            let stored: Times = serde_json::from_slice(&text).unwrap();
            assert_eq!(stored, *backups.times.lock());
            assert!(text.len() < 100, "{}", text.len());
        }
    }
}
