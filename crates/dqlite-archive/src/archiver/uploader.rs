//! Stores the queued records. Those that have queued up during an upload share the next file.

use std::mem;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::queue::Item;
use super::unreadable;
use super::upkeep::PACK_FILES;
use super::{Archiver, Session};
use crate::capture::PAGE_BYTES;
use crate::error::{Error, Result};
use crate::layout::{recent_name, recent_numbers};
use crate::pages::PageWriter;
use crate::record::{Contents, Record};

/// After a longer pause, another archiver may have used the next name, and compaction may have
/// freed it again.
const MAX_PAUSE: Duration = Duration::from_secs(5);

/// Runs until the queue is closed and empty.
pub(super) fn run(session: &Session<'_>) -> Result<()> {
    let (archiver, queue) = (session.archiver, &session.queue);
    let mut writer = PageWriter::new(|name: &str, pages: Contents| {
        upload(archiver, name, &archiver.archive.seal(name, pages)?)
    });
    let (mut records, mut extents) = (Vec::new(), Vec::new());
    let (mut awaited, mut last_upload) = (0, None);
    while let Some(item) = queue.pop() {
        match item {
            Item::Pages(number, pages) => {
                for page in pages.chunks(PAGE_BYTES) {
                    writer.add(number, page, &mut extents)?;
                }
            }
            Item::Cancel => extents.clear(),
            Item::Record(record) => {
                if records.is_empty() {
                    awaited = 1 + queue.records();
                }
                let extents = mem::take(&mut extents);
                records.push(Record { extents, ..*record });
                if records.len() == awaited {
                    let before = last_upload.replace(Instant::now());
                    let (unstored, pages) = writer.take();
                    append(session, mem::take(&mut records), &unstored, pages, before)?;
                }
            }
        }
    }
    Ok(())
}

/// Continues the chain with one file, which also gets the pages that are not stored yet.
fn append(
    session: &Session<'_>,
    mut records: Vec<Record>,
    unstored: &str,
    pages: Vec<u8>,
    last_upload: Option<Instant>,
) -> Result<()> {
    let archiver = session.archiver;
    let points: Vec<_> = records.iter().map(|record| record.point).collect();
    let (first, last) = (points[0], points[points.len() - 1]);
    let leadership = records.last().and_then(Record::leadership);
    let lack = records
        .last()
        .and_then(|it| unreadable::lack(&it.notes.behind));
    let (name, place) = (recent_name(first.number), &archiver.archive.place);
    let extents = records.iter_mut().flat_map(|record| &mut record.extents);
    for extent in extents.filter(|extent| extent.file == unstored) {
        extent.file.clone_from(&name);
    }
    let file = archiver.archive.seal(&name, Contents { records, pages })?;
    session.last_number.store(last.number, Ordering::SeqCst);
    upload(archiver, &name, &file)?;
    if last_upload.is_none_or(|time| time.elapsed() > MAX_PAUSE) {
        let names = persist(archiver, || archiver.archive.list_recent())?;
        if recent_numbers(&names).any(|number| number > first.number) {
            return Err(Error::Conflict);
        }
        // Compaction keeps the file before this one, so somebody may have emptied the place.
        if names.len() == 1 && first.number > 1 {
            session.new_files.fetch_add(PACK_FILES, Ordering::Relaxed);
        }
    }
    session.new_files.fetch_add(1, Ordering::Relaxed);
    if last_upload.is_none() && !place.creates_atomically() {
        let archive = &archiver.archive;
        archiver.warn(format!(
            "{archive} does not obey If-None-Match, so run no second archiver"
        ));
    }
    for point in points.iter().filter(|point| point.ends_gap()) {
        let (from, to) = (point.since, point.time);
        archiver.warn(format!(
            "gap: the times between {from} and {to} cannot be restored"
        ));
    }
    archiver.note_stored(last, leadership, lack);
    Ok(())
}

fn upload(archiver: &Archiver, name: &str, file: &Bytes) -> Result<()> {
    let place = &archiver.archive.place;
    // An attempt that seemed to fail may have created the file.
    let is_ours = persist(archiver, || {
        Ok(place.create(name, file.clone())? || place.get(name)?.as_ref() == Some(file))
    })?;
    is_ours.then_some(()).ok_or(Error::Conflict)
}

/// Repeats a request until it succeeds or the archiver stops.
fn persist<T>(archiver: &Archiver, request: impl Fn() -> Result<T>) -> Result<T> {
    loop {
        let is_last = archiver.stop.is_raised();
        match request() {
            Err(error) if !is_last => archiver.report(error),
            result => return result,
        }
        archiver.stop.wait(archiver.interval);
    }
}
