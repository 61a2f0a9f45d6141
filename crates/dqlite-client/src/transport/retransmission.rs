//! Keeps TCP's retransmissions about a second apart, so that a call goes on when a partition heals.
//!
//! TCP doubles its pause after each retransmission. A request that was lost in a partition of 7 s
//! is thus sent again only after 13 s. A new connection is no cure: it would lose the transaction,
//! and the outcome of a write.
//!
//! Linux has an option for the longest pause only since 6.15. But since 4.19, it ends each pause
//! where `TCP_USER_TIMEOUT` would end the connection. So while retransmissions get no answer, we
//! keep that timeout a second ahead of their age. Each pause is then cut to that second. When it
//! ends, the timeout has moved on, so Linux retransmits.
//!
//! If this process does not run for that whole second, the connection ends early. So the timeout
//! stays as it is until two retransmissions in a row are lost, and returns with the first answer.
//!
//! Linux still doubles the pause that it has in mind. An ICMP message "unreachable" sets the timer
//! to half of that pause, whatever the timeout. That is long if such a message first comes late.

use std::sync::{Arc, Weak};
use std::thread;
use std::time::{Duration, Instant};

use socket2::{Socket, TcpKeepalive};

use super::socket::{USER_TIMEOUT, set_socket_options};
use crate::platform::{self, SendQueue};

/// How far the user timeout is ahead.
const LEAD: Duration = Duration::from_secs(1);
/// A loaded link loses a packet now and then.
const MIN_UNANSWERED: u8 = 2;
/// More data can take many round trips. On a slow link with losses, Linux may then count the user
/// timeout from a retransmission long before our first look, and would end a connection that works.
const MAX_QUEUED_BYTES: u32 = 32 << 10;
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);

/// The retransmissions of the bytes that a socket has sent last.
#[derive(Debug, Default)]
pub struct Retransmissions {
    /// The time of the first look that has seen one, and their age then.
    first_seen: Option<(Instant, Duration)>,
    is_timeout_lowered: bool,
}

impl Retransmissions {
    /// The time between two calls of [`hasten`](Self::hasten).
    pub const INTERVAL: Duration = Duration::from_millis(100);

    /// Shortens the next pause. `limit` is the usual user timeout of the socket.
    ///
    /// If this returns true, call it again after [`INTERVAL`](Self::INTERVAL), or call
    /// [`stop`](Self::stop). Otherwise the socket has its usual timeout.
    pub fn hasten(&mut self, socket: &Socket, limit: Duration) -> bool {
        let Some(queue) = platform::send_queue(socket).filter(can_be_hastened) else {
            self.stop(socket, limit);
            return false;
        };

        if let Some(timeout) = self.user_timeout(&queue, Instant::now()) {
            self.is_timeout_lowered = true;
            // It fails if the connection has ended.
            let _ = platform::set_user_timeout(socket, timeout.min(limit));
        } else {
            self.stop(socket, limit);
        }
        true
    }

    /// Gives the socket its usual timeout back.
    pub fn stop(&mut self, socket: &Socket, limit: Duration) {
        if std::mem::take(&mut self.is_timeout_lowered) {
            // It fails if the connection has ended.
            let _ = platform::set_user_timeout(socket, limit);
        }
    }

    /// Returns `None` for the usual timeout.
    fn user_timeout(&mut self, queue: &SendQueue, now: Instant) -> Option<Duration> {
        if queue.unanswered == 0 {
            return None;
        }

        // Only the first look can tell the age, because later pauses are shortened. An answer does
        // not reset it: Linux goes on counting until all lost bytes are acknowledged.
        let (seen, age) = *self.first_seen.get_or_insert_with(|| (now, age(queue)));
        let age = age.saturating_add(now.saturating_duration_since(seen));
        (queue.unanswered >= MIN_UNANSWERED).then(|| age.saturating_add(LEAD))
    }
}

fn can_be_hastened(queue: &SendQueue) -> bool {
    (1..=MAX_QUEUED_BYTES).contains(&queue.bytes)
}

/// The time since the bytes were first sent: the sum of all pauses so far. Linux counts the user
/// timeout from the first retransmission, so this is never too short.
fn age(queue: &SendQueue) -> Duration {
    let first_pauses = 2_u32.saturating_pow(u32::from(queue.doublings) + 1) - 1;
    let until_next_attempt = queue.first_pause.saturating_mul(first_pauses);
    until_next_attempt.saturating_sub(queue.next_attempt)
}

/// A client's socket whose reply is overdue. Dropping this restores its options.
#[derive(Debug)]
pub(super) struct OverdueSocket(Arc<Socket>);

impl OverdueSocket {
    /// Returns `None` for a Unix socket, and on other systems than Linux.
    pub(super) fn new(socket: &Arc<Socket>) -> Option<Arc<Self>> {
        platform::send_queue(socket)?;

        // The node may end the session during a partition. If it has acknowledged the request, only
        // a probe shows that. The user timeout still decides when unanswered probes are too many.
        let each_second = TcpKeepalive::new()
            .with_time(KEEPALIVE_INTERVAL)
            .with_interval(KEEPALIVE_INTERVAL);
        let overdue = Arc::new(Self(Arc::clone(socket)));
        socket.set_tcp_keepalive(&each_second).ok()?;
        Some(overdue)
    }

    /// Hastens the retransmissions of a request that the server has not acknowledged.
    ///
    /// That needs a thread: the caller's own may wait for the GIL, or run other tasks.
    pub(super) fn hasten(self: &Arc<Self>) {
        let has_thread = Arc::weak_count(self) > 0;
        if has_thread || !platform::send_queue(&self.0).is_some_and(|it| can_be_hastened(&it)) {
            return;
        }

        let overdue = Arc::downgrade(self);
        let thread = thread::Builder::new().name("dqlite-resend".to_owned());
        if let Err(error) = thread.spawn(move || hasten_while_overdue(&overdue)) {
            // TCP then keeps its own pauses.
            tracing::warn!(target: "dqlite", %error, "no thread for a lost request");
        }
    }
}

impl Drop for OverdueSocket {
    fn drop(&mut self) {
        // It fails if the connection has ended.
        let _ = set_socket_options(&self.0.as_ref().into());
    }
}

/// Holds no socket while it sleeps, so that a closed connection ends at once.
fn hasten_while_overdue(overdue: &Weak<OverdueSocket>) {
    let mut retransmissions = Retransmissions::default();
    while (overdue.upgrade()).is_some_and(|it| retransmissions.hasten(&it.0, USER_TIMEOUT)) {
        thread::sleep(Retransmissions::INTERVAL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    fn queue(unanswered: u8, next_attempt_ms: u64) -> SendQueue {
        SendQueue {
            bytes: 100,
            unanswered,
            first_pause: ms(200),
            doublings: unanswered,
            next_attempt: ms(next_attempt_ms),
        }
    }

    #[test]
    fn timeout_stays_a_second_ahead_while_nothing_is_answered() {
        let (mut lost, sent) = (Retransmissions::default(), Instant::now());
        let mut look = |queue, at_ms| lost.user_timeout(&queue, sent + ms(at_ms));

        // Linux retransmits after 200 and 600 ms.
        assert_eq!(look(queue(0, 100), 100), None);
        assert_eq!(look(queue(1, 100), 500), None);
        assert_eq!(look(queue(2, 700), 700), Some(ms(1700)));
        assert_eq!(look(queue(7, 300), 7000), Some(ms(8000)));

        // A part is acknowledged, and the rest is lost again.
        assert_eq!(look(queue(0, 200), 7400), None);
        assert_eq!(look(queue(2, 800), 8000), Some(ms(9000)));
    }

    #[test]
    fn late_first_look_counts_the_earlier_pauses() {
        let timeout = |queue| Retransmissions::default().user_timeout(&queue, Instant::now());
        assert_eq!(timeout(queue(5, 6000)), Some(ms(6600) + LEAD));
        assert!(timeout(queue(u8::MAX, 0)).unwrap() > USER_TIMEOUT);
    }

    #[test]
    fn answered_socket_gets_its_options_back() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let stream = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let socket = Arc::new(Socket::from(stream));
        set_socket_options(&socket.as_ref().into()).unwrap();
        let usual = socket.tcp_keepalive_time().unwrap();

        let overdue = OverdueSocket::new(&socket).unwrap();
        assert_eq!(socket.tcp_keepalive_time().unwrap(), KEEPALIVE_INTERVAL);
        platform::set_user_timeout(&socket, LEAD).unwrap();

        drop(overdue);
        assert_eq!(socket.tcp_keepalive_time().unwrap(), usual);
        assert_eq!(socket.tcp_user_timeout().unwrap(), Some(USER_TIMEOUT));
    }
}
