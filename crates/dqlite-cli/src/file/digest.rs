//! SHA-256 of files.

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use ring::digest::{Context, SHA256};

use crate::cli::progress::Progress;
use crate::format::hex;

const CHUNK_BYTES: usize = 256 << 10;

/// Passes data on and computes its SHA-256.
pub(crate) struct Hashed<T> {
    inner: T,
    context: Context,
}

impl<T> Hashed<T> {
    pub(crate) fn new(inner: T) -> Self {
        let context = Context::new(&SHA256);
        Self { inner, context }
    }

    /// The inner value and the hash in hexadecimal.
    pub(crate) fn finish(self) -> (T, String) {
        (self.inner, hex(self.context.finish().as_ref()))
    }
}

impl<T: Write> Write for Hashed<T> {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        let written = self.inner.write(data)?;
        self.context.update(&data[..written]);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

/// Counts the bytes that are read, for another thread.
pub(crate) struct Counted<'a, T> {
    pub(crate) inner: T,
    pub(crate) bytes: &'a AtomicU64,
}

impl<T: Read> Read for Counted<'_, T> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.inner.read(buffer)?;
        self.bytes.fetch_add(read as u64, Ordering::Relaxed);
        Ok(read)
    }
}

/// Copies everything and reports the progress.
pub(crate) fn copy(
    from: &mut impl Read,
    to: &mut impl Write,
    progress: &mut Progress,
) -> io::Result<u64> {
    let mut chunk = vec![0; CHUNK_BYTES];
    let mut copied = 0;
    loop {
        match from.read(&mut chunk) {
            Ok(0) => return Ok(copied),
            Ok(bytes) => {
                to.write_all(&chunk[..bytes])?;
                copied += bytes as u64;
                progress.add(bytes as u64);
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}

/// The file with the SHA-256 of a backup, as `sha256sum --check` reads it.
pub(crate) fn path_of(backup: &Path) -> PathBuf {
    let mut name = backup.as_os_str().to_owned();
    name.push(".sha256");
    name.into()
}

/// The SHA-256 of a file in hexadecimal.
pub(crate) fn of_file(path: &Path, progress: &mut Progress) -> io::Result<String> {
    of(&mut File::open(path)?, progress)
}

/// The SHA-256 of an open file.
pub(crate) fn of(file: &mut impl Read, progress: &mut Progress) -> io::Result<String> {
    let mut hashed = Hashed::new(io::sink());
    copy(file, &mut hashed, progress)?;
    Ok(hashed.finish().1)
}
