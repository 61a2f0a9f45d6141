//! Snapshots: the states of all databases at one index of raft's log.
//!
//! ```text
//! u64 format, u64 number of databases
//! for each: name, u64 size of the main file, u64 size of the WAL, the main file, the WAL
//! ```
//!
//! Only upstream before 1.17 writes a WAL.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};

use dqlite_log::snapshot::{Content, disk_failure};

use super::{
    Problem, WORD_BYTES, check_page_count, check_page_number, put_name, read_array, read_name,
    read_word,
};
use crate::error::in_database;
use crate::page::header;
use crate::page::pool::{PAGE_BYTES, Page, new_page};
use crate::state::State;

const SUBJECT: &str = "the snapshot";
const FORMAT: u64 = 1;

/// A member waits for an answer while the pages after a damaged one are read, so they are few.
const SUSPECTED_PAGES: usize = 256;
/// Small enough to stay in the processor's cache.
const BUFFER_BYTES: usize = 256 << 10;
const WAL_HEADER_BYTES: usize = 32;
const FRAME_HEADER_BYTES: usize = 24;
const FRAME_BYTES: u64 = (FRAME_HEADER_BYTES + PAGE_BYTES) as u64;

/// All databases at one moment. A snapshot shares their pages, so a clone is cheap.
#[derive(Clone, Debug, Default)]
pub struct Snapshot {
    databases: BTreeMap<Vec<u8>, State>,
}

/// Takes the pages of an incomplete snapshot out of memory. An error is one of the disk.
pub(crate) type Spill<'a> = &'a mut dyn FnMut(&mut Snapshot) -> io::Result<()>;

impl Snapshot {
    pub(crate) fn new(states: impl IntoIterator<Item = (Vec<u8>, State)>) -> Self {
        let databases = states.into_iter().collect();
        Self { databases }
    }

    /// Reads an uncompressed snapshot into memory, up to the end of the input.
    ///
    /// Memory is taken page by page as the bytes arrive, whatever sizes the input declares.
    pub fn read(input: &mut dyn Read) -> io::Result<Self> {
        Self::read_in_steps(input, u64::MAX, &mut |_| Ok(()))
    }

    /// Reads a snapshot, and calls `spill` each time that this many bytes of pages have arrived.
    pub(crate) fn read_in_steps(
        input: &mut dyn Read,
        step_bytes: u64,
        spill: Spill<'_>,
    ) -> io::Result<Self> {
        let mut reader = Reader {
            input: BufReader::with_capacity(BUFFER_BYTES, input),
            snapshot: Self::default(),
            read_bytes: 0,
            step_bytes,
            spill,
        };
        let general = |problem: Problem| io::Error::other(problem.of(SUBJECT));

        let database_count = read_head(&mut reader.input).map_err(general)?;
        for _ in 0..database_count {
            let name = read_name(&mut reader.input).map_err(general)?;
            match reader.read_database(&name) {
                Ok(()) => {}
                // A full disk must not make the snapshot count as damaged.
                Err(Problem::Disk(reason)) => return Err(disk_failure(reason)),
                Err(problem) => return Err(io::Error::other(problem.of_database(SUBJECT, &name))),
            }
        }

        match reader.input.bytes().next() {
            None => Ok(reader.snapshot),
            Some(Ok(_)) => Err(general(Problem::TrailingBytes)),
            Some(Err(error)) => Err(general(error.into())),
        }
    }

    /// The size of all pages.
    pub fn bytes(&self) -> u64 {
        self.databases.values().map(State::bytes).sum()
    }

    /// The size of the pages that the page file lacks.
    pub fn unstored_bytes(&self) -> u64 {
        self.databases.values().map(State::unstored_bytes).sum()
    }

    /// The most that the page file needs for a snapshot that was read from format 1.
    pub fn needed_page_file_bytes(&self) -> u64 {
        let with_tree = |bytes| page_file_bytes(1, bytes);
        let unstored = self.databases.values().map(State::unstored_bytes);
        unstored.filter(|bytes| *bytes > 0).map(with_tree).sum()
    }

    /// Returns true if a state has pages in the page file.
    pub fn has_stored_pages(&self) -> bool {
        self.databases.values().any(|state| state.base().is_some())
    }

    /// Returns true if the first page of a database could not be read.
    pub fn has_lost_first_page(&self) -> bool {
        self.databases.values().any(State::has_lost_first_page)
    }

    /// The names and states.
    pub fn databases(&self) -> impl Iterator<Item = (&[u8], &State)> {
        self.databases
            .iter()
            .map(|(name, state)| (name.as_slice(), state))
    }

    /// The names and states whose names begin with `prefix`.
    pub(crate) fn with_prefix(&self, prefix: &[u8]) -> impl Iterator<Item = (&[u8], &State)> {
        let later = self.databases.range(prefix.to_owned()..);
        let later = later.map(|(name, state)| (name.as_slice(), state));
        later.take_while(move |(name, _)| name.starts_with(prefix))
    }

    pub(crate) fn state(&self, name: &[u8]) -> Option<&State> {
        self.databases.get(name)
    }

    /// The state of a database, which is created without pages if necessary.
    pub(crate) fn state_mut(&mut self, name: &[u8]) -> &mut State {
        if !self.databases.contains_key(name) {
            self.databases.insert(name.to_owned(), State::default());
        }
        self.databases.get_mut(name).expect("it was just inserted")
    }

    pub(crate) fn states_mut(&mut self) -> impl Iterator<Item = &mut State> {
        self.databases.values_mut()
    }

    /// The name of the database at this offset of format 1, and the number of its earlier pages.
    pub fn page_at(&self, offset: u64) -> Option<(&[u8], u32)> {
        let mut left = offset.saturating_sub(2 * WORD_BYTES as u64);
        for (name, state) in self.databases() {
            left = left.saturating_sub(database_head(name, state).len() as u64);
            if left < state.bytes() {
                return Some((name, u32::try_from(left / PAGE_BYTES as u64).ok()?));
            }
            left -= state.bytes();
        }
        None
    }

    /// Writes format 1 from this offset on, and reads no page before it.
    pub fn write_from(&self, offset: u64, output: &mut dyn Write) -> io::Result<()> {
        let mut skipped = offset;
        let head = [FORMAT, self.databases.len() as u64].map(u64::to_le_bytes);
        output.write_all(skip(head.as_flattened(), &mut skipped))?;

        for (name, state) in self.databases() {
            output.write_all(skip(&database_head(name, state), &mut skipped))?;

            for number in 1..=state.page_count() {
                if skipped >= PAGE_BYTES as u64 {
                    skipped -= PAGE_BYTES as u64;
                    continue;
                }

                let page = match state.page(number) {
                    Ok(page) => page.expect("the state has that many pages"),
                    Err(reason) => {
                        if reason.kind() == ErrorKind::InvalidData {
                            note_damage_after(state, number);
                        }
                        return Err(in_database(name, &reason));
                    }
                };
                output.write_all(skip(page.as_slice(), &mut skipped))?;
            }
        }
        Ok(())
    }
}

/// The uncompressed bytes of format 1.
impl Content for Snapshot {
    fn size(&self) -> u64 {
        let mut head_bytes = 2 * WORD_BYTES;
        for (name, state) in self.databases() {
            head_bytes += database_head(name, state).len();
        }
        head_bytes as u64 + self.bytes()
    }

    fn write_to(&self, output: &mut dyn Write) -> io::Result<()> {
        self.write_from(0, output)
    }
}

/// The most that the page file needs for so many databases, which have so many bytes in all.
pub const fn page_file_bytes(databases: u64, bytes: u64) -> u64 {
    // Inner nodes take a 64th of the pages, with both their copies. Twice that also covers the
    // upper levels. The smallest database has one inner node, and a copy of its first page.
    bytes + bytes / 32 + databases * 3 * PAGE_BYTES as u64
}

/// Reads the pages after a damaged one, so that one round of repairs gets a whole bad area.
/// Otherwise each attempt to write the snapshot would find only the next damaged page.
fn note_damage_after(state: &State, damaged: u32) {
    for number in (damaged..=state.page_count()).take(SUSPECTED_PAGES) {
        // The read notes the damage.
        let _ = state.page(number);
    }
}

/// Returns what is left of `bytes` after the first `skipped` ones, and counts those off.
fn skip<'a>(bytes: &'a [u8], skipped: &mut u64) -> &'a [u8] {
    let count = usize::try_from(*skipped).map_or(bytes.len(), |it| it.min(bytes.len()));
    *skipped -= count as u64;
    &bytes[count..]
}

fn database_head(name: &[u8], state: &State) -> Vec<u8> {
    let wal_bytes = 0;

    let mut head = Vec::new();
    put_name(&mut head, name);
    head.extend(
        [state.bytes(), wal_bytes]
            .map(u64::to_le_bytes)
            .as_flattened(),
    );
    head
}

/// Returns the number of databases.
fn read_head(input: &mut impl Read) -> Result<u64, Problem> {
    match read_word(input)? {
        FORMAT => read_word(input),
        format => Err(Problem::Format(format)),
    }
}

struct Reader<'a, R> {
    input: R,
    snapshot: Snapshot,
    read_bytes: u64,
    step_bytes: u64,
    spill: Spill<'a>,
}

impl<R: BufRead> Reader<'_, R> {
    /// Leaves out a database that has no pages or was deleted.
    fn read_database(&mut self, name: &[u8]) -> Result<(), Problem> {
        let main_bytes = read_word(&mut self.input)?;
        let wal_bytes = read_word(&mut self.input)?;
        let page_count = match u32::try_from(main_bytes / PAGE_BYTES as u64) {
            Ok(page_count) if main_bytes.is_multiple_of(PAGE_BYTES as u64) => page_count,
            _ => return Err(Problem::FileSize("main file", main_bytes)),
        };

        // If a name appears twice, the last database counts. Its state grows inside the snapshot,
        // so that `spill` can take its pages.
        self.snapshot.databases.remove(name);
        for _ in 0..page_count {
            let page = read_page(&mut self.input)?;
            self.snapshot.state_mut(name).push(page);

            self.read_bytes += PAGE_BYTES as u64;
            if self.read_bytes.is_multiple_of(self.step_bytes) {
                (self.spill)(&mut self.snapshot).map_err(Problem::Disk)?;
            }
        }

        let mut state = self.snapshot.databases.remove(name).unwrap_or_default();
        if wal_bytes > 0 {
            state = read_wal(&mut self.input, wal_bytes, state)?;
        }

        let Some(first_page) = state.page_in_memory(1) else {
            return Ok(());
        };
        if !header::has_our_page_size(first_page) {
            return Err(Problem::PageSize);
        }
        let is_deleted = state.page_count() == 1 && header::page_count(first_page) == 0;
        if !is_deleted {
            self.snapshot.databases.insert(name.to_owned(), state);
        }
        Ok(())
    }
}

/// Returns the state after the transactions of the WAL.
fn read_wal(input: &mut impl BufRead, bytes: u64, main: State) -> Result<State, Problem> {
    let frames = match bytes.checked_sub(WAL_HEADER_BYTES as u64) {
        Some(frame_bytes) if frame_bytes.is_multiple_of(FRAME_BYTES) => frame_bytes / FRAME_BYTES,
        _ => return Err(Problem::FileSize("WAL", bytes)),
    };
    read_array::<WAL_HEADER_BYTES>(input)?;
    if frames == 0 {
        return Ok(main);
    }

    let mut pages = BTreeMap::new();
    // Only the last frame of a transaction has the size of the database.
    let mut page_count = 0;
    for _ in 0..frames {
        let frame: [u8; FRAME_HEADER_BYTES] = read_array(input)?;
        let number = check_page_number(header::field(&frame, 0).into())?;
        page_count = header::field(&frame, 4);
        pages.insert(number, read_page(input)?);
    }

    if page_count == 0 {
        return Err(Problem::NoCommit);
    }
    check_page_count(page_count, main.page_count(), pages.len())?;
    Ok(main.with(pages.into_iter(), page_count))
}

/// Copies a page straight from the buffer if all of it is there, which saves a second copy.
fn read_page(input: &mut impl BufRead) -> Result<Page, Problem> {
    match input.fill_buf().map(<[u8]>::first_chunk) {
        Ok(Some(bytes)) => {
            let page = new_page(bytes);
            input.consume(PAGE_BYTES);
            Ok(page)
        }
        Err(error) if error.kind() != ErrorKind::Interrupted => Err(error.into()),
        _ => read_array(input).map(|bytes| new_page(&bytes)),
    }
}
