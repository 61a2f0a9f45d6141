//! Stand-ins for the names that Debian's static libraries use and glibc 2.17 or musl lacks.
//!
//! | name | since | stand-in |
//! | --- | --- | --- |
//! | `__isoc23_strtol` | 2.38 | the same without `0b` numbers |
//! | `fcntl64` | 2.28 | `fcntl`, which is the same on 64-bit processors |
//! | `backtrace_create_state`, `backtrace_print` | libbacktrace | no trace of a failed assertion |
//! | `open64`, `stat64` and the like | not in musl | the same without `64` |
//! | `__memcpy_chk` and the like | not in musl | `musl.c` |
//!
//! The structures that the libraries pass to musl have glibc's layout there, or are smaller.
//!
//! They are written in assembly for two reasons. A jump passes variadic arguments on. And a hidden
//! symbol is never exported, not even where the C library has one of the same name.

#![expect(unsafe_code, reason = "defines C symbols")]

use std::ffi::{c_char, c_uint, c_void};

#[cfg(target_arch = "x86_64")]
macro_rules! jump {
    () => {
        "jmp "
    };
}

#[cfg(target_arch = "aarch64")]
macro_rules! jump {
    () => {
        "b "
    };
}

/// Defines the hidden function `$name` as a jump to `$target`.
///
/// SAFETY: each target below takes the arguments of its name, or ignores them, and returns the same
/// type. The jump changes no register that a call keeps.
macro_rules! stand_in {
    ($name:literal, $target:literal $(, $function:path)?) => {
        std::arch::global_asm!(
            concat!(".pushsection .text.", $name, ",\"ax\",%progbits"),
            ".balign 4",
            concat!(".globl ", $name),
            concat!(".hidden ", $name),
            concat!(".type ", $name, ",%function"),
            concat!($name, ": ", jump!(), $target),
            ".popsection",
            $(sym $function)?
        );
    };
}

stand_in!("__isoc23_strtol", "strtol");
stand_in!("fcntl64", "fcntl");
stand_in!("backtrace_create_state", "{}", nothing);
stand_in!("backtrace_print", "{}", nothing);

#[cfg(target_env = "musl")]
mod musl {
    stand_in!("fstat64", "fstat");
    stand_in!("ftruncate64", "ftruncate");
    stand_in!("lstat64", "lstat");
    stand_in!("mmap64", "mmap");
    stand_in!("open64", "open");
    stand_in!("pread64", "pread");
    stand_in!("pwrite64", "pwrite");
    stand_in!("stat64", "stat");
}

unsafe extern "C" {
    fn dqlite_fail(text: *const c_char, file: *const c_char, line: c_uint, function: *const c_char);
}

/// Makes the linker take the function that reports a failed assertion. libdqlite refers to it only
/// weakly, so a failed assertion would jump to address 0 and say nothing.
#[used]
static REPORTS_ASSERTIONS: unsafe extern "C" fn(
    *const c_char,
    *const c_char,
    c_uint,
    *const c_char,
) = dqlite_fail;

extern "C" fn nothing() -> *mut c_void {
    std::ptr::null_mut()
}
