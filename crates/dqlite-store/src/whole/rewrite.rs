//! Commits pages once more, with the content that they have, for a member that has lost them.
//!
//! A member that has lost an inner node has also lost the hashes of the pages below it. So it
//! cannot tell whether a peer's page is the right version. The log can: an ordinary entry puts the
//! pages into each replica at the same position, and the next checkpoint gives them new slots.

use super::exclusive::TargetDatabase;
use crate::checkpoint::block_requests::{BlockRequest, LOST_MARK};
use crate::commit::outcome::Commit;
use crate::error::Error;
use crate::host::DiskClaim;
use crate::page::header;
use crate::page::pool::{Page, new_page};

/// An entry with rewritten pages, on its way to raft.
pub struct Rewrite(Commit);

impl Rewrite {
    /// Returns true if [`Self::wait`] returns at once.
    pub fn is_decided(&self) -> bool {
        self.0.has_ended()
    }

    /// Waits until the entry is committed.
    pub fn wait(self) -> Result<(), Error> {
        self.0.wait()
    }
}

impl TargetDatabase<'_> {
    /// Rewrites those of these pages that the leader or a peer can read; `None` if nobody can.
    ///
    /// `ask_peers` returns results of [`crate::Snapshot::read_blocks_or_marks`].
    /// Each must come from a member that has applied all entries that were committed at that call.
    /// The write lock is held by then, so such a member has the newest version of each page that
    /// the leader lacks. If another node leads meanwhile, the entry is never committed.
    pub fn rewrite<I: Iterator<Item = Vec<u8>>>(
        self,
        numbers: &[u32],
        ask_peers: impl FnOnce(BlockRequest) -> I,
    ) -> Result<Option<Rewrite>, Error> {
        let exclusive = self.lock_tip(self.name.as_bytes())?;
        let tip = exclusive.stored_tip().ok_or(Error::NoDatabase)?;

        // The numbers come from another node, whose database may have another size.
        let mut pages = Vec::new();
        let mut lacking = Vec::new();
        for &number in numbers {
            match tip.page_or_stored_first_page(number) {
                Ok(Some(page)) => pages.push((number, page)),
                Ok(None) => {}
                Err(_) => lacking.push(number),
            }
        }

        if !lacking.is_empty() {
            let request = BlockRequest {
                database: self.name.as_bytes().to_owned(),
                level: 0,
                indexes: lacking.iter().map(|number| number - 1).collect(),
            };
            let answers = ask_peers(request);
            pages.extend(supplied_pages(&lacking, tip.page_count(), answers));
        }
        if pages.is_empty() {
            return Ok(None);
        }

        // A member without a first page can make no checkpoint, so its log fills up and has no
        // room. That page is its way out. Like a drop, it fits into the margin of each log.
        let first_page = pages.iter().find(|(number, _)| *number == 1).cloned();
        let appended = exclusive.append(pages, tip.page_count(), false);
        let commit = match (appended, first_page) {
            (Err(Error::LacksDiskSpace { .. }), Some(page)) => {
                exclusive.append_allocated(vec![page], tip.page_count(), DiskClaim::default())?
            }
            (appended, _) => appended?,
        };
        Ok(Some(Rewrite(commit)))
    }
}

/// Takes each of these pages from the first answer that has it.
fn supplied_pages(
    numbers: &[u32],
    page_count: u32,
    answers: impl Iterator<Item = Vec<u8>>,
) -> Vec<(u32, Page)> {
    let mut found: Vec<Option<Page>> = vec![None; numbers.len()];
    for answer in answers {
        let (received, _) = answer.as_chunks();
        for ((number, place), bytes) in numbers.iter().zip(&mut found).zip(received) {
            // Followers take the size of the database from the first page of an entry.
            let is_sound = *number != 1
                || (header::has_our_page_size(bytes) && header::page_count(bytes) == page_count);
            if place.is_none() && *bytes != LOST_MARK && is_sound {
                *place = Some(new_page(bytes));
            }
        }

        if found.iter().all(Option::is_some) {
            break;
        }
    }

    let numbered = numbers.iter().copied().zip(found);
    numbered
        .filter_map(|(number, page)| Some((number, page?)))
        .collect()
}
