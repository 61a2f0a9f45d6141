//! The channels of SQL over HTTP: those of its sessions, and those of followers.

use std::sync::Arc;
use std::time::Instant;

use dqlite_http::Control;
use dqlite_proto::{Request, RequestKind};

use super::cancellation::LOOK_INTERVAL;
use super::line::Line;
use super::{Channel, ChannelSettings, ClientState, Wait};
use crate::status::counters::add;

/// A larger request is left to the thread of its connection.
const MAX_TAKEN_BYTES: usize = 128 << 10;

impl Channel {
    /// A channel for a session, without a socket.
    pub(crate) fn of_http(
        control: Arc<Control>,
        settings: Arc<ChannelSettings>,
        number: u64,
    ) -> Self {
        Self::on(Line::Http(control), settings, number)
    }

    pub(crate) fn serves_http(&self) -> bool {
        matches!(self.state.lock().line, Line::Http(_))
    }

    /// Takes the place of [`Self::receive`] before a statement of a session.
    pub(crate) fn begin_statement(&self, client: ClientState) {
        let (mut state, now) = (self.state.lock(), Instant::now());
        state.guard.take_if(|_| client != ClientState::Writer);
        (state.request_begun, state.client) = (now, client);
        state.cancellation = None;
        add(&state.settings.counters.requests, 1);

        // Short statements never look, and a request may have 100,000 of them.
        if now - state.looked >= LOOK_INTERVAL {
            state.looked = now;
            if state.line.has_ended(false) {
                state.cancellation = Some(state.give_up());
            }
        }
    }

    /// Returns true if the session was killed, or has lost its client during a statement.
    pub(crate) fn is_closed(&self) -> bool {
        let state = self.state.lock();
        state.is_broken || state.orders.kill.get().is_some()
    }

    /// Returns true if a timeout ends a session that has been idle since then.
    pub(crate) fn has_timed_out(&self, client: ClientState, since: Instant) -> bool {
        let mut state = self.state.lock();
        state.guard.take_if(|_| client != ClientState::Writer);
        state.check_idle(client, since).is_err()
    }

    /// Reads without waiting. If a valid PIPELINE comes next and is complete, `accept` gets it.
    /// [`Self::receive`] finds anything else, also the end of the connection.
    pub(crate) fn take_pipeline(&self, accept: &mut dyn FnMut(&Request<'_>)) {
        let mut state = self.state.lock();
        if state.settings.is_draining() || state.is_ordered_to_end() {
            return;
        }
        while (1..=MAX_TAKEN_BYTES).contains(&state.input.missing()) {
            if !matches!(state.read(usize::MAX, Wait::No), Ok(1..)) {
                return;
            }
        }

        let Some((header, body)) = state.input.peek() else {
            return;
        };
        if RequestKind(header.kind) == RequestKind::PIPELINE
            && header.schema == 0
            && let Ok(request) = Request::decode(header, body)
        {
            accept(&request);
            state.input.skip(header);
            add(&state.settings.counters.requests, 1);
        }
    }
}
