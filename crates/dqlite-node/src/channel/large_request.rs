//! Receives a large request within the node's budget for them.
//!
//! The request waits in its socket until it has a share. A request that gets none is read and
//! dropped, so that its client can read the refusal, and the connection goes on.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use dqlite_proto::{Code, Failure, Header, RequestKind};

use super::input::LARGE_BYTES;
use super::{ClientState, Closed, Request, State, Wait};
use crate::resources::memory_budget::{MemoryBudget, Need};
use crate::resources::request_budget::Share;
use crate::status::counters::RefusalReason;

/// A request asks for its share when this much has arrived. A header alone holds nothing.
const START_BYTES: usize = LARGE_BYTES / 2;
/// The system of a client ends a connection whose window is closed for 12 s.
const WAIT_TIMEOUT: Duration = Duration::from_secs(10);
/// A waiting request notices a kill or a lost client within this time.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// While others wait, a sender loses its share when it is this far behind the least pace.
const MAX_DELAY: Duration = Duration::from_secs(5);
const MIN_BYTES_PER_SECOND: u32 = 256 << 10;
/// From this size on, the memory of the process is measured for a request.
const MEASURED_BYTES: u64 = 1 << 20;
/// SQLite copies the parameters, and the limits of a statement cannot refuse that copy.
const COPIES: u64 = 2;

/// Why a request gets no memory.
#[derive(Clone, Copy)]
enum Shortage {
    Timeout,
    SlowSender,
    NoRoom,
}

impl State {
    /// The header of the next request, if [`Self::receive_large`] must receive it now.
    pub(super) fn large_request(&self) -> Option<Header> {
        let header = self.input.header()?;
        let is_large = header.body_bytes() > LARGE_BYTES as u64;
        (is_large && self.input.unread().len() >= START_BYTES).then_some(header)
    }

    pub(super) fn receive_large(
        &mut self,
        header: Header,
        request: &mut Request,
        client: ClientState,
    ) -> Result<(), Closed> {
        // The client may send the rest only after it has read the earlier replies.
        self.flush()?;

        // A follower has a budget for the bodies that it relays. And its link does not show which
        // of them belongs to the holder of a write lock.
        let (kind, bytes) = (RequestKind(header.kind), header.body_bytes());
        let memory = self
            .memory
            .clone()
            .filter(|_| kind != RequestKind::PIPELINE);
        let mut shortage = match &memory {
            Some(memory) => self.wait_for_share(memory, header, client)?,
            None => None,
        };

        let missing = self.input.take_start(header, request);
        if shortage.is_none() {
            request.body.reserve_exact(missing);
        }
        self.read_rest(request, missing, &mut shortage, client)?;

        // Others may have taken the room for SQLite's copy meanwhile.
        if shortage.is_none() && memory.as_ref().is_some_and(|it| !has_room(it, bytes, 1)) {
            shortage = Some(Shortage::NoRoom);
        }
        let Some(shortage) = shortage else {
            return Ok(());
        };

        (request.body, self.share) = (Vec::new(), None);
        self.settings.counters.refuse(RefusalReason::Memory);
        let failure = shortage.explain(bytes, memory.and_then(|it| it.limit()));
        if !is_answered_by_statement(kind, client) {
            return Err(self.close_for(&failure.message));
        }
        request.refusal = Some(failure);
        Ok(())
    }

    /// Returns true if a running statement may buffer more of the requests behind it.
    pub(super) fn may_read_ahead(&mut self, most_bytes: usize) -> bool {
        let unread = self.input.unread().len();
        if unread >= most_bytes {
            return false;
        }
        if unread < START_BYTES || self.read_ahead.is_some() {
            return true;
        }
        let Some(memory) = &self.memory else {
            return true;
        };

        // The buffer grows by doubling.
        let bytes = 2 * most_bytes as u64;
        let mut share = memory.requests.read_ahead.ask_for(bytes, None);
        self.read_ahead = share.wait(Duration::ZERO).then_some(share);
        self.read_ahead.is_some()
    }

    /// Sets `self.share`, or returns why the request gets none.
    fn wait_for_share(
        &mut self,
        memory: &Arc<MemoryBudget>,
        header: Header,
        client: ClientState,
    ) -> Result<Option<Shortage>, Closed> {
        let bytes = header.body_bytes();
        if memory.limit().is_some_and(|limit| bytes * COPIES > limit) {
            return Ok(Some(Shortage::NoRoom));
        }

        // Writers wait for the end of a restore, too.
        let has_lock = self
            .lock
            .as_ref()
            .is_some_and(|it| it.position() == Some(0));
        let mut share = if has_lock || RequestKind(header.kind) == RequestKind::RESTORE {
            memory.requests.of_lock_holders.ask_for(bytes, None)
        } else {
            memory.requests.common.ask_for(bytes, self.database.clone())
        };

        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            if share.wait(CHECK_INTERVAL) {
                if has_room(memory, bytes, COPIES) {
                    self.share = Some(share);
                    return Ok(None);
                }
                // Only the end of other work can make room.
                if !share.has_company() && !memory.has_grants() {
                    return Ok(Some(Shortage::NoRoom));
                }
                thread::sleep(CHECK_INTERVAL);
            }

            self.check_killed()?;
            if self.settings.is_draining() {
                return Err(self.stop(client));
            }
            if self.line.has_ended(false) {
                // A kill gives its order, and then ends the input.
                return self.check_killed().and(Err(Closed));
            }
            if Instant::now() >= deadline {
                return Ok(Some(Shortage::Timeout));
            }
        }
    }

    /// Reads the missing bytes of the body. It drops them if there is a shortage.
    fn read_rest(
        &mut self,
        request: &mut Request,
        mut missing: usize,
        shortage: &mut Option<Shortage>,
        client: ClientState,
    ) -> Result<(), Closed> {
        let mut last_read = Instant::now();
        let mut due = last_read + MAX_DELAY;
        while missing > 0 {
            // A node that is short of CPU is late itself. Only an empty socket blames the sender.
            if Instant::now() < due {
                self.wait_for_rest(client, missing, last_read, due)?;
            } else if !matches!(self.read(missing, Wait::No), Ok(1..)) {
                if self.share.as_ref().is_some_and(Share::is_awaited) {
                    (request.body, self.share) = (Vec::new(), None);
                    *shortage = Some(Shortage::SlowSender);
                }
                due = Instant::now() + CHECK_INTERVAL;
            }

            let arrived = self.input.unread().len();
            if shortage.is_none() {
                request.body.extend_from_slice(self.input.unread());
            }
            self.input.consume(arrived);
            missing -= arrived;

            if arrived > 0 {
                last_read = Instant::now();
                let earned = Duration::from_secs(arrived as u64) / MIN_BYTES_PER_SECOND;
                due = (due.max(last_read) + earned).min(last_read + MAX_DELAY);
            }
        }
        Ok(())
    }
}

impl Shortage {
    /// Clients repeat a request that is refused as busy, as after a wait for the write lock.
    fn explain(self, bytes: u64, limit: Option<u64>) -> Failure {
        let (code, why, advice) = match self {
            Self::Timeout => (
                Code::BUSY,
                format!(
                    "has waited {} s behind other large work, which may wait for a write lock and \
                     gets only a part of",
                    WAIT_TIMEOUT.as_secs()
                ),
                "try again, keep write transactions short, send fewer large requests at once",
            ),
            Self::SlowSender => (
                Code::BUSY,
                "has arrived too slowly while other requests waited for".to_owned(),
                "try again, send less at a time",
            ),
            Self::NoRoom => (
                Code::FULL,
                "does not fit into".to_owned(),
                "send less at a time",
            ),
        };

        let message = format!(
            "refused: a request of {} MiB {why} the node's memory of {} MiB (memory_limit_bytes), \
             and has had no effect; {advice}, or give all nodes more memory",
            bytes.div_ceil(1 << 20),
            limit.unwrap_or(0) >> 20
        );
        Failure { code, message }
    }
}

fn has_room(memory: &MemoryBudget, bytes: u64, copies: u64) -> bool {
    bytes < MEASURED_BYTES || memory.has_room(bytes * copies, Need::Growth)
}

/// Returns true if a session can refuse the request like any failed statement. Other requests
/// prepare those behind them: a statement must not run after its REPEAT was dropped.
fn is_answered_by_statement(kind: RequestKind, client: ClientState) -> bool {
    use RequestKind as Kind;
    let has_session = client == ClientState::Database || client.has_transaction();
    has_session
        && matches!(
            kind,
            Kind::PREPARE
                | Kind::EXEC
                | Kind::QUERY
                | Kind::EXEC_SQL
                | Kind::QUERY_SQL
                | Kind::BATCH
        )
}
