//! The file that the user named. A pipe is saved first, because imports read several times.

use std::fmt;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::Instant;

use dqlite_client::internal::platform;

use super::partial::PartialDirectory;
use super::{digest, write_back};
use crate::cli::failure::{Context as _, Result};
use crate::cli::progress::{Progress, Unit};

const SQLITE: &[u8] = b"SQLite format 3\0";
const LZ4: &[u8] = &[0x04, 0x22, 0x4d, 0x18];
const START_BYTES: u64 = 4096;

/// A regular file. It is displayed with the name that the user gave.
pub(crate) struct Input {
    pub(crate) name: PathBuf,
    pub(crate) path: PathBuf,
    pub(crate) bytes: u64,
    /// The first bytes.
    pub(crate) start: Vec<u8>,
    /// When the command began to read the file.
    pub(crate) opened: Instant,
    saved: Option<PartialDirectory>,
}

/// The kinds of files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Content {
    Sqlite,
    /// A compressed backup.
    Lz4,
    Other,
}

impl Input {
    /// Opens a file or a pipe; `-` is stdin.
    pub(crate) fn open(name: &Path, progress: &mut Progress) -> Result<Self> {
        let opened = if name == Path::new("-") && !name.is_file() {
            Self::saved(Path::new("stdin"), &mut io::stdin(), progress)
        } else if name.is_file() {
            Self::of(name, name.to_owned(), None)
        } else {
            File::open(name).and_then(|mut pipe| Self::saved(name, &mut pipe, progress))
        };
        opened.context(name.display())
    }

    fn saved(name: &Path, pipe: &mut impl Read, progress: &mut Progress) -> io::Result<Self> {
        let (directory, opened) = (PartialDirectory::temporary()?, Instant::now());
        let path = directory.path().join("input");
        progress.begin("receiving", Unit::Bytes, 0);
        digest::copy(pipe, &mut platform::create_private_file(&path)?, progress)?;
        Self::of(name, path, Some(directory)).map(|input| Self { opened, ..input })
    }

    /// Opens the file at `path`. Messages call the file `name`, and `saved` is removed with it.
    pub(crate) fn of(
        name: &Path,
        path: PathBuf,
        saved: Option<PartialDirectory>,
    ) -> io::Result<Self> {
        if saved.is_some() {
            write_back::confirm(&path)?;
        }

        let (file, mut start) = (File::open(&path)?, Vec::new());
        let bytes = file.metadata()?.len();
        file.take(START_BYTES).read_to_end(&mut start)?;
        Ok(Self {
            name: name.to_owned(),
            path,
            bytes,
            start,
            opened: Instant::now(),
            saved,
        })
    }

    /// Returns true if this process has written the file, and removes it.
    pub(crate) const fn is_temporary(&self) -> bool {
        self.saved.is_some()
    }

    pub(crate) fn content(&self) -> Content {
        if self.start.starts_with(SQLITE) {
            Content::Sqlite
        } else if self.start.starts_with(LZ4) {
            Content::Lz4
        } else {
            Content::Other
        }
    }
}

impl fmt::Display for Input {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.name.display().fmt(f)
    }
}
