//! Notices a member that has less of the log than it has confirmed.
//!
//! That is a stand-by with a new disk, or a machine that was restored from an image. Raft would
//! ignore its answers until the next term, and count it as up to date.

use dqlite_log::message::AppendResult;
use dqlite_raft_sys as sys;

use super::Driver;
use crate::followers::features;
use crate::libdqlite::memory::{self, Configuration};

impl Driver {
    /// Lets raft forget how far such a member is. A late answer can have the same effect, which
    /// only costs a message.
    pub(super) fn notice_lost_log(&self, id: u64, answer: &AppendResult) {
        // A member reports no log while it installs a snapshot.
        if answer.rejected == 0 || answer.features & features::RECEIVING_SNAPSHOT != 0 {
            return;
        }
        let (raft, list) = (self.raft(), self.read(|raft| raft.configuration));
        // SAFETY: raft's own list.
        let members = unsafe { memory::members(list) };
        let Some((_, position)) = members.iter().zip(0..).find(|(member, _)| member.id == id)
        else {
            return;
        };
        // SAFETY: a leading raft, outside of its callbacks, and a position in its list. It keeps
        // the progress of the members whose ids are in both lists, so one id is hidden meanwhile.
        unsafe {
            if sys::progressMatchIndex(raft, position) > answer.last_index {
                let same = Configuration::of(&members);
                let server = list.servers.add(position as usize);
                (*server).id = 0;
                sys::progressRebuildArray(raft, &same.as_raw());
                (*server).id = id;
            }
        }
    }
}
