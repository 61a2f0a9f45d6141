//! Reads a file whole. Unlike `fs::read`, it has a limit, because a path may name anything.

use std::fs::File;
use std::io;
use std::path::Path;

pub use dqlite_proto::internal::bounded::Limit;

/// Reads a file. A larger one is an error of kind `FileTooLarge`.
pub fn read(path: impl AsRef<Path>, limit: Limit) -> io::Result<Vec<u8>> {
    limit.read(File::open(path)?)
}

/// The same for UTF-8.
pub fn read_text(path: impl AsRef<Path>, limit: Limit) -> io::Result<String> {
    limit.read_text(File::open(path)?)
}
