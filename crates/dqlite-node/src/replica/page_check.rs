//! Reads all stored pages in the background, so that damage is found while peers can mend it.
//!
//! A check of 1 TiB takes 58 hours. So the file `check-position` keeps its place over a restart.
//! The file is not synced: after a power failure, the check repeats some pages.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fs, mem};

use dqlite_store::{CheckPosition, Store};

use super::repairs::DamagedDatabases;
use crate::storage::data_dir::write_unsynced;

/// Each step reads so many pages, which is 5 MiB/s.
const CHECKED_PAGES: u32 = 256;
/// A check begins at each start, and so long after the last one has ended.
const PAUSE: Duration = Duration::from_hours(24);
/// The pause after a check that has met damage. A read error may have hidden the pages below it.
const PAUSE_AFTER_DAMAGE: Duration = Duration::from_mins(10);
const SAVE_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct PageCheck {
    file: PathBuf,
    position: CheckPosition,
    /// True while this check continues that of an earlier process.
    is_continued: bool,
    has_met_damage: bool,
    next_check: Instant,
    saved: Instant,
}

impl PageCheck {
    /// A missing or damaged file lets the check begin with the first page.
    pub(super) fn resume(directory: &Path) -> Self {
        let file = directory.join("check-position");
        let text = fs::read(&file).unwrap_or_default();
        let (database, checked_pages) = serde_json::from_slice(&text).unwrap_or_default();
        let position = CheckPosition {
            database,
            checked_pages,
        };

        let is_continued = position != CheckPosition::default();
        if is_continued {
            let name = String::from_utf8_lossy(&position.database);
            tracing::info!("the check of pages continues behind page {checked_pages} of {name:?}");
        }
        Self {
            file,
            position,
            is_continued,
            has_met_damage: false,
            next_check: Instant::now(),
            saved: Instant::now(),
        }
    }

    /// Reads the next pages, if that is due. Each read notes its damage for the repair.
    pub(super) fn step(&mut self, store: &Store, damaged: &DamagedDatabases) {
        if self.position == CheckPosition::default() {
            if Instant::now() < self.next_check && !damaged.needs_check() {
                return;
            }
            damaged.begin_check();
        }

        let (damage, next) = store.snapshot().check(&self.position, CHECKED_PAGES);
        self.has_met_damage |= !damage.is_empty();
        let Some(next) = next else {
            damaged.end_check();
            return self.finish();
        };

        self.position = next;
        if self.saved.elapsed() >= SAVE_INTERVAL {
            self.saved = Instant::now();
            self.save();
        }
    }

    fn finish(&mut self) {
        self.position = CheckPosition::default();
        if let Err(reason) = fs::remove_file(&self.file)
            && reason.kind() != ErrorKind::NotFound
        {
            tracing::debug!("remove {}: {reason}", self.file.display());
        }

        // The pages before the saved position can have gone bad while the node was down.
        if self.is_continued {
            self.is_continued = false;
            return;
        }
        tracing::debug!("checked all pages");
        let pause = if mem::take(&mut self.has_met_damage) {
            PAUSE_AFTER_DAMAGE
        } else {
            PAUSE
        };
        self.next_check = Instant::now() + pause;
    }

    fn save(&self) {
        let fields = (&self.position.database, self.position.checked_pages);
        let text = serde_json::to_vec(&fields).expect("numbers are valid JSON");
        if let Err(reason) = write_unsynced(&self.file, &text) {
            tracing::debug!("write {}: {reason}", self.file.display());
        }
    }
}
