//! A message between simulated nodes, and its form in raft's memory.

use std::fmt;
use std::ptr;

use dqlite_raft_sys as sys;

use super::disk::Entry;
use crate::driver::send::other_node;
use crate::memory::{self, Buffer, Configuration};
use crate::status::{Member, Peer};

/// A message of raft that owns its data.
pub struct Message {
    /// Who has sent it.
    pub sender: Peer,
    /// For whom it is meant.
    pub recipient: Peer,
    kind: u16,
    /// Its pointers are not used.
    body: sys::raft_message_body,
    data: Data,
}

enum Data {
    None,
    Entries(Vec<Entry>),
    Snapshot(Vec<Member>, Buffer),
}

impl Message {
    /// # Safety
    /// The message is valid, and its kind says which body it has.
    pub(super) unsafe fn copy_of(sender: Peer, message: &sys::raft_message) -> Self {
        // SAFETY: the caller's promise.
        unsafe {
            let data = match message.kind {
                sys::RAFT_IO_APPEND_ENTRIES => {
                    let body = message.body.append_entries;
                    Data::Entries(copy_entries(body.entries, body.n_entries))
                }
                sys::RAFT_IO_INSTALL_SNAPSHOT => {
                    let body = message.body.install_snapshot;
                    let data = memory::items(body.data.base, body.data.len);
                    Data::Snapshot(memory::members(body.conf), Buffer::copy_of(data))
                }
                _ => Data::None,
            };
            Self {
                sender,
                recipient: other_node(message),
                kind: message.kind,
                body: message.body,
                data,
            }
        }
    }

    /// Gives the message to `receiver`, which owns its entries, members and data.
    pub(super) fn deliver(self, receiver: impl FnOnce(&mut sys::raft_message)) {
        let address = memory::c_string(self.sender.address).expect("raft has accepted it");
        let mut body = self.body;
        match self.data {
            Data::None => {}
            Data::Entries(entries) => body.append_entries.entries = raw_entries(entries.iter()),
            Data::Snapshot(members, data) => {
                body.install_snapshot.conf = raw_members(&members);
                body.install_snapshot.data = data.into_raw();
            }
        }
        receiver(&mut sys::raft_message {
            kind: self.kind,
            server_id: self.sender.id,
            server_address: address.as_ptr(),
            body,
        });
    }
}

impl fmt::Debug for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (sender, recipient) = (self.sender.id, self.recipient.id);
        write!(f, "{sender} to {recipient}: ")?;
        // SAFETY: the kind says which body it has, and raft has set these numbers.
        unsafe {
            match self.kind {
                sys::RAFT_IO_APPEND_ENTRIES => {
                    let it = self.body.append_entries;
                    let (term, count, after) = (it.term, it.n_entries, it.prev_log_index);
                    write!(f, "term {term}, {count} entries after {after}")
                }
                sys::RAFT_IO_APPEND_ENTRIES_RESULT => {
                    let it = self.body.append_entries_result;
                    let (term, last, rejected) = (it.term, it.last_log_index, it.rejected);
                    write!(f, "term {term}, has {last}, rejects {rejected}")
                }
                sys::RAFT_IO_REQUEST_VOTE => f.write_str("asks for a vote"),
                sys::RAFT_IO_REQUEST_VOTE_RESULT => f.write_str("answers a candidate"),
                sys::RAFT_IO_INSTALL_SNAPSHOT => f.write_str("offers a snapshot"),
                _ => f.write_str("hands over"),
            }
        }
    }
}

/// # Safety
/// `first` points to so many valid entries.
pub(super) unsafe fn copy_entries(first: *const sys::raft_entry, count: u32) -> Vec<Entry> {
    let copy = |entry: &sys::raft_entry| Entry {
        term: entry.term,
        kind: entry.kind,
        // SAFETY: the caller's promise.
        data: unsafe { memory::items(entry.buf.base, entry.buf.len) }.into(),
    };
    // SAFETY: the caller's promise.
    let entries = unsafe { memory::items(first, count as usize) };
    entries.iter().map(copy).collect()
}

/// A list for raft to free, whose data lies in one block. It is null without entries.
pub(super) fn raw_entries<'a>(
    entries: impl ExactSizeIterator<Item = &'a Entry> + Clone,
) -> *mut sys::raft_entry {
    if entries.len() == 0 {
        return ptr::null_mut();
    }
    let bytes = entries.clone().map(|entry| entry.data.len()).sum();
    let parts = entries.clone().map(|entry| &*entry.data);
    let batch = Buffer::join(bytes, parts).into_raw().base;
    let list: *mut sys::raft_entry = memory::allocate(entries.len() * size_of::<sys::raft_entry>());
    let mut base = batch;
    for (number, Entry { term, kind, data }) in entries.enumerate() {
        let len = data.len();
        let entry = sys::raft_entry {
            term: *term,
            kind: *kind,
            is_local: false,
            buf: sys::raft_buffer { base, len },
            batch: batch.cast(),
        };
        // SAFETY: the list has room for all entries.
        unsafe { list.add(number).write(entry) };
        base = base.wrapping_add(len);
    }
    list
}

/// A list for raft to free.
pub(super) fn raw_members(members: &[Member]) -> sys::raft_configuration {
    let list = Configuration::of(members);
    list.expect("raft has made the list").into_raw()
}
