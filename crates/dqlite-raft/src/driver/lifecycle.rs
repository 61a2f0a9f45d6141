//! Creates, starts and closes raft.

use std::cell::{Cell, RefCell};
use std::ffi::c_int;
use std::ops::Deref;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use dqlite_log::{Directory, Loaded, Tolerance, Writer};
use dqlite_raft_sys as sys;
use fastrand::Rng;

use super::leader::{self, Leadership};
use super::lease::Lease;
use super::snapshots::{self, Snapshots};
use super::write_queue::WriteQueue;
use super::{Driver, Parts, Phase, callbacks, milliseconds};
use crate::error::Error;
use crate::interface::{Config, Snapshot};
use crate::libdqlite::heap;
use crate::libdqlite::memory::{self, Guarded};
use crate::status::{Member, Role};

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
    /// Raft's functions for a tick and for a message.
    pub(super) entry_points: Cell<Option<(sys::raft_io_tick_cb, sys::raft_io_recv_cb)>>,
    /// Frees raft when all its requests have ended.
    pub(super) free_raft: Cell<Option<sys::raft_io_close_cb>>,
}

/// A driver whose raft is initialized. Raft has the address of the driver until this is dropped.
pub(crate) struct Running(Rc<Driver>);

// SAFETY: this is the only owner of the driver, and raft keeps no state for a thread. The closures
// in the driver hold only pointers to raft's memory, and values that are `Send`.
unsafe impl Send for Running {}

impl Library {
    pub(super) const fn entry_points(&self) -> (sys::raft_io_tick_cb, sys::raft_io_recv_cb) {
        self.entry_points.get().expect("raft has started")
    }
}

impl Running {
    /// Loads the directory and starts raft. The caller gives the driver's writes to the writer.
    pub(crate) fn start(
        parts: Parts,
        directory: Arc<dyn Directory>,
        random: Rng,
    ) -> Result<(Self, Writer), Error> {
        Driver::check_config(&parts.config)?;
        let address = memory::c_string(parts.config.own.address.as_str())?;
        let loaded = load(&parts, &*directory)?;
        let next_index = loaded.end().index + 1;
        let writer = Writer::new(
            Arc::clone(&directory),
            next_index,
            parts.config.segment_bytes,
        );
        heap::install();
        let driver = Rc::new(Driver::new(parts, directory, loaded, random));
        let Library { raft, io, fsm, .. } = &driver.library;
        let (raft, io, fsm) = (raft.as_ptr(), io.as_ptr(), fsm.as_ptr());
        // SAFETY: the structures belong to the driver, which stays in place until raft is closed.
        // Raft copies the address.
        driver.check(unsafe {
            io.write(callbacks::table(&driver));
            fsm.write(snapshots::state_machine(&driver));
            (*raft).data = driver.as_data();
            sys::raft_init(raft, io, fsm, driver.config.own.id, address.as_ptr())
        })?;
        let running = Self(driver);
        running.configure();
        running.self_test()?;
        running.start_raft()?;
        Ok((running, writer))
    }
}

impl Deref for Running {
    type Target = Driver;

    fn deref(&self) -> &Driver {
        &self.0
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if std::thread::panicking() {
            // Raft may be in any state, so its memory stays.
            return;
        }
        self.close();
        // A closed raft tells nobody of a success. An error would remove committed entries.
        self.write_queue.finish_appends(0);
        self.snapshots.cancel();
        for (_, message) in self.take_messages() {
            self.release_message(message);
        }
        self.run_deferred();
        let free_raft = self.library.free_raft.take().expect("raft is closed");
        // SAFETY: raft's own function and table. All requests have ended.
        unsafe { free_raft(self.library.io.as_ptr()) };
    }
}

/// Loads and repairs the directory, or bootstraps a cluster in it. A refusal changes no file.
fn load(parts: &Parts, directory: &dyn Directory) -> Result<Loaded<Arc<dyn Snapshot>>, Error> {
    let Parts {
        config, machine, ..
    } = parts;
    let load = || dqlite_log::load(directory, &|input, _| machine.load_snapshot(input));
    let loaded = load()?;
    let tolerated = if config.auto_recovery {
        Tolerance::DamagedEnd
    } else {
        Tolerance::None
    };
    let damage: Vec<_> = loaded.damage.iter().map(ToString::to_string).collect();
    if loaded.needs > tolerated {
        return Err(Error::Damaged(damage.join("; ")));
    }
    for damage in damage {
        tracing::warn!("{damage}");
    }
    if config.bootstrap && loaded.metadata.term() == 0 {
        let (id, address, role) = (config.own.id, config.own.address.clone(), Role::Voter);
        loaded.force_members(directory, &[Member { id, address, role }])?;
        return Ok(load()?);
    }
    loaded.repair(directory)?;
    Ok(loaded)
}

impl Driver {
    fn new(
        parts: Parts,
        directory: Arc<dyn Directory>,
        loaded: Loaded<Arc<dyn Snapshot>>,
        random: Rng,
    ) -> Self {
        let Parts {
            config,
            machine,
            host,
            shared,
        } = parts;
        Self {
            library: Library::default(),
            directory,
            metadata: Cell::new(loaded.metadata),
            loaded: Cell::new(Some(loaded)),
            random: RefCell::new(random),
            phase: Cell::new(Phase::Starting),
            leadership: Leadership::new(host.instant()),
            candidate_since: Cell::new(None),
            has_both_metadata: Cell::new(false),
            matched: Cell::default(),
            refusal_logged: Cell::new(None),
            lease: Lease::new(host.boot_time()),
            leader_heard: Cell::new(Duration::ZERO),
            wants_commits_until: Cell::new(None),
            followers: RefCell::default(),
            incoming: RefCell::default(),
            postponed_snapshot: RefCell::default(),
            snapshots: Snapshots::new(machine.compaction(), host.instant()),
            outbox: RefCell::default(),
            write_queue: WriteQueue::default(),
            deferred: RefCell::default(),
            restore_until: Cell::new(0),
            members: RefCell::default(),
            view_key: Cell::new(None),
            config,
            machine,
            host,
            shared,
        }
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

    fn start_raft(&self) -> Result<(), Error> {
        self.shared.open();
        // SAFETY: raft is initialized, and starts once.
        let code = unsafe { sys::raft_start(self.raft()) };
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

    /// Stops raft. Its memory is freed when the driver is dropped.
    pub(super) fn close(&self) {
        extern "C" fn closed(_: *mut sys::raft) {}
        if self.phase.replace(Phase::Closing) == Phase::Closing {
            return;
        }
        self.end_leadership();
        self.run_deferred();
        self.shared.close();
        self.publish_status();
        // SAFETY: an initialized raft, which is closed once, outside of its callbacks.
        unsafe { sys::raft_close(self.raft(), closed) };
    }

    /// The result of a step of the start, with raft's message if it has one.
    fn check(&self, code: c_int) -> Result<(), Error> {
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
