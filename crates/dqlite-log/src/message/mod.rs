//! The messages between nodes. PURE.
//!
//! ```text
//! message   u64 kind, u64 size of the header, header, data
//! ```
//!
//! | kind | words of the header | data |
//! |---|---|---|
//! | 1 | term, previous index and term, commit index, n, n entry headers, 0 | the entries |
//! | 2 | term, rejected index, last index, features | |
//! | 3 | term, candidate, last index and term, flags | |
//! | 4 | term, granted, flags | |
//! | 5 | term, last index and term, index and size of the members, members, size | the snapshot |
//! | 6 | term, last index and term | |
//!
//! Old versions of libdqlite send no features and no flags.

mod decoder;

pub use self::decoder::{Decoder, Frame};
use crate::encoding::{MAX_NUMBER, WORD, put_words, take_word, take_words, to_usize};
use crate::entry::{self, Entry, EntryHeader, Position};
use crate::members;
use crate::snapshot::Description;

/// Libdqlite closes a stream that brings a message with more data, and so does the [`Decoder`].
pub const MAX_DATA_BYTES: u64 = 500 << 20;

const APPEND_ENTRIES: u16 = 1;
const APPEND_RESULT: u16 = 2;
const REQUEST_VOTE: u16 = 3;
const VOTE_RESULT: u16 = 4;
const INSTALL_SNAPSHOT: u16 = 5;
const TIMEOUT_NOW: u16 = 6;

/// The kind of a message, and the size of its header.
const PREAMBLE_BYTES: usize = 2 * WORD;

/// The flags of a request for a vote.
const REQUEST_DISRUPTS_LEADER: u64 = 0b01;
const REQUEST_IS_PRE_VOTE: u64 = 0b10;
/// The flag of the answer.
const RESULT_IS_PRE_VOTE: u64 = 0b01;

/// A message of raft, which borrows its data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message<'a> {
    /// A leader sends entries, or a heartbeat.
    AppendEntries(AppendEntries<'a>),
    /// A follower answers entries or a snapshot.
    AppendResult(AppendResult),
    /// A candidate asks for a vote.
    RequestVote(RequestVote),
    /// A node answers a candidate.
    VoteResult(VoteResult),
    /// A leader sends a snapshot.
    InstallSnapshot(SnapshotHeader, &'a [u8]),
    /// The leader of this term, whose log ends here, asks its successor to begin an election.
    TimeoutNow(u64, Position),
}

/// Entries of a leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppendEntries<'a> {
    /// The term of the leader.
    pub term: u64,
    /// The entry before the first one.
    pub previous: Position,
    /// The last entry that the leader knows to be committed.
    pub committed: u64,
    /// A heartbeat has none.
    pub entries: Vec<Entry<&'a [u8]>>,
}

/// The answer of a follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AppendResult {
    /// The term of the follower.
    pub term: u64,
    /// The index at which the logs do not match, or 0.
    pub rejected: u64,
    /// The last entry that the follower has stored.
    pub last_index: u64,
    /// Flags that say what the follower can do.
    pub features: u64,
}

/// The request of a candidate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestVote {
    /// The term of the election.
    pub term: u64,
    /// The id of the candidate.
    pub candidate: u64,
    /// The end of the candidate's log.
    pub last: Position,
    /// True if the leader has asked for this election.
    pub disrupts_leader: bool,
    /// True if the candidate only asks whether it would get the vote.
    pub is_pre_vote: bool,
}

/// The answer to a candidate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VoteResult {
    /// The term of the election, or a newer one.
    pub term: u64,
    /// True if the candidate gets the vote.
    pub is_granted: bool,
    /// True for the answer to a pre-vote. Old versions of libdqlite do not say.
    pub is_pre_vote: Option<bool>,
}

/// All of a snapshot's message but the data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotHeader {
    /// The term of the leader.
    pub term: u64,
    /// Where the snapshot stands in the log.
    pub snapshot: Description,
}

impl<'a> Message<'a> {
    /// The bytes that precede the [`data`](Self::data).
    pub fn encode_header(&self) -> Vec<u8> {
        // The second word is a placeholder for the size of the header.
        let mut bytes = Vec::with_capacity(12 * WORD);
        put_words(&mut bytes, &[self.kind().into(), 0]);

        match self {
            Self::AppendEntries(message) => message.encode(&mut bytes),
            Self::AppendResult(message) => message.encode(&mut bytes),
            Self::RequestVote(message) => message.encode(&mut bytes),
            Self::VoteResult(message) => message.encode(&mut bytes),
            Self::InstallSnapshot(header, data) => header.encode(&mut bytes, data.len()),
            Self::TimeoutNow(term, last) => put_words(&mut bytes, &[*term, last.index, last.term]),
        }

        let header_bytes = (bytes.len() - PREAMBLE_BYTES) as u64;
        bytes[WORD..PREAMBLE_BYTES].copy_from_slice(&header_bytes.to_le_bytes());
        bytes
    }

    /// The parts of the data, in order.
    pub fn data(&self) -> Vec<&'a [u8]> {
        match self {
            Self::AppendEntries(message) => message.entries.iter().map(|it| it.data).collect(),
            Self::InstallSnapshot(_, data) => vec![data],
            _ => Vec::new(),
        }
    }

    const fn kind(&self) -> u16 {
        match self {
            Self::AppendEntries(_) => APPEND_ENTRIES,
            Self::AppendResult(_) => APPEND_RESULT,
            Self::RequestVote(_) => REQUEST_VOTE,
            Self::VoteResult(_) => VOTE_RESULT,
            Self::InstallSnapshot(..) => INSTALL_SNAPSHOT,
            Self::TimeoutNow(..) => TIMEOUT_NOW,
        }
    }

    /// Returns `None` for a message that no raft sends. Raft believes all numbers.
    fn decode(kind: u16, mut header: &[u8], data: &'a [u8]) -> Option<Self> {
        // Each header begins with a term.
        let term = take_word(&mut header)?;
        if term > MAX_NUMBER {
            return None;
        }

        let message = match kind {
            APPEND_ENTRIES => Self::AppendEntries(AppendEntries::decode(term, header, data)?),
            APPEND_RESULT => Self::AppendResult(AppendResult::decode(term, header)?),
            REQUEST_VOTE => Self::RequestVote(RequestVote::decode(term, header)?),
            VOTE_RESULT => Self::VoteResult(VoteResult::decode(term, header)?),
            INSTALL_SNAPSHOT => Self::InstallSnapshot(SnapshotHeader::decode(term, header)?, data),
            TIMEOUT_NOW => Self::TimeoutNow(term, take_position(&mut header)?),
            _ => return None,
        };
        Some(message)
    }
}

impl<'a> AppendEntries<'a> {
    fn encode(&self, output: &mut Vec<u8>) {
        let Position { term, index } = self.previous;
        let count = self.entries.len() as u64;
        put_words(output, &[self.term, index, term, self.committed, count]);

        for entry in &self.entries {
            entry.put_header(output);
        }

        // Libdqlite's header has one more word, which is unused.
        put_words(output, &[0]);
    }

    fn decode(term: u64, mut header: &[u8], mut data: &'a [u8]) -> Option<Self> {
        // No leader has the term 0.
        if term == 0 {
            return None;
        }
        let previous = take_position(&mut header)?;
        let committed = take_word(&mut header)?;

        let mut entries = Vec::new();
        for bytes in entry_headers(header)? {
            let entry_header = EntryHeader::decode(bytes)?;
            let entry_data = data.split_off(..entry_header.size)?;
            let entry = entry_header.with_data(entry_data)?;

            // No leader has an entry of a later term than its own.
            if entry.term > term {
                return None;
            }
            entries.push(entry);
        }

        Some(Self {
            term,
            previous,
            committed,
            entries,
        })
    }
}

impl AppendResult {
    fn encode(&self, output: &mut Vec<u8>) {
        let words = [self.term, self.rejected, self.last_index, self.features];
        put_words(output, &words);
    }

    fn decode(term: u64, mut header: &[u8]) -> Option<Self> {
        let [rejected, last_index] = take_words(&mut header)?;
        let features = take_word(&mut header).unwrap_or(0);

        Some(Self {
            term,
            rejected,
            last_index,
            features,
        })
    }
}

impl RequestVote {
    fn encode(&self, output: &mut Vec<u8>) {
        let mut flags = 0;
        if self.disrupts_leader {
            flags |= REQUEST_DISRUPTS_LEADER;
        }
        if self.is_pre_vote {
            flags |= REQUEST_IS_PRE_VOTE;
        }

        let Position { term, index } = self.last;
        put_words(output, &[self.term, self.candidate, index, term, flags]);
    }

    fn decode(term: u64, mut header: &[u8]) -> Option<Self> {
        let candidate = take_word(&mut header)?;
        let last = take_position(&mut header)?;
        let flags = take_word(&mut header).unwrap_or(0);

        Some(Self {
            term,
            candidate,
            last,
            disrupts_leader: flags & REQUEST_DISRUPTS_LEADER != 0,
            is_pre_vote: flags & REQUEST_IS_PRE_VOTE != 0,
        })
    }
}

impl VoteResult {
    fn encode(&self, output: &mut Vec<u8>) {
        put_words(output, &[self.term, self.is_granted.into()]);

        match self.is_pre_vote {
            Some(true) => put_words(output, &[RESULT_IS_PRE_VOTE]),
            Some(false) => put_words(output, &[0]),
            None => {}
        }
    }

    fn decode(term: u64, mut header: &[u8]) -> Option<Self> {
        let granted = take_word(&mut header)?;
        let flags = take_word(&mut header);

        Some(Self {
            term,
            is_granted: granted != 0,
            is_pre_vote: flags.map(|flags| flags & RESULT_IS_PRE_VOTE != 0),
        })
    }
}

impl SnapshotHeader {
    fn encode(&self, output: &mut Vec<u8>, data_bytes: usize) {
        let snapshot = &self.snapshot;
        let Position { term, index } = snapshot.last;
        put_words(output, &[self.term, index, term]);

        let members = members::encode(&snapshot.members);
        put_words(output, &[snapshot.members_index, members.len() as u64]);
        output.extend(members);

        put_words(output, &[data_bytes as u64]);
    }

    fn decode(term: u64, mut header: &[u8]) -> Option<Self> {
        let last = take_position(&mut header)?;
        let [members_index, members_bytes] = take_words(&mut header)?;
        let members = members::decode(header.get(..to_usize(members_bytes))?)?;

        // A snapshot has at least one entry, and none of a later term than the leader's.
        if !(1..=term).contains(&last.term) || last.index == 0 || members_index == 0 {
            return None;
        }

        let snapshot = Description {
            last,
            members,
            members_index,
        };
        Some(Self { term, snapshot })
    }
}

/// The size of the data after this header; `None` if the header does not tell.
///
/// This accepts impossible numbers. So the decoder finds the next message after an invalid one.
fn data_bytes(kind: u16, mut header: &[u8]) -> Option<u64> {
    match kind {
        APPEND_ENTRIES => {
            let [_term, _previous_index, _previous_term, _committed] = take_words(&mut header)?;

            let mut bytes = 0;
            for entry_header in entry_headers(header)? {
                bytes += EntryHeader::size_in(entry_header) as u64;
            }
            Some(bytes)
        }
        INSTALL_SNAPSHOT => {
            let [.., members_bytes] = take_words::<5>(&mut header)?;

            let mut after_members = header.get(to_usize(members_bytes)..)?;
            take_word(&mut after_members)
        }
        _ => Some(0),
    }
}

/// Takes a number n and n headers. Returns `None` if the input has fewer.
fn entry_headers(mut input: &[u8]) -> Option<&[[u8; entry::HEADER_BYTES]]> {
    let count = take_word(&mut input)?;

    let (headers, _) = input.as_chunks();
    headers.get(..to_usize(count))
}

/// In a message, the index precedes the term.
fn take_position(input: &mut &[u8]) -> Option<Position> {
    let [index, term] = take_words(input)?;
    if index > MAX_NUMBER || term > MAX_NUMBER {
        return None;
    }

    Some(Position { term, index })
}
