//! Positions in the log, with which local reads find the client's own writes.
//!
//! A session with the leader requests its position after each write, and passes the reply to the
//! write on only when it knows that position. A local session tells its server the last position
//! before a read, and requests the position after each query in the same way, so that later reads
//! on other nodes do not go back in time. All this happens only while the client reads locally.
//!
//! The position of a write is unknown if it ended before that, or if the leader reports none. Then
//! a local session must prove that its node has everything up to a later time.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use super::{Event, Pending, Purpose, Session, Ticket};
use crate::error::Violation;
use crate::extensions::log_position::LogPosition;
use crate::message::{Request, RequestEffect};
use crate::sql;

/// The longest age that a server is asked about. Without a limit it does not find out how old its
/// answers are.
pub const LONGEST_AGE_MS: u64 = 24 * 60 * 60 * 1000;
/// How long a server may wait for an answer of a certain age.
const AGE_TIMEOUT_MS: u64 = 1000;

/// The position of the last write, shared by the sessions of one client.
#[derive(Debug, Default)]
pub struct Positions {
    last_write: AtomicU64,
    /// The last position that a local session has reported.
    last_seen: AtomicU64,
    /// True if positions are requested.
    is_followed: AtomicBool,
    /// True if there were writes whose positions are unknown.
    has_unknown_writes: AtomicBool,
    /// A time after the last of them. Sessions have no clock, so `follow` sets it.
    unknown_until: Mutex<Option<Instant>>,
}

impl Positions {
    /// Requests the positions of all writes from now on. Call this before
    /// [`unknown_since`](Self::unknown_since).
    pub fn follow(&self, now: Instant) {
        self.is_followed.store(true, Ordering::SeqCst);
        self.unknown_until().get_or_insert(now);
    }

    /// The position of the last write.
    pub fn last_write(&self) -> u64 {
        self.last_write.load(Ordering::Acquire)
    }

    /// The position that local reads need, so that they do not go back in time when they move to
    /// another node.
    fn last_seen(&self) -> u64 {
        self.last_write()
            .max(self.last_seen.load(Ordering::Acquire))
    }

    /// The time of the last write whose position is unknown, at the latest.
    pub fn unknown_since(&self) -> Option<Instant> {
        self.unknown_until().filter(|_| self.has_unknown_writes())
    }

    /// Records a position that includes all earlier writes.
    pub fn include_earlier_writes(&self, index: u64) {
        self.record(index);
        // Without a time, another write has ended since the position was requested.
        let until = self.unknown_until();
        if until.is_some() {
            self.has_unknown_writes.store(false, Ordering::SeqCst);
        }
    }

    fn record(&self, index: u64) {
        self.last_write.fetch_max(index, Ordering::AcqRel);
    }

    fn record_unknown(&self) {
        if !self.is_followed() && self.has_unknown_writes() {
            return;
        }
        let mut until = self.unknown_until();
        *until = None;
        self.has_unknown_writes.store(true, Ordering::SeqCst);
    }

    fn is_followed(&self) -> bool {
        self.is_followed.load(Ordering::SeqCst)
    }

    fn has_unknown_writes(&self) -> bool {
        self.has_unknown_writes.load(Ordering::SeqCst)
    }

    fn unknown_until(&self) -> MutexGuard<'_, Option<Instant>> {
        let locked = self.unknown_until.lock();
        locked.unwrap_or_else(PoisonError::into_inner)
    }
}

/// What the reads of a local session need.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LocalNeeds {
    /// How old an answer may be; 0 for any age.
    pub max_age_ms: u64,
    /// How long the server may wait until it can answer.
    pub timeout_ms: u64,
}

/// The state of a local session.
#[derive(Clone, Copy, Debug)]
pub(super) struct LocalReads {
    needs: LocalNeeds,
    /// The position and the age that the server was told last.
    told: (u64, u64),
}

impl Session {
    /// Shares the position of the last write with other sessions.
    pub fn share_positions(&mut self, positions: Arc<Positions>) {
        self.positions = positions;
    }

    /// The position of the last write.
    pub fn positions(&self) -> &Positions {
        &self.positions
    }

    /// Makes this a local session. Its database is opened with
    /// [`Request::open_locally`](crate::Request::open_locally).
    pub const fn read_locally(&mut self, needs: LocalNeeds) {
        let told = (0, 0);
        self.local = Some(LocalReads { needs, told });
    }

    /// Returns true if this is a local session, or one with the near node.
    pub const fn is_local(&self) -> bool {
        self.local.is_some() || self.is_near()
    }

    /// Requests the position of the server. On a local session, the request waits for what the
    /// reads need. It also waits for an answer that is not older than `max_age_ms`, if that is
    /// given. The reply is in [`last_position`](Self::last_position).
    pub fn request_position(&mut self, max_age_ms: Option<u64>) -> Result<Ticket, Violation> {
        let request = match &self.local {
            Some(local) => {
                let max_age_ms = max_age_ms.unwrap_or(local.needs.max_age_ms);
                self.local_needs(self.positions.last_seen(), max_age_ms)
            }
            None => Request::Position {
                index: 0,
                max_age_ms: max_age_ms.unwrap_or(0),
                timeout_ms: max_age_ms.map_or(0, |_| AGE_TIMEOUT_MS),
            },
        };
        self.enqueue(&request, 0, Purpose::Wanted)
    }

    /// The last reply to a POSITION. Its event has the response [`Empty`](crate::Response::Empty).
    pub const fn last_position(&self) -> Option<LogPosition> {
        self.last_position
    }

    /// The request with the needs of a local session.
    fn local_needs(&mut self, index: u64, max_age_ms: u64) -> Request<'static> {
        let mut timeout_ms = 0;
        if let Some(local) = &mut self.local {
            local.told = (index, max_age_ms);
            timeout_ms = local.needs.timeout_ms;
        }
        Request::Position {
            index,
            max_age_ms,
            timeout_ms,
        }
    }

    /// Tells the server of a local session what the next statement needs, if that has changed.
    pub(super) fn tell_needs(&mut self, request: &Request<'_>) {
        let Some(local) = &self.local else { return };
        let (index, max_age_ms) = local.told;
        // A session that is already open has proved nothing about a write with an unknown
        // position. If its node is not current, it ends, and the next session proves it.
        let needed_age_ms = if self.positions.has_unknown_writes() {
            1
        } else {
            local.needs.max_age_ms
        };
        let needed = (self.positions.last_seen().max(index), needed_age_ms);
        let reads = matches!(request, Request::Prepare { .. } | Request::Wait { .. })
            || request.kind().effect() == Some(RequestEffect::Statement);
        if reads && (index, max_age_ms) != needed {
            let request = self.local_needs(needed.0, needed.1);
            // If the server cannot fulfil this, the statement fails, too.
            let _ = self.enqueue(&request, 0, Purpose::Unwanted);
        }
    }

    /// Requests the position of a write or of a local query, after it.
    pub(super) fn follow_statement(&mut self, request: &Request<'_>) {
        if self.is_near() {
            // The near node confirms its reads, and the next one does so again.
        } else if self.is_local() {
            if let Request::Query { .. } | Request::QuerySql { .. } = request {
                self.request_statement_position();
            }
        } else if self.may_write(request) {
            self.lacks_position |=
                !(self.positions.is_followed() && self.request_statement_position());
        }
    }

    /// Returns false if the server reports no positions.
    fn request_statement_position(&mut self) -> bool {
        let request = Request::Position {
            index: 0,
            max_age_ms: 0,
            timeout_ms: 0,
        };
        self.capabilities.reads_locally()
            && (self.enqueue(&request, 0, Purpose::PositionOfStatement)).is_ok()
    }

    fn may_write(&self, request: &Request<'_>) -> bool {
        match request {
            Request::QuerySql { sql, .. } => may_write(sql),
            Request::Query { statement, .. } => self.writing_statements.contains(statement),
            // Later local reads must see the write that the answer confirms.
            Request::Outcome { .. } => true,
            _ => request.kind().effect() == Some(RequestEffect::Statement),
        }
    }

    /// Returns true if the position of a statement comes before the next reply that is wanted.
    pub(super) fn is_position_next(&self) -> bool {
        let mut purposes = self.queue.iter().map(|pending| pending.purpose);
        purposes.find(|purpose| *purpose != Purpose::Unwanted) == Some(Purpose::PositionOfStatement)
    }

    /// Holds the last reply to a statement back until its position is known.
    pub(super) fn hold_back(&mut self, event: Event) -> Option<Event> {
        if self.lacks_position {
            self.request_late_position();
        }
        if self.is_position_next() {
            self.held = Some(event);
            return None;
        }
        Some(event)
    }

    /// Requests the position of a write that was sent before the client began to read locally. If
    /// its reply cannot wait for that, the position is unknown.
    fn request_late_position(&mut self) {
        let is_wanted = |pending: &Pending| pending.purpose == Purpose::Wanted;
        self.lacks_position = self.queue.iter().any(is_wanted);
        let may_wait = !self.lacks_position && self.positions.is_followed();
        if !(may_wait && self.request_statement_position()) {
            self.positions.record_unknown();
        }
    }

    /// Records the position of a write, or of the node of a local session.
    pub(super) fn record_position(&mut self, index: u64) {
        if let Some(local) = &mut self.local {
            // This server need not be told what it has reported itself.
            local.told.0 = local.told.0.max(index);
            self.positions.last_seen.fetch_max(index, Ordering::AcqRel);
        } else {
            self.positions.record(index);
        }
    }
}

/// Returns true if a text may change something, even when it is sent as a query.
pub(super) fn may_write(text: &str) -> bool {
    const SELECT: &[u8] = b"select";
    let verb = text.as_bytes().get(..SELECT.len());
    // The lexer costs more than the rest of a short query.
    !verb.is_some_and(|verb| verb.eq_ignore_ascii_case(SELECT))
        && sql::statements(text).any(|statement| statement.may_write())
}
