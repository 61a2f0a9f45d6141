//! Format 1 of upstream's entries and snapshots: what the two have in common.
//!
//! Both consist of little-endian words of 8 bytes. A name ends with NUL and fills whole words.
//!
//! [`entry`] has the entries of raft's log, and [`snapshot`] the states of all databases. Both are
//! read from disks and from the network, so each size is checked before it takes memory.
//! [`differences`] is a type of entry that upstream lacks, and a [`trailer`] may follow any entry.

pub(crate) mod differences;
pub(crate) mod entry;
pub(crate) mod snapshot;
pub(crate) mod trailer;

use std::io::{self, Read};

const WORD_BYTES: usize = 8;
/// SQLite opens no database with a name of even half this length.
const MAX_NAME_BYTES: usize = 1024;
/// Pages by which a database may grow without their contents. Upstream leaves out the lock page.
const MAX_MISSING_PAGES: u64 = 1 << 16;

/// An entry or a snapshot cannot be read.
#[derive(Debug, thiserror::Error)]
#[error("cannot read {subject}: {problem}")]
pub struct FormatError {
    subject: String,
    problem: Problem,
}

#[derive(Debug, thiserror::Error)]
enum Problem {
    #[error("it ends too early")]
    Truncated,
    #[error("{0}")]
    Io(io::Error),
    #[error("{0}")]
    Disk(io::Error),
    #[error("its format is {0}, but only format 1 is possible here")]
    Format(u64),
    #[error("its type {0} is unknown")]
    Type(u8),
    #[error("a name is longer than {MAX_NAME_BYTES} bytes")]
    LongName,
    #[error("it has a part of a transaction, as only dqlite before 1.0 wrote them")]
    NoCommit,
    #[error("its page size is not 4096")]
    PageSize,
    #[error("it has a page with the number {0}")]
    PageNumber(u64),
    #[error("it has {0} pages")]
    PageCount(u32),
    #[error("its difference for page {0} is malformed")]
    Difference(u32),
    #[error("{1} bytes are not a possible size of its {0}")]
    FileSize(&'static str, u64),
    #[error("it claims {declared} pages, but has at most {present}")]
    MissingPages { declared: u32, present: u64 },
    #[error("bytes follow its last database")]
    TrailingBytes,
}

impl From<FormatError> for io::Error {
    fn from(error: FormatError) -> Self {
        Self::other(error)
    }
}

impl Problem {
    fn of(self, what: &str) -> FormatError {
        FormatError {
            subject: what.to_owned(),
            problem: self,
        }
    }

    fn of_database(self, what: &str, name: &[u8]) -> FormatError {
        self.of(&format!(
            "{what} of the database \"{}\"",
            name.escape_ascii()
        ))
    }
}

impl From<io::Error> for Problem {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::UnexpectedEof => Self::Truncated,
            _ => Self::Io(error),
        }
    }
}

fn read_array<const N: usize>(input: &mut impl Read) -> Result<[u8; N], Problem> {
    let mut bytes = [0; N];
    input.read_exact(&mut bytes)?;
    Ok(bytes)
}

fn read_word(input: &mut impl Read) -> Result<u64, Problem> {
    read_array(input).map(u64::from_le_bytes)
}

/// A name need not be UTF-8.
fn read_name(input: &mut impl Read) -> Result<Vec<u8>, Problem> {
    let mut name = Vec::new();
    while name.len() <= MAX_NAME_BYTES {
        let word: [u8; WORD_BYTES] = read_array(input)?;
        name.extend(word.iter().take_while(|byte| **byte != 0));
        if word.contains(&0) {
            return Ok(name);
        }
    }
    Err(Problem::LongName)
}

fn put_name(output: &mut Vec<u8>, name: &[u8]) {
    output.extend(name);
    // At least one NUL follows, so a name of 8 bytes takes two words.
    output.extend(&[0; WORD_BYTES][name.len() % WORD_BYTES..]);
}

fn check_page_number(number: u64) -> Result<u32, Problem> {
    match u32::try_from(number) {
        Ok(checked) if checked > 0 => Ok(checked),
        _ => Err(Problem::PageNumber(number)),
    }
}

/// Refuses a size that would take memory out of proportion to the input.
fn check_page_count(declared: u32, before: u32, written: usize) -> Result<(), Problem> {
    let present = u64::from(before) + written as u64;
    if u64::from(declared) > present + MAX_MISSING_PAGES {
        return Err(Problem::MissingPages { declared, present });
    }
    Ok(())
}
