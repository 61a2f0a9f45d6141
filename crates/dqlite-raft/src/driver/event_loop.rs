//! Runs raft on libuv's event loop, with libdqlite's files and streams.

use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use dqlite_raft_sys as sys;

use super::timer::{self, Timer};
use super::{Call, Driver, Parts, milliseconds, transport, truncation};
use crate::error::Error;
use crate::{memory, replaced_log, segment_close, snapshot_file};

const CONNECT_RETRY_DELAY: Duration = Duration::from_millis(50);

/// The memory of libuv.
pub(super) struct EventLoop {
    events: *mut sys::uv_loop_t,
    waker: *mut sys::uv_handle_t,
    before_sleep: *mut sys::uv_handle_t,
    timer_poll: *mut sys::uv_handle_t,
    pub(super) timer: Timer,
}

/// Starts raft, reports the result, and runs the event loop until raft is closed.
pub(crate) fn run(parts: Parts, started: &mpsc::Sender<Result<(), Error>>) {
    let ran = Driver::with(parts, |driver, events| {
        driver.start()?;
        events.settle_before_sleep(driver);
        // The caller waits for the result.
        let _ = started.send(Ok(()));
        let shared = Arc::clone(&driver.shared);
        let fail = move |reason| shared.post(Call::Fail(reason));
        segment_close::during(&driver.config.directory, fail, || events.run());
        Ok(())
    });
    if ran.is_err() {
        // As above.
        let _ = started.send(ran);
    }
}

/// Appends a configuration with only this node to the log.
pub(crate) fn recover_alone(parts: Parts) -> Result<(), Error> {
    Driver::with(parts, |driver, _| {
        let alone = driver.alone()?;
        // SAFETY: an initialized raft that has not started. It only reads the list.
        driver.check(unsafe { sys::raft_recover(driver.raft(), &alone.as_raw()) })
    })
}

impl Driver {
    /// Initializes raft, lets `work` use it, and closes it.
    fn with(
        parts: Parts,
        work: impl FnOnce(&Self, &EventLoop) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let driver = Self::new(parts, Some(EventLoop::new()?))?;
        let events = driver.events.as_ref().expect("it was just given");
        driver.open_directory(events)?;
        // SAFETY: the table is filled, and the driver stays here until the loop has ended.
        let initialize = || unsafe { driver.initialize() };
        let initialized =
            snapshot_file::free_unfinished_after(&driver.config.directory, initialize);
        let result = initialized.and_then(|()| {
            let result = driver.prepare().and_then(|()| work(&driver, events));
            driver.close();
            events.run();
            result
        });
        // SAFETY: a filled table, whose raft was never initialized or is closed.
        unsafe { sys::raft_uv_close(driver.library.io.as_ptr()) };
        result
    }

    /// Lets libdqlite fill raft's table.
    fn open_directory(&self, events: &EventLoop) -> Result<(), Error> {
        let (io, transport) = (self.library.io.as_ptr(), self.transport.table.as_ptr());
        let directory = memory::c_string(self.config.directory.as_os_str().as_bytes())?;
        // SAFETY: the structures belong to this driver. Libdqlite copies the text.
        unsafe {
            transport.write(transport::table(self));
            match sys::raft_uv_init(io, events.as_ptr(), directory.as_ptr(), transport) {
                0 => {
                    (*io).truncate = truncation::truncate;
                    Ok(())
                }
                _ => Err(Error::Other(memory::string(
                    (&raw const (*io).errmsg).cast(),
                ))),
            }
        }
    }

    fn configure_files(&self) -> Result<(), Error> {
        let (io, config) = (self.library.io.as_ptr(), &self.config);
        // SAFETY: libdqlite's table, before raft starts.
        unsafe {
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

    /// Does what a start and a recovery have in common.
    fn prepare(&self) -> Result<(), Error> {
        self.configure_files()?;
        self.self_test()?;
        replaced_log::clean_up(&self.config.directory, &*self.machine)
    }
}

unsafe extern "C" fn before_sleep(handle: *mut sys::uv_handle_t) {
    // SAFETY: `settle_before_sleep` has stored the driver, which outlives the loop.
    unsafe { &*sys::uv_handle_get_data(handle).cast::<Driver>() }.settle();
}

impl EventLoop {
    fn new() -> Result<Self, Error> {
        let failed = |reason| Error::Other(format!("create the event loop: {reason}"));
        let timer = Timer::new().map_err(failed)?;
        let events = memory::allocate(sys::uv_loop_size());
        // SAFETY: memory of the size of a loop.
        let code = unsafe { sys::uv_loop_init(events) };
        if code != 0 {
            // SAFETY: nothing uses the memory.
            unsafe { sys::raft_free(events.cast()) };
            return Err(failed(io::Error::from_raw_os_error(-code)));
        }
        let waker = memory::allocate(sys::uv_handle_size(sys::UV_ASYNC));
        let before_sleep = memory::allocate(sys::uv_handle_size(sys::UV_PREPARE));
        let timer_poll = memory::allocate(sys::uv_handle_size(sys::UV_POLL));
        // SAFETY: an initialized loop, and memory of the size of each handle. These calls cannot
        // fail, because the loop has its descriptor for wake-ups already, and a timer can be
        // polled. The timer is dropped after its handle.
        unsafe {
            sys::uv_async_init(events, waker, None);
            sys::uv_prepare_init(events, before_sleep);
            assert_eq!(sys::uv_poll_init(events, timer_poll, timer.descriptor()), 0);
            sys::uv_poll_start(timer_poll, sys::UV_READABLE, timer::expired);
        }
        Ok(Self {
            events,
            waker,
            before_sleep,
            timer_poll,
            timer,
        })
    }

    pub(super) const fn as_ptr(&self) -> *mut sys::uv_loop_t {
        self.events
    }

    pub(super) const fn waker(&self) -> *mut sys::uv_handle_t {
        self.waker
    }

    fn settle_before_sleep(&self, driver: &Driver) {
        // SAFETY: an open handle. The driver owns it, and closes it before it is dropped.
        unsafe {
            sys::uv_handle_set_data(self.before_sleep, driver.as_data());
            sys::uv_prepare_start(self.before_sleep, before_sleep);
        }
    }

    fn run(&self) {
        // SAFETY: an initialized loop that is not running.
        unsafe { sys::uv_run(self.events, sys::UV_RUN_DEFAULT) };
    }

    pub(super) fn close_handles(&self) {
        for handle in [self.waker, self.before_sleep, self.timer_poll] {
            // SAFETY: an initialized handle, which is closed once and freed after the loop.
            unsafe {
                if sys::uv_is_closing(handle) == 0 {
                    sys::uv_close(handle, None);
                }
            }
        }
    }
}

impl Drop for EventLoop {
    fn drop(&mut self) {
        if std::thread::panicking() {
            // Raft may be running, and would call a driver that is half dropped.
            std::process::abort();
        }
        self.close_handles();
        // SAFETY: raft was never initialized or is closed, so only these handles are left.
        unsafe {
            sys::uv_run(self.events, sys::UV_RUN_DEFAULT);
            assert_eq!(sys::uv_loop_close(self.events), 0, "a handle is still open");
            for block in [
                self.events.cast(),
                self.waker.cast(),
                self.before_sleep.cast(),
                self.timer_poll.cast(),
            ] {
                sys::raft_free(block);
            }
        }
    }
}
