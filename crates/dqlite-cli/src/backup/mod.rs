//! Copies a database of a cluster to a file.

pub(crate) mod archiver;
mod content;
mod freshness;
mod last_backup;
pub(crate) mod retention;
pub(crate) mod revoked;
pub(crate) mod salvage;
pub(crate) mod schedule;
pub(crate) mod set;

use std::fs::{self, File};
use std::io::{self, BufWriter, Read, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use std::{panic, thread};

use dqlite_client::blocking::{Admin, LocalCopies};
use dqlite_client::internal::platform;
use dqlite_client::internal::unused_space;
use dqlite_client::{Address, Config, ErrorKind, Lag, LocalCopy};
use lz4_flex::frame::{BlockMode, FrameEncoder, FrameInfo};
use parking_lot::Mutex;
use serde_json::{Value, json};

use self::freshness::Mark;
use self::revoked::Revoked;
use crate::cli::databases::is_missing;
use crate::cli::exit_status::ExitStatus;
use crate::cli::failure::{Failure, Result};
use crate::cli::progress::{Progress, ProgressMode, Unit, size};
use crate::cli::report::Report;
use crate::cli::retry::Patience;
use crate::file::digest::{self, Counted, Hashed};
use crate::file::integrity::check_copy;
use crate::file::output;
use crate::file::partial::{self, PartialDirectory};

/// A follower usually has a write after this time.
const FOLLOWING_PAUSE: Duration = Duration::from_millis(100);

/// Gives a finished file its name.
type Publish = fn(&Path, &Path) -> io::Result<()>;

/// The node to copy from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum From {
    /// A follower that has every acknowledged write, else the leader.
    Any,
    /// The leader, which has every acknowledged write.
    Leader,
    /// This node, however far behind it is.
    Node(Address),
}

/// Options of a backup.
#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "options of the command line")]
pub(crate) struct BackupOptions {
    pub(crate) from: From,
    /// Every write that was acknowledged before the start must be in the copy.
    pub(crate) is_fresh: bool,
    pub(crate) compresses: bool,
    pub(crate) overwrites: bool,
    /// Writes the SHA-256 beside the file.
    pub(crate) has_digest: bool,
    /// Writes the revoked names beside the file.
    pub(crate) has_revoked: bool,
    /// Keeps the unused space as it is, with the deleted rows in it.
    pub(crate) is_exact: bool,
    /// A copy that fails the check is kept beside the file.
    pub(crate) keeps_corrupt: bool,
    /// How long to look for another node after one has failed.
    pub(crate) patience: Duration,
}

impl BackupOptions {
    /// A plain copy of the leader in a new file.
    pub(crate) const fn of_leader(patience: Duration) -> Self {
        Self {
            from: From::Leader,
            is_fresh: false,
            compresses: false,
            overwrites: false,
            has_digest: false,
            has_revoked: false,
            is_exact: false,
            keeps_corrupt: true,
            patience,
        }
    }

    /// A temporary copy, whose pages are compared with those of a file.
    pub(crate) fn for_comparison(patience: Duration) -> Self {
        Self {
            is_exact: true,
            keeps_corrupt: false,
            ..Self::of_leader(patience)
        }
    }

    /// The content that a restore replaces.
    pub(crate) fn before_restore(patience: Duration) -> Self {
        Self {
            has_revoked: true,
            ..Self::of_leader(patience)
        }
    }
}

/// A finished backup.
#[derive(Clone, Debug)]
pub(crate) struct Backup {
    pub(crate) path: PathBuf,
    pub(crate) address: String,
    pub(crate) is_leader: bool,
    /// True if the copy is known to have every write that was acknowledged before the start.
    pub(crate) is_current: bool,
    /// The size of the database.
    pub(crate) bytes: u64,
    pub(crate) file_bytes: u64,
    pub(crate) sha256: String,
}

/// Writes a checked copy of the configured database to `path`.
pub(crate) fn run(
    config: &Config,
    path: &Path,
    options: &BackupOptions,
    progress: &mut Progress,
) -> Result<Backup> {
    run_with(config, path, options, partial::publish, &mut None, progress)
}

/// The same with the function that gives the finished files their names. `revoked` keeps the
/// cluster's answer for the next database.
fn run_with(
    config: &Config,
    path: &Path,
    options: &BackupOptions,
    publish: Publish,
    revoked: &mut Option<Revoked>,
    progress: &mut Progress,
) -> Result<Backup> {
    output::check_database(path, options.overwrites)?;
    let directory = PartialDirectory::beside(path)?;
    let copy = fetch_fresh(config, &directory, path, options, progress)
        .map_err(|failure| salvage::with_advice(failure, config, &options.from))?;
    if options.has_revoked && revoked.is_none() {
        *revoked = Some(Revoked::of_cluster(config, options, progress)?);
    }

    // The check follows this step, so it covers the bytes that are stored.
    let unwritten = |error| Failure::unwritten(path, &error);
    if !options.is_exact {
        unused_space::clear(copy.path()).map_err(unwritten)?;
    }
    let finished = directory.path().join("finished");
    let sha256 = check_and_store(&copy, &finished, path, options, progress)?;
    let file_bytes = fs::metadata(&finished)?.len();

    // The digest is written first, so that a full disk leaves a former backup as it was.
    let digest = directory.path().join("digest");
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    platform::create_private_file(&digest)
        .and_then(|mut file| file.write_all(format!("{sha256}  {name}\n").as_bytes()))
        .map_err(unwritten)?;

    // Another process may have created the file meanwhile.
    output::check_database(path, options.overwrites)?;
    publish_backup(&finished, path, revoked.as_ref(), publish).map_err(unwritten)?;
    if options.has_digest {
        publish(&digest, &digest::path_of(path)).map_err(unwritten)?;
    }

    let stamp = copy.stamp();
    let is_leader = stamp.lag == Lag::Led;
    Ok(Backup {
        path: path.to_owned(),
        address: stamp.address.clone(),
        is_leader,
        is_current: options.is_fresh || !matches!(options.from, From::Node(_)),
        bytes: stamp.bytes,
        file_bytes,
        sha256,
    })
}

/// Makes a backup at `path` of a copy that the caller has written to a partial directory.
pub(crate) fn keep(
    config: &Config,
    copy: &Path,
    path: &Path,
    options: &BackupOptions,
    progress: &mut Progress,
) -> Result<()> {
    let unwritten = |error| Failure::unwritten(path, &error);
    let revoked = Revoked::of_cluster(config, options, progress)?;
    unused_space::clear(copy).map_err(unwritten)?;
    check_copy(copy, Some(path), progress)?;

    output::check_database(path, options.overwrites)?;
    publish_backup(copy, path, Some(&revoked), partial::publish).map_err(unwritten)
}

/// Gives a finished backup its name. The revoked names come first and go last, so that no crash
/// leaves a backup without them.
pub(crate) fn publish_backup(
    finished: &Path,
    path: &Path,
    revoked: Option<&Revoked>,
    publish: Publish,
) -> io::Result<()> {
    let revoked = revoked.filter(|revoked| !revoked.is_empty());
    if let Some(revoked) = revoked {
        let unfinished = finished.with_extension("revoked");
        revoked.write(&unfinished)?;
        publish(&unfinished, &revoked::path_of(path))?;
    }

    // The checksum of a replaced file would stop a restore of the new one.
    remove_if_present(&digest::path_of(path))?;
    publish(finished, path)?;

    if revoked.is_none() {
        remove_if_present(&revoked::path_of(path))?;
    }
    Ok(())
}

/// Checks the copy, while other threads make the `finished` file of it. Returns the SHA-256 of that
/// file. The threads read at the same time, so often only the first of them waits for the disk.
fn check_and_store(
    copy: &LocalCopy,
    finished: &Path,
    path: &Path,
    options: &BackupOptions,
    progress: &mut Progress,
) -> Result<String> {
    let (source, read_bytes) = (copy.path(), AtomicU64::new(0));
    let stored = thread::scope(|scope| -> Result<io::Result<String>> {
        let storing = scope.spawn(|| store(source, finished, options.compresses, &read_bytes));

        // A failed check renames the copy. The error that this may cause in `store` is of no use.
        check(copy, options.keeps_corrupt.then_some(path), progress)?;

        let phase = if options.compresses {
            "compressing"
        } else {
            "storing"
        };
        progress.begin(phase, Unit::Bytes, copy.stamp().bytes);
        let joined = progress.during(|| read_bytes.load(Ordering::Relaxed), || storing.join());
        Ok(joined.unwrap_or_else(|panic| panic::resume_unwind(panic)))
    })?;
    stored.map_err(|error| Failure::unwritten(path, &error))
}

/// Creates the finished file. Returns its SHA-256.
fn store(
    copy: &Path,
    finished: &Path,
    compresses: bool,
    read_bytes: &AtomicU64,
) -> io::Result<String> {
    let open = |path| {
        File::open(path).map(|inner| Counted {
            inner,
            bytes: read_bytes,
        })
    };
    if compresses {
        return compress(&mut open(copy)?, finished);
    }

    // Both names are in the same directory. File systems without hard links copy the data.
    fs::hard_link(copy, finished).or_else(|_| fs::copy(copy, finished).map(drop))?;
    let mut file = open(finished)?;
    thread::scope(|scope| {
        // The disk writes meanwhile, so `publish` has little to wait for. An error must count here,
        // because Linux reports a failed write to one sync only.
        let syncing = scope.spawn(|| platform::sync_file(finished));
        let sha256 = digest::of(&mut file, &mut Progress::new(ProgressMode::None));

        let synced = syncing.join();
        synced.unwrap_or_else(|panic| panic::resume_unwind(panic))?;
        sha256
    })
}

/// Removes a backup and the files beside it, as far as they exist.
pub(crate) fn remove(path: &Path) -> io::Result<()> {
    remove_if_present(path)?;
    remove_if_present(&digest::path_of(path))?;
    remove_if_present(&revoked::path_of(path))
}

fn remove_if_present(file: &Path) -> io::Result<()> {
    // A name can be too long for its ending. No such file exists then.
    if !file.exists() {
        return Ok(());
    }
    match fs::remove_file(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// Copies the database. A follower that lags behind is copied again, if that matters.
fn fetch_fresh(
    config: &Config,
    directory: &PartialDirectory,
    path: &Path,
    options: &BackupOptions,
    progress: &mut Progress,
) -> Result<LocalCopy> {
    let mark = if options.is_fresh {
        let mark = Mark::write(config, options.patience)?;
        thread::sleep(FOLLOWING_PAUSE);
        Some(mark)
    } else {
        None
    };
    let mut patience = Patience::new(options.patience);
    loop {
        let fetched = fetch(config, directory.path(), options, progress)
            .inspect_err(|error| {
                if error.kind() == ErrorKind::NoLeader {
                    progress.note("without a leader, --from HOST:PORT copies what that node has");
                }
            })
            .map_err(|error| Failure::of_copy(path, error));
        let Some(mark) = mark else { return fetched };

        let lagging = match (fetched, &options.from) {
            (Ok(copy), _) if mark.is_in(copy.path())? => return Ok(copy),
            (Ok(copy), _) => copy.stamp().address.clone(),
            // The leader has taken the mark, so the database exists.
            (Err(failure), From::Node(node)) if is_missing(&failure) => node.to_string(),
            (Err(failure), _) => return Err(failure),
        };
        let lags = format!("{lagging} lags behind the leader");
        if !patience.pause(&lags, progress) {
            let text = format!("{lags}; --from leader copies the leader");
            return Err(Failure::failed(text));
        }
    }
}

/// Copies the database from the first node that stays alive until the end.
fn fetch(
    config: &Config,
    directory: &Path,
    options: &BackupOptions,
    progress: &mut Progress,
) -> dqlite_client::Result<LocalCopy> {
    let arrived = Arc::new(Mutex::new((0, 0)));
    let seen = Arc::clone(&arrived);
    let copies = LocalCopies::new(config, directory).with_progress(move |bytes, total| {
        *seen.lock() = (bytes, total);
    });
    progress.begin("copying", Unit::Bytes, 0);
    let copies = &copies;
    let copying = |copies: LocalCopies, progress: &mut Progress| {
        thread::scope(|scope| {
            let copy = scope.spawn(move || copies.refresh());
            while !copy.is_finished() {
                let (bytes, total) = *arrived.lock();
                progress.set(bytes, total);
                thread::sleep(Duration::from_millis(10));
            }
            copy.join()
                .unwrap_or_else(|panic| panic::resume_unwind(panic))
        })
    };
    let mut patience = Patience::new(options.patience);
    loop {
        let source = match &options.from {
            From::Any => Ok(copies.clone().with_acknowledged_writes()),
            From::Node(address) => Ok(copies.clone().from_node(address.clone())),
            From::Leader => leader(config)
                .map(|leader| copies.clone().from_node(leader).with_acknowledged_writes()),
        };
        let error = match source.and_then(|source| copying(source, progress)) {
            Ok(copy) => return Ok(copy),
            Err(error) => error,
        };
        let is_local = error.kind() == ErrorKind::Usage || error.kind() == ErrorKind::Config;
        let is_final = is_local || error.failure().is_some();
        if is_final || !patience.pause(&error.to_string(), progress) {
            return Err(error);
        }
    }
}

fn leader(config: &Config) -> dqlite_client::Result<Address> {
    let leader = Admin::new(config).leader()?;
    Address::advertised(&leader.address)
}

/// Runs SQLite's own check. A copy that fails it is kept beside `path`.
fn check(copy: &LocalCopy, path: Option<&Path>, progress: &mut Progress) -> Result<()> {
    let finding = match check_copy(copy.path(), path, progress) {
        Err(failure) if failure.status == ExitStatus::Damaged => failure.message,
        checked => return checked,
    };
    let text = format!("the copy from {}: {finding}", copy.stamp().address);
    Err(Failure::damaged(text + ". Try another node with --from"))
}

fn compress(from: &mut impl Read, to: &Path) -> io::Result<String> {
    let hashed = Hashed::new(BufWriter::new(platform::create_private_file(to)?));
    let frame = FrameInfo::new()
        .block_mode(BlockMode::Linked)
        .content_checksum(true);
    let mut encoder = FrameEncoder::with_frame_info(frame, hashed);
    digest::copy(from, &mut encoder, &mut Progress::new(ProgressMode::None))?;
    let hashed = encoder.finish().map_err(io::Error::from)?;
    let (mut file, sha256) = hashed.finish();
    file.flush()?;
    Ok(sha256)
}

impl Backup {
    /// The description for programs.
    pub(crate) fn to_json(&self) -> Value {
        json!({
            "file": self.path, "bytes": self.bytes, "file_bytes": self.file_bytes,
            "sha256": self.sha256, "source": self.address, "leader": self.is_leader,
            "current": self.is_current,
        })
    }

    /// The result of a command that has taken this time.
    pub(crate) fn report(&self, time: Duration) -> Report {
        let (mut json, seconds) = (self.to_json(), time.as_secs_f64());
        json["seconds"] = seconds.into();
        let role = match (self.is_leader, self.is_current) {
            (true, true) => "the leader",
            (false, true) => "a follower",
            (true, false) => "the leader, unconfirmed, so it may lack acknowledged writes",
            (false, false) => "a follower that may lack acknowledged writes",
        };
        let compressed = if self.file_bytes == self.bytes {
            String::new()
        } else {
            format!(", compressed to {}", size(self.file_bytes))
        };
        let text = format!(
            "{}: {}{compressed}, from {}, {role}, checked, in {seconds:.1} s",
            self.path.display(),
            size(self.bytes),
            self.address
        );
        Report { text, json }
    }
}
