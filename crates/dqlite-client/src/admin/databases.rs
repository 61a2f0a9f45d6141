//! The types and replies of the calls that list, drop, copy and restore databases.

use std::io::Read;

use dqlite_proto::outcome::{self, Effect, Outcome, RequestContext};
use dqlite_proto::{
    Code, Failure, Params, Request, RequestKind, Response, ValueRef, databases_reply,
};

use crate::error::{Error, Result, reason};
use crate::transport::exchange::unexpected;

const PAGE_BYTES: u64 = 4096;
/// The most pages of one request, whatever the node allows.
const MAX_PAGES: u64 = 1024;
/// The `replace` of a RESTORE whose client saves the former content first.
const REPLACE_AFTER_SAVING: u64 = 2;

/// Is called while the leader holds the write lock for a restore. Returns true once the content is
/// saved, false to be called again, and `None` to give up.
pub(super) type IsSaved<'a> = &'a mut (dyn FnMut() -> Option<bool> + Send);

/// A database of a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DatabaseInfo {
    /// The name of the database.
    pub name: String,
    /// The size of its file, which is also the memory that it takes on each node.
    pub bytes: u64,
}

/// What a copy or a restore does if its target has a table or a view already.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IfExists {
    /// The call fails with [`Code::CONSTRAINT`], and changes nothing.
    Fail,
    /// The call replaces the whole database.
    Replace,
}

impl IfExists {
    pub(super) fn to_wire(self) -> u64 {
        (self == Self::Replace).into()
    }
}

pub(super) fn list(response: Response, address: &str) -> Result<Vec<DatabaseInfo>> {
    let databases = databases_reply::decode(response).ok_or_else(|| unexpected(address))?;
    let info = |(name, bytes)| DatabaseInfo { name, bytes };
    Ok(databases.into_iter().map(info).collect())
}

/// The refusal in place of a request that a node does not know.
pub(crate) fn unsupported(kind: RequestKind, address: &str) -> Error {
    let message = format!(
        "refused: an upstream node does not know {}; upgrade it, or transfer the \
         leadership to a node of this version",
        kind.name().unwrap_or_default()
    );
    let failure = Failure {
        code: Code::NOTFOUND,
        message,
    };
    refusal(failure, address)
}

/// The error for a failure that this client has put into words for the node at `address`.
pub(super) fn refusal(failure: Failure, address: &str) -> Error {
    let call = RequestContext {
        effect: Effect::Read,
        in_transaction: false,
        one_query: false,
    };
    let verdict = outcome::of_failure(&failure, call);
    Error::rejected(address, failure, verdict, call)
}

/// Makes the requests of a RESTORE from a file.
pub(super) struct Upload<'a> {
    name: &'a str,
    replace: u64,
    is_saved: Option<IsSaved<'a>>,
    /// True while the requests only keep the write lock.
    is_saving: bool,
    bytes: u64,
    file: std::io::Take<&'a mut (dyn Read + Send)>,
    checksum: crc32fast::Hasher,
    buffer: Vec<u8>,
    pages: Params,
}

impl<'a> Upload<'a> {
    pub(super) fn new(
        name: &'a str,
        file: &'a mut (dyn Read + Send),
        bytes: u64,
        existing: IfExists,
    ) -> Self {
        Self {
            name,
            replace: existing.to_wire(),
            is_saved: None,
            is_saving: false,
            bytes,
            file: file.take(bytes),
            checksum: crc32fast::Hasher::new(),
            buffer: Vec::new(),
            pages: Params::new(),
        }
    }

    /// Replaces the database only after its content is saved.
    pub(super) fn after_saving(mut self, is_saved: IsSaved<'a>) -> Self {
        self.replace = REPLACE_AFTER_SAVING;
        self.is_saved = Some(is_saved);
        self
    }

    pub(super) fn request(&self) -> Request<'_> {
        Request::Restore {
            name: self.name,
            replace: self.replace,
            bytes: self.bytes,
            checksum: self.checksum.clone().finalize().into(),
            pages: self.pages.as_ref(),
        }
    }

    /// Only the last request can change the database.
    pub(super) fn judge(&self, error: Error) -> Error {
        if error.outcome() != Outcome::Unknown {
            return error;
        }
        if self.is_saving {
            return error.without_effect("; the database was being saved, so it is unchanged");
        }
        if self.is_read() {
            return error;
        }
        error.without_effect("; the file was not sent completely, so the database is unchanged")
    }

    fn is_read(&self) -> bool {
        self.file.limit() == 0
    }

    /// Reads the pages that a reply asks for. Returns false if it says that all are committed.
    pub(super) fn advance(&mut self, reply: &Response, address: &str) -> Result<bool> {
        let pages = match *reply {
            Response::Result {
                last_insert_id: 1, ..
            } if self.is_read() => return self.wait_for_saving(address).map(|()| true),
            Response::Result { rows_affected, .. } if (rows_affected == 0) == self.is_read() => {
                rows_affected.min(MAX_PAGES)
            }
            _ => return Err(unexpected(address)),
        };
        let bytes = self.file.limit().min(pages * PAGE_BYTES);
        self.buffer.resize(bytes.try_into().unwrap_or_default(), 0);
        self.file.read_exact(&mut self.buffer).map_err(|error| {
            Error::usage(format!("cannot read the file: {}", reason(&error))).with_source(error)
        })?;
        self.checksum.update(&self.buffer);
        self.pages.clear();
        self.pages.push(ValueRef::Blob(&self.buffer))?;
        Ok(pages > 0)
    }

    /// The leader holds the write lock. The next request keeps it, or replaces the database.
    fn wait_for_saving(&mut self, address: &str) -> Result<()> {
        let Some(is_saved) = &mut self.is_saved else {
            return Err(unexpected(address));
        };
        self.is_saving = !is_saved().ok_or_else(Error::interrupted)?;
        if !self.is_saving {
            self.replace = IfExists::Replace.to_wire();
        }
        self.pages.clear();
        Ok(())
    }
}
