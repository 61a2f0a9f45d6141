//! What a leader tells an archiver, and the replies to CAPTURE and PAGES that carry it.

use dqlite_proto::encoding::Reader;
use dqlite_proto::encoding::{put_text, put_u64};
use dqlite_proto::{DecodeError, File, Response};
use twox_hash::XxHash3_64;

use crate::clock::Uptime;
use crate::error::Result;
use crate::page_list::PageList;
use crate::time::Time;
use crate::timeline::{Lineage, Mark};

/// The size of a page.
pub const PAGE_BYTES: usize = 4096;
/// The most pages that one request may name.
pub const MAX_REQUESTED_PAGES: usize = 256;

const CAPTURE_FILE: &str = "capture";
const PAGES_FILE: &str = "pages";

/// The leader of a cluster, as an archiver sees it.
pub trait Source {
    /// Returns false while archiving is the job of another node.
    fn is_responsible(&self) -> bool {
        true
    }

    /// Fails if the cluster refuses this archiver. Other failures are left to the first capture.
    fn check_rights(&mut self) -> Result<()> {
        Ok(())
    }

    /// Says which archive the next captures are for.
    fn set_archive(&mut self, _name: &str) {}

    /// Tells the leader of that archive, if the archiver fails before its first capture.
    fn announce(&mut self) {}

    /// Pins the committed states and describes them. `archived` is the time up to which the archive
    /// is complete, for the leader's metrics.
    fn capture(&mut self, archived: Time) -> Result<Capture>;

    /// Like [`Self::capture`], but the result may be [partial](Capture::is_partial).
    fn capture_changes(&mut self, archived: Time) -> Result<Capture> {
        self.capture(archived)
    }

    /// Pages of the last capture, one after the other. A damaged page gives
    /// [`Error::Unreadable`](crate::Error::Unreadable), and the capture stays valid.
    fn pages(&mut self, database: &str, numbers: &[u32]) -> Result<Vec<u8>>;

    /// Forgets the last capture, so that the next one lists all pages.
    fn reset(&mut self);
}

/// All databases at one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Capture {
    /// The id of the cluster.
    pub cluster: u64,
    /// The last committed entry of the log.
    pub position: u64,
    /// The leader's time after it has pinned the states: they have no later commit.
    pub time: Time,
    /// The leader's uptime at that time. The reply may lack it.
    pub uptime: Option<Uptime>,
    /// The past of the log. The reply may lack it.
    pub lineage: Option<Lineage>,
    /// Each database, with the pages that may differ from the capture before.
    pub databases: Vec<Change>,
    /// If true, `databases` has the dropped ones, and may lack those that are as in the capture
    /// before. The protocol has no such captures.
    pub is_partial: bool,
    /// The names that are revoked in the cluster. The reply may lack it.
    pub revoked: Option<Vec<String>>,
}

/// A new state of a database.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Change {
    /// The name of the database.
    pub name: String,
    /// Its size; 0 if it was dropped.
    pub page_count: u32,
    /// The wrapping sum of the hashes of all its pages.
    pub checksum: u64,
    /// The numbers and hashes of its new pages.
    pub pages: PageList,
}

/// The hash of a page in its place. Pages are counted from 1.
pub fn page_hash(number: u32, page: &[u8]) -> u64 {
    XxHash3_64::oneshot_with_seed(number.into(), page)
}

impl Capture {
    /// The reply to CAPTURE.
    pub fn to_reply(&self) -> Response {
        assert!(
            !self.is_partial,
            "an archiver would take each missing database for a dropped one"
        );

        let mut body = Vec::new();
        for word in [self.cluster, self.position, self.time.0] {
            put_u64(&mut body, word);
        }
        put_list(&mut body, &self.databases, Change::put);
        if let (Some(uptime), Some(lineage)) = (self.uptime, &self.lineage) {
            put_u64(&mut body, uptime.boot);
            put_u64(&mut body, uptime.ms);
            put_list(&mut body, &lineage.marks, |mark, out| {
                put_u64(out, mark.leadership);
                put_u64(out, mark.position);
            });
            put_list(&mut body, &lineage.recoveries, |&id, out| put_u64(out, id));

            // Each later part is optional, so a move needs the list before it.
            if self.revoked.is_some() || lineage.last_move.is_some() {
                let names = self.revoked.as_deref().unwrap_or_default();
                put_list(&mut body, names, |name, out| put_text(out, name.as_bytes()));
            }
            if let Some(id) = lineage.last_move {
                put_u64(&mut body, id);
                put_u64(&mut body, self.revoked.is_some().into());
            }
        }
        reply(CAPTURE_FILE, body)
    }

    /// The reply to PAGES.
    pub fn pages_reply(pages: Vec<u8>) -> Response {
        reply(PAGES_FILE, pages)
    }

    pub(crate) fn from_reply(reply: &Response) -> Option<Self> {
        Self::take(&mut Reader::new(content(reply, CAPTURE_FILE)?)).ok()
    }

    fn take(input: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let mut capture = Self {
            cluster: input.u64()?,
            position: input.u64()?,
            time: Time(input.u64()?),
            databases: take_list(input, Change::take)?,
            is_partial: false,
            uptime: None,
            lineage: None,
            revoked: None,
        };
        if !input.is_empty() {
            let (boot, ms) = (input.u64()?, input.u64()?);
            let marks = take_list(input, |input| {
                Ok(Mark {
                    leadership: input.u64()?,
                    position: input.u64()?,
                })
            })?;
            let recoveries = take_list(input, Reader::u64)?;
            capture.uptime = Some(Uptime { boot, ms });
            capture.lineage = Some(Lineage {
                marks,
                recoveries,
                last_move: None,
            });
        }
        if !input.is_empty() {
            capture.revoked = Some(take_list(input, take_name)?);
        }
        if !input.is_empty()
            && let Some(lineage) = &mut capture.lineage
        {
            lineage.last_move = Some(input.u64()?);
            let knows_revoked = input.u64()? != 0;
            if !knows_revoked {
                capture.revoked = None;
            }
        }
        Ok(capture)
    }

    pub(crate) fn pages_from_reply(reply: &Response) -> Option<Vec<u8>> {
        content(reply, PAGES_FILE).map(<[u8]>::to_vec)
    }
}

impl Change {
    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        put_text(out, self.name.as_bytes());
        put_u64(out, self.page_count.into());
        put_u64(out, self.checksum);
        self.pages.put(out);
    }

    pub(crate) fn take(input: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            name: take_name(input)?,
            page_count: take_count(input)?,
            checksum: input.u64()?,
            pages: PageList::take(input)?,
        })
    }
}

pub(crate) fn put_list<T>(out: &mut Vec<u8>, items: &[T], put: impl Fn(&T, &mut Vec<u8>)) {
    put_u64(out, items.len() as u64);
    for item in items {
        put(item, out);
    }
}

pub(crate) fn take_list<'a, T>(
    input: &mut Reader<'a>,
    take: impl Fn(&mut Reader<'a>) -> Result<T, DecodeError>,
) -> Result<Vec<T>, DecodeError> {
    (0..input.u64()?).map(|_| take(input)).collect()
}

pub(crate) fn take_name(input: &mut Reader<'_>) -> Result<String, DecodeError> {
    String::from_utf8(input.text()?.to_vec()).map_err(|_| input.error("a name in UTF-8"))
}

pub(crate) fn take_count(input: &mut Reader<'_>) -> Result<u32, DecodeError> {
    u32::try_from(input.u64()?).map_err(|_| input.error("a number of pages"))
}

fn reply(name: &str, content: Vec<u8>) -> Response {
    Response::Files(vec![File {
        name: name.to_owned(),
        content: content.into(),
    }])
}

fn content<'a>(reply: &'a Response, name: &str) -> Option<&'a [u8]> {
    let Response::Files(files) = reply else {
        return None;
    };
    Some(&files.iter().find(|file| file.name == name)?.content)
}
