//! C functions that this executable exports in place of those of the engine's libraries.
//!
//! The dynamic linker prefers the symbols of the executable to those of libraries, so the engine
//! calls the functions here. `dqlite_node::engine::hooks` implements them, explains why each is
//! needed, and verifies after each loading that the engine uses them. No library of this project
//! may export them, and no other SQLite function may be exported.
#![expect(unsafe_code, reason = "exported C names, called by the engine")]

use std::arch::naked_asm;
use std::ffi::{c_char, c_int, c_long, c_uint, c_void};

use dqlite_node::engine::hooks::interrupt::{self, Connection};
use dqlite_node::engine::hooks::{
    self, Authorizer, Buffer, Db, ExecCallback, Stmt, Vfs, WriteCallback,
};

/// # Safety
/// As for SQLite's function: a valid statement, used by this thread.
#[unsafe(no_mangle)]
unsafe extern "C" fn sqlite3_column_decltype(statement: *mut Stmt, column: c_int) -> *const c_char {
    // SAFETY: the arguments are unchanged, and the hooks know the engine's SQLite since it was
    // loaded.
    unsafe { hooks::column_decltype(statement, column) }
}

/// # Safety
/// As for SQLite's function: a file system that stays valid.
#[unsafe(no_mangle)]
unsafe extern "C" fn sqlite3_vfs_register(vfs: *mut Vfs, is_default: c_int) -> c_int {
    // SAFETY: the arguments are unchanged.
    unsafe { hooks::vfs_register(vfs, is_default) }
}

/// # Safety
/// As for SQLite's function: an open connection.
#[unsafe(no_mangle)]
unsafe extern "C" fn sqlite3_set_authorizer(
    db: *mut Db,
    authorizer: Option<Authorizer>,
    arg: *mut c_void,
) -> c_int {
    // SAFETY: the arguments are unchanged.
    unsafe { hooks::set_authorizer(db, authorizer, arg) }
}

/// # Safety
/// As for SQLite's function: a valid statement.
#[unsafe(no_mangle)]
unsafe extern "C" fn sqlite3_stmt_readonly(statement: *mut Stmt) -> c_int {
    // SAFETY: the arguments are unchanged.
    unsafe { hooks::stmt_readonly(statement) }
}

/// # Safety
/// As for SQLite's function: a valid statement.
#[unsafe(no_mangle)]
unsafe extern "C" fn sqlite3_bind_parameter_count(statement: *mut Stmt) -> c_int {
    // SAFETY: the arguments are unchanged.
    unsafe { hooks::bind_parameter_count(statement) }
}

/// # Safety
/// As for SQLite's function: a valid statement.
#[unsafe(no_mangle)]
unsafe extern "C" fn sqlite3_column_count(statement: *mut Stmt) -> c_int {
    // SAFETY: the arguments are unchanged.
    unsafe { hooks::column_count(statement) }
}

/// # Safety
/// As for SQLite's function: a valid statement, used by this thread.
#[unsafe(no_mangle)]
unsafe extern "C" fn sqlite3_step(statement: *mut Stmt) -> c_int {
    // SAFETY: the arguments are unchanged.
    unsafe { hooks::step(statement) }
}

/// # Safety
/// As for SQLite's function.
#[unsafe(no_mangle)]
unsafe extern "C" fn sqlite3_exec(
    db: *mut Db,
    sql: *const c_char,
    callback: Option<ExecCallback>,
    arg: *mut c_void,
    message: *mut *mut c_char,
) -> c_int {
    // SAFETY: the arguments are unchanged.
    unsafe { hooks::exec(db, sql, callback, arg, message) }
}

/// # Safety
/// As for SQLite's function.
#[unsafe(no_mangle)]
unsafe extern "C" fn sqlite3_file_control(
    db: *mut Db,
    schema: *const c_char,
    operation: c_int,
    arg: *mut c_void,
) -> c_int {
    // SAFETY: the arguments are unchanged.
    unsafe { hooks::file_control(db, schema, operation, arg) }
}

/// # Safety
/// As for SQLite's function.
#[unsafe(no_mangle)]
unsafe extern "C" fn sqlite3_wal_checkpoint_v2(
    db: *mut Db,
    schema: *const c_char,
    mode: c_int,
    frames: *mut c_int,
    copied: *mut c_int,
) -> c_int {
    // SAFETY: the arguments are unchanged.
    unsafe { hooks::wal_checkpoint_v2(db, schema, mode, frames, copied) }
}

#[unsafe(no_mangle)]
extern "C" fn sqlite3_malloc64(bytes: u64) -> *mut c_void {
    hooks::malloc64(bytes)
}

/// Passes the return address to the hook, because the result depends on the caller.
///
/// # Safety
/// As for the C function.
#[unsafe(no_mangle)]
#[unsafe(naked)]
unsafe extern "C" fn sysconf(name: c_int) -> c_long {
    #[cfg(target_arch = "x86_64")]
    naked_asm!("mov rsi, [rsp]", "jmp {target}", target = sym sysconf_for_caller);
    #[cfg(target_arch = "aarch64")]
    naked_asm!("mov x1, x30", "b {target}", target = sym sysconf_for_caller);
}

extern "C" fn sysconf_for_caller(name: c_int, caller: usize) -> c_long {
    hooks::sysconf(name, caller)
}

/// Rust cannot define a function with a variable number of arguments. Linux passes them like fixed
/// ones, and the C library always reads six, too.
///
/// # Safety
/// As for the C function.
#[unsafe(no_mangle)]
#[unsafe(naked)]
unsafe extern "C" fn syscall(number: c_long) -> c_long {
    #[cfg(target_arch = "x86_64")]
    naked_asm!(
        // The last argument is on the stack. It is copied, because a function may change its own.
        ".cfi_startproc",
        "push qword ptr [rsp + 8]",
        ".cfi_adjust_cfa_offset 8",
        "call {target}",
        "add rsp, 8",
        ".cfi_adjust_cfa_offset -8",
        "ret",
        ".cfi_endproc",
        target = sym syscall_with_six_arguments,
    );
    #[cfg(target_arch = "aarch64")]
    naked_asm!("b {target}", target = sym syscall_with_six_arguments);
}

unsafe extern "C" fn syscall_with_six_arguments(
    number: c_long,
    first: c_long,
    second: c_long,
    third: c_long,
    fourth: c_long,
    fifth: c_long,
    sixth: c_long,
) -> c_long {
    // SAFETY: the arguments are unchanged.
    unsafe { hooks::syscall(number, [first, second, third, fourth, fifth, sixth]) }
}

/// # Safety
/// As for the C function.
#[unsafe(no_mangle)]
unsafe extern "C" fn malloc(size: usize) -> *mut c_void {
    // SAFETY: the arguments are unchanged.
    unsafe { hooks::malloc(size) }
}

/// # Safety
/// As for the C function.
#[unsafe(no_mangle)]
unsafe extern "C" fn calloc(count: usize, size: usize) -> *mut c_void {
    // SAFETY: the arguments are unchanged.
    unsafe { hooks::calloc(count, size) }
}

/// # Safety
/// As for the C function: null, or a valid block of these functions.
#[unsafe(no_mangle)]
unsafe extern "C" fn realloc(block: *mut c_void, size: usize) -> *mut c_void {
    // SAFETY: the arguments are unchanged.
    unsafe { hooks::realloc(block, size) }
}

/// # Safety
/// As for the C function.
#[unsafe(no_mangle)]
unsafe extern "C" fn aligned_alloc(alignment: usize, size: usize) -> *mut c_void {
    // SAFETY: the arguments are unchanged.
    unsafe { hooks::aligned_alloc(alignment, size) }
}

/// # Safety
/// As for the C function: null, or a valid block of these functions.
#[unsafe(no_mangle)]
unsafe extern "C" fn free(block: *mut c_void) {
    // SAFETY: the arguments are unchanged.
    unsafe { hooks::free(block) }
}

/// # Safety
/// As for SQLite's function.
#[unsafe(no_mangle)]
unsafe extern "C" fn sqlite3_prepare_v2(
    connection: *mut Connection,
    sql: *const c_char,
    bytes: c_int,
    statement: *mut *mut Stmt,
    tail: *mut *const c_char,
) -> c_int {
    // SAFETY: the arguments are unchanged.
    unsafe { interrupt::prepare_v2(connection, sql, bytes, statement, tail) }
}

/// # Safety
/// As for SQLite's function.
#[unsafe(no_mangle)]
unsafe extern "C" fn sqlite3_close(connection: *mut Connection) -> c_int {
    // SAFETY: the arguments are unchanged.
    unsafe { interrupt::close(connection) }
}

/// # Safety
/// As for SQLite's function.
#[unsafe(no_mangle)]
unsafe extern "C" fn sqlite3_close_v2(connection: *mut Connection) -> c_int {
    // SAFETY: the arguments are unchanged.
    unsafe { interrupt::close_v2(connection) }
}

/// The clock of the engine's raft code; nothing else calls this function.
///
/// # Safety
/// As libuv's.
#[unsafe(no_mangle)]
unsafe extern "C" fn uv_now(_loop: *const c_void) -> u64 {
    hooks::uv_now()
}

/// # Safety
/// As for libuv's function: an open stream and `count` valid buffers.
#[unsafe(no_mangle)]
unsafe extern "C" fn uv_write(
    request: *mut c_void,
    stream: *mut c_void,
    buffers: *const Buffer,
    count: c_uint,
    callback: Option<WriteCallback>,
) -> c_int {
    // SAFETY: the arguments are unchanged.
    unsafe { hooks::uv_write(request, stream, buffers, count, callback) }
}

/// # Safety
/// As for libuv's function: a request and a path.
#[unsafe(no_mangle)]
unsafe extern "C" fn uv_fs_open(
    event_loop: *mut c_void,
    request: *mut c_void,
    path: *const c_char,
    flags: c_int,
    mode: c_int,
    callback: *const c_void,
) -> c_int {
    // SAFETY: the arguments are unchanged.
    unsafe { hooks::uv_fs_open(event_loop, request, path, flags, mode, callback) }
}

/// # Safety
/// As for libuv's function: a request, an open file and `count` valid buffers.
#[unsafe(no_mangle)]
unsafe extern "C" fn uv_fs_write(
    event_loop: *mut c_void,
    request: *mut c_void,
    file: c_int,
    buffers: *const Buffer,
    count: c_uint,
    offset: i64,
    callback: *const c_void,
) -> c_int {
    // SAFETY: the arguments are unchanged.
    unsafe { hooks::uv_fs_write(event_loop, request, file, buffers, count, offset, callback) }
}
