//! Forwards requests from the client to the engine. The guard checks each request before its first
//! byte is forwarded. Requests that are too large to buffer are checked while they pass.

use std::ops::ControlFlow;

use bytes::{Buf as _, Bytes, BytesMut};
use dqlite_proto::database_name::check_database;
use dqlite_proto::guard::{Verdict, carries_tuple};
use dqlite_proto::tuple::TupleCheck;
use dqlite_proto::wire::Reader;
use dqlite_proto::{Code, DecodeError, Failure, Header, Request, RequestKind};

use super::connection_state::{ConnectionState, refused};
use super::counters::{RefusalReason, add};
use super::dump_limit;
use super::local_session::{opened_locally, position};
use crate::catch_up;
use crate::engine::local_reads;
use crate::failure_detector::protocol::introduced;

/// Requests up to this size are checked as a whole.
const WHOLE_BYTES: usize = 64 << 10;
/// If this many bytes wait for the engine, no more requests are forwarded.
pub(super) const MAX_WAITING: usize = 64 << 10;
/// This many bytes are read ahead and searched for an INTERRUPT.
const WANTED: usize = 128 << 10;
const HEADER: usize = 8;

/// The state of the request stream.
#[derive(Debug)]
pub(super) struct Requests {
    state: RequestState,
    /// Bytes of the input that were searched and contain no INTERRUPT.
    looked: usize,
}

#[derive(Debug)]
enum RequestState {
    Header,
    /// The guard checks again when this much of the body has arrived.
    Head {
        header: Header,
        enough: usize,
    },
    /// The rest of a request that is forwarded.
    Body {
        left: u64,
        tuple: Option<TupleCheck>,
    },
    /// The rest of a request that was refused.
    Skip {
        left: u64,
    },
    End,
}

/// What the stream waits for, or what the relay must do.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum RequestStep {
    /// For more bytes of the client.
    Starved,
    /// For replies, or for room in the output.
    Held,
    /// Run this change of the membership and answer it.
    Change(Bytes),
    /// Open a raft stream if the sender is authorised.
    Connect {
        /// Raft id.
        id: u64,
        /// Address.
        address: String,
        /// The message to forward if it is authorised.
        message: Bytes,
    },
    /// Answer the questions of another node's failure detector if the sender is authorised.
    Link {
        /// Raft id.
        id: u64,
        /// Address.
        address: String,
    },
    /// Send the files of the data if the sender is authorised.
    Copy {
        /// Raft id.
        id: u64,
        /// Address.
        address: String,
    },
    /// Answer all further requests from the memory of this node.
    ReadLocally {
        /// Name of the database.
        name: String,
    },
    /// No more requests are accepted.
    End,
}

impl RequestStep {
    /// What another of our nodes wants that has introduced itself.
    fn introduced(header: Header, id: u64, address: String) -> Self {
        if header.schema == catch_up::SCHEMA {
            Self::Copy { id, address }
        } else {
            Self::Link { id, address }
        }
    }
}

impl Requests {
    pub(super) const fn new() -> Self {
        Self {
            state: RequestState::Header,
            looked: 0,
        }
    }

    /// How much of the input may have to be buffered.
    pub(super) fn wanted(&self) -> usize {
        match self.state {
            RequestState::Head { enough, .. } => WANTED.max(HEADER + enough),
            _ => WANTED,
        }
    }

    /// Returns true if no message has started.
    pub(super) fn is_between(&self, input: &BytesMut) -> bool {
        match self.state {
            RequestState::Header => input.is_empty(),
            RequestState::Head { .. } | RequestState::Body { .. } | RequestState::Skip { .. } => {
                false
            }
            RequestState::End => true,
        }
    }

    /// Call this when the client sends no more. A partly forwarded message is never completed; the
    /// engine ignores it.
    pub(super) fn close(&mut self, connection: &mut ConnectionState) {
        if matches!(self.state, RequestState::Body { .. }) {
            connection.forget_last_request();
        }
        self.state = RequestState::End;
    }

    /// Forwards requests from `input` to `out`.
    pub(super) fn advance(
        &mut self,
        input: &mut BytesMut,
        out: &mut BytesMut,
        connection: &mut ConnectionState,
    ) -> RequestStep {
        loop {
            let before = input.len();
            let next = self.step(input, out, connection);
            self.looked = self.looked.saturating_sub(before - input.len());
            match next {
                None => {}
                Some(RequestStep::Held) => {
                    self.look_ahead(input, connection);
                    return RequestStep::Held;
                }
                Some(next) => return next,
            }
        }
    }

    fn step(
        &mut self,
        input: &mut BytesMut,
        out: &mut BytesMut,
        connection: &mut ConnectionState,
    ) -> Option<RequestStep> {
        if out.len() >= MAX_WAITING {
            return Some(RequestStep::Held);
        }
        match &mut self.state {
            RequestState::Header => {
                let Some(header) = input.first_chunk() else {
                    return Some(RequestStep::Starved);
                };
                let header = Header::decode(*header);
                self.state = RequestState::Head { header, enough: 0 };
                None
            }
            RequestState::Head { header, enough } => {
                let (header, enough) = (*header, *enough);
                match self.head_locally(header, input, connection) {
                    ControlFlow::Break(step) => step,
                    ControlFlow::Continue(()) => self.head(header, enough, input, out, connection),
                }
            }
            RequestState::Body { left, tuple } => {
                let here = available(*left, input);
                if here == 0 {
                    return Some(RequestStep::Starved);
                }
                let ends = here as u64 == *left;
                if let Err(malformed) = follow(tuple.as_mut(), &input[..here], ends) {
                    connection.forget_last_request();
                    connection.refuse(RefusalReason::Malformed, parse(&malformed));
                    self.state = RequestState::End;
                    return Some(RequestStep::End);
                }
                out.extend_from_slice(&input[..here]);
                input.advance(here);
                *left -= here as u64;
                if ends {
                    self.state = RequestState::Header;
                }
                None
            }
            RequestState::Skip { left } => {
                let here = available(*left, input);
                input.advance(here);
                *left -= here as u64;
                if *left > 0 {
                    return Some(RequestStep::Starved);
                }
                self.state = RequestState::Header;
                None
            }
            RequestState::End => Some(RequestStep::End),
        }
    }

    /// Handles a request whose header has arrived.
    fn head(
        &mut self,
        header: Header,
        enough: usize,
        input: &mut BytesMut,
        out: &mut BytesMut,
        connection: &mut ConnectionState,
    ) -> Option<RequestStep> {
        if connection.must_wait() {
            return Some(RequestStep::Held);
        }
        let here = available(header.body_bytes(), &input[HEADER..]);
        let whole = here as u64 == header.body_bytes();
        if !whole && here < enough {
            return Some(RequestStep::Starved);
        }
        // Impossible requests are refused before anything is buffered for them.
        let shown = if whole || here >= WHOLE_BYTES {
            here
        } else {
            0
        };
        let kind = RequestKind(header.kind);
        let body = &input[HEADER..HEADER + shown];
        let size = HEADER + here;
        if whole && let Some((reason, why)) = lack_of_room(kind, body, connection) {
            self.refuse(header, reason, why, input, connection);
            return None;
        }
        if kind == RequestKind::HEARTBEAT
            && whole
            && connection.guard.slots().is_empty()
            && let Some((id, address)) = introduced(body)
        {
            return Some(RequestStep::introduced(header, id, address));
        }
        let writes = matches!(kind, RequestKind::EXEC | RequestKind::EXEC_SQL);
        if writes && connection.exceeds_transaction(header.body_bytes()) {
            // Only an idle engine can tell whether these requests were one transaction.
            if connection.guard.slots().owed_by_engine() > 0 {
                return Some(RequestStep::Held);
            }
            let why = connection.transaction_too_large();
            self.refuse(header, RefusalReason::FrameSize, why, input, connection);
            return None;
        }
        match connection.guard.request(header, body) {
            Verdict::More => {
                let enough = (here * 2).max(WHOLE_BYTES);
                self.state = RequestState::Head { header, enough };
                return Some(RequestStep::Starved);
            }
            Verdict::Hold => return Some(RequestStep::Held),
            Verdict::Pass { judged } => self.pass(header, judged, here, input, out, connection),
            Verdict::Refuse(failure) => {
                let reason = RefusalReason::of_refusal(kind, &failure);
                self.refuse(header, reason, failure, input, connection);
            }
            Verdict::Close(failure) => {
                connection.refuse(RefusalReason::of_refusal(kind, &failure), failure);
                self.state = RequestState::End;
                return Some(RequestStep::End);
            }
            Verdict::Change => {
                self.state = RequestState::Header;
                return Some(RequestStep::Change(input.split_to(size).freeze()));
            }
            Verdict::Connect { id, address } => {
                self.state = RequestState::Header;
                let message = input.split_to(size).freeze();
                return Some(RequestStep::Connect {
                    id,
                    address,
                    message,
                });
            }
        }
        None
    }

    /// Handles a complete request that concerns the memory of this node. Goes on if this is none.
    fn head_locally(
        &mut self,
        header: Header,
        input: &mut BytesMut,
        connection: &mut ConnectionState,
    ) -> ControlFlow<Option<RequestStep>> {
        let kind = RequestKind(header.kind);
        let size = HEADER.saturating_add(available(header.body_bytes(), &input[HEADER..]));
        let whole = (size - HEADER) as u64 == header.body_bytes();
        let is_position = kind == RequestKind::POSITION && local_reads::is_possible();
        let opened = match kind {
            RequestKind::OPEN if whole && !connection.has_database() => {
                // The guard refuses the others.
                let opened = opened_locally(&input[HEADER..size]);
                opened.filter(|name| {
                    check_database(name).is_ok() && connection.gateway.has_room_for(name.as_bytes())
                })
            }
            _ => None,
        };
        if !whole || !is_position && opened.is_none() {
            return ControlFlow::Continue(());
        }
        // A position covers the requests before.
        let slots = connection.guard.slots();
        let waits = slots.owed_by_engine() > 0 || opened.is_some() && !slots.is_empty();
        if waits || connection.must_wait() {
            return ControlFlow::Break(Some(RequestStep::Held));
        }
        input.advance(size);
        self.state = RequestState::Header;
        if let Some(name) = opened {
            return ControlFlow::Break(Some(RequestStep::ReadLocally { name }));
        }
        let position = position(&connection.gateway.freshness);
        connection
            .guard
            .slots()
            .answer(position.to_message().into());
        ControlFlow::Break(None)
    }

    /// Forwards the available part of a request after the guard has checked its first `judged`
    /// bytes.
    fn pass(
        &mut self,
        header: Header,
        judged: usize,
        here: usize,
        input: &mut BytesMut,
        out: &mut BytesMut,
        connection: &mut ConnectionState,
    ) {
        let kind = RequestKind(header.kind);
        let size = HEADER + here;
        let left = header.body_bytes() - here as u64;
        if connection.answer_locally(header, &input[HEADER..size], left == 0) {
            input.advance(size);
            self.state = RequestState::Header;
            return;
        }
        let mut tuple = (left > 0 && carries_tuple(kind) && header.schema <= 1)
            .then(|| TupleCheck::new(header.schema, header.body_bytes() - judged as u64));
        if let Err(malformed) = follow(tuple.as_mut(), &input[HEADER + judged..size], false) {
            connection.guard.revoke();
            self.refuse(
                header,
                RefusalReason::Malformed,
                parse(&malformed),
                input,
                connection,
            );
            return;
        }
        add(&connection.gateway.counters.requests, 1);
        connection.transaction_bytes += header.body_bytes();
        connection
            .statements
            .pass(kind, &input[HEADER..HEADER + judged]);
        let before = connection.last_request.replace(kind);
        if kind == RequestKind::INTERRUPT {
            connection.interrupt_ahead = false;
            // The INTERRUPT itself also waits for a reply.
            if connection.guard.slots().owed_by_engine() > 1 {
                if matches!(before, Some(RequestKind::EXEC | RequestKind::EXEC_SQL)) {
                    connection.cancel_waiting_exec();
                }
                connection.handle_interrupt();
                connection.blocked = true;
            }
        }
        self.state = if left > 0 {
            RequestState::Body { left, tuple }
        } else {
            RequestState::Header
        };
        if left == 0 {
            connection.forward(header, &input[..size], out);
        } else {
            out.extend_from_slice(&input[..size]);
        }
        input.advance(size);
        if kind == RequestKind::OPEN {
            tag(out, connection);
        }
    }

    fn refuse(
        &mut self,
        header: Header,
        reason: RefusalReason,
        failure: Failure,
        input: &mut BytesMut,
        connection: &mut ConnectionState,
    ) {
        connection.refuse(reason, failure);
        input.advance(HEADER);
        self.state = RequestState::Skip {
            left: header.body_bytes(),
        };
    }

    /// Interrupts the running statement if an INTERRUPT waits behind requests that must wait.
    fn look_ahead(&mut self, input: &BytesMut, connection: &mut ConnectionState) {
        let starts = matches!(self.state, RequestState::Header | RequestState::Head { .. });
        if connection.interrupt_ahead || !starts {
            return;
        }
        while let Some(header) = input
            .get(self.looked..)
            .and_then(<[u8]>::first_chunk)
            .copied()
        {
            let header = Header::decode(header);
            if RequestKind(header.kind) == RequestKind::INTERRUPT {
                connection.interrupt_ahead = true;
                connection.handle_interrupt();
                return;
            }
            let size = usize::try_from(header.body_bytes()).unwrap_or(usize::MAX);
            self.looked = self.looked.saturating_add(HEADER).saturating_add(size);
        }
    }
}

/// Sends the PREPARE that tells the hooks which SQLite connection was opened.
fn tag(out: &mut BytesMut, connection: &mut ConnectionState) {
    let mut message = Vec::new();
    let sql = connection.handle.tag();
    let encoded = Request::Prepare { sql: &sql }.encode(0, &mut message);
    debug_assert!(encoded.is_ok(), "a short text");
    connection.guard.asks_itself();
    connection.statements.pass_own();
    out.extend_from_slice(&message);
}

/// The refusal of a complete request for which the node has no room.
fn lack_of_room(
    kind: RequestKind,
    body: &[u8],
    connection: &ConnectionState,
) -> Option<(RefusalReason, Failure)> {
    match kind {
        RequestKind::OPEN
            if !connection
                .gateway
                .has_room_for(Reader::new(body).text().ok()?) =>
        {
            let why = refused("refused: too many databases");
            Some((RefusalReason::DatabaseName, why))
        }
        RequestKind::DUMP => Some((RefusalReason::Dump, dump_limit::refusal(body)?)),
        _ => None,
    }
}

fn available(left: u64, input: &[u8]) -> usize {
    usize::try_from(left).unwrap_or(usize::MAX).min(input.len())
}

fn follow(tuple: Option<&mut TupleCheck>, bytes: &[u8], ends: bool) -> Result<(), DecodeError> {
    let Some(tuple) = tuple else {
        return Ok(());
    };
    tuple.feed(bytes)?;
    if ends { tuple.finish() } else { Ok(()) }
}

fn parse(malformed: &DecodeError) -> Failure {
    Failure {
        code: Code::DQLITE_PARSE,
        message: malformed.what.to_owned(),
    }
}
