//! Looks at each message before raft gets it.
//!
//! A snapshot is held back until all its data is here and checked. To raft it is then a late
//! message, so the member keeps its id, its vote and raft's own checks.

use std::ffi::{c_int, c_uint};
use std::io;
use std::sync::Arc;
use std::thread;

use dqlite_raft_sys as sys;

use super::offers::{SnapshotHeader, ticket_bytes};
use super::send::other_node;
use super::{Call, Driver, Phase};
use crate::followers::features;
use crate::interface::{Done, Snapshot, Ticket};
use crate::memory::{self, Buffer, Configuration, ENTRY_ALIGNMENT};
use crate::status::Peer;

/// The snapshot that this node gets from a leader.
#[derive(Default)]
pub(super) enum Incoming {
    #[default]
    None,
    Reading(Peer, SnapshotHeader),
    /// Raft would drop it while it writes a snapshot of its own.
    Complete(Peer, SnapshotHeader, Arc<dyn Snapshot>),
    /// Raft has the message. It writes the snapshot up to this index, and then restores it.
    Installing(u64, Arc<dyn Snapshot>),
}

/// `raft_io.start`. Raft has loaded the directory, and has applied no entry yet.
pub(super) unsafe extern "C" fn start(
    io: *mut sys::raft_io,
    milliseconds: c_uint,
    raft_tick: sys::raft_io_tick_cb,
    deliver: sys::raft_io_recv_cb,
) -> c_int {
    // SAFETY: raft passes its table, and the arguments that the original expects.
    unsafe {
        let driver = Driver::of_io(io);
        driver.snapshot_loaded();
        driver.transport.deliver.set(Some(deliver));
        driver.transport.tick.set(Some(raft_tick));
        (driver.library.original().start)(io, milliseconds, tick, receive)
    }
}

/// After a failure, raft may still step down, but it must not begin an election. It would abort if
/// a snapshot had failed to replace its log.
unsafe extern "C" fn tick(io: *mut sys::raft_io) {
    // SAFETY: libdqlite passes its table, which raft's own function expects.
    unsafe {
        let driver = Driver::of_io(io);
        let leads = driver.read(|raft| raft.state == sys::RAFT_LEADER);
        if let Some(raft_tick) = driver.transport.tick.get()
            && (leads || driver.phase.get() != Phase::Failed)
        {
            raft_tick(io);
        }
    }
}

unsafe extern "C" fn receive(io: *mut sys::raft_io, message: *mut sys::raft_message) {
    // SAFETY: libdqlite passes its table, and a message whose kind says which body it has. The
    // receiver owns its entries, members and data: either raft gets them, or they are freed here.
    unsafe {
        let (driver, message) = (Driver::of_io(io), &mut *message);
        driver.host.heard_from(message.server_id);
        match message.kind {
            sys::RAFT_IO_INSTALL_SNAPSHOT => driver.hold_snapshot(message),
            sys::RAFT_IO_APPEND_ENTRIES => driver.receive_entries(message),
            // The other messages own no memory.
            _ if driver.phase.get() != Phase::Running => {}
            sys::RAFT_IO_APPEND_ENTRIES_RESULT if message.body.append_entries_result.term == 0 => {
                (driver.lease).receive_request(&message.body.append_entries_result);
            }
            sys::RAFT_IO_APPEND_ENTRIES_RESULT => {
                driver.note_answer(message.server_id, &message.body.append_entries_result);
                driver.deliver(message);
            }
            sys::RAFT_IO_REQUEST_VOTE => driver.receive_candidate(message),
            sys::RAFT_IO_REQUEST_VOTE_RESULT
                if !driver.may_count(&message.body.request_vote_result) => {}
            sys::RAFT_IO_TIMEOUT_NOW if !driver.may_take_over() => {}
            _ => driver.deliver(message),
        }
    }
}

impl Driver {
    /// The flags for an answer to the leader.
    pub(super) fn features(&self) -> u64 {
        let flag = |is_set: bool, flag: u64| if is_set { flag } else { 0 };
        features::TICKETS
            | flag(self.is_receiving_snapshot(), features::RECEIVING_SNAPSHOT)
            | flag(self.waits_for_entry(), features::WANTS_ENTRY)
            | flag(self.is_unwritable(), features::UNWRITABLE)
            | flag(self.wants_commit_notices(), features::WANTS_COMMITS)
    }

    pub(super) fn is_receiving_snapshot(&self) -> bool {
        !matches!(*self.incoming.borrow(), Incoming::None)
    }

    pub(super) fn snapshot_received(&self, snapshot: io::Result<Arc<dyn Snapshot>>) {
        let Incoming::Reading(sender, header) = self.incoming.take() else {
            return;
        };
        match snapshot {
            Ok(snapshot) => drop(
                self.incoming
                    .replace(Incoming::Complete(sender, header, snapshot)),
            ),
            Err(reason) => tracing::error!(
                "the snapshot up to entry {} from {} is not used: {reason}",
                header.last_index,
                sender.address
            ),
        }
    }

    /// Gives raft the message of a complete snapshot.
    pub(super) fn deliver_snapshot(&self) {
        let is_complete = matches!(*self.incoming.borrow(), Incoming::Complete(..));
        if !is_complete || self.snapshots.is_writing() {
            return;
        }
        let Incoming::Complete(sender, header, snapshot) = self.incoming.take() else {
            return;
        };
        self.incoming
            .replace(Incoming::Installing(header.last_index, snapshot));
        self.deliver_header(&sender, &header);
        if !self.snapshots.is_writing() {
            // Raft has the entries already, or follows a newer leader.
            self.incoming.take();
        }
    }

    /// Gives raft the message of a snapshot, without data.
    fn deliver_header(&self, sender: &Peer, header: &SnapshotHeader) {
        let address = memory::c_string(sender.address.as_str());
        let (Ok(address), Ok(members)) = (address, Configuration::of(&header.members)) else {
            return;
        };
        let (members, no_data) = (members.into_raw(), Buffer::EMPTY.into_raw());
        // SAFETY: a valid message, while no function of raft runs. Raft takes the members.
        unsafe { self.deliver(&mut header.message((sender.id, &address), members, no_data)) };
    }

    /// # Safety
    /// The message is valid, and raft may take what it points to.
    pub(super) unsafe fn deliver(&self, message: &mut sys::raft_message) {
        if let Some(deliver) = self.transport.deliver.get() {
            // SAFETY: raft's own function and table, and the caller's message.
            unsafe { deliver(self.library.io.as_ptr(), message) };
        }
    }

    fn note_answer(&self, id: u64, answer: &sys::raft_append_entries_result) {
        if self.read(|raft| (raft.state, raft.current_term)) != (sys::RAFT_LEADER, answer.term) {
            return;
        }
        self.confirm_lease(id, answer.features);
        self.notice_lost_log(id, answer);
        let is_back = self.with_follower(id, |it| it.features.replace(answer.features).is_none());
        if answer.rejected == 0 {
            self.with_follower(id, |it| it.stored = answer.last_log_index);
        }
        self.continue_promotion(id);
        self.update_offer(id, answer, is_back);
        if answer.features & features::WANTS_ENTRY != 0 {
            self.want_entry();
        }
    }

    /// # Safety
    /// The message has just arrived, and has entries.
    unsafe fn receive_entries(&self, message: &mut sys::raft_message) {
        // SAFETY: the caller's promise.
        unsafe {
            if !self.check_entries(message)
                || !self.skip_compacted(&mut message.body.append_entries)
            {
                return free_entries(&message.body.append_entries);
            }
            let term = message.body.append_entries.term;
            if term >= self.read(|raft| raft.current_term) {
                self.leader_heard.set(self.host.now());
                self.extend_promise(term);
            }
            self.deliver(message);
        }
    }

    /// Removes the entries that are applied here from a message that begins with the first entry.
    /// Raft takes a log that has dropped that entry for an empty one, and appends them again.
    /// Returns false if the message has no others.
    ///
    /// # Safety
    /// The entries have just arrived.
    unsafe fn skip_compacted(&self, body: &mut sys::raft_append_entries) -> bool {
        let (applied, log) = self.read(|raft| (raft.last_applied, raft.log));
        // SAFETY: raft's log, on its thread. The list has more entries than are skipped, and each
        // of them knows the block of all their data.
        unsafe {
            if body.prev_log_index > 0 || self.last_index() == 0 || sys::logTermOf(log, 1) != 0 {
                return true;
            }
            let Some(skipped @ 1..) = u32::try_from(applied)
                .ok()
                .filter(|it| *it < body.n_entries)
            else {
                return false;
            };
            let rest = body.entries.add(skipped as usize);
            (body.prev_log_index, body.prev_log_term) = (applied, (*rest.sub(1)).term);
            body.n_entries -= skipped;
            body.entries.copy_from(rest, body.n_entries as usize);
        }
        true
    }

    /// Returns true if raft may get these entries.
    ///
    /// # Safety
    /// The message has just arrived, and has entries.
    unsafe fn check_entries(&self, message: &sys::raft_message) -> bool {
        // SAFETY: the caller's promise. Entries without any data have no addresses. Otherwise all
        // lie in one block.
        unsafe {
            let body = message.body.append_entries;
            let entries = memory::items(body.entries, body.n_entries as usize);
            let check = |entry: &sys::raft_entry| match (entry.kind, entry.buf.len) {
                (_, 0) => Err(io::Error::other("it is empty")),
                // Libdqlite has then placed the next entries beyond the end of the block.
                (_, len) if !len.is_multiple_of(ENTRY_ALIGNMENT) => {
                    Err(io::Error::other(format!("it has {len} bytes")))
                }
                (sys::RAFT_COMMAND, len) => self.machine.check(memory::items(entry.buf.base, len)),
                (sys::RAFT_CHANGE, len) => {
                    Configuration::decode(memory::items(entry.buf.base, len))
                        .map(drop)
                        .map_err(io::Error::other)
                }
                _ => Ok(()),
            };
            let mut numbered = entries
                .iter()
                .zip(body.prev_log_index.wrapping_add(1)..=u64::MAX);
            match numbered.find_map(|(entry, index)| Some((index, check(entry).err()?))) {
                None if self.phase.get() == Phase::Running => return true,
                None => {}
                Some((index, reason)) => self.refuse_entry(index, &other_node(message), &reason),
            }
        }
        false
    }

    /// The leader repeats the entry with every heartbeat, so it is logged once.
    fn refuse_entry(&self, index: u64, sender: &Peer, reason: &io::Error) {
        if self.transport.refused_entry.replace(index) != index {
            tracing::error!("entry {index} from {} is refused: {reason}", sender.address);
        }
    }

    /// Begins to read the data of a snapshot, unless another one is on its way.
    ///
    /// # Safety
    /// The message has just arrived, and has a snapshot.
    unsafe fn hold_snapshot(&self, message: &sys::raft_message) {
        // SAFETY: the caller's promise. A message without data has no address for it.
        let (sender, body, members, data) = unsafe {
            let body = message.body.install_snapshot;
            let data = if body.data.len == 0 {
                Buffer::EMPTY
            } else {
                Buffer::from_raw(body.data)
            };
            (
                other_node(message),
                body,
                Configuration::from_raw(body.conf).members(),
                data,
            )
        };
        let is_outdated = body.term < self.read(|raft| raft.current_term);
        let cannot_take = self.is_receiving_snapshot() || self.is_unwritable();
        if is_outdated || cannot_take || self.phase.get() != Phase::Running {
            return;
        }
        let header = SnapshotHeader {
            term: body.term,
            last_index: body.last_index,
            last_term: body.last_term,
            members,
            members_index: body.conf_index,
        };
        if !header.is_valid() {
            return tracing::error!("a snapshot from {} is refused: {header:?}", sender.address);
        }
        if self.has_entries_of(&header) {
            // A copy of a message, or a late one. Raft only answers it.
            return self.deliver_header(&sender, &header);
        }
        self.incoming
            .replace(Incoming::Reading(sender.clone(), header));
        let ticket = ticket_bytes(data.bytes()).map(|bytes| Ticket {
            index: body.last_index,
            bytes,
        });
        self.read_snapshot(&sender, ticket, data);
    }

    /// Returns true if raft would not install this snapshot.
    fn has_entries_of(&self, header: &SnapshotHeader) -> bool {
        let (applied, log) = self.read(|raft| (raft.last_applied, raft.log));
        // SAFETY: raft's log, on its thread. The index of a valid header is not 0.
        let term = unsafe { sys::logTermOf(log, header.last_index) };
        term == header.last_term || (term == 0 && header.last_index <= applied)
    }

    /// Fetches or decodes the data of a snapshot on another thread.
    fn read_snapshot(&self, sender: &Peer, ticket: Option<Ticket>, data: Buffer) {
        let shared = Arc::clone(&self.shared);
        let done: Done<_> = Box::new(move |snapshot| shared.post(Call::Received(snapshot)));
        if let Some(ticket) = ticket {
            return self.host.fetch(sender, ticket, done);
        }
        let machine = Arc::clone(&self.machine);
        let read = move || done(machine.read_snapshot(&mut data.bytes()));
        if let Err(reason) = thread::Builder::new()
            .name("dqlite-snapshot".to_owned())
            .spawn(read)
        {
            self.snapshot_received(Err(reason));
        }
    }
}

/// # Safety
/// The entries have just arrived, and are not used again.
unsafe fn free_entries(body: &sys::raft_append_entries) {
    // SAFETY: the caller's promise. Entries without any data have no addresses. Otherwise all lie
    // in one block.
    unsafe {
        let entries = memory::items(body.entries, body.n_entries as usize);
        if let Some(entry) = entries.iter().find(|entry| entry.buf.len > 0) {
            sys::raft_free(entry.batch);
        }
        sys::raft_free(body.entries.cast());
    }
}
