//! The pipe that wakes the supervisor thread, which waits for file descriptors.

use std::io::{self, PipeReader, PipeWriter, Read as _, pipe};
use std::os::fd::{AsFd as _, BorrowedFd};
use std::time::{Duration, Instant};

use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

/// Opens a pipe that never blocks.
pub(crate) fn open() -> io::Result<(PipeReader, PipeWriter)> {
    let (reader, writer) = pipe()?;
    fcntl(&reader, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
    fcntl(&writer, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
    Ok((reader, writer))
}

/// Waits for a wake-up, for `other`, for a signal or for the time. Returns true if `other` is
/// readable.
pub(crate) fn wait(
    reader: &PipeReader,
    other: Option<BorrowedFd<'_>>,
    until: Option<Instant>,
) -> bool {
    let timeout = until.map_or(PollTimeout::NONE, |until| {
        // `poll` counts milliseconds. Rounding down would make the last wait a busy loop.
        let left = until.saturating_duration_since(Instant::now()) + Duration::from_millis(1);
        PollTimeout::try_from(left).unwrap_or(PollTimeout::MAX)
    });
    let watched = [reader.as_fd()].into_iter().chain(other);
    let mut fds: Vec<_> = watched
        .map(|fd| PollFd::new(fd, PollFlags::POLLIN))
        .collect();

    // The callers wait in a loop.
    let _interrupted = poll(&mut fds, timeout);
    drain(reader);
    fds.get(1).and_then(PollFd::any) == Some(true)
}

/// Discards all wake-ups that are in the pipe.
pub(crate) fn drain(mut reader: &PipeReader) {
    let mut bytes = [0; 64];
    while reader
        .read(&mut bytes)
        .is_ok_and(|read| read == bytes.len())
    {}
}
