//! Answers DUMP and SALVAGE: sends one committed state of a database, without a copy in memory.

use std::io;
use std::sync::Arc;

use dqlite_proto::encoding::{WORD, put_text, put_u64};
use dqlite_proto::{Code, Columns, Failure, Header, Response, ResponseKind, RowsFrame, ValueRef};
use dqlite_raft::State;
use dqlite_store::in_database;

use crate::channel::{Channel, Closed};
use crate::peer::cluster_id::INTERNAL_DATABASE;
use crate::replica::Replica;
use crate::session::failures::failure;
use crate::session::wait_until_leading;
use crate::status::counters::RefusalReason;

const DUMP_TOO_LARGE: &str = "refused: the database is larger than a dump may be (the node's \
     option max_reply_bytes), because a client may hold a dump in memory; `dqlite backup` copies a \
     database of any size";

pub(super) fn send(
    channel: &Channel,
    replica: &Replica,
    name: &str,
    max_bytes: usize,
) -> Result<(), Closed> {
    let state = match state_of(replica, name) {
        Ok(state) => state,
        Err(why) => {
            channel.refuse(RefusalReason::Dump, why);
            return Ok(());
        }
    };
    if let Some(reason) = known_damage(replica, name, &state) {
        let (reason, address) = (in_database(name.as_bytes(), &reason), &replica.own.address);
        let text = format!(
            "{reason}, on {address}; the node repairs it if another member has it, so try again, \
             copy another node, or save the other rows with `dqlite backup --salvage`"
        );
        channel.refuse(RefusalReason::Dump, failure(Code::CORRUPT, text));
        return Ok(());
    }
    send_files(channel, replica, name, &state, max_bytes)
}

/// Sends each page in a message of its own. So a database of any size fits, and the client learns
/// of a lost page without the end of the connection.
pub(super) fn salvage(channel: &Channel, replica: &Replica, name: &str) -> Result<(), Closed> {
    let state = match state_of(replica, name) {
        Ok(state) => state,
        Err(why) => {
            channel.refuse(RefusalReason::Dump, why);
            return Ok(());
        }
    };

    let columns = Arc::new(Columns::new(&["pages", "page"]));
    let mut message = Vec::new();
    for (number, page) in (1..).zip(state.pages()) {
        let page = page.map_err(|reason| reason.to_string());
        let content = match &page {
            Ok(page) => ValueRef::Blob(page.as_slice()),
            Err(reason) => ValueRef::Text(reason.as_bytes()),
        };
        let row = vec![ValueRef::Integer(state.page_count().into()), content];
        let frame = RowsFrame::build(Arc::clone(&columns), &[row], number == state.page_count());

        message.clear();
        Response::Rows(frame).encode(&mut message);
        channel.send(&message)?;

        // Each read of a bad sector can take seconds, and the client limits the silence.
        if page.is_err() {
            channel.flush()?;
        }
    }
    Ok(())
}

fn state_of(replica: &Replica, name: &str) -> Result<dqlite_store::State, Failure> {
    // A new leader names itself before it has applied the last writes of its predecessor.
    if replica.raft.status().state == State::Elected {
        wait_until_leading(replica)?;
    }

    let state = replica.store.state(name);
    state
        .filter(|_| name != INTERNAL_DATABASE)
        .ok_or_else(not_found)
}

fn known_damage(replica: &Replica, name: &str, state: &dqlite_store::State) -> Option<io::Error> {
    let number = *replica.failed_dumps.lock().get(name)?;
    let damage = state.page(number).err();
    if damage.is_none() {
        replica.failed_dumps.lock().remove(name);
    }
    damage
}

fn send_files(
    channel: &Channel,
    replica: &Replica,
    name: &str,
    state: &dqlite_store::State,
    max_bytes: usize,
) -> Result<(), Closed> {
    // Two files: the database, and an empty WAL.
    let (mut before, mut after) = (vec![0; WORD], Vec::new());
    put_u64(&mut before, 2);
    put_text(&mut before, name.as_bytes());
    put_u64(&mut before, state.bytes());
    put_text(&mut after, format!("{name}-wal").as_bytes());
    put_u64(&mut after, 0);
    let bytes = (before.len() + after.len()) as u64 + state.bytes();
    let words = u32::try_from(bytes / WORD as u64 - 1)
        .ok()
        .filter(|_| bytes <= max_bytes as u64);
    let Some(words) = words else {
        channel.refuse(RefusalReason::Dump, failure(Code::TOOBIG, DUMP_TOO_LARGE));
        return Ok(());
    };
    let header = Header {
        words,
        kind: ResponseKind::FILES.0,
        schema: 0,
    };
    before[..WORD].copy_from_slice(&header.encode());
    channel.send(&before)?;
    for (number, page) in (1..).zip(state.pages()) {
        // The reply has begun, so only the end of the connection can tell the client.
        let page = page.map_err(|reason| {
            tracing::error!(
                "a dump ends early: {}",
                in_database(name.as_bytes(), &reason)
            );
            replica.failed_dumps.lock().insert(name.to_owned(), number);
            Closed
        })?;
        channel.send_part(page.as_slice())?;
    }
    channel.send_part(&after)
}

pub(super) fn not_found() -> Failure {
    failure(Code::DQLITE_NOTFOUND, "database does not exists")
}
