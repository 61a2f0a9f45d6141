//! Proves that our declarations fit the library that is linked.
//!
//! Each field that is compared has a value that no other field has, so a wrong offset is noticed.

use std::ffi::c_int;

use dqlite_raft_sys as sys;

use super::lifecycle::SNAPSHOT_REMINDER;
use super::{Driver, milliseconds};
use crate::error::Error;
use crate::libdqlite::memory::{Buffer, Configuration, Guarded};
use crate::status::{Member, Role};

impl Driver {
    /// Call this when raft is initialized, and has not started.
    pub(super) fn self_test(&self) -> Result<(), Error> {
        let library = &self.library;
        let sizes_fit = library.raft.is_intact() && library.io.is_intact();
        let misfit = match () {
            () if !sizes_fit => "larger structures",
            () if !self.settings_fit() || !self.progress_fits() => "another `raft`",
            () if !messages_fit() => "another `raft_message`",
            () => return Ok(()),
        };
        Err(Error::Other(format!(
            "libdqlite {} has {misfit} than this program expects; build it with the locked version",
            sys::VERSION
        )))
    }

    /// The fields between the log and the timeouts have no accessors. Checking the fields on both
    /// sides proves their place.
    fn settings_fit(&self) -> bool {
        let config = &self.config;
        let timeouts = [config.election_timeout, config.heartbeat, SNAPSHOT_REMINDER];
        self.read(|raft| {
            (raft.io, raft.id) == (self.library.io.as_ptr(), config.own.id)
                && raft.fsm == self.library.fsm.as_ptr()
                && (raft.current_term, raft.voted_for) == (0, 0)
                && !raft.log.is_null()
                && timeouts.map(milliseconds)
                    == [
                        raft.election_timeout,
                        raft.heartbeat_timeout,
                        raft.install_snapshot_timeout,
                    ]
        })
    }

    /// All these fields are still 0. So they get values, which raft's accessors must return.
    fn progress_fits(&self) -> bool {
        const PROBE: (u64, u64, u16) = (0x1111_2222_3333, 0x4444_5555_6666, 0x7777);
        let raft = self.raft();
        // SAFETY: memory of our declaration, on raft's thread. The accessors only return a field,
        // and raft runs nothing else before the old values are back.
        unsafe {
            let before = ((*raft).commit_index, (*raft).last_applied, (*raft).state);
            ((*raft).commit_index, (*raft).last_applied, (*raft).state) = PROBE;
            let seen = (
                sys::raft_commit_index(raft),
                sys::raft_last_applied(raft),
                sys::raft_state(raft),
            );
            ((*raft).commit_index, (*raft).last_applied, (*raft).state) = before;
            seen == (PROBE.0, PROBE.1, c_int::from(PROBE.2))
        }
    }
}

/// Lets the library decode the header of a message. Returns its body if its kind and size fit.
fn decode(kind: u16, words: &[u64]) -> Option<sys::raft_message_body> {
    let bytes: Vec<u8> = words.iter().flat_map(|word| word.to_le_bytes()).collect();
    let (header, message) = (Buffer::of(&bytes), Guarded::<sys::raft_message>::new());
    let mut data_bytes = 0;
    // SAFETY: a header that is only read, and places for both results. Zeros are a valid message.
    unsafe {
        let (header, raw) = (header.as_raw(), message.as_ptr());
        let code = sys::uvDecodeMessage(kind, &raw const header, raw, &raw mut data_bytes);
        (code == 0 && message.is_intact() && (*raw).kind == kind).then_some((*raw).body)
    }
}

fn messages_fit() -> bool {
    entries_fit() && answer_fits() && pre_vote_fits() && snapshot_fits()
}

fn entries_fit() -> bool {
    let entry = |term, size: u64| [term, u64::from(sys::RAFT_COMMAND) | size << 32];
    let words = [&[11, 12, 13, 14, 2][..], &entry(15, 16), &entry(17, 24)].concat();
    decode(sys::RAFT_IO_APPEND_ENTRIES, &words).is_some_and(|body| {
        // SAFETY: the body of this kind. Its list is used only if the fields around it fit.
        unsafe {
            let body = body.append_entries;
            let previous = (body.prev_log_index, body.prev_log_term);
            if (body.term, previous, body.leader_commit, body.n_entries) != (11, (12, 13), 14, 2) {
                return false;
            }
            let second = body.entries.add(1).read();
            sys::raft_free(body.entries.cast());
            (second.term, second.kind, second.buf.len) == (17, sys::RAFT_COMMAND, 24)
        }
    })
}

fn answer_fits() -> bool {
    decode(sys::RAFT_IO_APPEND_ENTRIES_RESULT, &[11, 12, 13, 14]).is_some_and(|body| {
        // SAFETY: the body of this kind, which has only numbers.
        let body = unsafe { body.append_entries_result };
        [body.term, body.rejected, body.last_log_index, body.features] == [11, 12, 13, 14]
    })
}

fn pre_vote_fits() -> bool {
    decode(sys::RAFT_IO_REQUEST_VOTE, &[11, 12, 13, 14, 0b10]).is_some_and(|body| {
        // SAFETY: the body of this kind. Its flags are used only if the field before them fits.
        let body = unsafe { &body.request_vote };
        body.last_log_term == 14 && body.pre_vote && !body.disrupt_leader
    })
}

fn snapshot_fits() -> bool {
    let members = [(7, Role::Spare), (8, Role::Voter)].map(|(id, role)| Member {
        id,
        address: id.to_string(),
        role,
    });
    let list = dqlite_log::members::encode(&members);
    let list = list.as_chunks().0.iter().copied().map(u64::from_le_bytes);
    let words: Vec<_> = [11, 12, 13, 14, 32]
        .into_iter()
        .chain(list)
        .chain([15])
        .collect();
    decode(sys::RAFT_IO_INSTALL_SNAPSHOT, &words).is_some_and(|body| {
        // SAFETY: the body of this kind. Its list is used only if the fields around it fit.
        unsafe {
            let body = body.install_snapshot;
            [body.term, body.last_index, body.last_term, body.conf_index] == [11, 12, 13, 14]
                && (body.conf.n, body.data.len) == (2, 15)
                && Configuration::from_raw(body.conf).members() == members
        }
    })
}
