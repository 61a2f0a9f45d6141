//! Reads which requests a node process was executing, also after its end.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};

use dqlite_client::proto::in_flight_record::{self, InFlightRecord};
use nix::fcntl::OFlag;

/// The memory in which a node process records the requests that it is executing.
#[derive(Debug)]
pub(crate) struct SharedRecord(File);

impl SharedRecord {
    /// Opens the memory through a file descriptor of a running process. Never blocks, whatever file
    /// the descriptor refers to.
    pub(crate) fn open(pid: u32, fd: i32) -> io::Result<Self> {
        let path = format!("/proc/{pid}/fd/{fd}");
        let flags = OFlag::O_NONBLOCK | OFlag::O_NOCTTY;
        let mut options = OpenOptions::new();
        let file = options.read(true).custom_flags(flags.bits()).open(path)?;
        if !file.metadata()?.is_file() {
            return Err(io::Error::other(format!(
                "file descriptor {fd} is not a regular file"
            )));
        }
        Ok(Self(file))
    }

    /// Returns the recorded requests.
    pub(crate) fn read(&self) -> InFlightRecord {
        let mut bytes = vec![0; in_flight_record::BYTES];
        let mut filled = 0;
        while let Some(rest) = bytes.get_mut(filled..).filter(|rest| !rest.is_empty()) {
            match self.0.read_at(rest, filled as u64) {
                Ok(0) => break,
                Ok(read) => filled += read,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                // The report then lists no statements.
                Err(_) => return InFlightRecord::default(),
            }
        }
        in_flight_record::read(bytes.get(..filled).unwrap_or_default())
    }
}
