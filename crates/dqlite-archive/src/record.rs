//! Records, and the contents of a file. PURE.

use std::ops::Range;
use std::time::Duration;

use dqlite_proto::DecodeError;
use dqlite_proto::encoding::Reader;
use dqlite_proto::encoding::{put_text, put_u64};

use crate::capture::{Change, PAGE_BYTES, put_list, take_count, take_list, take_name};
use crate::clock::Reading;
use crate::notes::Notes;
use crate::time::Time;

/// If no archiver has seen the cluster for longer, that time is a gap.
pub(crate) const MAX_UNSEEN_TIME: Duration = Duration::from_secs(2);

/// A moment that can be restored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Point {
    /// Its place in the chain, from 1.
    pub(crate) number: u64,
    /// Random, so that a point of another chain does not fit.
    pub(crate) id: u64,
    /// The id of the point before.
    pub(crate) parent: u64,
    pub(crate) cluster: u64,
    /// The last committed entry of the cluster's log.
    pub(crate) position: u64,
    /// Until then the cluster was seen in the state of the point before.
    pub(crate) since: Time,
    /// The leader's time, as it was read. After a setback of the clock it is before `since`.
    pub(crate) time: Time,
}

/// A point, and what has changed since the one before.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Record {
    pub(crate) point: Point,
    /// It has all pages of all databases, and needs no record before it.
    pub(crate) is_full: bool,
    pub(crate) changes: Vec<Change>,
    /// Where the pages of the changes are, in their order.
    pub(crate) extents: Vec<Extent>,
    pub(crate) notes: Notes,
}

/// Consecutive pages in a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Extent {
    pub(crate) file: String,
    pub(crate) first: u32,
    pub(crate) count: u32,
}

/// What a file has: records, pages, or both.
#[derive(Debug, Default)]
pub(crate) struct Contents {
    pub(crate) records: Vec<Record>,
    pub(crate) pages: Vec<u8>,
}

impl Point {
    /// Returns true if the states between `since` and `time` are not known.
    pub(crate) fn ends_gap(&self) -> bool {
        self.time.since(self.since) > MAX_UNSEEN_TIME
    }
}

impl Record {
    pub(crate) fn reading(&self) -> Reading {
        Reading {
            time: self.point.time,
            steady: self.notes.steady.unwrap_or(self.point.time),
            uptime: self.notes.uptime,
        }
    }

    pub(crate) fn leadership(&self) -> Option<u64> {
        self.notes.timeline.as_ref()?.leadership()
    }

    pub(crate) fn page_count(&self) -> u64 {
        let counts = self.changes.iter().map(|change| change.pages.len() as u64);
        counts.sum()
    }

    /// The file and the slot of each page.
    pub(crate) fn locations(&self) -> impl Iterator<Item = (&str, u32)> {
        self.extents
            .iter()
            .flat_map(|extent| extent.slots().map(|slot| (extent.file.as_str(), slot)))
    }

    fn put(&self, out: &mut Vec<u8>) {
        let point = &self.point;
        let identity = [point.number, point.id, point.parent, point.cluster];
        let moment = [point.position, point.since.0, point.time.0];
        for word in identity.into_iter().chain(moment) {
            put_u64(out, word);
        }
        put_u64(out, self.is_full.into());
        put_list(out, &self.changes, Change::put);
        let notes = self.notes.encode().into_iter().map(|file| Extent {
            file,
            first: 0,
            count: 0,
        });
        let extents: Vec<_> = self.extents.iter().cloned().chain(notes).collect();
        put_list(out, &extents, |extent, out| {
            put_text(out, extent.file.as_bytes());
            put_u64(out, extent.first.into());
            put_u64(out, extent.count.into());
        });
    }

    fn take(input: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let mut record = Self {
            point: Point {
                number: input.u64()?,
                id: input.u64()?,
                parent: input.u64()?,
                cluster: input.u64()?,
                position: input.u64()?,
                since: Time(input.u64()?),
                time: Time(input.u64()?),
            },
            is_full: input.u64()? != 0,
            changes: take_list(input, Change::take)?,
            extents: take_list(input, |input| {
                Ok(Extent {
                    file: take_name(input)?,
                    first: take_count(input)?,
                    count: take_count(input)?,
                })
            })?,
            notes: Notes::default(),
        };
        let notes: Vec<_> = record.extents.extract_if(.., |it| it.count == 0).collect();
        record.notes = Notes::decode(notes.iter().map(|note| note.file.as_str()));
        let located = record.extents.iter().map(|extent| u64::from(extent.count));
        if located.sum::<u64>() != record.page_count() {
            return Err(input.error("a location for each page"));
        }
        Ok(record)
    }
}

impl Extent {
    pub(crate) const fn slots(&self) -> Range<u32> {
        self.first..self.first.saturating_add(self.count)
    }
}

impl Contents {
    pub(crate) fn page(&self, slot: u32) -> Option<&[u8]> {
        let (pages, _) = self.pages.as_chunks::<PAGE_BYTES>();
        Some(pages.get(slot as usize)?)
    }

    pub(crate) fn encode(self) -> Vec<u8> {
        let mut out = Vec::new();
        put_list(&mut out, &self.records, Record::put);
        out.extend_from_slice(&self.pages);
        out
    }

    /// The pages stay in the memory of `bytes`.
    pub(crate) fn decode(mut bytes: Vec<u8>) -> Result<Self, DecodeError> {
        let mut input = Reader::new(&bytes);
        let records = take_list(&mut input, Record::take)?;
        let start = bytes.len() - input.rest().len();
        bytes.drain(..start);
        bytes.shrink_to_fit();
        Ok(Self {
            records,
            pages: bytes,
        })
    }
}
