//! The pipe that wakes the supervisor thread, which waits for file descriptors.

use std::io::{self, PipeReader, PipeWriter, Read as _, pipe};

use nix::fcntl::{FcntlArg, OFlag, fcntl};

/// Opens a pipe that never blocks.
pub(crate) fn open() -> io::Result<(PipeReader, PipeWriter)> {
    let (reader, writer) = pipe()?;
    fcntl(&reader, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
    fcntl(&writer, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
    Ok((reader, writer))
}

/// Discards all wake-ups that are in the pipe.
pub(crate) fn drain(mut reader: &PipeReader) {
    let mut bytes = [0; 64];
    while reader
        .read(&mut bytes)
        .is_ok_and(|read| read == bytes.len())
    {}
}
