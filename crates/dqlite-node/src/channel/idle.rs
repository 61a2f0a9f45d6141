//! Waits for the client, and closes a connection that is silent for too long.

use std::io;
use std::time::{Duration, Instant};

use super::lost_reply::LastReply;
use super::{ClientState, Closed, State, Wait, blocks_writers, timeout, would_block};
use crate::status::counters::RefusalReason;

/// An idle transaction notices a new `idle_in_transaction_timeout` within this time.
const OPTION_INTERVAL: Duration = Duration::from_secs(1);

/// The end of a wait for the client.
struct Limit {
    deadline: Instant,
    timeout: Duration,
    reason: RefusalReason,
    /// What the client has done for that time, and what has set the timeout.
    words: [&'static str; 2],
}

impl State {
    pub(super) fn wait_for_input(&mut self, client: ClientState) -> Result<(), Closed> {
        let (begun, is_between) = (Instant::now(), self.input.unread().is_empty());
        let most = if client == ClientState::New {
            self.input.missing()
        } else {
            usize::MAX
        };
        self.wait_for_bytes(client, is_between, most, begun, None)
    }

    /// Waits for up to `most` bytes of a request that has been silent since `begun`. At `pause`,
    /// it returns without any.
    pub(super) fn wait_for_rest(
        &mut self,
        client: ClientState,
        most: usize,
        begun: Instant,
        pause: Instant,
    ) -> Result<(), Closed> {
        self.wait_for_bytes(client, false, most, begun, Some(pause))
    }

    fn wait_for_bytes(
        &mut self,
        client: ClientState,
        is_between: bool,
        most: usize,
        begun: Instant,
        pause: Option<Instant>,
    ) -> Result<(), Closed> {
        let mut reply = LastReply::sent_at(begun);
        let mut now = begun;
        loop {
            let limit = self.limit(client, is_between, begun);
            if let Some(limit) = limit.as_ref().filter(|it| it.deadline <= now) {
                return Err(self.time_out(limit));
            }
            if pause.is_some_and(|it| it <= now) {
                self.stop_hastening(&mut reply);
                return Ok(());
            }
            let must_look = client.has_transaction() || self.reader.is_some();
            let look_again = must_look.then(|| now + OPTION_INTERVAL);
            let end = limit
                .map(|it| it.deadline)
                .into_iter()
                .chain(look_again)
                .chain(reply.next_look())
                .chain(pause)
                .min();
            let wait = end.map_or(Wait::Forever, Wait::Until);
            let read = if is_between && now == begun {
                self.read_soon(most, wait, begun, client == ClientState::Writer)
            } else {
                self.read(most, wait)
            };
            match read {
                Ok(1..) => {
                    self.stop_hastening(&mut reply);
                    return Ok(());
                }
                Ok(0) if self.settings.is_draining() => return Err(self.stop(client)),
                _ if would_block(&read) => {
                    self.check_reader(begun)?;
                    self.probe_for_lock(begun);
                    now = Instant::now();
                    self.hasten(&mut reply, now);
                }
                _ => {
                    if let Err(error) = &read {
                        self.outlast_lost_waiters(error);
                    }
                    return self.check_killed().and(Err(Closed));
                }
            }
        }
    }

    /// The end of a large result may still be in the socket, since the time `written`.
    fn check_reader(&mut self, written: Instant) -> Result<(), Closed> {
        self.reader.take_if(|it| it.has_caught_up());
        let Some(reader) = &mut self.reader else {
            return Ok(());
        };
        let seen = reader.observe();

        // A full queue has the same size after a write as before it.
        let stalled = seen.stalled.min(written.elapsed());
        let has_stalled = self.settings.progress.is_some_and(|it| stalled >= it);
        let must_yield = has_stalled && blocks_writers(self.lock.as_ref());
        if must_yield {
            tracing::warn!(
                "a transaction is rolled back: its client reads a result too slowly while a \
                 writer waits (progress_timeout)"
            );
        }

        if seen.is_dead || must_yield {
            self.settings.counters.refuse(RefusalReason::SlowReader);
            self.is_broken = true;
            return Err(Closed);
        }
        Ok(())
    }

    /// Fails if a client between two requests has been silent for too long.
    pub(super) fn check_idle(&mut self, client: ClientState, since: Instant) -> Result<(), Closed> {
        match self.limit(client, true, since) {
            Some(limit) if limit.deadline <= Instant::now() => Err(self.time_out(&limit)),
            _ => Ok(()),
        }
    }

    /// Reads once. It first polls for a client that has been quick.
    pub(super) fn read_soon(
        &mut self,
        most: usize,
        wait: Wait,
        now: Instant,
        is_writer: bool,
    ) -> io::Result<usize> {
        let mut read = Err(io::ErrorKind::WouldBlock.into());
        if self
            .busy_poll
            .should_poll(&self.settings.last_active, is_writer, now)
        {
            while would_block(&read) && self.busy_poll.pause(now) {
                read = self.read(most, Wait::No);
            }
        }
        if would_block(&read) {
            read = self.read(most, wait);
        }
        self.busy_poll.record_wait(is_writer, now.elapsed());
        read
    }

    fn limit(&self, client: ClientState, is_between: bool, since: Instant) -> Option<Limit> {
        use RefusalReason::{IdleInTransaction, Stalled};
        let settings = &self.settings;
        let in_transaction = (is_between && client.has_transaction()).then(|| {
            timeout(
                settings
                    .live
                    .get(|config| config.idle_in_transaction_timeout),
            )
        });
        let limit = |timeout: Option<Duration>, reason, words| {
            timeout.map(|timeout| Limit {
                deadline: since + timeout,
                timeout,
                reason,
                words,
            })
        };
        let guard = self.guard.as_ref().map(|guard| Limit {
            deadline: guard.deadline(since),
            timeout: guard.timeout,
            reason: IdleInTransaction,
            words: [
                "no renewal during a transaction",
                "the ttl of its lease or job",
            ],
        });
        let progress = settings.progress.filter(|_| !is_between);
        let limits = [
            limit(
                progress,
                Stalled,
                ["incomplete request", "progress_timeout"],
            ),
            limit(
                in_transaction.flatten(),
                IdleInTransaction,
                ["idle in a transaction", "idle_in_transaction_timeout"],
            ),
            guard,
        ];
        limits.into_iter().flatten().min_by_key(|it| it.deadline)
    }

    fn time_out(&mut self, limit: &Limit) -> Closed {
        let [state, option] = limit.words;
        let reason = format!("{state} for {} s ({option})", limit.timeout.as_secs_f64());
        if limit.reason == RefusalReason::IdleInTransaction {
            tracing::warn!("a transaction is rolled back: {reason}");
        }
        self.settings.counters.refuse(limit.reason);
        self.close_for(&reason)
    }
}
