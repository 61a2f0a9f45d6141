//! Calls a function of the client, and waits for its result.

use std::time::{Duration, Instant};

use super::{Cancellation, Channel, MAX_READ_AHEAD_BYTES, State, Wait, would_block};
use crate::status::counters::RefusalReason;

/// A statement that waits for a function notices a timeout or an administrator within this time.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Why a call has no result.
#[derive(Debug)]
pub(crate) enum NoResult {
    Cancelled(Cancellation),
    /// The client has not answered within `progress_timeout`.
    Timeout(Duration),
    /// The node stops, and reads no more.
    Stopping,
}

impl Channel {
    /// Sends the CALL that `message` makes for a number. Returns the body of its RETURN, without
    /// that number.
    pub(crate) fn call(&self, message: impl FnOnce(u64) -> Vec<u8>) -> Result<Vec<u8>, NoResult> {
        let mut state = self.state.lock();
        state.calls += 1;
        if state.cancellation.is_none() {
            let message = message(state.calls);
            if state.flush().and_then(|()| state.write(&message)).is_err() {
                state.cancellation = Some(state.give_up());
            }
        }
        let begun = Instant::now();
        loop {
            state.cancellation = state.cancellation.or_else(|| state.due(Instant::now()));
            if let Some(why) = state.cancellation {
                return Err(NoResult::Cancelled(why));
            }
            let number = state.calls;
            if let Some(body) = state.input.take_return(number) {
                return Ok(body);
            }
            state.wait_for_return(begun)?;
        }
    }
}

impl State {
    /// Reads once, or waits for the next check of the timeouts.
    fn wait_for_return(&mut self, begun: Instant) -> Result<(), NoResult> {
        let progress = self.settings.progress;
        if let Some(timeout) = progress.filter(|timeout| begun.elapsed() >= *timeout) {
            self.settings.counters.refuse(RefusalReason::Stalled);
            return Err(NoResult::Timeout(timeout));
        }
        let wait = Wait::Until(Instant::now() + CHECK_INTERVAL);
        // The requests before the RETURN stay in the buffer.
        let room = self.settings.max_request_bytes + MAX_READ_AHEAD_BYTES as u64;
        let has_room = self.input.unread().len() as u64 <= room;
        match self.read_soon(usize::MAX, wait, Instant::now(), false) {
            Ok(1..) if has_room => {}
            Ok(0) if self.settings.is_draining() => return Err(NoResult::Stopping),
            Ok(0) if self.is_ordered_to_end() => {}
            read if would_block(&read) => {}
            _ => self.cancellation = Some(self.give_up()),
        }
        Ok(())
    }
}
