//! The term and the vote.
//!
//! ```text
//! metadata1, metadata2   u64 format 1, u64 version, u64 term, u64 vote
//! ```
//!
//! The two files are written in turn, and the higher version counts. They have no checksum, and
//! libdqlite refuses a file that is long enough for one.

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
        assert!(
            term > self.term || [0, vote].contains(&self.vote),
            "a second vote in term {term}"
        );
        let (version, mut bytes) = (self.version + 1, Vec::new());
        put_words(&mut bytes, &[FORMAT, version, term, vote]);
        let turn = usize::from(version.is_multiple_of(2));
        if self.is_valid[turn] {
            let file = directory.edit(METADATA[turn])?;
            file.write_at(&bytes, 0)?;
            file.sync()?;
        } else {
            create_atomically(directory, METADATA[turn], |file| file.write_all(&bytes))?;
        }
        (self.version, self.term, self.vote) = (version, term, vote);
        self.is_valid[turn] = true;
        Ok(())
    }

    /// Reads both files. `log_term` is the highest term in the log, or 0 without a log.
    pub(crate) fn load(
        directory: &dyn Directory,
        names: &BTreeSet<String>,
        log_term: u64,
    ) -> io::Result<(Self, Vec<Damage>)> {
        let (mut found, mut damage) = (Self::default(), Vec::new());
        let files = METADATA.into_iter().enumerate();
        for (turn, name) in files.filter(|(_, name)| names.contains(*name)) {
            match decode(&read_start(directory, name, FILE_BYTES + 1)?) {
                Ok(None) => {}
                Ok(Some([version, ..])) if version == found.version => {
                    damage.push(Damage::new(name, format!("both are version {version}")));
                }
                Ok(Some([version, term, vote])) => {
                    found.is_valid[turn] = true;
                    if version > found.version {
                        (found.version, found.term, found.vote) = (version, term, vote);
                    }
                }
                Err(what) => damage.push(Damage::new(name, what)),
            }
        }
        if found.version == 0 && damage.is_empty() && log_term > 0 {
            let exists = METADATA.iter().any(|name| names.contains(*name));
            let state = if exists { "cut off" } else { "missing" };
            let what = format!("{state}, although there is a log");
            damage.push(Damage::new("metadata1 and metadata2", what));
        }
        if found.term < log_term {
            // A copy of a running node's directory can have older metadata. The lost vote does no
            // harm: no candidate of this term has the entry, so none gets this node's vote.
            (found.term, found.vote) = (log_term, 0);
        }
        Ok((found, damage))
    }

    /// Syncs the valid files, because a killed process may not have, and removes the others.
    pub(crate) fn repair(&self, directory: &dyn Directory) -> io::Result<()> {
        for (name, is_valid) in METADATA.into_iter().zip(self.is_valid) {
            if is_valid {
                directory.edit(name)?.sync()?;
            } else {
                directory.remove(name)?;
            }
        }
        Ok(())
    }
}

/// Version, term and vote. `None` for a file whose creation a crash has interrupted in libdqlite.
fn decode(mut bytes: &[u8]) -> Result<Option<[u64; 3]>, String> {
    match take_words::<4>(&mut bytes) {
        None => Ok(None),
        Some([FORMAT, ..]) if !bytes.is_empty() => Err(format!("goes on at byte {FILE_BYTES}")),
        Some([FORMAT, version @ 1..=MAX_NUMBER, term @ ..=MAX_NUMBER, vote]) => {
            Ok(Some([version, term, vote]))
        }
        Some([FORMAT, ..]) => Err("an impossible version or term at byte 8".to_owned()),
        Some([format, ..]) => Err(format!("format {format}, not {FORMAT}")),
    }
}
