//! Reads the files of pages in the background, so that a corrupt one is found before a restore
//! needs it. A listing shows only that a file exists.

use std::collections::VecDeque;

use super::Session;
use crate::error::{Error, Result};
use crate::index::Index;
use crate::layout::PAGES;

/// The limits of one batch. Reading costs requests and traffic in S3.
const MAX_BATCH_FILES: usize = 128;
const MAX_BATCH_BYTES: usize = 64 << 20;

/// Goes round the files of pages since the last snapshot.
#[derive(Debug, Default)]
pub(super) struct Scrub {
    /// The files that this round has not read yet.
    unread: VecDeque<String>,
}

impl Scrub {
    /// Takes the files that are needed now. A new round begins only after the last has ended, or
    /// else the last files of a large archive would never be read.
    pub(super) fn follow(&mut self, index: &Index) {
        self.unread.retain(|name| index.files.contains_key(name));
        if self.unread.is_empty() {
            let files = index.files.keys().filter(|name| name.starts_with(PAGES));
            self.unread.extend(files.cloned());
        }
    }

    pub(super) fn has_ended_round(&self) -> bool {
        self.unread.is_empty()
    }

    /// Reads the next files. Fails with [`Error::Damaged`] for a corrupt or unreadable one.
    pub(super) fn read_batch(&mut self, session: &Session<'_>) -> Result<()> {
        let mut bytes = 0;
        for _ in 0..MAX_BATCH_FILES {
            if bytes >= MAX_BATCH_BYTES || session.end.is_raised() {
                break;
            }
            let Some(name) = self.unread.pop_front() else {
                break;
            };

            match session.archiver.archive.read_if_present(&name) {
                Ok(Some(contents)) => bytes += contents.pages.len(),
                // It may have expired. The check of the listing knows whether it is needed.
                Ok(None) => {}
                // The records were readable with these keys. So this header is corrupt, or its key
                // is lost, and a new upload is the remedy for both.
                Err(Error::Settings(why)) => return Err(Error::Damaged(why)),
                // The place has failed, so the file is still unchecked.
                Err(error) => {
                    self.unread.push_back(name);
                    return Err(error);
                }
            }
        }
        Ok(())
    }
}
