//! Gives raft the streams that the host opens and accepts.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::ffi::{c_char, c_int, c_void};
use std::io;
use std::os::fd::{AsRawFd as _, IntoRawFd as _, OwnedFd};
use std::ptr;
use std::sync::Arc;

use dqlite_raft_sys as sys;

use super::{Call, Driver};
use crate::memory::{self, Guarded};
use crate::status::Peer;

#[derive(Default)]
pub(super) struct Transport {
    pub(super) table: Guarded<sys::raft_uv_transport>,
    /// Libdqlite's function for an incoming stream, and raft's for a message.
    accept: Cell<Option<sys::raft_uv_accept_cb>>,
    pub(super) deliver: Cell<Option<sys::raft_io_recv_cb>>,
    /// Raft's function for its timer.
    pub(super) tick: Cell<Option<sys::raft_io_tick_cb>>,
    /// The attempts to connect that the host works on, by their numbers.
    attempts: RefCell<HashMap<u64, (*mut c_void, sys::raft_uv_connect_cb)>>,
    next_attempt: Cell<u64>,
    /// The index of the last entry that was refused.
    pub(super) refused_entry: Cell<u64>,
}

/// The table through which libdqlite gets streams.
pub(super) fn table(driver: &Driver) -> sys::raft_uv_transport {
    sys::raft_uv_transport {
        version: 1,
        data: ptr::null_mut(),
        implementation: driver.as_data(),
        errmsg: [0; sys::RAFT_ERRMSG_BUF_SIZE],
        init,
        listen,
        connect,
        close,
    }
}

impl Driver {
    pub(super) fn accept(&self, sender: &Peer, socket: OwnedFd) {
        let address = memory::c_string(sender.address.as_str());
        // Raft asserts that the sender of a message has an id.
        if let (Some(accept), Ok(address), 1..) = (self.transport.accept.get(), address, sender.id)
            && let Some(stream) = self.stream(socket)
        {
            // SAFETY: libdqlite's own function and table. It takes the stream and copies the text.
            unsafe {
                accept(
                    self.transport.table.as_ptr(),
                    sender.id,
                    address.as_ptr(),
                    stream,
                );
            }
        }
    }

    pub(super) fn connected(&self, attempt: u64, socket: io::Result<OwnedFd>) {
        let Some((request, done)) = self.transport.attempts.borrow_mut().remove(&attempt) else {
            return;
        };
        // SAFETY: libdqlite's own request and function, which is called once and takes the stream.
        // Libdqlite never reads a stream that it has opened.
        unsafe {
            let Some(stream) = socket.ok().and_then(|socket| self.stream(socket)) else {
                return done(request, ptr::null_mut(), sys::RAFT_NOCONNECTION);
            };
            sys::uv_read_start(stream, no_buffer, hung_up);
            done(request, stream, 0);
        }
    }

    /// A stream of libuv that libdqlite may close and free.
    fn stream(&self, socket: OwnedFd) -> Option<*mut sys::uv_handle_t> {
        unsafe extern "C" fn free(handle: *mut sys::uv_handle_t) {
            // SAFETY: libuv has closed the handle.
            unsafe { sys::raft_free(handle.cast()) };
        }
        let events = self.events.as_ref()?.as_ptr();
        let stream = memory::allocate(sys::uv_handle_size(sys::UV_NAMED_PIPE));
        // SAFETY: a running loop, and memory of the size of a pipe, which takes any stream socket.
        // It owns the descriptor if it could open it.
        unsafe {
            sys::uv_pipe_init(events, stream, 0);
            if sys::uv_pipe_open(stream, socket.as_raw_fd()) != 0 {
                sys::uv_close(stream, Some(free));
                return None;
            }
        }
        let _owned_by_stream = socket.into_raw_fd();
        Some(stream)
    }
}

/// # Safety
/// `table` is the one from [`table`], and this is its driver's thread.
unsafe fn driver<'a>(table: *mut sys::raft_uv_transport) -> &'a Driver {
    // SAFETY: the caller's promise. The driver outlives its callbacks.
    unsafe { &*(*table).implementation.cast::<Driver>() }
}

const unsafe extern "C" fn init(_: *mut sys::raft_uv_transport, _: u64, _: *const c_char) -> c_int {
    0
}

unsafe extern "C" fn listen(
    table: *mut sys::raft_uv_transport,
    accept: sys::raft_uv_accept_cb,
) -> c_int {
    // SAFETY: libdqlite passes our table.
    unsafe { driver(table) }.transport.accept.set(Some(accept));
    0
}

unsafe extern "C" fn connect(
    table: *mut sys::raft_uv_transport,
    request: *mut c_void,
    id: u64,
    address: *const c_char,
    done: sys::raft_uv_connect_cb,
) -> c_int {
    // SAFETY: libdqlite passes our table, and a text.
    let (driver, address) = unsafe { (driver(table), memory::string(address)) };
    let Transport {
        attempts,
        next_attempt,
        ..
    } = &driver.transport;
    let attempt = next_attempt.replace(next_attempt.get() + 1);
    attempts.borrow_mut().insert(attempt, (request, done));
    let shared = Arc::clone(&driver.shared);
    let connected = move |socket| shared.post(Call::Connected(attempt, socket));
    driver
        .host
        .connect(&Peer { id, address }, Box::new(connected));
    0
}

unsafe extern "C" fn close(
    table: *mut sys::raft_uv_transport,
    closed: unsafe extern "C" fn(*mut sys::raft_uv_transport),
) {
    // SAFETY: libdqlite passes our table. Each of its requests and functions is used once.
    unsafe {
        for (request, done) in driver(table).transport.attempts.take().into_values() {
            done(request, ptr::null_mut(), sys::RAFT_CANCELED);
        }
        closed(table);
    }
}

const unsafe extern "C" fn no_buffer(
    _: *mut sys::uv_handle_t,
    _: usize,
    buffer: *mut sys::uv_buf_t,
) {
    // SAFETY: libuv passes a place for a buffer. It reports an empty one as a failed read.
    unsafe {
        buffer.write(sys::uv_buf_t {
            base: ptr::null_mut(),
            len: 0,
        });
    }
}

/// An outgoing stream becomes readable only when it ends. The next write would still succeed, and
/// its message be lost. After a shutdown it fails, so that the message can be sent again.
unsafe extern "C" fn hung_up(stream: *mut sys::uv_handle_t, _: isize, _: *const sys::uv_buf_t) {
    let mut socket = -1;
    // SAFETY: libuv passes an open stream, which keeps its descriptor.
    unsafe {
        sys::uv_read_stop(stream);
        if sys::uv_fileno(stream, &raw mut socket) == 0 {
            libc::shutdown(socket, libc::SHUT_RDWR);
        }
    }
}
