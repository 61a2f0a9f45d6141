//! The functions of libuv that run raft's event loop and give it streams.

#![expect(
    missing_docs,
    reason = "the names are those of libuv, which documents them"
)]

use std::ffi::{c_int, c_void};

pub const UV_ASYNC: c_int = 1;
pub const UV_NAMED_PIPE: c_int = 7;
pub const UV_POLL: c_int = 8;
pub const UV_PREPARE: c_int = 9;
pub const UV_READABLE: c_int = 1;
pub const UV_RUN_DEFAULT: c_int = 0;

/// An event loop of [`uv_loop_size`] bytes.
#[repr(C)]
pub struct uv_loop_t([u8; 0]);

/// Any handle of [`uv_handle_size`] bytes.
#[repr(C)]
pub struct uv_handle_t([u8; 0]);

#[repr(C)]
pub struct uv_buf_t {
    pub base: *mut u8,
    pub len: usize,
}

pub type uv_handle_cb = unsafe extern "C" fn(*mut uv_handle_t);

unsafe extern "C" {
    pub safe fn uv_loop_size() -> usize;
    pub fn uv_loop_init(events: *mut uv_loop_t) -> c_int;
    pub fn uv_loop_close(events: *mut uv_loop_t) -> c_int;
    pub fn uv_run(events: *mut uv_loop_t, mode: c_int) -> c_int;

    pub safe fn uv_handle_size(kind: c_int) -> usize;
    pub fn uv_handle_get_data(handle: *const uv_handle_t) -> *mut c_void;
    pub fn uv_handle_set_data(handle: *mut uv_handle_t, data: *mut c_void);
    pub fn uv_fileno(handle: *const uv_handle_t, descriptor: *mut c_int) -> c_int;
    pub fn uv_is_closing(handle: *const uv_handle_t) -> c_int;
    pub fn uv_close(handle: *mut uv_handle_t, done: Option<uv_handle_cb>);

    pub fn uv_async_init(
        events: *mut uv_loop_t,
        handle: *mut uv_handle_t,
        call: Option<uv_handle_cb>,
    ) -> c_int;
    pub fn uv_async_send(handle: *mut uv_handle_t) -> c_int;

    pub fn uv_prepare_init(events: *mut uv_loop_t, handle: *mut uv_handle_t) -> c_int;
    pub fn uv_prepare_start(handle: *mut uv_handle_t, call: uv_handle_cb) -> c_int;

    pub fn uv_poll_init(
        events: *mut uv_loop_t,
        handle: *mut uv_handle_t,
        descriptor: c_int,
    ) -> c_int;
    pub fn uv_poll_start(
        handle: *mut uv_handle_t,
        interest: c_int,
        call: unsafe extern "C" fn(*mut uv_handle_t, c_int, c_int),
    ) -> c_int;

    pub fn uv_pipe_init(events: *mut uv_loop_t, handle: *mut uv_handle_t, ipc: c_int) -> c_int;
    pub fn uv_pipe_open(handle: *mut uv_handle_t, descriptor: c_int) -> c_int;
    pub fn uv_read_start(
        handle: *mut uv_handle_t,
        allocate: unsafe extern "C" fn(*mut uv_handle_t, usize, *mut uv_buf_t),
        read: unsafe extern "C" fn(*mut uv_handle_t, isize, *const uv_buf_t),
    ) -> c_int;
    pub fn uv_read_stop(handle: *mut uv_handle_t) -> c_int;
}
