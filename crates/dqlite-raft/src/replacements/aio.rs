//! Raft's calls of Linux's asynchronous I/O, and a stand-in for hosts that have none.
//!
//! Sandboxes and QEMU's user mode refuse `io_setup`, and so does a kernel whose `aio-max-nr` is
//! used up. Raft asks for a context for each segment, and then gets [`STAND_IN`]. That behaves like
//! a file system on which every write would block. So raft hands each write to a worker thread of
//! libuv, where it becomes a `pwritev`. Raft opens segments with `O_DSYNC`, so either kind of write
//! ends only when the disk has the data.

use std::cell::Cell;
use std::ffi::{c_int, c_long, c_ulong};
use std::sync::Once;
use std::{io, thread};

/// The kernel's contexts are addresses of pages, so none of them has this value.
const STAND_IN: c_ulong = c_ulong::MAX;
const IOCB_CMD_PWRITEV: u16 = 8;
const IOCB_FLAG_RESFD: u32 = 1;

/// Linux's `struct iocb` on little-endian processors.
#[repr(C)]
#[derive(Default)]
struct Request {
    data: u64,
    key: u32,
    write_flags: c_int,
    operation: u16,
    priority: i16,
    file: c_int,
    parts: usize,
    part_count: u64,
    offset: i64,
    reserved: u64,
    flags: u32,
    event_file: u32,
}

/// Linux's `struct io_event`.
#[repr(C)]
#[derive(Clone, Copy, Default)]
struct Completion {
    data: u64,
    request: usize,
    /// The number of written bytes, or the negated error.
    result: i64,
    reserved: i64,
}

thread_local! {
    /// The thread that has submitted a request to the stand-in asks for its completion next.
    static COMPLETED: Cell<Option<Completion>> = const { Cell::new(None) };
}

unsafe extern "C" {
    fn __real_UvOsIoSetup(capacity: u32, context: *mut c_ulong) -> c_int;
    fn __real_UvOsIoSubmit(context: c_ulong, count: c_long, requests: *mut *mut Request) -> c_int;
    fn __real_UvOsIoGetevents(
        context: c_ulong,
        least: c_long,
        most: c_long,
        completions: *mut Completion,
        timeout: *mut libc::timespec,
    ) -> c_int;
    fn __real_UvOsIoDestroy(context: c_ulong) -> c_int;
}

#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_UvOsIoSetup(capacity: u32, context: *mut c_ulong) -> c_int {
    static REPORT: Once = Once::new();
    // SAFETY: raft's own arguments.
    let code = unsafe { __real_UvOsIoSetup(capacity, context) };
    if code != 0 {
        let reason = match -code {
            libc::EAGAIN => "the limit fs.aio-max-nr is used up".to_owned(),
            code => io::Error::from_raw_os_error(code).to_string(),
        };
        REPORT.call_once(|| {
            tracing::info!("threads write the log, because asynchronous I/O fails: {reason}");
        });
        // SAFETY: raft passes a place for the context.
        unsafe { context.write(STAND_IN) };
    }
    0
}

#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_UvOsIoSubmit(
    context: c_ulong,
    count: c_long,
    requests: *mut *mut Request,
) -> c_int {
    if context != STAND_IN {
        // SAFETY: raft's own arguments.
        return unsafe { __real_UvOsIoSubmit(context, count, requests) };
    }
    if count != 1 {
        return -libc::EINVAL;
    }
    // SAFETY: raft passes one request.
    let request = unsafe { &**requests };
    // Raft's own thread wants to be woken. After this answer it asks a worker thread.
    if request.flags & IOCB_FLAG_RESFD != 0 {
        return -libc::EAGAIN;
    }
    let result = match (request.operation, request.write_flags) {
        // SAFETY: raft's buffers live until it has the completion.
        (IOCB_CMD_PWRITEV, 0) => unsafe { write(request) },
        // Raft's test at the start, whether writes with `RWF_NOWAIT` work.
        _ => -i64::from(libc::EOPNOTSUPP),
    };
    COMPLETED.set(Some(Completion {
        data: request.data,
        request: std::ptr::from_ref(request).addr(),
        result,
        reserved: 0,
    }));
    0
}

#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_UvOsIoGetevents(
    context: c_ulong,
    least: c_long,
    most: c_long,
    completions: *mut Completion,
    timeout: *mut libc::timespec,
) -> c_int {
    if context != STAND_IN {
        // SAFETY: raft's own arguments.
        return unsafe { __real_UvOsIoGetevents(context, least, most, completions, timeout) };
    }
    let Some(completion) = COMPLETED.take() else {
        return -libc::EINVAL;
    };
    // SAFETY: raft passes room for at least one.
    unsafe { completions.write(completion) };
    1
}

/// The original would also wait for running writes, but raft calls it after the last one.
#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_UvOsIoDestroy(context: c_ulong) -> c_int {
    if context == STAND_IN {
        return 0;
    }
    // SAFETY: raft's context, which it does not use any more. Any thread may destroy it.
    let destroy = move || unsafe { __real_UvOsIoDestroy(context) };
    let thread = thread::Builder::new().name("dqlite-aio-end".to_owned());
    thread.spawn(destroy).map_or_else(|_| destroy(), |_| 0)
}

/// Returns the result of a [`Completion`]. Raft treats a short write as a full disk.
///
/// # Safety
/// The parts of `request` are so many `iovec`s of readable memory.
unsafe fn write(request: &Request) -> i64 {
    let parts = std::ptr::with_exposed_provenance(request.parts);
    let count = c_int::try_from(request.part_count).unwrap_or(c_int::MAX);
    loop {
        // SAFETY: the caller's promise.
        let written = unsafe { libc::pwritev(request.file, parts, count, request.offset) };
        match io::Error::last_os_error().raw_os_error() {
            _ if written >= 0 => return written as i64,
            Some(libc::EINTR) => {}
            code => return -i64::from(code.unwrap_or(libc::EIO)),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::io::IoSlice;
    use std::os::fd::AsRawFd as _;
    use std::ptr;
    use std::time::{Duration, Instant};

    use super::*;

    /// Writes two parts at offset 2, as raft's worker thread does.
    fn submit(context: c_ulong, file: &File) -> (u64, i64) {
        let parts = [IoSlice::new(b"ab"), IoSlice::new(b"cde")];
        let mut request = Request {
            data: 7,
            operation: IOCB_CMD_PWRITEV,
            file: file.as_raw_fd(),
            parts: parts.as_ptr().expose_provenance(),
            part_count: 2,
            offset: 2,
            ..Request::default()
        };
        let (mut requests, mut done) = (&raw mut request, Completion::default());
        // SAFETY: one request, whose parts outlive it, and room for one completion.
        unsafe {
            assert_eq!(__wrap_UvOsIoSubmit(context, 1, &raw mut requests), 0);
            let count = __wrap_UvOsIoGetevents(context, 1, 1, &raw mut done, ptr::null_mut());
            assert_eq!(count, 1);
        }
        assert_eq!(done.request, requests.addr());
        (done.data, done.result)
    }

    #[test]
    fn the_stand_in_writes_as_the_kernel_does() {
        let mut kernel = 0;
        // SAFETY: a place for a context.
        assert_eq!(unsafe { __real_UvOsIoSetup(1, &raw mut kernel) }, 0);
        for context in [kernel, STAND_IN] {
            let file = tempfile::NamedTempFile::new().unwrap();
            assert_eq!(submit(context, file.as_file()), (7, 5));
            assert_eq!(fs::read(file.path()).unwrap(), b"\0\0abcde");
        }
    }

    #[test]
    fn the_stand_in_reports_a_failed_write() {
        let full = File::options().write(true).open("/dev/full").unwrap();
        assert_eq!(submit(STAND_IN, &full), (7, -i64::from(libc::ENOSPC)));
    }

    #[test]
    fn a_context_is_destroyed_as_by_the_original() {
        let mut context: c_ulong = 0;
        // SAFETY: system calls with a place for a context, and without any request.
        unsafe {
            assert_eq!(libc::syscall(libc::SYS_io_setup, 1, &raw mut context), 0);
            assert_eq!(__wrap_UvOsIoDestroy(context), 0);
            let deadline = Instant::now() + Duration::from_mins(1);
            while libc::syscall(libc::SYS_io_submit, context, 0, 0) == 0 {
                assert!(Instant::now() < deadline, "the context still exists");
                thread::sleep(Duration::from_millis(5));
            }
        }
    }
}
