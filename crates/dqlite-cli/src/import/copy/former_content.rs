//! Saves the content of a database that `restore --force` replaces.
//!
//! The step that replaces the content takes the write lock first, and keeps it until the file is on
//! the disk. So a write is either in that file, or it waits and goes to the new content. If the
//! file cannot be written, or the lock is lost with the leader, nothing is replaced.

use std::io::{self, BufWriter, Write as _};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use std::{panic, thread};

use dqlite_client::blocking::Transaction;
use dqlite_client::internal::platform::{self, FileExt as _};
use dqlite_client::{Code, Config};

use super::STATEMENT_TIMEOUT;
use super::target::objects;
use crate::backup::retention::name_part;
use crate::backup::{self, BackupOptions};
use crate::cli::failure::{Failure, Result};
use crate::cli::progress::{Progress, Unit};
use crate::file::partial::PartialDirectory;

/// How often the holder of the lock sends a request. A node ends a transaction that is idle.
pub(crate) const KEEPALIVE_INTERVAL: Duration = Duration::from_millis(250);

const PAGES: &str = "SELECT data FROM sqlite_dbpage ORDER BY pgno";
/// The offset of the two version bytes in the header, and those of a file without a WAL.
const VERSIONS_AT: u64 = 18;
const WITHOUT_LOG: [u8; 2] = [1, 1];

/// A name in the current directory that no file has.
pub(crate) fn new_path(database: &str) -> PathBuf {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    let name = name_part(database);

    // Several names can have the same part, and a database can be restored twice in a second.
    let path_of = |number| PathBuf::from(format!("{name}-before-restore-{number}.db"));
    let mut paths = (now.unwrap_or_default().as_secs()..u64::MAX).map(path_of);
    paths.find(|path| !path.exists()).unwrap_or_default()
}

/// Saves the committed state. The caller holds the write lock, and no commit is under way.
pub(crate) fn save_committed(
    config: &Config,
    path: &Path,
    options: &BackupOptions,
    progress: &mut Progress,
) -> Result<()> {
    backup::run(config, path, options, progress).map_err(not_saved)?;
    note_saved(path, progress);
    Ok(())
}

/// Saves what a transaction sees, unless that is nothing. It has the write lock, and has not
/// written yet.
pub(crate) fn save_seen_by(
    transaction: &mut Transaction<'_>,
    config: &Config,
    patience: Duration,
    progress: &mut Progress,
) -> Result<()> {
    if objects(transaction)?.is_empty() {
        return Ok(());
    }
    let (path, options) = (
        new_path(&config.database),
        BackupOptions::before_restore(patience),
    );

    // A dump would lack the commits of the former holders of the lock that are still being
    // replicated. An upstream server may have no `sqlite_dbpage`, but it has no such commits.
    match transaction.query_scalar::<i64>("SELECT count(*) FROM sqlite_dbpage WHERE pgno = 1", ()) {
        Ok(_) => {}
        Err(error) if error.code() == Some(Code::ERROR) => {
            return kept_alive(transaction, || {
                save_committed(config, &path, &options, progress)
            });
        }
        Err(error) => return Err(not_saved(error.into())),
    }

    let mut save = || {
        let directory = PartialDirectory::beside(&path)?;
        let copy = directory.path().join("database");
        write_pages(transaction, &copy, &path, progress)?;
        kept_alive(transaction, || {
            backup::keep(config, &copy, &path, &options, progress)
        })
    };
    save().map_err(not_saved)?;
    note_saved(&path, progress);
    Ok(())
}

/// Writes the unfinished `copy` of the file `path`.
fn write_pages(
    transaction: &mut Transaction<'_>,
    copy: &Path,
    path: &Path,
    progress: &mut Progress,
) -> Result<()> {
    let unwritten = |error: io::Error| Failure::unwritten(path, &error);
    let mut file = BufWriter::new(platform::create_private_file(copy).map_err(unwritten)?);

    progress.begin("saving", Unit::Bytes, 0);
    transaction.within(STATEMENT_TIMEOUT);
    for row in transaction.query_stream(PAGES, ())? {
        let page: Vec<u8> = row?.get(0)?;
        file.write_all(&page).map_err(unwritten)?;
        progress.add(page.len() as u64);
    }

    file.flush().map_err(unwritten)?;
    let marked = file.get_ref().write_all_at(&WITHOUT_LOG, VERSIONS_AT);
    marked.map_err(unwritten)
}

/// Runs `work`, while another thread keeps the transaction from being idle.
fn kept_alive(transaction: &mut Transaction<'_>, work: impl FnOnce() -> Result<()>) -> Result<()> {
    thread::scope(|scope| {
        let (working, ended) = mpsc::channel::<()>();
        let keepalive = scope.spawn(move || -> Result<()> {
            while ended.recv_timeout(KEEPALIVE_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                transaction.query_scalar::<i64>("SELECT 1", ())?;
            }
            Ok(())
        });

        let done = work();
        drop(working);
        let kept = keepalive.join();
        done.and(kept.unwrap_or_else(|panic| panic::resume_unwind(panic)))
    })
}

fn not_saved(failure: Failure) -> Failure {
    let what = if backup::set::is_damage(&failure) {
        "the present content cannot be saved; drop a damaged database first"
    } else {
        "the present content cannot be saved, so it is not replaced"
    };
    failure.without_effect().context(what)
}

fn note_saved(path: &Path, progress: &mut Progress) {
    let path = path.display();
    progress.note(&format!("the present content is saved in {path}"));
}
