//! Entries in doubt: a follower has received them, and does not know whether they are committed.
//!
//! A follower with a read permit has received each committed entry. So the newest state is the
//! applied one, or the state after one of the entries in doubt. A query need not know which:
//!
//! ```text
//! applied state ─► entry 8 ─► entry 9 ─► entry 10
//! result A         other      the same pages,    other
//!                  pages      and result A       pages        A is right, whatever is committed
//! ```
//!
//! A *trial* runs the query on the applied state. If an entry changes a page that the query has
//! read, the query also runs on a *preview*: the state after that entry. The client gets the result
//! only if all runs agree. Otherwise the read waits for the entries, and runs again.
//!
//! Raft's thread only [announces](announced) the entries. A reader makes a preview when it needs
//! one, so no report waits for that, and no committed state is made from a preview.

pub(crate) mod announced;

use std::sync::{Arc, OnceLock};

use crate::commit::versions::Version;
use crate::format::entry::Command;
use crate::page::header;
use crate::page::pool::{Page, new_page};
use crate::state::State;

/// A larger entry has no preview.
const MAX_PREVIEW_PAGES: usize = 256;
/// With more entries in doubt, the runs of a query would take longer than the wait.
const MAX_TRIAL_ENTRIES: usize = 8;

/// What a read must do about the entries that may have been committed when it has arrived.
#[derive(Debug)]
pub enum Doubts {
    /// The applied state of its database has them all.
    None,
    /// The node has them all once it has applied its log up to this index.
    Wait(u64),
    /// A query may be [tried](crate::Connection::try_query). Any other read waits for the entries.
    Trial(Trial),
}

/// The applied state of a database, and the entries in doubt that follow it.
pub struct Trial {
    pub(crate) applied: Version,
    /// Each of them has a preview.
    entries: Vec<Arc<Doubt>>,
}

/// An entry in doubt.
pub(crate) struct Doubt {
    index: u64,
    database: Vec<u8>,
    /// `None` if the entry has no preview.
    changes: Option<PageChanges>,
}

struct PageChanges {
    entry: Box<[u8]>,
    numbers: Vec<u32>,
    first_page: Option<Page>,
    /// The state after the entry, once a reader has needed it.
    preview: OnceLock<Option<State>>,
}

impl Doubts {
    /// Decides about these entries of one database, which follow the `applied` state.
    fn of(applied: Version, entries: Vec<Arc<Doubt>>) -> Self {
        let Some(last) = entries.last() else {
            return Self::None;
        };

        let has_previews = entries.iter().all(|it| it.has_preview(&applied.state));
        if !has_previews || entries.len() > MAX_TRIAL_ENTRIES {
            return Self::Wait(last.index);
        }
        Self::Trial(Trial { applied, entries })
    }
}

impl Trial {
    /// No doubt is left once the node has applied its log up to this index.
    pub fn last_index(&self) -> u64 {
        self.entries.last().map_or(0, |doubt| doubt.index)
    }

    pub(crate) const fn entry_count(&self) -> usize {
        self.entries.len()
    }

    /// The pages that the entry at this position changes, without the first one.
    ///
    /// Each query reads the first page. But an entry with a preview changes only the size of the
    /// file and the list of free pages there, which only a PRAGMA shows.
    pub(crate) fn changed_pages(&self, position: usize) -> impl Iterator<Item = u32> {
        let changes = self.entries[position].changes.iter();
        let numbers = changes.flat_map(|it| it.numbers.iter().copied());
        numbers.filter(|number| *number != 1)
    }

    /// The state after the entry at this position. `None` if an entry does not fit its database.
    pub(crate) fn preview(&self, position: usize) -> Option<State> {
        let mut state = self.applied.state.clone();
        for doubt in &self.entries[..=position] {
            let changes = doubt.changes.as_ref()?;
            let preview = changes.preview.get_or_init(|| changes.apply_to(&state));
            state = preview.clone()?;
        }
        Some(state)
    }
}

impl std::fmt::Debug for Trial {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "Trial(up to entry {})", self.last_index())
    }
}

impl Doubt {
    /// `None` for an entry that changes no database. The entry has passed `check_entry`.
    fn of(index: u64, entry: &[u8]) -> Option<Self> {
        let changes = |numbers: Vec<u32>, first_page: Option<Page>| {
            let is_drop = (first_page.as_ref()).is_some_and(|it| header::page_count(it) == 0);
            (numbers.len() <= MAX_PREVIEW_PAGES && !is_drop).then(|| PageChanges {
                entry: entry.into(),
                numbers,
                first_page,
                preview: OnceLock::new(),
            })
        };

        let (changes, database) = match Command::parse(entry).ok()? {
            Command::Nothing => return None,
            Command::Frames(frames) => {
                let numbers = frames.pages().map(|(number, _)| number).collect();
                let first_page = frames.first_page().map(new_page);
                (changes(numbers, first_page), frames.database)
            }
            Command::Differences(differences) => {
                let numbers = differences.checksums().map(|(number, _)| number).collect();
                let first_page = differences.first_page().ok()?;
                (changes(numbers, first_page), differences.database)
            }
            Command::Reference { database, .. } => (None, database),
        };
        Some(Self {
            index,
            database,
            changes,
        })
    }

    /// A statement is prepared before its trial, so no preview may have another schema.
    fn has_preview(&self, applied: &State) -> bool {
        let Some(changes) = &self.changes else {
            return false;
        };

        let first_page = changes.first_page.as_ref();
        first_page.is_none_or(|page| header::is_same_content(page, applied.first_page()))
    }
}

impl PageChanges {
    fn apply_to(&self, before: &State) -> Option<State> {
        match Command::parse(&self.entry).ok()? {
            Command::Frames(frames) => frames.apply_to(before).ok()?,
            // A wrong checksum only fails the trial. The alarm is raised when the entry is applied.
            Command::Differences(differences) => differences.apply_to(before, &Arc::default()).ok(),
            Command::Nothing | Command::Reference { .. } => None,
        }
    }
}
