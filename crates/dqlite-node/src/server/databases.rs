//! Answers the requests that list, drop, copy and restore whole databases.

use dqlite_proto::database_name::check_database;
use dqlite_proto::{Code, Failure, Request, Response, ValueRef, Violation, databases_reply};
use dqlite_store::{DiskClaim, Error, IfExists, PAGE_BYTES, TargetDatabase, Transfer, Upload};

use super::Shared;
use super::permission::Permission;
use crate::channel::{self, Channel, ClientState, Closed};
use crate::peer::cluster_id::INTERNAL_DATABASE;
use crate::replica::Replica;
use crate::session::failures::{
    check_disk_for_drop, check_disks, check_members, failure, not_leader, of_store, refused,
};

/// The pages of one RESTORE. Two pages of `max_frame_bytes` are left for its other fields.
const MAX_REQUEST_BYTES: usize = 1 << 20;

/// The `replace` of a RESTORE whose client saves the former content first.
const REPLACE_AFTER_SAVING: u64 = 2;
/// The reply to that client while the node holds the write lock for it.
const LOCKED: Response = Response::Result {
    last_insert_id: 1,
    rows_affected: 0,
};

/// Fails for a name that no client may use.
pub(super) fn checked_name(name: &[u8]) -> Result<&str, Failure> {
    let invalid = |why: &str| refused(format_args!("invalid database name, {why}"));
    let name = str::from_utf8(name).map_err(|_| invalid("it is not UTF-8"))?;
    if let Err(Violation::DatabaseName(why)) = check_database(name) {
        return Err(invalid(why));
    }
    if name == INTERNAL_DATABASE {
        return Err(invalid("it is reserved"));
    }
    Ok(name)
}

pub(super) fn list(replica: &Replica, permission: &Permission) -> Response {
    let sizes = replica.store.stored_sizes().into_iter();
    let is_listed = |name: &str| name != INTERNAL_DATABASE && permission.may_read(name);
    databases_reply::encode(sizes.filter(|(name, _)| is_listed(name)))
}

/// Runs `DROP_DATABASE`, `COPY_DATABASE` or all requests of a RESTORE, and returns the last reply.
pub(super) fn change(
    shared: &Shared,
    channel: &Channel,
    replica: &Replica,
    request: &Request<'_>,
) -> Result<Response, Closed> {
    let leader = Leader {
        shared,
        channel,
        replica,
    };
    // Earlier replies must not wait for a write lock.
    channel.flush()?;

    // A handover waits for the change, as for a transaction.
    let Some(_pass) = replica.resources.gate.enter(|| channel.is_abandoned()) else {
        return Ok(Response::Failure(not_leader()));
    };

    let result = match *request {
        Request::DropDatabase { name } => leader.drop_database(name),
        Request::CopyDatabase {
            source,
            name,
            replace,
        } => leader.copy(source, name, if_exists(replace)),
        Request::Restore {
            name,
            replace,
            bytes,
            ..
        } => leader.restore(name, bytes, replace),
        _ => Err(refused("not a request about a whole database").into()),
    };
    match result {
        Ok(response) => Ok(response),
        Err(Stop::Failed(failure)) => Ok(Response::Failure(failure)),
        Err(Stop::Store(error)) => Ok(Response::Failure(of_store(error, replica))),
        Err(Stop::Closed) => Err(Closed),
    }
}

/// Why a request ends early.
enum Stop {
    Failed(Failure),
    Store(Error),
    Closed,
}

impl From<Failure> for Stop {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

impl From<Error> for Stop {
    fn from(error: Error) -> Self {
        Self::Store(error)
    }
}

struct Leader<'a> {
    shared: &'a Shared,
    channel: &'a Channel,
    replica: &'a Replica,
}

impl Leader<'_> {
    fn drop_database(&self, name: &str) -> Result<Response, Stop> {
        let target = self.target(name)?;
        check_disk_for_drop(self.replica)?;
        target.drop_database()?;
        self.replica.backups.forget(name);
        tracing::info!("the database {name:?} was dropped");
        Ok(Response::Empty)
    }

    fn copy(&self, source: &str, name: &str, existing: IfExists) -> Result<Response, Stop> {
        if checked_name(source.as_bytes())? == name {
            return Err(refused("a database cannot be copied to itself").into());
        }
        let target = self.target(name)?;
        check_disks(self.replica)?;
        let state = self.replica.store.stored_state(source);
        let bytes = state.ok_or(Error::NoDatabase)?.bytes();
        let transfer = self.choose_transfer(bytes)?;
        target.copy(source, existing, transfer)?;
        tracing::info!("the database {name:?} is now a copy of {source:?}");
        Ok(Response::Empty)
    }

    fn restore(&self, name: &str, bytes: u64, replace: u64) -> Result<Response, Stop> {
        let existing = match replace {
            REPLACE_AFTER_SAVING => IfExists::Replace,
            _ => if_exists(replace),
        };
        let target = self.target(name)?;
        check_disks(self.replica)?;
        let mut allocation = self.allocate_disk_space(bytes)?;
        let transfer = self.choose_transfer(bytes)?;
        let mut upload = Upload::begin(target, bytes, existing, transfer)?;
        let (mut request, mut checksum) = (channel::Request::default(), crc32fast::Hasher::new());
        let limit = self.shared.max_request_bytes - 2 * PAGE_BYTES;
        while !upload.is_complete() {
            self.channel.reply(&wants(limit.min(MAX_REQUEST_BYTES)));
            // Like an open transaction, the upload has a timeout for a silent client.
            let received = self.channel.receive(&mut request, ClientState::Transaction);
            received.or(Err(Stop::Closed))?;
            let (pages, expected) = pages_of(&request)?;
            checksum.update(pages);
            if u64::from(checksum.clone().finalize()) != expected {
                return Err(Error::BadFile("the file has changed on its way to the node").into());
            }
            check_disks(self.replica)?;
            upload.push(pages)?;
            allocation.shrink(pages.len() as u64);
        }

        let upload = upload.lock()?;
        if replace == REPLACE_AFTER_SAVING {
            self.wait_until_saved()?;
        }
        if transfer == Transfer::Reference {
            // Members may have come meanwhile.
            check_members(self.replica)?;
        }
        upload.finish()?;
        tracing::info!("the database {name:?} was restored from a file of {bytes} bytes");
        Ok(wants(0))
    }

    /// Tells the client that the database is locked, until it has saved the content.
    fn wait_until_saved(&self) -> Result<(), Stop> {
        let mut request = channel::Request::default();
        loop {
            self.channel.reply(&LOCKED);
            let received = self.channel.receive(&mut request, ClientState::Transaction);
            received.or(Err(Stop::Closed))?;

            match Request::decode(request.header(), &request.body) {
                Ok(Request::Restore { replace, .. }) if replace == REPLACE_AFTER_SAVING => {}
                Ok(Request::Restore { replace: 1, .. }) => return Ok(()),
                _ => return Err(refused("the restore has ended without a change").into()),
            }
        }
    }

    fn choose_transfer(&self, bytes: u64) -> Result<Transfer, Failure> {
        let Replica {
            store, resources, ..
        } = self.replica;

        // Only with the page file does a reference need less memory than an entry.
        let is_paged = store.is_paged(store.bytes().saturating_add(bytes));
        let lacks_memory = is_paged && resources.lacks_memory_for_entry(bytes);
        Transfer::choose(bytes, lacks_memory, || check_members(self.replica))
    }

    /// Waits until this node may write.
    fn target<'a>(&'a self, name: &'a str) -> Result<TargetDatabase<'a>, Failure> {
        let name = checked_name(name.as_bytes())?;
        // With the lease, a refusal rests on the newest state, too.
        if !self.replica.affiliation.is_sound() || !self.replica.wait_for_lease() {
            return Err(not_leader());
        }
        Ok(TargetDatabase {
            store: &self.replica.store,
            name,
            busy_timeout: self.shared.busy_timeout,
            interrupt: self.channel,
        })
    }

    /// Refuses a restore at its beginning if the disk would refuse it later.
    fn allocate_disk_space(&self, bytes: u64) -> Result<DiskClaim, Failure> {
        let Replica {
            store, resources, ..
        } = self.replica;

        // Snapshots of format 1 are compressed, so the size of the file does not tell their space.
        if !store.is_paged(store.bytes().saturating_add(bytes)) {
            return Ok(DiskClaim::default());
        }

        resources.space.allocate_restore(bytes).ok_or_else(|| {
            let message = format!(
                "refused: the disk of {} lacks the space for {} MiB beside its present databases \
                 and its running restores and transactions; drop a database first, or free some \
                 space",
                self.replica.own.address,
                bytes.div_ceil(1 << 20)
            );
            failure(Code::FULL, message)
        })
    }
}

const fn if_exists(replace: u64) -> IfExists {
    match replace {
        1 => IfExists::Replace,
        _ => IfExists::Fail,
    }
}

/// The reply that asks for at most this many bytes of pages.
const fn wants(bytes: usize) -> Response {
    Response::Result {
        last_insert_id: 0,
        rows_affected: (bytes / PAGE_BYTES) as u64,
    }
}

/// The pages and the checksum in a later request of a RESTORE.
fn pages_of(request: &channel::Request) -> Result<(&[u8], u64), Failure> {
    if let Ok(Request::Restore {
        checksum, pages, ..
    }) = Request::decode(request.header(), &request.body)
        && let Some(ValueRef::Blob(pages)) = pages.values().next()
    {
        return Ok((pages, checksum));
    }
    Err(refused(
        "the restore has ended, because this request has no pages",
    ))
}
