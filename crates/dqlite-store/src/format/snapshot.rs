//! Snapshots: the states of all databases at one index of raft's log.
//!
//! ```text
//! u64 format, u64 number of databases
//! for each: name, u64 size of the main file, u64 size of the WAL, the main file, the WAL
//! ```
//!
//! Only upstream before 1.17 writes a WAL.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, ErrorKind, Read};
use std::iter;
use std::sync::Arc;

use super::{
    FormatError, Problem, check_page_count, check_page_number, put_name, read_array, read_name,
    read_word,
};
use crate::header;
use crate::state::{PAGE_BYTES, Page, State, new_page};

const SUBJECT: &str = "the snapshot";
const FORMAT: u64 = 1;
/// Small enough to stay in the processor's cache.
const BUFFER_BYTES: usize = 256 << 10;
const WAL_HEADER_BYTES: usize = 32;
const FRAME_HEADER_BYTES: usize = 24;
const FRAME_BYTES: u64 = (FRAME_HEADER_BYTES + PAGE_BYTES) as u64;

/// All databases at one moment. A snapshot shares their pages, so a clone is cheap.
#[derive(Clone, Debug)]
pub struct Snapshot {
    head: Arc<[u8]>,
    databases: Arc<BTreeMap<Vec<u8>, Section>>,
}

#[derive(Debug)]
struct Section {
    head: Vec<u8>,
    state: State,
}

impl Snapshot {
    pub(crate) fn new(states: impl IntoIterator<Item = (Vec<u8>, State)>) -> Self {
        let section = |(name, state): (Vec<u8>, State)| {
            let mut head = Vec::new();
            put_name(&mut head, &name);
            head.extend([state.bytes(), 0].map(u64::to_le_bytes).as_flattened());
            (name, Section { head, state })
        };
        let databases: BTreeMap<_, _> = states.into_iter().map(section).collect();
        let head = [FORMAT, databases.len() as u64].map(u64::to_le_bytes);
        Self {
            head: head.as_flattened().into(),
            databases: Arc::new(databases),
        }
    }

    /// Reads an uncompressed snapshot, up to the end of the input.
    ///
    /// Memory is taken page by page as the bytes arrive, whatever sizes the input claims.
    pub fn read(input: &mut dyn Read) -> Result<Self, FormatError> {
        Self::read_sharing(input, &Self::new([]))
    }

    /// Reads a snapshot. Pages that have not changed since `older` take no more memory.
    pub fn read_sharing(input: &mut dyn Read, older: &Self) -> Result<Self, FormatError> {
        let input = &mut BufReader::with_capacity(BUFFER_BYTES, input);
        let general = |problem: Problem| problem.of(SUBJECT);
        let mut states = Vec::new();
        for _ in 0..read_head(input).map_err(general)? {
            let name = read_name(input).map_err(general)?;
            let state = read_database(input, older.state(&name));
            let state = state.map_err(|problem| problem.of_database(SUBJECT, &name))?;
            states.extend(state.map(|state| (name, state)));
        }
        match input.bytes().next() {
            None => Ok(Self::new(states)),
            Some(Ok(_)) => Err(general(Problem::TrailingBytes)),
            Some(Err(error)) => Err(general(error.into())),
        }
    }

    /// The size in bytes.
    pub fn size(&self) -> u64 {
        let size = |section: &Section| section.head.len() as u64 + section.state.bytes();
        self.head.len() as u64 + self.databases.values().map(size).sum::<u64>()
    }

    /// The uncompressed bytes, in pieces.
    pub fn parts(&self) -> impl Iterator<Item = &[u8]> {
        let sections = self.databases.values().flat_map(|section| {
            let pages = section.state.pages().map(<[u8; PAGE_BYTES]>::as_slice);
            iter::once(section.head.as_slice()).chain(pages)
        });
        iter::once(&*self.head).chain(sections)
    }

    /// The names and states.
    pub fn databases(&self) -> impl Iterator<Item = (&[u8], &State)> {
        let databases = self.databases.iter();
        databases.map(|(name, section)| (name.as_slice(), &section.state))
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &[u8]> {
        self.databases.keys().map(Vec::as_slice)
    }

    pub(crate) fn state(&self, name: &[u8]) -> Option<&State> {
        self.databases.get(name).map(|section| &section.state)
    }
}

/// Returns the number of databases.
fn read_head(input: &mut impl Read) -> Result<u64, Problem> {
    match read_word(input)? {
        FORMAT => read_word(input),
        format => Err(Problem::Format(format)),
    }
}

/// Returns `None` for a database that has no pages or was deleted.
fn read_database(
    input: &mut impl BufRead,
    older: Option<&State>,
) -> Result<Option<State>, Problem> {
    let (main_bytes, wal_bytes) = (read_word(input)?, read_word(input)?);
    let page_count = u32::try_from(main_bytes / PAGE_BYTES as u64).ok();
    let page_count = page_count.filter(|_| main_bytes.is_multiple_of(PAGE_BYTES as u64));
    let mut state = State::default();
    for number in 1..=page_count.ok_or(Problem::FileSize("main file", main_bytes))? {
        let page = read_page(input)?;
        let same = older
            .and_then(|older| older.page(number))
            .filter(|old| **old == page);
        state.push(same.map_or(page, Arc::clone));
    }
    if wal_bytes > 0 {
        state = read_wal(input, wal_bytes, state)?;
    }
    match state.page(1) {
        None => Ok(None),
        Some(first) if !header::has_our_page_size(first) => Err(Problem::PageSize),
        Some(first) if state.page_count() == 1 && header::page_count(first) == 0 => Ok(None),
        Some(_) => Ok(Some(state)),
    }
}

/// Returns the state after the transactions of the WAL.
fn read_wal(input: &mut impl BufRead, bytes: u64, main: State) -> Result<State, Problem> {
    let frame_bytes = bytes.checked_sub(WAL_HEADER_BYTES as u64);
    let frame_bytes = frame_bytes.filter(|bytes| bytes.is_multiple_of(FRAME_BYTES));
    let frames = frame_bytes.ok_or(Problem::FileSize("WAL", bytes))? / FRAME_BYTES;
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
