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
use crate::encoding::{MAX_NUMBER, WORD, put_words, take_words, to_usize};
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
        let mut bytes = Vec::with_capacity(12 * WORD);
        let mut begin = |kind: u16, words: &[u64]| {
            put_words(&mut bytes, &[kind.into(), 0]);
            put_words(&mut bytes, words);
        };
        match self {
            Self::AppendEntries(AppendEntries {
                term,
                previous,
                committed,
                entries,
            }) => {
                let count = entries.len() as u64;
                begin(
                    APPEND_ENTRIES,
                    &[*term, previous.index, previous.term, *committed, count],
                );
                for entry in entries {
                    entry.put_header(&mut bytes);
                }
                put_words(&mut bytes, &[0]);
            }
            Self::AppendResult(it) => begin(
                APPEND_RESULT,
                &[it.term, it.rejected, it.last_index, it.features],
            ),
            Self::RequestVote(it) => {
                let flags = u64::from(it.disrupts_leader) | u64::from(it.is_pre_vote) << 1;
                begin(
                    REQUEST_VOTE,
                    &[it.term, it.candidate, it.last.index, it.last.term, flags],
                );
            }
            Self::VoteResult(it) => {
                begin(VOTE_RESULT, &[it.term, it.is_granted.into()]);
                put_words(&mut bytes, it.is_pre_vote.map(u64::from).as_slice());
            }
            Self::InstallSnapshot(SnapshotHeader { term, snapshot }, data) => {
                let (last, members) = (snapshot.last, members::encode(&snapshot.members));
                begin(INSTALL_SNAPSHOT, &[*term, last.index, last.term]);
                put_words(&mut bytes, &[snapshot.members_index, members.len() as u64]);
                bytes.extend(members);
                put_words(&mut bytes, &[data.len() as u64]);
            }
            Self::TimeoutNow(term, last) => begin(TIMEOUT_NOW, &[*term, last.index, last.term]),
        }
        let size = (bytes.len() - 2 * WORD) as u64;
        bytes[WORD..2 * WORD].copy_from_slice(&size.to_le_bytes());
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

    /// Returns `None` for a message that no raft sends. Raft believes all numbers.
    fn decode(kind: u16, mut header: &[u8], data: &'a [u8]) -> Option<Self> {
        let input = &mut header;
        let [term @ ..=MAX_NUMBER] = take_words(input)? else {
            return None;
        };
        let optional = |input: &mut &[u8]| take_words(input).map(|[word]| word);
        Some(match kind {
            APPEND_ENTRIES => Self::AppendEntries(decode_entries(term, input, data)?),
            APPEND_RESULT => {
                let ([rejected, last_index], features) = (take_words(input)?, optional(input));
                let features = features.unwrap_or(0);
                Self::AppendResult(AppendResult {
                    term,
                    rejected,
                    last_index,
                    features,
                })
            }
            REQUEST_VOTE => {
                let ([candidate], last) = (take_words(input)?, take_position(input)?);
                let flags = optional(input).unwrap_or(0);
                let (disrupts_leader, is_pre_vote) = (flags & 1 != 0, flags & 2 != 0);
                Self::RequestVote(RequestVote {
                    term,
                    candidate,
                    last,
                    disrupts_leader,
                    is_pre_vote,
                })
            }
            VOTE_RESULT => Self::VoteResult(VoteResult {
                term,
                is_granted: take_words(input)? != [0],
                is_pre_vote: optional(input).map(|flags| flags & 1 != 0),
            }),
            INSTALL_SNAPSHOT => Self::InstallSnapshot(decode_snapshot(term, input)?, data),
            TIMEOUT_NOW => Self::TimeoutNow(term, take_position(input)?),
            _ => return None,
        })
    }
}

/// The size of the data behind this header; `None` if the header does not tell.
fn data_bytes(kind: u16, mut header: &[u8]) -> Option<u64> {
    match kind {
        APPEND_ENTRIES => {
            take_words::<4>(&mut header)?;
            Some(
                entry_headers(header)?
                    .iter()
                    .map(|it| EntryHeader::size_in(it) as u64)
                    .sum(),
            )
        }
        INSTALL_SNAPSHOT => {
            let [.., members_bytes] = take_words::<5>(&mut header)?;
            take_words(&mut header.get(to_usize(members_bytes)..)?).map(|[bytes]| bytes)
        }
        _ => Some(0),
    }
}

fn entry_headers(mut input: &[u8]) -> Option<&[[u8; entry::HEADER_BYTES]]> {
    let [count] = take_words(&mut input)?;
    input.as_chunks().0.get(..to_usize(count))
}

fn take_position(input: &mut &[u8]) -> Option<Position> {
    let [index, term] = take_words(input)?;
    (index.max(term) <= MAX_NUMBER).then_some(Position { term, index })
}

fn decode_entries<'a>(
    term: u64,
    input: &mut &[u8],
    mut data: &'a [u8],
) -> Option<AppendEntries<'a>> {
    let (previous, [committed]) = (take_position(input)?, take_words(input)?);
    let entry = |bytes| {
        let header = EntryHeader::decode(bytes)?;
        header
            .with_data(data.split_off(..header.size)?)
            .filter(|it| it.term <= term)
    };
    let entries = entry_headers(input)?
        .iter()
        .map(entry)
        .collect::<Option<_>>()?;
    (term > 0).then_some(AppendEntries {
        term,
        previous,
        committed,
        entries,
    })
}

fn decode_snapshot(term: u64, input: &mut &[u8]) -> Option<SnapshotHeader> {
    let (last, [members_index, members_bytes]) = (take_position(input)?, take_words(input)?);
    let members = members::decode(input.get(..to_usize(members_bytes))?)?;
    let is_valid = (1..=term).contains(&last.term) && last.index > 0 && members_index > 0;
    let snapshot = Description {
        last,
        members,
        members_index,
    };
    is_valid.then_some(SnapshotHeader { term, snapshot })
}
