//! Creates, starts and closes the structures of libuv and raft.

use std::cell::{Cell, OnceCell, RefCell};
use std::ffi::c_int;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::sync::mpsc;
use std::time::Duration;

use dqlite_raft_sys as sys;

use super::leader::{self, Leadership};
use super::snapshots::{self, Snapshots};
use super::transport::{self, Transport};
use super::{Driver, Parts, Phase, milliseconds, offers, receive, send, time};
use crate::error::Error;
use crate::interface::Config;
use crate::memory::{self, Configuration, Guarded};
use crate::replaced_log;
use crate::status::{Member, Role};

const CONNECT_RETRY_DELAY: Duration = Duration::from_millis(50);
/// Raft asks for a snapshot again after this time. A member that has its ticket ignores it.
pub(super) const SNAPSHOT_REMINDER: Duration = Duration::from_secs(1);
/// A promotion fails after so many rounds, or after a round of this length; as in libdqlite.
const CATCH_UP_ROUNDS: u32 = 100;
const CATCH_UP_ROUND_TIMEOUT: Duration = Duration::from_secs(50);

/// The memory of libuv and raft.
pub(super) struct Library {
    pub(super) events: *mut sys::uv_loop_t,
    waker: *mut sys::uv_handle_t,
    before_sleep: *mut sys::uv_handle_t,
    pub(super) raft: Guarded<sys::raft>,
    pub(super) io: Guarded<sys::raft_io>,
    pub(super) fsm: Guarded<sys::raft_fsm>,
    pub(super) transport: Guarded<sys::raft_uv_transport>,
    /// The table as libdqlite has filled it.
    original: OnceCell<sys::raft_io>,
}

/// Starts raft, reports the result, and runs the event loop until raft is closed.
pub(crate) fn run(parts: Parts, started: &mpsc::Sender<Result<(), Error>>) {
    let ran = Driver::with(parts, |driver| {
        driver.start()?;
        // The caller waits for the result.
        let _ = started.send(Ok(()));
        driver.run_loop();
        Ok(())
    });
    if ran.is_err() {
        // As above.
        let _ = started.send(ran);
    }
}

/// Appends a configuration with only this node to the log.
pub(crate) fn recover_alone(parts: Parts) -> Result<(), Error> {
    Driver::with(parts, |driver| {
        let alone = driver.alone()?;
        // SAFETY: an initialized raft that has not started. It only reads the list.
        driver.check(unsafe { sys::raft_recover(driver.raft(), &alone.as_raw()) })
    })
}

impl Driver {
    /// Initializes raft, lets `work` use it, and closes it.
    fn with(parts: Parts, work: impl FnOnce(&Self) -> Result<(), Error>) -> Result<(), Error> {
        let Parts {
            config,
            machine,
            host,
            shared,
        } = parts;
        Self::check_config(&config)?;
        let driver = Self {
            library: Library::new()?,
            phase: Cell::new(Phase::Starting),
            leadership: Leadership::new(),
            followers: RefCell::default(),
            incoming: RefCell::default(),
            snapshots: Snapshots::new(machine.compaction()),
            transport: Transport::default(),
            deferred: RefCell::default(),
            restore_until: Cell::new(0),
            members: RefCell::default(),
            view_key: Cell::new(None),
            config,
            machine,
            host,
            shared,
        };
        driver.initialize()?;
        let result = driver.prepare().and_then(|()| work(&driver));
        driver.close();
        driver.run_loop();
        result
    }

    fn initialize(&self) -> Result<(), Error> {
        let Library {
            events,
            raft,
            io,
            fsm,
            transport,
            ..
        } = &self.library;
        let (raft, io, fsm) = (raft.as_ptr(), io.as_ptr(), fsm.as_ptr());
        let directory = memory::c_string(self.config.directory.as_os_str().as_bytes())?;
        let address = memory::c_string(self.config.own.address.as_str())?;
        // SAFETY: the structures belong to this driver, which stays in place until raft is closed.
        // Raft copies both texts. `raft_uv_init` fills the table if it succeeds.
        unsafe {
            transport.as_ptr().write(transport::table(self));
            fsm.write(snapshots::state_machine(self));
            if sys::raft_uv_init(io, *events, directory.as_ptr(), transport.as_ptr()) != 0 {
                return Err(Error::Other(memory::string(
                    (&raw const (*io).errmsg).cast(),
                )));
            }
            self.library.original.get_or_init(|| *io);
            (*io).start = receive::start;
            (*io).send = send::send;
            (*io).snapshot_put = snapshots::put;
            (*io).snapshot_get = offers::get;
            (*io).time = time;
            (*raft).data = self.as_data();
            let code = sys::raft_init(raft, io, fsm, self.config.own.id, address.as_ptr());
            if code != 0 && !(*raft).log.is_null() {
                // Raft has freed all else, and must not be closed.
                sys::logClose((*raft).log);
            }
            self.check(code)
        }
    }

    fn configure(&self) -> Result<(), Error> {
        let (raft, io, config) = (self.raft(), self.library.io.as_ptr(), &self.config);
        // SAFETY: an initialized raft that has not started.
        unsafe {
            sys::raft_register_state_cb(raft, leader::state_changed);
            sys::raft_set_heartbeat_timeout(raft, milliseconds(config.heartbeat));
            sys::raft_set_election_timeout(raft, milliseconds(config.election_timeout));
            sys::raft_set_install_snapshot_timeout(raft, milliseconds(SNAPSHOT_REMINDER));
            sys::raft_set_max_catch_up_rounds(raft, CATCH_UP_ROUNDS);
            sys::raft_set_max_catch_up_round_duration(raft, milliseconds(CATCH_UP_ROUND_TIMEOUT));
            sys::raft_set_pre_vote(raft, true);
            sys::raft_set_snapshot_threshold(raft, u32::MAX);
            sys::raft_uv_set_connect_retry_delay(io, milliseconds(CONNECT_RETRY_DELAY));
            sys::raft_uv_set_auto_recovery(io, config.auto_recovery);
            if let Some(bytes) = config.block_bytes {
                sys::raft_uv_set_block_size(io, bytes);
            }
            // All snapshots then pass through our replacements, which know both formats. Raft
            // itself would write empty ones.
            memory::result(sys::raft_uv_set_snapshot_compression(io, true))
                .map_err(|_| Error::Other("libdqlite must be built with LZ4".to_owned()))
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

    /// Does what a start and a recovery have in common.
    fn prepare(&self) -> Result<(), Error> {
        self.configure()?;
        self.self_test()?;
        replaced_log::remove(&self.config.directory)
            .map_err(|reason| Error::Other(format!("remove the log before a snapshot: {reason}")))
    }

    fn start(&self) -> Result<(), Error> {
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
            self.shared.open(self.library.waker);
            sys::uv_handle_set_data(self.library.before_sleep, self.as_data());
            sys::uv_prepare_start(self.library.before_sleep, before_sleep);
            sys::raft_start(self.raft())
        };
        if let Some(reason) = self.snapshots.failure.take() {
            return Err(reason);
        }
        self.check(code)?;
        self.restore_until.set(self.last_index());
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
        unsafe { sys::raft_close(self.raft(), closed) };
        self.library.close_handles();
    }

    fn run_loop(&self) {
        // SAFETY: an initialized loop that is not running.
        unsafe { sys::uv_run(self.library.events, sys::UV_RUN_DEFAULT) };
    }

    fn alone(&self) -> Result<Configuration, Error> {
        let (id, address) = (self.config.own.id, self.config.own.address.clone());
        Configuration::of(&[Member {
            id,
            address,
            role: Role::Voter,
        }])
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

unsafe extern "C" fn before_sleep(handle: *mut sys::uv_handle_t) {
    // SAFETY: `start` has stored the driver, which outlives the loop.
    unsafe { &*sys::uv_handle_get_data(handle).cast::<Driver>() }.settle();
}

impl Library {
    fn new() -> Result<Self, Error> {
        let events = memory::allocate(sys::uv_loop_size());
        // SAFETY: memory of the size of a loop.
        let code = unsafe { sys::uv_loop_init(events) };
        if code != 0 {
            // SAFETY: nothing uses the memory.
            unsafe { sys::raft_free(events.cast()) };
            let reason = io::Error::from_raw_os_error(-code);
            return Err(Error::Other(format!("create the event loop: {reason}")));
        }
        let waker = memory::allocate(sys::uv_handle_size(sys::UV_ASYNC));
        let before_sleep = memory::allocate(sys::uv_handle_size(sys::UV_PREPARE));
        // SAFETY: an initialized loop, and memory of the size of each handle. These calls cannot
        // fail, because the loop has its descriptor for wake-ups already.
        unsafe {
            sys::uv_async_init(events, waker, None);
            sys::uv_prepare_init(events, before_sleep);
        }
        Ok(Self {
            events,
            waker,
            before_sleep,
            raft: Guarded::new(),
            io: Guarded::new(),
            fsm: Guarded::new(),
            transport: Guarded::new(),
            original: OnceCell::new(),
        })
    }

    pub(super) fn original(&self) -> &sys::raft_io {
        self.original
            .get()
            .expect("raft calls nothing before its table is filled")
    }

    fn close_handles(&self) {
        for handle in [self.waker, self.before_sleep] {
            // SAFETY: an initialized handle, which is closed once and freed after the loop.
            unsafe {
                if sys::uv_is_closing(handle) == 0 {
                    sys::uv_close(handle, None);
                }
            }
        }
    }
}

impl Drop for Library {
    fn drop(&mut self) {
        if std::thread::panicking() {
            // Raft may be running, and would call a driver that is half dropped.
            std::process::abort();
        }
        self.close_handles();
        // SAFETY: raft was never initialized or is closed, so only these two handles are left.
        unsafe {
            sys::uv_run(self.events, sys::UV_RUN_DEFAULT);
            if self.original.get().is_some() {
                sys::raft_uv_close(self.io.as_ptr());
            }
            assert_eq!(sys::uv_loop_close(self.events), 0, "a handle is still open");
            for block in [
                self.events.cast(),
                self.waker.cast(),
                self.before_sleep.cast(),
            ] {
                sys::raft_free(block);
            }
        }
    }
}
