//! Converts messages, entries and snapshots between raft's structures and those of `dqlite-log`.

use std::ffi::{CStr, c_void};
use std::ptr;

use dqlite_log::message::{
    AppendEntries, AppendResult, Message, RequestVote, SnapshotHeader, VoteResult,
};
use dqlite_log::snapshot::Description;
use dqlite_log::{Entry, EntryKind, Position};
use dqlite_raft_sys as sys;

use super::StoredState;
use super::memory::{self, Buffer, Configuration};

/// What raft loads at its start. Raft frees the snapshot and the entries.
#[derive(Clone, Copy)]
pub(super) struct RawLog {
    pub(super) term: u64,
    pub(super) vote: u64,
    pub(super) snapshot: *mut sys::raft_snapshot,
    pub(super) first_index: u64,
    pub(super) entries: *mut sys::raft_entry,
    pub(super) count: usize,
}

impl RawLog {
    pub(super) fn new(stored: StoredState<impl Iterator<Item = Entry>>) -> Self {
        // Each entry is freed as soon as it is copied, so the log is never in memory twice.
        let mut entries = Vec::new();
        for entry in stored.entries {
            let data = Buffer::of(&entry.data).into_raw();
            entries.push(raw_entry(&entry, data, ptr::null_mut()));
        }

        let snapshot = match &stored.snapshot {
            Some(description) => raw_snapshot(description),
            None => ptr::null_mut(),
        };
        Self {
            term: stored.term,
            vote: stored.vote,
            snapshot,
            first_index: stored.first_index,
            entries: memory::give(&entries),
            count: entries.len(),
        }
    }
}

/// A snapshot without data, for raft to free. Raft asserts that a snapshot has one buffer.
pub(super) fn raw_snapshot(description: &Description) -> *mut sys::raft_snapshot {
    memory::give(&[sys::raft_snapshot {
        index: description.last.index,
        term: description.last.term,
        configuration: Configuration::of(&description.members).into_raw(),
        configuration_index: description.members_index,
        bufs: memory::give(&[Buffer::EMPTY.into_raw()]),
        n_bufs: 1,
    }])
}

/// Entries that borrow raft's data.
///
/// # Safety
/// The entries are valid, and their data stays unchanged for `'a`.
pub(super) unsafe fn read_entries<'a, L>(entries: &[sys::raft_entry]) -> L
where
    L: FromIterator<Entry<&'a [u8]>>,
{
    let read = |raw: &sys::raft_entry| Entry {
        term: raw.term,
        kind: EntryKind::from_number(raw.kind).expect("raft has no other entries"),
        // SAFETY: the caller's promise.
        data: unsafe { memory::items(raw.buf.base, raw.buf.len) },
    };
    entries.iter().map(read).collect()
}

/// An entry for raft. Raft frees `batch`, or the data if that is null.
const fn raw_entry<D>(
    entry: &Entry<D>,
    buf: sys::raft_buffer,
    batch: *mut c_void,
) -> sys::raft_entry {
    sys::raft_entry {
        term: entry.term,
        kind: entry.kind as u16,
        is_local: false,
        buf,
        batch,
    }
}

/// Reads a message of raft. The data of a snapshot is left out, because raft never has it.
///
/// # Safety
/// The message is valid, and the data of its entries stays unchanged for `'a`.
pub(super) unsafe fn read<'a>(message: *const sys::raft_message) -> Message<'a> {
    let at = |term, index| Position { term, index };

    // SAFETY: the caller's promise. The kind says which body the message has. Raft leaves the
    // versions unset, so only the other fields are read.
    unsafe {
        let body = &(*message).body;
        match (*message).kind {
            sys::RAFT_IO_APPEND_ENTRIES => Message::AppendEntries(AppendEntries {
                term: body.append_entries.term,
                previous: at(
                    body.append_entries.prev_log_term,
                    body.append_entries.prev_log_index,
                ),
                committed: body.append_entries.leader_commit,
                entries: read_entries(memory::items(
                    body.append_entries.entries,
                    body.append_entries.n_entries as usize,
                )),
            }),
            sys::RAFT_IO_APPEND_ENTRIES_RESULT => Message::AppendResult(AppendResult {
                term: body.append_entries_result.term,
                rejected: body.append_entries_result.rejected,
                last_index: body.append_entries_result.last_log_index,
                features: body.append_entries_result.features,
            }),
            sys::RAFT_IO_REQUEST_VOTE => Message::RequestVote(RequestVote {
                term: body.request_vote.term,
                candidate: body.request_vote.candidate_id,
                last: at(
                    body.request_vote.last_log_term,
                    body.request_vote.last_log_index,
                ),
                disrupts_leader: body.request_vote.disrupt_leader,
                is_pre_vote: body.request_vote.pre_vote,
            }),
            sys::RAFT_IO_REQUEST_VOTE_RESULT => Message::VoteResult(VoteResult {
                term: body.request_vote_result.term,
                is_granted: body.request_vote_result.vote_granted,
                is_pre_vote: Some(body.request_vote_result.pre_vote),
            }),
            sys::RAFT_IO_INSTALL_SNAPSHOT => {
                let sys::raft_install_snapshot {
                    term,
                    last_term,
                    last_index,
                    ..
                } = body.install_snapshot;
                let snapshot = Description {
                    last: at(last_term, last_index),
                    members: memory::members(body.install_snapshot.conf),
                    members_index: body.install_snapshot.conf_index,
                };
                Message::InstallSnapshot(SnapshotHeader { term, snapshot }, &[])
            }
            sys::RAFT_IO_TIMEOUT_NOW => Message::TimeoutNow(
                body.timeout_now.term,
                at(
                    body.timeout_now.last_log_term,
                    body.timeout_now.last_log_index,
                ),
            ),
            kind => unreachable!("raft sends no message of kind {kind}"),
        }
    }
}

/// A message for raft to receive. The message borrows the address and the data of the entries, and
/// raft frees the rest.
pub(super) fn build(server_id: u64, address: &CStr, message: &Message<'_>) -> sys::raft_message {
    use sys::raft_message_body as Body;

    let (kind, body) = match *message {
        Message::AppendEntries(ref it) => (sys::RAFT_IO_APPEND_ENTRIES, build_entries(it)),
        Message::InstallSnapshot(ref it, _) => (sys::RAFT_IO_INSTALL_SNAPSHOT, build_snapshot(it)),
        Message::AppendResult(it) => {
            let append_entries_result = sys::raft_append_entries_result {
                version: 1,
                term: it.term,
                rejected: it.rejected,
                last_log_index: it.last_index,
                features: it.features,
            };
            (
                sys::RAFT_IO_APPEND_ENTRIES_RESULT,
                Body {
                    append_entries_result,
                },
            )
        }
        Message::RequestVote(it) => {
            let request_vote = sys::raft_request_vote {
                version: 2,
                term: it.term,
                candidate_id: it.candidate,
                last_log_index: it.last.index,
                last_log_term: it.last.term,
                disrupt_leader: it.disrupts_leader,
                pre_vote: it.is_pre_vote,
            };
            (sys::RAFT_IO_REQUEST_VOTE, Body { request_vote })
        }
        Message::VoteResult(it) => {
            let request_vote_result = sys::raft_request_vote_result {
                version: if it.is_pre_vote.is_some() { 2 } else { 1 },
                term: it.term,
                vote_granted: it.is_granted,
                pre_vote: it.is_pre_vote == Some(true),
            };
            (
                sys::RAFT_IO_REQUEST_VOTE_RESULT,
                Body {
                    request_vote_result,
                },
            )
        }
        Message::TimeoutNow(term, last) => {
            let timeout_now = sys::raft_timeout_now {
                version: 0,
                term,
                last_log_index: last.index,
                last_log_term: last.term,
            };
            (sys::RAFT_IO_TIMEOUT_NOW, Body { timeout_now })
        }
    };

    sys::raft_message {
        kind,
        server_id,
        server_address: address.as_ptr(),
        body,
    }
}

fn build_entries(message: &AppendEntries<'_>) -> sys::raft_message_body {
    // Libdqlite copies the entries that it keeps, and frees their batch before it returns. So
    // any block serves as the batch, and the data needs no second copy.
    let batch = if message.entries.is_empty() {
        ptr::null_mut()
    } else {
        memory::give(&[0_u8]).cast()
    };
    let raw = |entry: &Entry<&[u8]>| {
        let (base, len) = (entry.data.as_ptr().cast_mut(), entry.data.len());
        raw_entry(entry, sys::raft_buffer { base, len }, batch)
    };
    let entries: Vec<_> = message.entries.iter().map(raw).collect();

    let append_entries = sys::raft_append_entries {
        version: 0,
        term: message.term,
        prev_log_index: message.previous.index,
        prev_log_term: message.previous.term,
        leader_commit: message.committed,
        entries: memory::give(&entries),
        n_entries: u32::try_from(entries.len()).expect("the size of a header is limited"),
    };
    sys::raft_message_body { append_entries }
}

fn build_snapshot(SnapshotHeader { term, snapshot }: &SnapshotHeader) -> sys::raft_message_body {
    let install_snapshot = sys::raft_install_snapshot {
        version: 0,
        term: *term,
        last_index: snapshot.last.index,
        last_term: snapshot.last.term,
        conf: Configuration::of(&snapshot.members).into_raw(),
        conf_index: snapshot.members_index,
        data: Buffer::EMPTY.into_raw(),
        result: 0,
    };
    sys::raft_message_body { install_snapshot }
}
