//! Connections of other nodes: raft's messages, the failure detector's links, snapshots and pages.

use std::io;
use std::sync::mpsc;

use dqlite_proto::RequestKind;
use dqlite_raft::{Peer, plain_stream};
use dqlite_tls::Peer as Certificate;
use tokio::time::timeout;

use super::registry::{ConnectionPermit, Origin};
use super::{HANDSHAKE_TIMEOUT, Shared};
use crate::channel::{Request, Socket, Wait};
use crate::peer::affiliation::Standing;
use crate::peer::introduction;
use crate::peer::link_protocol::{self, Activity, answer, question};
use crate::replica::Replica;
use crate::replica::tls_stream::{End, TlsStream};
use crate::replica::transfer::page_transfer;
use crate::replica::transfer::snapshot_transfer;
use crate::status::counters::RefusalReason;
use crate::status::line::LineHandle;

/// A request with which another node says who it is, and what it wants.
pub(super) struct Introduction {
    purpose: Purpose,
    said: introduction::Introduction,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Raft,
    Link,
    Snapshot,
    Pages,
}

impl Introduction {
    pub(super) fn of(request: &Request, is_first: bool) -> Option<Self> {
        let purpose = match (request.kind(), request.schema) {
            (RequestKind::CONNECT, _) if is_first => Purpose::Raft,
            (RequestKind::HEARTBEAT, link_protocol::SCHEMA) => Purpose::Link,
            (RequestKind::HEARTBEAT, snapshot_transfer::SCHEMA) if is_first => Purpose::Snapshot,
            (RequestKind::HEARTBEAT, page_transfer::SCHEMA) if is_first => Purpose::Pages,
            _ => return None,
        };
        let said = introduction::Introduction::decode(&request.body)?;
        Some(Self { purpose, said })
    }
}

/// Serves the connection if its sender is the member that it names, and means this node.
pub(super) fn serve(
    shared: &Shared,
    mut socket: Socket,
    client: ConnectionPermit,
    (Introduction { purpose, said }, certificate): (Introduction, Option<&Certificate>),
) {
    let Some(replica) = shared.replica() else {
        return;
    };
    let origin = if purpose == Purpose::Link {
        Origin::Link
    } else {
        Origin::Peer
    };
    if !authorize(shared, &replica, &said, certificate) {
        return;
    }
    if purpose == Purpose::Raft && !replica.raft.agrees_with(said.sender.id, &said.history) {
        let why = "it has committed other entries than this node, as after a restore of a machine";
        return refuse(shared, &said.sender, why);
    }
    let Some(_place) = shared
        .registry
        .admit(origin)
        .filter(|it| it.attach(LineHandle::Socket(socket.handle())))
    else {
        return;
    };
    drop(client);
    let sender = said.sender;
    let address = sender.address.clone();
    let served = match purpose {
        Purpose::Raft => give_to_raft(&replica, sender, socket),
        Purpose::Link => answer_link(shared, &replica, sender.id, &mut socket),
        Purpose::Snapshot => snapshot_transfer::send(&replica, sender.id, &mut socket),
        Purpose::Pages => page_transfer::serve(&replica, sender.id, &mut socket),
    };
    if let Err(reason) = served {
        tracing::debug!("stream from {address} ended: {reason}");
    }
}

/// Returns false if the stream is refused.
fn authorize(
    shared: &Shared,
    replica: &Replica,
    said: &introduction::Introduction,
    certificate: Option<&Certificate>,
) -> bool {
    let sender = &said.sender;
    let certified = shared.security.may_be(certificate, &sender.address);
    let authorized = certified.and_then(|()| {
        let checked = async { timeout(HANDSHAKE_TIMEOUT, check(shared, replica, said)).await };
        let answer = shared.sessions.runtime.block_on(checked);
        let answer = answer.unwrap_or_else(|_| Err("no answer in time".to_owned()));
        // Another cluster may count this node as its member.
        if answer.is_err() && said.recipient == Some(replica.own.id) {
            replica.affiliation.note_caller(&sender.address);
        }
        answer
    });
    let Err(why) = authorized else { return true };
    refuse(shared, sender, &why);
    false
}

/// Counts and logs a refusal.
fn refuse(shared: &Shared, sender: &Peer, why: &str) {
    shared.counters().refuse(RefusalReason::Peer);
    if shared.authorizer.should_log(&sender.address) {
        tracing::warn!(
            "a stream from {} as node {} is refused: {why}",
            sender.address,
            sender.id
        );
    }
}

async fn check(
    shared: &Shared,
    replica: &Replica,
    said: &introduction::Introduction,
) -> Result<(), String> {
    let (own, affiliation) = (&replica.own, &replica.affiliation);
    said.check(own.id, affiliation.cluster())?;
    if let Standing::OldCopy(why) = affiliation.checked().await {
        return Err(why);
    }
    let (topology, first) = (&replica.topology(), &replica.first_stream);
    let has_forgotten = said.has_answered && replica.raft.status().term == 0;
    shared
        .authorizer
        .authorize(own, topology, first, &said.sender, has_forgotten)
        .await
}

/// With TLS, this returns only at the end of the stream. So the connection stays among those that
/// the server shuts down when their certificate is no longer valid.
fn give_to_raft(replica: &Replica, sender: Peer, socket: Socket) -> io::Result<()> {
    let handle = socket.handle().try_clone()?;
    let Some((received, tls)) = socket.into_tls() else {
        replica.raft.accept(sender, plain_stream(handle)?);
        return Ok(());
    };

    let (alive, ended) = mpsc::channel();
    let stream = TlsStream::new(
        handle.into(),
        received,
        tls,
        End::Receiving { _alive: alive },
    )?;
    replica.raft.accept(sender, Box::new(stream));
    ended.recv().expect_err("the stream sends nothing");
    Ok(())
}

/// Answers the questions of another node's failure detector, also while raft's thread is busy.
fn answer_link(
    shared: &Shared,
    replica: &Replica,
    asker: u64,
    socket: &mut Socket,
) -> io::Result<()> {
    let mut asked = question();
    while asked == question() {
        socket.write_all(&answer(replica.activity_for(asker)))?;
        // The asker asks every few seconds, and the system notices if its machine is gone.
        let read = socket.read_exact(&mut asked, Wait::Forever);
        if shared.sessions.channels.is_draining() {
            return socket.write_all(&answer(Activity::Stopping));
        }
        read?;
    }
    Err(io::ErrorKind::InvalidData.into())
}
