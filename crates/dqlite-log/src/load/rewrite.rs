//! Gives the entries of a stopped node other bytes with the same effect.

use std::io;

use super::Loaded;
use crate::directory::Directory;
use crate::entry::{Entry, EntryKind, Position};
use crate::names::{self, SegmentName};
use crate::snapshot::Description;
use crate::{members, segment};

impl<T> Loaded<T> {
    /// The entries after the snapshot, with their indexes.
    pub fn entries_after_snapshot(&self) -> impl Iterator<Item = (u64, &Entry)> {
        let base = self.base().index;
        let entries = (self.first_index()..).zip(self.entries());
        entries.skip_while(move |(index, _)| *index <= base)
    }

    /// The description of a snapshot that ends with this entry, or with the present snapshot.
    pub fn describe(&self, last: u64) -> Description {
        let present = self.snapshot.as_ref().map(|it| it.description.clone());
        let mut description = present.unwrap_or_default();

        let entries = self.entries_after_snapshot();
        for (index, entry) in entries.take_while(|(index, _)| *index <= last) {
            let term = entry.term;
            description.last = Position { term, index };

            if entry.kind == EntryKind::Members {
                let members = members::decode(&entry.data);
                description.members = members.expect("the loader has checked the list");
                description.members_index = index;
            }
        }

        assert_eq!(description.last.index, last, "the log lacks the entry");
        description
    }

    /// Calls `convert` for each entry from `first` on, and stores the data that it returns. Then
    /// removes the entries before `first`, which a durable snapshot must have. The directory must
    /// be [repaired](Self::repair).
    ///
    /// Each segment is replaced atomically, so a crash leaves each entry in one of its forms.
    pub fn rewrite_from(
        &self,
        directory: &dyn Directory,
        first: u64,
        mut convert: impl FnMut(u64, &Entry) -> io::Result<Option<Vec<u8>>>,
    ) -> io::Result<()> {
        for placed in self.log().filter(|placed| placed.next_index() > first) {
            let mut entries = Vec::new();
            let mut is_changed = placed.first_index < first;
            for (index, entry) in (placed.first_index..).zip(&placed.segment.entries) {
                if index < first {
                    continue;
                }

                let converted = convert(index, entry)?;
                is_changed |= converted.is_some();
                let data = converted.unwrap_or_else(|| entry.data.clone());
                entries.push(Entry { data, ..*entry });
            }

            // From entry 7 on, `5-9` becomes `7-9`. The loader accepts both beside each other.
            if is_changed {
                segment::create_closed(directory, placed.first_index.max(first), &entries)?;
            }
        }

        for name in names::segments(&directory.list()?) {
            if matches!(name, SegmentName::Closed(begin, _) if begin < first) {
                directory.remove(&name.to_string())?;
            }
        }
        directory.sync()
    }
}
