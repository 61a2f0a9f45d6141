//! Functions of the C library that a process with raft in it needs.

/// Ends the process at once. A normal exit runs handlers of C while other threads still work.
/// The log makes this safe.
pub fn exit_now(status: i32) -> ! {
    // SAFETY: the call does not return, and runs no code of the process.
    unsafe { libc::_exit(status) }
}

/// Returns free memory to the system. glibc would keep what old entries have left behind; musl
/// needs no call. This can take a while.
pub fn release_free_memory() {
    #[cfg(target_env = "gnu")]
    // SAFETY: the function can be called at any time.
    unsafe {
        libc::malloc_trim(0);
    }
}

/// Lets the threads share at most this many heaps. Call this before most threads exist.
///
/// glibc makes up to eight heaps for each CPU. Each keeps up to 4 MiB of free memory at its end,
/// which [`release_free_memory`] does not return. That is up to 64 MiB on 2 CPUs.
pub fn limit_heaps(count: u64) {
    // glibc counts the CPUs of the machine, also if the process may use only one of them.
    // SAFETY: the function can be called at any time.
    let cpus = unsafe { libc::sysconf(libc::_SC_NPROCESSORS_ONLN) };
    if count >= 8 * u64::try_from(cpus).unwrap_or(1) {
        return;
    }

    #[cfg(target_env = "gnu")]
    if let Ok(count) = count.try_into() {
        // SAFETY: the function can be called at any time.
        unsafe { libc::mallopt(libc::M_ARENA_MAX, count) };
    }
}

/// Lets the heap return large blocks as soon as they are freed. After the first such block, glibc
/// would keep up to 64 MiB for each thread, which even [`release_free_memory`] does not return.
pub fn release_large_blocks() {
    #[cfg(target_env = "gnu")]
    // SAFETY: the function can be called at any time.
    unsafe {
        libc::mallopt(libc::M_MMAP_THRESHOLD, 2 << 20);
        libc::mallopt(libc::M_TRIM_THRESHOLD, 4 << 20);
    }
}
