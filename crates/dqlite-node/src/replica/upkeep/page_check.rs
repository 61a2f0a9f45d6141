//! Reads all stored pages in the background, so that damage is found while peers can repair it.
//!
//! A check of 1 TiB takes 58 hours. So the file `check-position` keeps its place over a restart,
//! and also where the check has met damage.
//! The file is not synced: after a power failure, the check repeats some pages.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use dqlite_client::internal::whole_file::{self, Limit};
use dqlite_store::{CheckPosition, Store};

use crate::replica::repairs::DamagedDatabases;
use crate::storage::data_dir::write_unsynced;

/// The number of pages that each step reads, which gives 5 MiB/s.
const CHECKED_PAGES: u32 = 256;
/// The time from the end of a check to the next one. A check also begins at each start.
const PAUSE: Duration = Duration::from_hours(24);
/// The pause after a check that has met damage. A read error may have hidden the pages below it.
const PAUSE_AFTER_DAMAGE: Duration = Duration::from_mins(10);
const SAVE_INTERVAL: Duration = Duration::from_secs(1);

/// The number of steps of a check that a transfer has requested. They read the 128 MiB after the
/// unreadable page. A transfer to an upstream node requests none.
const REQUESTED_STEPS: u32 = 128;
/// A step waits about a minute for the page file. The error may never pass.
const MAX_REPEATS: u32 = 300;
/// The maximum number of damaged places that the file keeps.
const MAX_DAMAGED_PLACES: usize = 64;

/// A database, and the number of its pages before a step.
type StepStart = (Vec<u8>, u32);

pub(super) struct PageCheck {
    file: PathBuf,
    position: CheckPosition,
    /// True while this check continues that of an earlier process.
    is_continued: bool,
    /// The steps of this check that have met damage, one for each database in which they begin.
    damaged_places: Vec<StepStart>,
    /// Those of an earlier process. They come first, so that the status names the databases again.
    former_places: Vec<StepStart>,
    /// The position of a check that a transfer has requested, and the steps that it has left.
    requested: Option<(CheckPosition, u32)>,
    /// How often the present step has found the whole file out of reach.
    repeats: u32,
    next_check: Instant,
    saved: Instant,
}

fn position((database, checked_pages): StepStart) -> CheckPosition {
    CheckPosition {
        database,
        checked_pages,
    }
}

impl PageCheck {
    /// A missing or damaged file lets the check begin with the first page.
    pub(super) fn resume(directory: &Path) -> Self {
        let file = directory.join("check-position");
        let text = whole_file::read(&file, Limit::SETTINGS).unwrap_or_default();
        let (place, former_places) = serde_json::from_slice(&text).unwrap_or_default();
        let position = position(place);

        let is_continued = position != CheckPosition::default();
        if is_continued {
            let (name, pages) = (
                String::from_utf8_lossy(&position.database),
                position.checked_pages,
            );
            tracing::info!("the check of pages continues behind page {pages} of {name:?}");
        }
        Self {
            file,
            position,
            is_continued,
            damaged_places: Vec::new(),
            former_places,
            requested: None,
            repeats: 0,
            next_check: Instant::now(),
            saved: Instant::now(),
        }
    }

    /// Reads the next pages, if that is due. Each read notes its damage for the repair.
    pub(in crate::replica) fn step(&mut self, store: &Store, damaged: &DamagedDatabases) {
        self.take_requested_step(store, damaged);

        if let Some(place) = self.former_places.pop() {
            let position = position(place);
            let (damage, _) = store.check(&position, CHECKED_PAGES);
            if !damage.is_empty() {
                self.note_damage(position);
            }
            return;
        }

        if self.position == CheckPosition::default() {
            if Instant::now() < self.next_check && !damaged.needs_check() {
                return;
            }
            damaged.begin_check();
        }

        let (damage, next) = store.check(&self.position, CHECKED_PAGES);
        if !damage.is_empty() {
            // The step is repeated while the whole file is out of reach. Otherwise the check would
            // skip pages, and note more damage than the store remembers.
            if self.repeats < MAX_REPEATS && store.page_file().probe().is_err() {
                self.repeats += 1;
                return;
            }
            self.note_damage(self.position.clone());
        }
        self.repeats = 0;

        let Some(next) = next else {
            damaged.end_check();
            return self.finish();
        };
        self.position = next;
        if self.saved.elapsed() >= SAVE_INTERVAL {
            self.save();
        }
    }

    /// A member waits for these pages, and the regular check may be days away from them.
    fn take_requested_step(&mut self, store: &Store, damaged: &DamagedDatabases) {
        // The member repeats its request while a sector is being repaired, so a running check
        // stays at its place.
        let request = damaged.take_check_request();
        let request = request.map(|position| (position, REQUESTED_STEPS));
        let Some((position, steps)) = self.requested.take().or(request) else {
            return;
        };

        // While the whole file is out of reach, each step would note all its pages as damaged.
        let (damage, next) = store.check(&position, CHECKED_PAGES);
        let is_out_of_reach = !damage.is_empty() && store.page_file().probe().is_err();
        if steps > 1 && !is_out_of_reach {
            self.requested = next.map(|next| (next, steps - 1));
        }
    }

    fn note_damage(&mut self, step: CheckPosition) {
        let is_known = |(database, _): &StepStart| *database == step.database;
        let places = &mut self.damaged_places;
        if places.len() < MAX_DAMAGED_PLACES && !places.iter().any(is_known) {
            places.push((step.database, step.checked_pages));
        }
    }

    fn finish(&mut self) {
        self.position = CheckPosition::default();
        self.save();

        // The pages before the saved position can have gone bad while the node was down.
        if self.is_continued {
            self.is_continued = false;
            return;
        }

        tracing::debug!("checked all pages");
        let pause = if self.damaged_places.is_empty() {
            PAUSE
        } else {
            PAUSE_AFTER_DAMAGE
        };
        self.damaged_places.clear();
        self.next_check = Instant::now() + pause;
    }

    fn save(&mut self) {
        self.saved = Instant::now();

        let saved = if self.position == CheckPosition::default() && self.damaged_places.is_empty() {
            fs::remove_file(&self.file)
        } else {
            let place = (&self.position.database, self.position.checked_pages);
            let text = serde_json::to_vec(&(place, &self.damaged_places));
            write_unsynced(&self.file, &text.expect("numbers are valid JSON"))
        };
        if let Err(reason) = saved
            && reason.kind() != ErrorKind::NotFound
        {
            tracing::debug!("save {}: {reason}", self.file.display());
        }
    }
}
