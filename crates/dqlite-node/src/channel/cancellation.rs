//! Notices that the running statement must end: by an INTERRUPT, a timeout, an administrator, or a
//! lost client.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use dqlite_proto::Failure;
use nix::time::ClockId;

use super::{Channel, Closed, MAX_READ_AHEAD_BYTES, State, Timing, Wait, timeout, would_block};
use crate::status::counters::add;

/// A running statement looks at the socket at most this often.
pub(super) const LOOK_INTERVAL: Duration = Duration::from_millis(2);
/// SQLite reports progress about every microsecond, which is too often for a clock and a lock.
const CALLS_PER_SHARE: u64 = 32;

/// Why a statement must end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cancellation {
    Interrupt,
    Timeout(Duration),
    ClientGone,
    Administrator,
}

impl Channel {
    /// Why the current request must end, as far as that is known.
    pub(crate) fn cancellation(&self) -> Option<Cancellation> {
        self.state.lock().cancellation
    }

    /// Returns true if an administrator has ended the session.
    pub(crate) fn is_killed(&self) -> bool {
        self.state.lock().orders.is_killed()
    }

    /// The time that a request may take.
    pub(crate) fn statement_timeout(&self) -> Option<Duration> {
        self.state.lock().statement_timeout()
    }

    /// Looks whether the current request must end.
    pub(crate) fn poll_cancellation(&self) -> Option<Cancellation> {
        let (mut state, now) = (self.state.lock(), Instant::now());
        if state.cancellation.is_none() && now - state.looked >= LOOK_INTERVAL {
            state.looked = now;
            state.cancellation = state.look(now);
        }
        state.cancellation
    }
}

impl dqlite_store::Interrupt for Channel {
    /// The coarse clock costs a fraction of the precise clock and the lock.
    fn is_requested(&self) -> bool {
        let tick = ClockId::CLOCK_MONOTONIC_COARSE.now().map(|it| it.tv_nsec());
        if tick == Ok(self.polled_tick.load(Ordering::Relaxed)) {
            return false;
        }
        let is_cancelled = self.poll_cancellation().is_some();
        if let (false, Ok(tick)) = (is_cancelled, tick) {
            self.polled_tick.store(tick, Ordering::Relaxed);
        }
        is_cancelled
    }

    fn note_progress(&self) {
        // Only the thread of the session counts, so no atomic addition is needed.
        let calls = self.progress_calls.load(Ordering::Relaxed).wrapping_add(1);
        self.progress_calls.store(calls, Ordering::Relaxed);
        if calls.is_multiple_of(CALLS_PER_SHARE) {
            self.share_cpu();
        }
    }

    /// A client also sends INTERRUPT when it needs no more rows, and then goes on.
    fn allows_rollback(&self) -> bool {
        let state = self.state.lock();
        !state.client.has_transaction()
            || state
                .cancellation
                .is_some_and(|why| why != Cancellation::Interrupt)
    }

    fn time_limit(&self) -> Option<Duration> {
        self.statement_timeout()
    }

    fn is_renewal(&self) -> bool {
        self.is_renewing()
    }

    fn waited_for_lock(&self, time: Duration) {
        let nanos = time.as_nanos().try_into().unwrap_or(u64::MAX);
        self.lock_wait_ns.fetch_add(nanos, Ordering::Relaxed);
    }

    fn crashed(&self) {
        let why = "this statement has crashed the node, so do not repeat it; see the node's log";
        let Failure { code, message } = Failure::ending_session(why);
        if let Some(mut state) = self.state.try_lock() {
            state.close(code, message);
        }
    }
}

impl State {
    /// Sends earlier replies and reads ahead, while a statement runs.
    fn look(&mut self, now: Instant) -> Option<Cancellation> {
        self.probe_for_lock(self.request_begun);
        let has_ended =
            !self.is_ordered_to_end() && (self.flush().is_err() || self.read_ahead().is_err());

        // A kill gives its order and then ends the input, but the client is still there. So the
        // order is read again after the socket. Without its reply, the client would send the
        // killed query again.
        if has_ended && !self.is_ordered_to_end() {
            return Some(self.give_up());
        }
        self.due(now)
    }

    /// Records that the client has left during a statement.
    pub(super) fn give_up(&mut self) -> Cancellation {
        add(&self.settings.counters.abandoned, 1);
        self.is_broken = true;
        Cancellation::ClientGone
    }

    /// Returns the interrupt that has arrived, or the timeout that has passed.
    pub(super) fn due(&mut self, now: Instant) -> Option<Cancellation> {
        let counters = &self.settings.counters;
        if self.input.find_interrupt() {
            add(&counters.interrupts, 1);
            return Some(Cancellation::Interrupt);
        }
        if self.is_ordered_to_end() {
            add(&counters.interrupts, 1);
            self.input.cancel_all();
            return Some(Cancellation::Administrator);
        }
        let timeout = self
            .statement_timeout()
            .filter(|it| now - self.request_begun >= *it)?;
        add(&counters.timeouts, 1);
        // The waiting requests may belong to a transaction that the timeout rolls back.
        self.input.cancel_all();
        Some(Cancellation::Timeout(timeout))
    }

    /// The option can change while a statement runs.
    pub(super) fn statement_timeout(&self) -> Option<Duration> {
        let Timing::Limited { default } = self.timing else {
            return None;
        };
        timeout(self.settings.live.get(|config| config.statement_timeout)).or(default)
    }

    pub(super) fn is_ordered_to_end(&self) -> bool {
        self.orders.cancel.load(Ordering::Relaxed) || self.orders.kill.get().is_some()
    }

    fn read_ahead(&mut self) -> Result<(), Closed> {
        while self.may_read_ahead(MAX_READ_AHEAD_BYTES) {
            match self.read(usize::MAX, Wait::No) {
                Ok(1..) => {}
                read if would_block(&read) => return Ok(()),
                _ => break,
            }
        }
        // A node that stops has ended the input itself, and lets the statement finish.
        if self.line.has_ended(self.settings.is_draining()) {
            Err(Closed)
        } else {
            Ok(())
        }
    }
}
