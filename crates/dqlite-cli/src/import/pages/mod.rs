//! Copies an SQLite file into a cluster page by page. The leader switches to it in one step.
//!
//! An upload that ends early has changed nothing, and is repeated. One whose answer is lost is
//! repeated only if the database is unchanged: clients may have written to the restored one.

mod contents;
mod image;
mod utf8;

use std::path::PathBuf;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::{io, panic, thread};

use dqlite_client::admin::IfExists;
use dqlite_client::blocking::{Admin, Connection};
use dqlite_client::{Behavior, Config, Consistency, Error, Outcome};
use dqlite_proto::Code;

use super::copy::former_content::{self, KEEPALIVE_INTERVAL};
use super::copy::{Copied, CopyOptions, Existing, Method, Present};
use crate::backup::{self, BackupOptions};
use crate::cli::failure::{Failure, Result};
use crate::cli::progress::{Progress, Unit};
use crate::cli::retry::{Patience, patiently};
use crate::file::database::Database;
use crate::file::partial::{self, PartialDirectory};
use crate::file::reader::Reader as _;

pub(crate) use self::image::Image;

/// Refusals after which rows can be copied: no administration rights, an older or silent member, a
/// small `max_frame_bytes`, and a target that is not empty, which the row copy judges more closely.
const DECLINES: [Code; 4] = [Code::AUTH, Code::NOTFOUND, Code::TOOBIG, Code::CONSTRAINT];
const NOT_A_PART: &str = ". The database has its former content or the whole file, never a part; \
    look which before you repeat the command";

/// An upload in progress.
pub(crate) struct PageCopy<'a> {
    pub(crate) config: &'a Config,
    pub(crate) image: &'a Image<'a>,
    pub(crate) options: CopyOptions,
    /// True for a table of a text file, whose rows also fit where its pages lack memory or space.
    pub(crate) prefers_rows_to_failure: bool,
}

/// The end of one upload.
enum Attempt {
    Switched,
    /// The cluster does not take pages.
    Declined(Error),
    /// Nothing has changed.
    Failed(Failure),
    Unknown(Failure),
}

impl PageCopy<'_> {
    /// Returns `None` if the cluster does not take pages. Nothing has changed then.
    pub(crate) fn run(&self, progress: &mut Progress) -> Result<Option<Copied>> {
        let (tables, rows) = contents::count(self.image.database())?;
        partial::say_at_signals(NOT_A_PART);
        let mut patience = Patience::new(self.options.patience);
        let mut saved = None;
        loop {
            let version = self.schema_version(Behavior::Deferred)?;
            let failure = match self.upload(&mut saved, progress)? {
                Attempt::Switched => break,
                Attempt::Declined(error) => {
                    let is_forced = self.options.existing == Existing::Replace;
                    let reason = if is_forced && error.code() == Some(Code::CONSTRAINT) {
                        "the leader is too old to lock the database while it is saved"
                    } else {
                        error.failure().map_or("", |failure| &failure.message)
                    };
                    progress.note(&format!("copying rows instead of pages: {reason}"));
                    return Ok(None);
                }
                Attempt::Failed(failure) => failure,
                Attempt::Unknown(failure) => match self.has_switched(version, progress) {
                    Ok(true) => break,
                    Ok(false) => failure,
                    Err(doubt) => return Err(failure.with_unknown_outcome(&doubt)),
                },
            };
            if !failure.is_transient() || !patience.pause(&failure.message, progress) {
                return Err(failure.without_effect().followed_by("Nothing was changed"));
            }
        }
        Ok(Some(Copied {
            method: Method::Pages,
            tables,
            rows,
            compared: self.options.compares && self.image.equals_source(),
            ..Copied::default()
        }))
    }

    fn upload(&self, saved: &mut Option<PathBuf>, progress: &mut Progress) -> Result<Attempt> {
        let (name, bytes) = (&self.config.database, self.image.bytes());
        let existing = self.options.existing;
        progress.begin("copying", Unit::Bytes, bytes);
        let (mut from, mut to) = io::pipe()?;
        let mut admin = Admin::new(self.config);
        let (written, restored) = thread::scope(|scope| -> Result<_> {
            let (tell_locked, on_locked) = mpsc::channel();
            let (tell_saved, on_saved) = mpsc::channel();
            let upload = scope.spawn(move || {
                if existing != Existing::Replace {
                    return admin.restore_database(name, &mut from, bytes, IfExists::Fail);
                }
                let mut tell_locked = Some(tell_locked);
                let mut wait = move || is_saved(&mut tell_locked, &on_saved);
                admin.restore_after_saving(name, &mut from, bytes, &mut wait)
            });
            let written = self.image.write_to(&mut to, progress);
            drop(to);

            // An error drops `tell_saved`, which ends the upload without a change.
            if on_locked.recv().is_ok() {
                let done = self.save(saved, progress);
                done.map_err(|failure| failure.followed_by("Nothing was changed"))?;
                // If the upload has failed meanwhile, its result tells why.
                let _ = tell_saved.send(());
            }
            Ok((written, upload.join()))
        })?;
        let Err(error) = restored.unwrap_or_else(|panic| panic::resume_unwind(panic)) else {
            return Ok(Attempt::Switched);
        };
        Ok(match (written, error.code()) {
            (Err(cause), _) if cause.kind() != io::ErrorKind::BrokenPipe => {
                Attempt::Failed(Failure::from(cause).context("cannot read the file"))
            }
            (_, Some(code)) if DECLINES.contains(&code) => Attempt::Declined(error),
            (_, Some(Code::FULL)) if self.prefers_rows_to_failure => Attempt::Declined(error),
            _ if error.outcome() == Outcome::Unknown => Attempt::Unknown(error.into()),
            _ => Attempt::Failed(error.into()),
        })
    }

    /// Saves what the upload will replace. `saved` is the file of an attempt that had no effect.
    fn save(&self, saved: &mut Option<PathBuf>, progress: &mut Progress) -> Result<()> {
        let (config, patience) = (self.config, self.options.patience);
        let of_leader = config.clone().with_consistency(Consistency::Leader);
        if matches!(Present::read(&of_leader, patience)?, Present::Nothing) {
            return Ok(());
        }

        let options = BackupOptions {
            overwrites: saved.is_some(),
            ..BackupOptions::before_restore(patience)
        };
        let path = saved.get_or_insert_with(|| former_content::new_path(&config.database));
        former_content::save_committed(config, path, &options, progress)
    }

    /// A switch changes this number.
    fn schema_version(&self, behavior: Behavior) -> Result<i64> {
        patiently(self.options.patience, || {
            let mut connection = Connection::open(self.config)?;
            let mut transaction = connection.transaction_with(behavior)?;
            Ok(transaction.query_scalar("PRAGMA schema_version", ())?)
        })
    }

    /// Finds out whether an upload without an answer took effect. Fails if that remains unknown.
    fn has_switched(&self, version: i64, progress: &mut Progress) -> Result<bool> {
        // The write lock waits for a switch that is still under way.
        if self.schema_version(Behavior::Immediate)? == version {
            return Ok(false);
        }
        let directory = PartialDirectory::temporary()?;
        let path = directory.path().join("database");
        let options = BackupOptions::for_comparison(self.options.patience);
        backup::run(self.config, &path, &options, progress)?;
        if image::have_same_pages(self.image.database(), &Database::open(&path)?)? {
            return Ok(true);
        }
        Err(Failure::failed(
            "the database has changed and differs from the file. Probably it was restored, and \
             clients have written to it since",
        ))
    }
}

/// Tells the main thread that the database is locked, and waits a moment for it to save the
/// content. Returns `None` if that has failed.
fn is_saved(locked: &mut Option<Sender<()>>, saved: &Receiver<()>) -> Option<bool> {
    if let Some(locked) = locked.take() {
        locked.send(()).ok()?;
    }
    match saved.recv_timeout(KEEPALIVE_INTERVAL) {
        Ok(()) => Some(true),
        Err(RecvTimeoutError::Timeout) => Some(false),
        Err(RecvTimeoutError::Disconnected) => None,
    }
}

/// Returns true if `copy` has the content of `source`, as after a restore.
pub(crate) fn is_copy_of(mut source: &Database, mut copy: &Database) -> Result<bool> {
    // The comparison of pages leaves out the header, which has these.
    for pragma in ["PRAGMA user_version", "PRAGMA application_id"] {
        if source.integer(pragma)? != copy.integer(pragma)? {
            return Ok(false);
        }
    }
    if Image::is_supported(source) && image::have_same_pages(source, copy)? {
        return Ok(true);
    }

    // A converted file and a copy of rows have other pages.
    contents::have_same_rows(source, copy)
}
