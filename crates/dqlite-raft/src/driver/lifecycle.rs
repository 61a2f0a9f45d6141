//! Creates, starts and closes raft.

use std::cell::{Cell, OnceCell, RefCell};
use std::ffi::c_int;
use std::time::Duration;

use dqlite_raft_sys as sys;

use super::event_loop::EventLoop;
use super::leader::{self, Leadership};
use super::lease::Lease;
use super::snapshots::{self, Snapshots};
use super::transport::Transport;
use super::write_queue::{self, WriteQueue};
use super::{Driver, Parts, Phase, disk, milliseconds, offers, receive, send, time};
use crate::error::Error;
use crate::interface::Config;
use crate::memory::{self, Configuration, Guarded};
use crate::status::{Member, Role};
use crate::{heap, snapshot_load};

/// Raft asks for a snapshot again after this time. A member that has its ticket ignores it.
pub(super) const SNAPSHOT_REMINDER: Duration = Duration::from_secs(1);
/// A promotion fails after so many rounds; as in libdqlite.
const CATCH_UP_ROUNDS: u32 = 100;

/// The memory of raft.
#[derive(Default)]
pub(super) struct Library {
    pub(super) raft: Guarded<sys::raft>,
    pub(super) io: Guarded<sys::raft_io>,
    pub(super) fsm: Guarded<sys::raft_fsm>,
    /// The table as libdqlite or the simulation has filled it.
    original: OnceCell<sys::raft_io>,
    /// Frees raft when its I/O has ended.
    free_raft: Cell<Option<sys::raft_io_close_cb>>,
}

impl Library {
    pub(super) fn original(&self) -> &sys::raft_io {
        self.original
            .get()
            .expect("raft calls nothing before its table is filled")
    }
}

impl Driver {
    pub(super) fn new(parts: Parts, events: Option<EventLoop>) -> Result<Self, Error> {
        let Parts {
            config,
            machine,
            host,
            shared,
        } = parts;
        Self::check_config(&config)?;
        heap::install();
        Ok(Self {
            library: Library::default(),
            events,
            phase: Cell::new(Phase::Starting),
            leadership: Leadership::new(host.instant()),
            candidate_since: Cell::new(None),
            has_both_metadata: Cell::new(false),
            lease: Lease::new(host.boot_time()),
            leader_heard: Cell::new(Duration::ZERO),
            wants_commits_until: Cell::new(None),
            followers: RefCell::default(),
            incoming: RefCell::default(),
            snapshots: Snapshots::new(machine.compaction(), host.instant()),
            transport: Transport::default(),
            write_queue: WriteQueue::default(),
            deferred: RefCell::default(),
            restore_until: Cell::new(0),
            members: RefCell::default(),
            view_key: Cell::new(None),
            config,
            machine,
            host,
            shared,
        })
    }

    /// Puts our entries into the table, and initializes raft with it.
    ///
    /// # Safety
    /// The table is filled, and this is the first call. If it succeeds, the driver stays in place
    /// until raft is closed.
    pub(super) unsafe fn initialize(&self) -> Result<(), Error> {
        let Library { raft, io, fsm, .. } = &self.library;
        let (raft, io, fsm) = (raft.as_ptr(), io.as_ptr(), fsm.as_ptr());
        let address = memory::c_string(self.config.own.address.as_str())?;
        // SAFETY: the caller's promise. The structures belong to this driver. Raft copies the text.
        unsafe {
            fsm.write(snapshots::state_machine(self));
            self.library.original.get_or_init(|| *io);
            (*io).start = receive::start;
            (*io).send = send::send;
            (*io).append = write_queue::append;
            (*io).truncate = write_queue::truncate;
            (*io).set_term = disk::set_term;
            (*io).set_vote = disk::set_vote;
            (*io).snapshot_put = snapshots::put;
            (*io).snapshot_get = offers::get;
            (*io).time = time;
            (*raft).data = self.as_data();
            let code = sys::raft_init(raft, io, fsm, self.config.own.id, address.as_ptr());
            if code != 0 && !(*raft).log.is_null() {
                // Raft has freed all else, and must not be closed.
                sys::logClose((*raft).log);
            }
            self.check(code)?;
        }
        self.configure();
        Ok(())
    }

    fn configure(&self) {
        let (raft, config) = (self.raft(), &self.config);
        // SAFETY: an initialized raft that has not started.
        unsafe {
            sys::raft_register_state_cb(raft, leader::state_changed);
            sys::raft_set_heartbeat_timeout(raft, milliseconds(config.heartbeat));
            sys::raft_set_election_timeout(raft, milliseconds(config.election_timeout));
            sys::raft_set_install_snapshot_timeout(raft, milliseconds(SNAPSHOT_REMINDER));
            sys::raft_set_max_catch_up_rounds(raft, CATCH_UP_ROUNDS);
            sys::raft_set_pre_vote(raft, true);
            sys::raft_set_snapshot_threshold(raft, u32::MAX);
        }
    }

    /// Raft would end the process for these mistakes.
    fn check_config(config: &Config) -> Result<(), Error> {
        let heartbeat = milliseconds(config.heartbeat);
        let mistake = if config.own.id == 0 {
            "the id of a node must not be 0"
        } else if !(1..milliseconds(config.election_timeout)).contains(&heartbeat) {
            "the heartbeat interval must be at least 1 ms, and less than the election timeout"
        } else {
            return Ok(());
        };
        Err(Error::Other(mistake.to_owned()))
    }

    pub(super) fn start(&self) -> Result<(), Error> {
        if self.config.bootstrap {
            let alone = self.alone()?;
            // SAFETY: an initialized raft that has not started. It only reads the list.
            match unsafe { sys::raft_bootstrap(self.raft(), &alone.as_raw()) } {
                sys::RAFT_CANTBOOTSTRAP => {}
                code => self.check(code)?,
            }
        }
        // SAFETY: the waker stays open until `close`, which tells `shared` first. Raft is
        // initialized, and starts once.
        let code = unsafe {
            self.shared.open(self.events.as_ref().map(EventLoop::waker));
            snapshot_load::during(&self.machine, || sys::raft_start(self.raft()))
        };
        if let Some(reason) = self.snapshots.failure.take() {
            return Err(reason);
        }
        self.check(code)?;
        self.restore_until.set(self.last_index());
        self.restore_promise();
        self.phase.set(Phase::Running);
        self.settle();
        Ok(())
    }

    /// Begins to close raft. The event loop ends when that is done.
    pub(super) fn close(&self) {
        unsafe extern "C" fn closed(_: *mut sys::raft) {}
        if self.phase.replace(Phase::Closing) == Phase::Closing {
            return;
        }
        self.end_leadership();
        // Raft must get its messages back before it frees the log.
        self.run_deferred();
        self.shared.close();
        self.publish_status();
        // SAFETY: an initialized raft, which is closed once, outside of its callbacks.
        unsafe {
            (*self.library.io.as_ptr()).close = close_io;
            sys::raft_close(self.raft(), closed);
        }
        self.events.iter().for_each(EventLoop::close_handles);
    }

    pub(super) fn alone(&self) -> Result<Configuration, Error> {
        let (id, address) = (self.config.own.id, self.config.own.address.clone());
        Configuration::of(&[Member {
            id,
            address,
            role: Role::Voter,
        }])
    }

    /// The result of a step of the start, with raft's message if it has one.
    pub(super) fn check(&self, code: c_int) -> Result<(), Error> {
        memory::result(code).map_err(|error| {
            // SAFETY: a zeroed or initialized raft, whose message ends with NUL.
            let message = unsafe { memory::string(sys::raft_errmsg(self.raft())) };
            if message.is_empty() {
                error
            } else {
                Error::Other(message)
            }
        })
    }
}

/// `raft_io.close`. *Engine*: it reports its end twice if the last segment is finalized before its
/// writer is closed, and raft would free its memory twice.
unsafe extern "C" fn close_io(io: *mut sys::raft_io, free_raft: sys::raft_io_close_cb) {
    unsafe extern "C" fn closed(io: *mut sys::raft_io) {
        // SAFETY: the driver's table. Raft's function frees nothing on the way to the driver.
        unsafe {
            let driver = Driver::of_io(io);
            if let Some(free_raft) = driver.library.free_raft.take() {
                driver.cancel_writes();
                free_raft(io);
            }
        }
    }
    // SAFETY: raft passes its table, once.
    unsafe {
        let library = &Driver::of_io(io).library;
        library.free_raft.set(Some(free_raft));
        (library.original().close)(io, closed);
    }
}
