//! Copies the readable pages of a damaged database, for `dqlite backup --salvage`.

use std::io;
use std::ops::RangeInclusive;
use std::path::Path;
use std::time::Instant;

use bytes::Bytes;
use dqlite_proto::{Event, Request, RequestKind, RowsFrame, SIZED_TEXT_CLIENT, ValueRef};

use super::TemporaryFile;
use super::database_file::{DatabaseFileWriter, PAGE_BYTES, first_page_without_schema};
use super::fetch::CopyRequest;
use crate::address::Address;
use crate::admin::{Piece, SingleRequest, databases};
use crate::clock;
use crate::config::Config;
use crate::error::{Error, Loss, Result};
use crate::leader;
use crate::transport::exchange::{Exchange as _, unexpected};
use crate::transport::nonblocking::{self, Link, never};

/// A database file with zeros in place of its lost pages. It is removed with this value.
#[derive(Debug)]
pub struct Salvaged {
    file: TemporaryFile,
    /// The size of the file.
    pub bytes: u64,
    /// The lost pages.
    pub lost: LostPages,
}

/// The pages that a node could not read.
#[derive(Debug, Default)]
pub struct LostPages {
    /// Their numbers, in order.
    pub ranges: Vec<RangeInclusive<u32>>,
    /// What the node has said about the first of them.
    pub first_reason: String,
}

impl Salvaged {
    /// The path of the file.
    pub fn path(&self) -> &Path {
        &self.file.0
    }
}

/// Copies the configured database of `node` into `directory`. Calls `progress` with the bytes that
/// have arrived and their total.
pub fn salvage(
    config: &Config,
    node: &Address,
    directory: &Path,
    progress: &mut dyn FnMut(u64, u64),
) -> Result<Salvaged> {
    let request = CopyRequest::new(config, directory);
    let unwritten = |error: io::Error| request.unwritten(error);
    let mut link = connect(config, node)?;
    let name = config.database.clone();
    let salvage = Request::Salvage { name: &name };
    let mut reply = SingleRequest::start(link.session_mut(), &salvage, node.as_str())?;

    // The size only tells the writer of a WAL, and none follows.
    let mut writer = DatabaseFileWriter::begin(directory).map_err(unwritten)?;
    writer
        .take(Piece::File { name, size: 0 })
        .map_err(unwritten)?;

    let mut pages = Pages::default();
    loop {
        let frame = next_frame(&mut link, &mut reply, config)?;
        let page = pages.take(&frame);
        let page = page.ok_or_else(|| unexpected(node.as_str()))?;
        writer.take(Piece::Bytes(page)).map_err(unwritten)?;

        let [arrived, total] = [pages.arrived, pages.total].map(u64::from);
        progress(arrived * PAGE_BYTES as u64, total * PAGE_BYTES as u64);
        if frame.is_done() {
            break;
        }
    }

    let finished = writer.finish().map_err(|error| match error.kind() {
        io::ErrorKind::InvalidData => Error::connect(node.as_str(), error),
        _ => unwritten(error),
    })?;
    let (file, bytes) = finished.ok_or_else(|| unexpected(node.as_str()))?;
    let lost = pages.lost;
    Ok(Salvaged { file, bytes, lost })
}

/// Connects to a node that knows SALVAGE.
fn connect(config: &Config, node: &Address) -> Result<Link> {
    let deadline = clock::later(Instant::now(), config.connect_timeout);
    let mut link = leader::blocking::connect(config, node, deadline, &mut never)?;

    let id = SIZED_TEXT_CLIENT;
    let greeting = Request::Client { id };
    let mut greeting = SingleRequest::start(link.session_mut(), &greeting, node.as_str())?;
    nonblocking::run(&mut link, &mut greeting, deadline, &mut never)?;

    if !link.session().capabilities().supports(RequestKind::SALVAGE) {
        return Err(databases::unsupported(RequestKind::SALVAGE, node.as_str()));
    }
    Ok(link)
}

/// Waits for the next message. The timeout applies to each one, and not to the whole reply.
fn next_frame(link: &mut Link, reply: &mut SingleRequest, config: &Config) -> Result<RowsFrame> {
    let deadline = clock::later(Instant::now(), config.timeout);
    loop {
        match link.session_mut().event() {
            Ok(None) => nonblocking::more(link, deadline, &mut never)?,
            Ok(Some(Event::Rows { frame, .. })) => return Ok(frame),
            Ok(Some(other)) => {
                reply.event(link.session_mut(), other)?;
                return Err(unexpected(link.address().as_str()));
            }
            Err(error) => return Err(Error::lost(link.address().as_str(), Loss::Protocol(error))),
        }
    }
}

/// Follows the messages of a reply.
#[derive(Default)]
struct Pages {
    arrived: u32,
    total: u32,
    lost: LostPages,
}

impl Pages {
    /// Returns the next page of the file; `None` if the message breaks the protocol.
    fn take(&mut self, frame: &RowsFrame) -> Option<Bytes> {
        let (mut rows, mut row) = (frame.rows(), Vec::new());
        rows.next_into(&mut row).ok()?;
        let &[ValueRef::Integer(total), content] = row.as_slice() else {
            return None;
        };

        let (number, total) = (self.arrived.checked_add(1)?, u32::try_from(total).ok()?);
        let keeps_total = number == 1 || total == self.total;
        if !keeps_total || number > total || frame.is_done() != (number == total) {
            return None;
        }
        (self.arrived, self.total) = (number, total);

        match content {
            ValueRef::Blob(page) if page.len() == PAGE_BYTES => Some(Bytes::copy_from_slice(page)),
            ValueRef::Text(reason) => {
                self.lost.add(number, reason);

                // Without a header, SQLite does not take the file for a database.
                Some(match number {
                    1 => first_page_without_schema(total).into(),
                    _ => Bytes::from_static(&[0; PAGE_BYTES]),
                })
            }
            _ => None,
        }
    }
}

impl LostPages {
    fn add(&mut self, number: u32, reason: &[u8]) {
        if self.ranges.is_empty() {
            self.first_reason = String::from_utf8_lossy(reason).into_owned();
        }

        match self.ranges.last_mut() {
            Some(last) if *last.end() + 1 == number => *last = *last.start()..=number,
            _ => self.ranges.push(number..=number),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use dqlite_proto::Columns;

    use super::*;

    const INTACT: ValueRef<'_> = ValueRef::Blob(&[7; PAGE_BYTES]);
    const LOST: ValueRef<'_> = ValueRef::Text(b"wrong checksum");

    fn message(total: i64, content: ValueRef<'_>, is_last: bool) -> RowsFrame {
        let columns = Arc::new(Columns::new(&["pages", "page"]));
        RowsFrame::build(columns, &[vec![ValueRef::Integer(total), content]], is_last)
    }

    #[test]
    fn adjacent_lost_pages_form_a_range() {
        let mut pages = Pages::default();
        for (number, content) in (1..).zip([INTACT, LOST, LOST, INTACT, LOST]) {
            let page = pages.take(&message(5, content, number == 5)).unwrap();
            assert_eq!(page[..] == [0; PAGE_BYTES], content == LOST);
        }
        assert_eq!(pages.lost.ranges, [2..=3, 5..=5]);
    }

    #[test]
    fn wrong_counts_and_sizes_are_refused() {
        for second in [
            message(3, INTACT, true),
            message(2, INTACT, true),
            message(-1, INTACT, false),
            message(3, ValueRef::Blob(&[7; 512]), false),
            message(3, ValueRef::Null, false),
        ] {
            let mut pages = Pages::default();
            pages.take(&message(3, INTACT, false)).unwrap();
            assert!(pages.take(&second).is_none(), "{second:?}");
        }
    }
}
