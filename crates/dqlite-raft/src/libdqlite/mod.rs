//! The safe interface to libdqlite's raft. No other module calls the library, or sees a pointer.
//!
//! | file | job |
//! |---|---|
//! | this one | [`Consensus`]: starts, feeds, reads and closes one raft |
//! | `requests.rs` | proposals, barriers and changes of the members, which end later |
//! | `callbacks.rs` | [`Callbacks`]: all that raft asks of its owner |
//! | `trampolines.rs` | the C functions in `raft_io` and `raft_fsm`, which call [`Callbacks`] |
//! | `loans.rs` | messages, entries and requests that raft lends beyond a callback |
//! | `private.rs` | the functions that raft's header lacks, and the fields that we overwrite |
//! | `self_test.rs` | proves at the start that our declarations fit the library |
//! | `messages.rs`, `memory.rs` | conversions to and from raft's structures |
//! | `heap.rs`, `crash_trace.rs` | raft's allocator, and the function that the linker replaces |
//!
//! # Why the methods are safe
//!
//! 1. **Raft calls back only while one of our calls runs.** It has no thread and no timer. So each
//!    method that can cause a callback takes the owner as an argument, and raft has the owner's
//!    address only until that method returns. Both may move between calls.
//! 2. **Calls do not nest.** A callback runs in the middle of a step of raft. For example, raft
//!    reports that it leads before it has allocated a leader's lists. So a callback may only use
//!    the methods that copy or set plain fields. All other methods panic within a callback.
//! 3. **No reference to raft's memory leaves this module,** except through a loan. A loan is given
//!    back by value, so no borrow of its entries outlives it. While a loan is open, raft's memory
//!    is not freed.
//! 4. **No panic unwinds through C.** The trampolines are `extern "C"`, so the process ends.
//!
//! The types do not keep the owner from breaking raft's protocol, on which raft ends the process
//! with an assertion. They also do not hide one fault of libdqlite 1.18: raft corrupts its log if
//! it removes a lent entry and gets the same entry again. Rules 14 and 15 of the driver's
//! [rules](crate::driver::rules) are there for that.

mod callbacks;
mod crash_trace;
mod heap;
mod loans;
mod memory;
mod messages;
mod private;
mod requests;
mod self_test;
mod trampolines;

use std::cell::Cell;
use std::ffi::{c_char, c_int};
use std::marker::PhantomData;
use std::ptr;
use std::time::Duration;

use dqlite_log::Entry;
use dqlite_log::message::Message;
use dqlite_log::snapshot::Description;
use dqlite_raft_sys as sys;

pub(crate) use self::callbacks::{Callbacks, RaftState};
pub(crate) use self::loans::{
    Append, LentEntries, LentMessage, SnapshotRead, SnapshotWrite, WriteResult,
};
pub(crate) use self::memory::{Buffer, ENTRY_ALIGNMENT};
pub(crate) use self::requests::Completion;

use self::loans::Lender;
use self::memory::Guarded;
use self::messages::RawLog;
use crate::error::Error;
use crate::status::{Member, Peer, Role};

/// One raft of libdqlite. `C` is its owner, which does all input and output.
///
/// Call [`Self::close`], and give all loans back, before the drop. Raft's memory leaks without the
/// first, and the drop panics without the second.
pub(crate) struct Consensus<C> {
    raft: Guarded<sys::raft>,
    io: Guarded<sys::raft_io>,
    fsm: Guarded<sys::raft_fsm>,
    stage: Cell<Stage>,
    lender: Lender,
    /// Raft's last request to truncate the log, or null. It is ours to free.
    truncation: Cell<*mut sys::sm>,
    owner: PhantomData<fn(&C)>,
}

// SAFETY: all pointers lead to memory that only this value uses, and raft keeps no state for a
// thread. The closures of pending requests are `Send`. The type is not `Sync`.
unsafe impl<C> Send for Consensus<C> {}

/// Raft passes its own entry points to callbacks, so the trampolines advance the stage.
#[derive(Clone, Copy)]
enum Stage {
    New,
    /// `raft_start` runs, and has not taken this log yet.
    Loading(RawLog),
    /// Raft has taken the log, and restores the snapshot.
    Loaded,
    Started {
        tick: sys::raft_io_tick_cb,
        receive: sys::raft_io_recv_cb,
    },
    Closed {
        free: sys::raft_io_close_cb,
    },
}

/// A running call of raft. The field `data` of raft points to it, and is null between calls.
struct RunningCall<'a, C> {
    consensus: &'a Consensus<C>,
    owner: &'a C,
}

/// The settings with which raft starts.
#[derive(Clone, Copy)]
pub(crate) struct Settings {
    /// At least 1 ms, and less than the election timeout.
    pub(crate) heartbeat: Duration,
    pub(crate) election_timeout: Duration,
    /// A leader asks again for a member's snapshot after this time.
    pub(crate) snapshot_timeout: Duration,
    /// The number of rounds of catching up after which a promotion fails.
    pub(crate) catch_up_rounds: u32,
}

/// What the disk has at the start.
pub(crate) struct StoredState<E> {
    pub(crate) term: u64,
    pub(crate) vote: u64,
    pub(crate) snapshot: Option<Description>,
    /// The index of the first of the entries.
    pub(crate) first_index: u64,
    pub(crate) entries: E,
}

/// Fails for an address that raft cannot store.
pub(crate) fn check_address(address: &str) -> Result<(), Error> {
    memory::c_string(address).map(drop)
}

/// A time as raft's settings have it.
pub(crate) fn milliseconds(time: Duration) -> u32 {
    u32::try_from(time.as_millis()).unwrap_or(u32::MAX)
}

// Life, ticks and messages.
impl<C: Callbacks> Consensus<C> {
    /// A raft that has not started. Fails if the linked library does not fit our declarations.
    pub(crate) fn new(own: &Peer, settings: Settings) -> Result<Self, Error> {
        heap::install();
        self_test::run_once()?;
        Self::without_self_test(own, settings)
    }

    fn without_self_test(own: &Peer, settings: Settings) -> Result<Self, Error> {
        let address = memory::c_string(own.address.as_str())?;
        let consensus = Self {
            raft: Guarded::new(),
            io: Guarded::new(),
            fsm: Guarded::new(),
            stage: Cell::new(Stage::New),
            lender: Lender::new(),
            truncation: Cell::new(ptr::null_mut()),
            owner: PhantomData,
        };
        let raft = consensus.raft.as_ptr();
        let (io, fsm) = (consensus.io.as_ptr(), consensus.fsm.as_ptr());

        // SAFETY: the three structures are on the heap, and live as long as `consensus`. Raft
        // copies the address. Its only callback here is `init`, which needs no owner.
        let code = unsafe {
            io.write(trampolines::io_table::<C>());
            fsm.write(trampolines::state_machine_table::<C>(raft));
            sys::raft_init(raft, io, fsm, own.id, address.as_ptr())
        };
        consensus.check_start(code)?;

        // SAFETY: an initialized raft. Each call only stores its argument.
        unsafe {
            sys::raft_register_state_cb(raft, trampolines::state_changed::<C>);
            sys::raft_set_heartbeat_timeout(raft, milliseconds(settings.heartbeat));
            sys::raft_set_election_timeout(raft, milliseconds(settings.election_timeout));
            sys::raft_set_install_snapshot_timeout(raft, milliseconds(settings.snapshot_timeout));
            sys::raft_set_max_catch_up_rounds(raft, settings.catch_up_rounds);
            sys::raft_set_pre_vote(raft, true);
        }
        consensus.set_snapshot_due(false);
        Ok(consensus)
    }

    /// Gives raft its stored state, and makes it a follower. The only voter leads at once.
    pub(crate) fn start(
        &self,
        owner: &C,
        stored: StoredState<impl Iterator<Item = Entry>>,
    ) -> Result<(), Error> {
        let log = RawLog::new(stored);
        assert!(matches!(self.stage.get(), Stage::New), "raft starts once");
        self.stage.set(Stage::Loading(log));

        // SAFETY: an initialized raft that has not started.
        let code = self.call(owner, |raft| unsafe { sys::raft_start(raft) });
        self.check_start(code)
    }

    /// Lets raft look at its clock.
    pub(crate) fn tick(&self, owner: &C) {
        let Stage::Started { tick, .. } = self.stage.get() else {
            panic!("only a running raft ticks");
        };
        // SAFETY: raft's own function and table.
        self.call(owner, |_| unsafe { tick(self.io.as_ptr()) });
    }

    /// Gives raft a message. Raft copies the entries that it keeps.
    pub(crate) fn deliver(&self, owner: &C, sender: &Peer, message: &Message<'_>) {
        let Stage::Started { receive, .. } = self.stage.get() else {
            panic!("only a running raft gets messages");
        };

        // No member has such an id or address, and raft asserts that a sender has an id.
        if sender.id == 0 {
            return;
        }
        let Ok(address) = memory::c_string(sender.address.as_str()) else {
            return;
        };

        let mut raw = messages::build(sender.id, &address, message);
        // SAFETY: raft's own function and table. What the message borrows outlives the call.
        self.call(owner, |_| unsafe {
            receive(self.io.as_ptr(), &raw mut raw);
        });
    }

    /// Stops raft, and ends its pending requests. Loans can still be given back.
    pub(crate) fn close(&self, owner: &C) {
        extern "C" fn freed(_: *mut sys::raft) {}

        let is_closed = matches!(self.stage.get(), Stage::Closed { .. });
        assert!(!is_closed, "raft is closed once");
        // SAFETY: an initialized raft that is not closed.
        self.call(owner, |raft| unsafe { sys::raft_close(raft, freed) });
    }
}

// What raft knows. Callbacks may use these methods, except where a comment says otherwise.
impl<C> Consensus<C> {
    pub(crate) fn state(&self) -> RaftState {
        RaftState::from_number(self.read(|raft| raft.state))
    }

    pub(crate) fn term(&self) -> u64 {
        self.read(|raft| raft.current_term)
    }

    /// The node that has got the vote of this term, or 0.
    pub(crate) fn vote(&self) -> u64 {
        self.read(|raft| raft.voted_for)
    }

    pub(crate) fn commit_index(&self) -> u64 {
        self.read(|raft| raft.commit_index)
    }

    pub(crate) fn last_applied(&self) -> u64 {
        self.read(|raft| raft.last_applied)
    }

    /// The last entry on the disk. It is 0 while raft installs a snapshot.
    pub(crate) fn last_stored(&self) -> u64 {
        self.read(|raft| raft.last_stored)
    }

    /// The last entry of the log in memory, which may not be on the disk yet.
    pub(crate) fn last_index(&self) -> u64 {
        // SAFETY: an initialized raft. The call only reads numbers.
        unsafe { sys::raft_last_index(self.raft.as_ptr()) }
    }

    /// The entry with the last committed list of members.
    pub(crate) fn committed_members_index(&self) -> u64 {
        self.read(|raft| raft.configuration_committed_index)
    }

    /// The entry with a newer list of members that is not committed, or 0.
    pub(crate) fn uncommitted_members_index(&self) -> u64 {
        self.read(|raft| raft.configuration_uncommitted_index)
    }

    /// The members that raft uses at this moment. A list counts before it is committed.
    pub(crate) fn members(&self) -> Vec<Member> {
        // SAFETY: raft's own list. Raft makes no callback while it replaces the list.
        self.read(|raft| unsafe { memory::members(raft.configuration) })
    }

    /// The role of a node in [`Self::members`]; `None` if the node is not a member.
    pub(crate) fn role_of(&self, id: u64) -> Option<Role> {
        let (_, server) = self.find_server(id)?;
        // SAFETY: a server in raft's list, which no call has replaced since.
        Role::from_number(unsafe { (*server).role })
    }

    /// The id of the leader that raft knows, or 0. Not for callbacks.
    pub(crate) fn leader_id(&self) -> u64 {
        self.raw_leader().0
    }

    /// The leader that raft knows. A leader that hands over names none. Not for callbacks.
    pub(crate) fn leader(&self) -> Option<Peer> {
        let (id, address) = self.raw_leader();
        if id == 0 {
            return None;
        }
        // SAFETY: raft's own text, which no call has replaced since.
        let address = unsafe { memory::string(address) };
        Some(Peer { id, address })
    }

    fn raw_leader(&self) -> (u64, *const c_char) {
        self.assert_outside_callbacks();
        let (mut id, mut address) = (0, ptr::null());
        // SAFETY: an initialized raft, and places for both results.
        unsafe { sys::raft_leader(self.raft.as_ptr(), &raw mut id, &raw mut address) };
        (id, address)
    }

    /// The position of a member in raft's list, and its element. Both are valid until raft runs.
    fn find_server(&self, id: u64) -> Option<(u32, *mut sys::raft_server)> {
        let list = self.read(|raft| raft.configuration);
        for position in 0..list.n {
            let server = list.servers.wrapping_add(position as usize);
            // SAFETY: an element of raft's own list.
            if unsafe { (*server).id } == id {
                return Some((position, server));
            }
        }
        None
    }
}

// The settings that change while raft runs. Callbacks may use these methods.
impl<C> Consensus<C> {
    /// Says whether raft takes a snapshot when it has next applied entries.
    pub(crate) fn set_snapshot_due(&self, is_due: bool) {
        // Raft compares the number of entries since its last snapshot with this threshold.
        let threshold = if is_due { 1 } else { u32::MAX };
        // SAFETY: an initialized raft. The call only stores the number.
        unsafe { sys::raft_set_snapshot_threshold(self.raft.as_ptr(), threshold) };
    }

    /// Returns true if the timeout has changed. A running election timer keeps its length.
    pub(crate) fn set_election_timeout(&self, timeout: Duration) -> bool {
        let (old, new) = (
            self.read(|raft| raft.election_timeout),
            milliseconds(timeout),
        );
        // SAFETY: an initialized raft. The call only stores the number.
        unsafe { sys::raft_set_election_timeout(self.raft.as_ptr(), new) };
        old != new
    }

    /// Raft keeps this many entries of a snapshot in its log when the snapshot is stored.
    pub(crate) fn set_trailing_entries(&self, count: u32) {
        // SAFETY: an initialized raft. The call only stores the number.
        unsafe { sys::raft_set_snapshot_trailing(self.raft.as_ptr(), count) };
    }

    /// A promotion fails if one round of catching up takes longer.
    pub(crate) fn set_catch_up_round_timeout(&self, timeout: Duration) {
        let timeout_ms = milliseconds(timeout);
        // SAFETY: an initialized raft. The call only stores the number.
        unsafe { sys::raft_set_max_catch_up_round_duration(self.raft.as_ptr(), timeout_ms) };
    }
}

// The two ways to raft's memory.
impl<C> Consensus<C> {
    /// Copies fields of raft. `fields` must not call raft, which would write behind the reference.
    fn read<T>(&self, fields: impl FnOnce(&sys::raft) -> T) -> T {
        // SAFETY: zeroed or filled by raft. Raft either does not run, or waits for a callback.
        fields(unsafe { &*self.raft.as_ptr() })
    }

    /// Runs a function of raft that can change its state or call back.
    fn call<T>(&self, owner: &C, function: impl FnOnce(*mut sys::raft) -> T) -> T {
        self.assert_outside_callbacks();
        let raft = self.raft.as_ptr();
        let running = RunningCall {
            consensus: self,
            owner,
        };

        // SAFETY: the field is meant for raft's user. If `function` panics, the field stays set.
        // Then the assertion above stops each later call, so nothing follows the old pointer.
        unsafe { (*raft).data = ptr::from_ref(&running).cast_mut().cast() };
        let result = function(raft);
        // SAFETY: as above.
        unsafe { (*raft).data = ptr::null_mut() };
        result
    }

    fn assert_outside_callbacks(&self) {
        let is_idle = self.read(|raft| raft.data.is_null());
        assert!(is_idle, "raft is called from one of its callbacks");
    }

    /// The result of a step of the start, with raft's message if it has one.
    fn check_start(&self, code: c_int) -> Result<(), Error> {
        let Err(error) = memory::result(code) else {
            return Ok(());
        };

        // SAFETY: a zeroed or initialized raft, whose message ends with NUL.
        let message = unsafe { memory::string(sys::raft_errmsg(self.raft.as_ptr())) };
        if message.is_empty() {
            Err(error)
        } else {
            Err(Error::Other(message))
        }
    }
}

impl<'a, C> RunningCall<'a, C> {
    /// The call within which a callback runs.
    ///
    /// # Safety
    /// `raft` belongs to a `Consensus<C>`, and `'a` ends before the callback returns.
    unsafe fn of(raft: *mut sys::raft) -> &'a Self {
        // SAFETY: the caller's promise. `Consensus::call` has set the field, and has not returned.
        let running = unsafe { (*raft).data.cast::<Self>().as_ref() };
        running.expect("raft calls back only within a call")
    }
}

impl<C> Drop for Consensus<C> {
    fn drop(&mut self) {
        // SAFETY: null, or a block that raft has given away and does not read any more.
        unsafe { sys::raft_free(self.truncation.get().cast()) };

        // After a panic, raft may be in any state. Its memory stays then.
        let Stage::Closed { free } = self.stage.get() else {
            return;
        };
        if std::thread::panicking() {
            return;
        }

        // The assertion also keeps the entries of an open loan from being freed.
        assert!(!self.lender.has_open_loans(), "a loan outlives raft");
        // SAFETY: raft's own function and table. All requests have ended, and nothing calls back.
        unsafe { free(self.io.as_ptr()) };
    }
}
