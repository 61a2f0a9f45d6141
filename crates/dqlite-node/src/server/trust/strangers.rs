//! Handles a new connection from an address that the node does not know.
//!
//! It may come from a member whose name has moved, so the names are resolved again first. Such a
//! connection has no thread and no place among the clients, and each step has a timeout.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use dqlite_proto::{Header, RequestKind, Response};
use dqlite_tls::internal::stream::is_handshake;
use tokio::io::{AsyncWriteExt as _, copy, sink};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use crate::peer::comparison::is_lone_voter;
use crate::peer::introduction::Introduction;
use crate::server::Shared;
use crate::server::connection::NO_TLS_HERE;
use crate::status::counters::RefusalReason;

/// Further connections of strangers are closed without an answer.
pub(in crate::server) const MAX_STRANGERS: usize = 32;
/// The timeout for the names, for the first request, and for the client to read its refusal.
const STEP_TIMEOUT: Duration = Duration::from_secs(1);
/// The time in which a spare asks the leader for the members.
const SPARE_DELAY: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// An introduction with the longest host name fits into this.
const MAX_PEEK_BYTES: usize = 512;

/// Returns the connection if the node may serve it. Otherwise tells the client why not.
pub(in crate::server) async fn examine(
    shared: &Shared,
    stream: TcpStream,
    ip: IpAddr,
) -> Option<TcpStream> {
    if turns_out_to_be_node(shared, ip).await {
        return Some(stream);
    }

    // Load balancers test a port by connecting and leaving.
    let bytes = peek(&stream).await?;
    if let Some((kind, body)) = first_request(&bytes) {
        let relation = shared.trust.hosts.lock().relation(ip);
        if shared.makes_exception(relation, kind, body) {
            return Some(stream);
        }
        if kind == RequestKind::CONNECT {
            note_caller(shared, body);
        }
    }

    shared.counters().refuse(RefusalReason::Untrusted);
    let mut reply = Vec::new();
    Response::Failure(shared.refusal_of(ip)).encode(&mut reply);
    if is_handshake(&bytes) {
        reply = NO_TLS_HERE.to_vec();
    }
    let _gone = timeout(STEP_TIMEOUT, send_last(stream, &reply)).await;
    None
}

/// Counts a connection for which no room is left. It may be that of a member whose name has moved,
/// and whose next attempt must succeed.
pub(in crate::server) fn drop_surplus(shared: &Shared) {
    shared.counters().refuse(RefusalReason::Untrusted);
    shared.trust.resolve(Instant::now());
}

async fn turns_out_to_be_node(shared: &Shared, ip: IpAddr) -> bool {
    let arrived = Instant::now();

    // A spare gets no log, so it learns of a new member only by asking the leader.
    let mut least_wait = Duration::ZERO;
    if shared.is_spare() {
        shared.state.leader_wanted.notify_one();
        least_wait = SPARE_DELAY;
    }

    while !shared.is_machine_of_node(ip) {
        let is_informed = shared.trust.hosts.lock().are_resolved(arrived);
        let waited = arrived.elapsed();
        if waited >= STEP_TIMEOUT || (is_informed && waited >= least_wait) {
            return false;
        }
        shared.trust.resolve(arrived);
        sleep(POLL_INTERVAL).await;
    }
    true
}

/// Returns the first bytes, and leaves them in the socket. `None` if the client has left.
async fn peek(stream: &TcpStream) -> Option<Vec<u8>> {
    let (mut bytes, mut length) = ([0; MAX_PEEK_BYTES], 0);
    let whole_request = async {
        loop {
            length = stream.peek(&mut bytes).await.ok().filter(|it| *it > 0)?;
            if is_handshake(&bytes) || first_request(&bytes[..length]).is_some() {
                return Some(());
            }
            sleep(POLL_INTERVAL).await;
        }
    };

    // A slow client gets its refusal all the same.
    let has_left = timeout(STEP_TIMEOUT, whole_request).await == Ok(None);
    (!has_left).then(|| bytes[..length].to_vec())
}

/// The kind and the body of the request after the version of the protocol, if it is complete.
fn first_request(bytes: &[u8]) -> Option<(RequestKind, &[u8])> {
    let (_version, rest) = bytes.split_first_chunk::<8>()?;
    let (header, rest) = rest.split_first_chunk()?;
    let header = Header::decode(*header);
    let body = rest.get(..usize::try_from(header.body_bytes()).ok()?)?;
    Some((RequestKind(header.kind), body))
}

/// A lone voter may have lost its disk or run an old copy, and so have forgotten its members. It
/// must compare itself with those that call it, or it would serve its clients beside their cluster.
fn note_caller(shared: &Shared, body: &[u8]) {
    if let Some(replica) = shared.replica()
        && let Some(said) = Introduction::decode(body)
        && said.recipient == Some(replica.own.id)
        && is_lone_voter(&replica.members(), replica.own.id)
    {
        replica.affiliation.note_caller(&said.sender.address);
    }
}

/// Reads to the end, because closing with unread requests sends a reset, which can overtake the
/// reply.
async fn send_last(mut stream: TcpStream, reply: &[u8]) -> std::io::Result<u64> {
    stream.write_all(reply).await?;
    stream.shutdown().await?;
    copy(&mut stream, &mut sink()).await
}
