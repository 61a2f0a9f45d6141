//! Decides which of raft's messages go to libdqlite's streams.
//!
//! Raft is told that each message was sent. It expects messages to be lost, but after a reported
//! failure it forgets how far a member is, and would send a snapshot to one that lacks one entry.

use std::ffi::{CStr, CString, c_int};
use std::ptr;

use dqlite_raft_sys as sys;

use super::{Deferred, Driver, Phase};
use crate::followers::{Follower, LARGE_BYTES, entries_to_send};
use crate::memory;
use crate::status::{Member, Peer};

/// A message that libdqlite is sending. Its request comes first, so both have the same address.
#[repr(C)]
struct Outgoing {
    request: sys::raft_io_send,
    driver: *const Driver,
    recipient: u64,
    bytes: u64,
    /// A message without data, for a second attempt.
    again: Option<(sys::raft_message, CString)>,
    done: Deferred,
}

/// `raft_io.send`
pub(super) unsafe extern "C" fn send(
    io: *mut sys::raft_io,
    request: *mut sys::raft_io_send,
    message: *const sys::raft_message,
    sent: sys::raft_io_send_cb,
) -> c_int {
    // SAFETY: raft passes its table, and a message whose kind says which body it has. The entries
    // and the request stay valid until `sent` is called, which is done once, after this returns.
    unsafe {
        let (driver, mut message) = (Driver::of_io(io), *message);
        let done: Deferred = Box::new(move |_| sent(request, 0));
        match message.kind {
            sys::RAFT_IO_APPEND_ENTRIES => driver.send_entries(message, done),
            sys::RAFT_IO_INSTALL_SNAPSHOT => {
                driver.offer_snapshot(other_node(&message));
                driver.defer(done);
            }
            sys::RAFT_IO_REQUEST_VOTE
                if message.body.request_vote.pre_vote
                    && (driver.has_promised() || !driver.may_stand()) =>
            {
                driver.defer(done);
            }
            kind => {
                if kind == sys::RAFT_IO_APPEND_ENTRIES_RESULT {
                    let answer = &mut message.body.append_entries_result;
                    answer.features |= driver.features() | driver.lease.features(answer.term);
                } else if kind == sys::RAFT_IO_REQUEST_VOTE_RESULT {
                    driver.complete_vote(&mut message.body.request_vote_result);
                }
                let again = Some((message, CStr::from_ptr(message.server_address).to_owned()));
                driver.transmit(&message, (0, 0), again, done);
            }
        }
    }
    0
}

impl Driver {
    /// # Safety
    /// The message has entries, which stay valid until `done` is called.
    pub(super) unsafe fn send_entries(&self, mut message: sys::raft_message, done: Deferred) {
        let (id, now) = (message.server_id, self.host.instant());
        // SAFETY: the caller's promise.
        let (mut body, entries) = unsafe {
            let body = message.body.append_entries;
            (body, memory::items(body.entries, body.n_entries as usize))
        };
        let sizes = entries
            .iter()
            .map(|entry| (entry.term, entry.buf.len as u64));
        let count = entries_to_send(body.term, body.prev_log_term, sizes.clone());
        let (is_congested, is_useless) = self.with_follower(id, |follower| {
            (
                follower.is_congested(),
                follower.awaits(body.prev_log_index, now) || follower.is_unwritable(),
            )
        });
        if is_congested {
            return self.defer(done);
        }
        if count.is_none() {
            // SAFETY: raft's message has an address.
            self.offer_snapshot(unsafe { other_node(&message) });
        }
        let count = count.filter(|_| !is_useless).unwrap_or(0);
        if let (0, Some(last)) = (count, entries.last()) {
            // A heartbeat takes its place. It must name the end of the log; see `entries_to_send`.
            body.prev_log_index += entries.len() as u64;
            body.prev_log_term = last.term;
        }
        body.n_entries = u32::try_from(count).expect("not more entries than raft has passed");
        message.body.append_entries = body;
        let bytes = sizes.take(count).map(|(_, bytes)| bytes).sum();
        // SAFETY: the caller's promise.
        unsafe {
            self.request_lease_if_due(&message, body.term);
            self.transmit(&message, (body.prev_log_index, bytes), None, done);
        }
    }

    /// Gives `send` a heartbeat of an established leader. A heartbeat must name the end of the log;
    /// see `entries_to_send`.
    pub(super) fn with_heartbeat(&self, member: &Member, send: impl FnOnce(sys::raft_message)) {
        let Ok(address) = memory::c_string(member.address.as_str()) else {
            return;
        };
        let (term, leader_commit) = self.read(|raft| (raft.current_term, raft.commit_index));
        let append_entries = sys::raft_append_entries {
            version: 0,
            term,
            prev_log_index: self.last_index(),
            // An established leader has appended an entry of its own.
            prev_log_term: term,
            leader_commit,
            entries: ptr::null_mut(),
            n_entries: 0,
        };
        send(sys::raft_message {
            kind: sys::RAFT_IO_APPEND_ENTRIES,
            server_id: member.id,
            server_address: address.as_ptr(),
            body: sys::raft_message_body { append_entries },
        });
    }

    /// Hands a message with so many bytes after this index to libdqlite.
    ///
    /// # Safety
    /// The message is valid, and so is its data until `done` is called.
    pub(super) unsafe fn transmit(
        &self,
        message: &sys::raft_message,
        (previous_index, bytes): (u64, u64),
        again: Option<(sys::raft_message, CString)>,
        done: Deferred,
    ) {
        if matches!(self.phase.get(), Phase::Failed | Phase::Closing) {
            return self.defer(done);
        }
        let recipient = message.server_id;
        self.with_follower(recipient, |it| {
            it.queue(previous_index, bytes, self.host.instant());
        });
        if bytes >= LARGE_BYTES {
            self.host.sending_large_message(recipient, true);
        }
        let request = Box::into_raw(Box::new(Outgoing {
            request: sys::raft_io_send {
                data: ptr::null_mut(),
                cb: None,
            },
            driver: self,
            recipient,
            bytes,
            again,
            done,
        }))
        .cast();
        let (send, io) = (self.library.original().send, self.library.io.as_ptr());
        // SAFETY: the caller's message. Libdqlite calls `written` later if it accepts it.
        let code = unsafe { send(io, request, message, written) };
        if code != 0 {
            // SAFETY: libdqlite has not taken the request.
            self.defer(move |_| unsafe { written(request, code) });
        }
    }

    pub(super) fn with_follower<T>(&self, id: u64, with: impl FnOnce(&mut Follower) -> T) -> T {
        with(self.followers.borrow_mut().entry(id).or_default())
    }
}

/// Libdqlite has written a message, or has dropped it.
unsafe extern "C" fn written(request: *mut sys::raft_io_send, code: c_int) {
    // SAFETY: the box from `transmit`, which comes back once. The driver outlives all messages.
    let (mut outgoing, driver) = unsafe {
        let outgoing = Box::from_raw(request.cast::<Outgoing>());
        let driver = &*outgoing.driver;
        (outgoing, driver)
    };
    let is_sending = driver.with_follower(outgoing.recipient, |follower| {
        follower.dequeue(outgoing.bytes, code != 0, driver.host.instant());
        follower.has_large_message_queued()
    });
    if outgoing.bytes >= LARGE_BYTES {
        driver
            .host
            .sending_large_message(outgoing.recipient, is_sending);
    }
    // The stream has ended, and libdqlite opens another. Nothing repeats a vote or an answer soon.
    if let (sys::RAFT_IOERR, Some((mut message, address))) = (code, outgoing.again.take()) {
        driver.defer(move |driver| {
            message.server_address = address.as_ptr();
            // SAFETY: a message without data. Libdqlite copies the address.
            unsafe { driver.transmit(&message, (0, 0), None, Box::new(|_| ())) };
        });
    }
    (outgoing.done)(driver);
}

/// The recipient or the sender of a message.
///
/// # Safety
/// The message has an address.
pub(super) unsafe fn other_node(message: &sys::raft_message) -> Peer {
    Peer {
        id: message.server_id,
        // SAFETY: the caller's promise.
        address: unsafe { memory::string(message.server_address) },
    }
}
