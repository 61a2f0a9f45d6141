//! The term and the vote.
//!
//! ```text
//! metadata1, metadata2   u64 format 1, u64 version, u64 term, u64 vote
//! ```
//!
//! The two files are written in turn, and the higher version counts. They have no checksum, and
//! libdqlite refuses a file that is long enough for one. A file lies within one sector, so a crash
//! leaves its old content or its new one.

use std::collections::BTreeSet;
use std::io::{self, Write as _};

use crate::block_writer::create_atomically;
use crate::damage::Damage;
use crate::directory::{Directory, read_start};
use crate::encoding::{FORMAT, MAX_NUMBER, put_words, take_words};
use crate::names::METADATA;

const FILE_BYTES: usize = 32;

/// The term and the vote of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Metadata {
    version: u64,
    term: u64,
    vote: u64,
    /// Which files are valid. These are overwritten in place, which also works on a full disk.
    is_valid: [bool; 2],
}

/// The content of a valid file.
#[derive(Clone, Copy)]
struct Record {
    version: u64,
    term: u64,
    vote: u64,
}

impl Metadata {
    /// The newest term that the node knows; 0 if it has never been in a cluster.
    pub const fn term(&self) -> u64 {
        self.term
    }

    /// The node that has got the vote in this term, or 0.
    pub const fn vote(&self) -> u64 {
        self.vote
    }

    /// Returns true if the next `store` creates no file.
    pub const fn has_both_files(&self) -> bool {
        self.is_valid[0] && self.is_valid[1]
    }

    /// Stores a term and a vote durably. After an error, the disk has the old or the new values.
    pub fn store(&mut self, directory: &dyn Directory, term: u64, vote: u64) -> io::Result<()> {
        assert!(
            term >= self.term,
            "the term goes back from {} to {term}",
            self.term
        );
        let may_vote = term > self.term || self.vote == 0 || self.vote == vote;
        assert!(may_vote, "a second vote in term {term}");

        let version = self.version + 1;
        let mut bytes = Vec::new();
        put_words(&mut bytes, &[FORMAT, version, term, vote]);

        // Odd versions go to `metadata1`, even ones to `metadata2`. So the file with the previous
        // version stays as it is.
        let slot = usize::from(version.is_multiple_of(2));
        let name = METADATA[slot];
        if self.is_valid[slot] {
            let file = directory.edit(name)?;
            file.write_at(&bytes, 0)?;
            file.sync()?;
        } else {
            create_atomically(directory, name, |file| file.write_all(&bytes))?;
        }

        // The version moves only after a success. So the next call after a failure writes the same
        // file again, and leaves the only durable one alone.
        self.version = version;
        self.term = term;
        self.vote = vote;
        self.is_valid[slot] = true;
        Ok(())
    }

    /// Reads both files. `log_term` is the highest term in the log, or 0 without a log.
    pub(crate) fn load(
        directory: &dyn Directory,
        names: &BTreeSet<String>,
        log_term: u64,
    ) -> io::Result<(Self, Vec<Damage>)> {
        let mut metadata = Self::default();
        let mut damage = Vec::new();

        for (slot, name) in METADATA.into_iter().enumerate() {
            if !names.contains(name) {
                continue;
            }

            // The extra byte shows a file that is too long.
            let bytes = read_start(directory, name, FILE_BYTES + 1)?;
            match decode(&bytes) {
                Ok(None) => {}
                Ok(Some(record)) if record.version == metadata.version => {
                    let what = format!("both are version {}", record.version);
                    damage.push(Damage::new(name, what));
                }
                Ok(Some(record)) => metadata.accept(slot, record),
                Err(what) => damage.push(Damage::new(name, what)),
            }
        }

        // A node stores a term before its first entry, so no crash leaves a log without metadata.
        // A node that has forgotten its vote could vote twice in one term.
        if metadata.version == 0 && damage.is_empty() && log_term > 0 {
            let exists = METADATA.iter().any(|name| names.contains(*name));
            let state = if exists { "cut off" } else { "missing" };
            let what = format!("{state}, although there is a log");
            damage.push(Damage::new("metadata1 and metadata2", what));
        }

        // A copy of a running node's directory can have older metadata: it reads the term 4, and
        // later a segment with an entry of term 5. The lost vote of term 5 does no harm: no
        // candidate of that term has the entry, so none gets this node's vote.
        if metadata.term < log_term {
            metadata.term = log_term;
            metadata.vote = 0;
        }

        Ok((metadata, damage))
    }

    /// Syncs the valid files, and removes the others. The caller syncs the directory.
    pub(crate) fn repair(&self, directory: &dyn Directory) -> io::Result<()> {
        for (name, is_valid) in METADATA.into_iter().zip(self.is_valid) {
            if is_valid {
                // A process that was killed before its sync leaves a vote in the page cache. The
                // node would rely on that vote now, and forget it in a power failure.
                directory.edit(name)?.sync()?;
            } else {
                directory.remove(name)?;
            }
        }
        Ok(())
    }

    /// Notes a valid file, and takes its values if they are the newest so far.
    const fn accept(&mut self, slot: usize, record: Record) {
        self.is_valid[slot] = true;

        if record.version > self.version {
            self.version = record.version;
            self.term = record.term;
            self.vote = record.vote;
        }
    }
}

/// Returns `None` for a short file. Libdqlite leaves one if a crash interrupts its creation.
fn decode(mut bytes: &[u8]) -> Result<Option<Record>, String> {
    let Some([format, version, term, vote]) = take_words(&mut bytes) else {
        return Ok(None);
    };

    if format != FORMAT {
        return Err(format!("format {format}, not {FORMAT}"));
    }
    if !bytes.is_empty() {
        return Err(format!("goes on at byte {FILE_BYTES}"));
    }
    if version == 0 || version > MAX_NUMBER || term > MAX_NUMBER {
        return Err("an impossible version or term at byte 8".to_owned());
    }

    Ok(Some(Record {
        version,
        term,
        vote,
    }))
}
