//! Waits for a client that reads a large result slowly, as a loop does that sends a mail per row.
//!
//! To `progress_timeout` and to TCP's user timeout, such a client looks dead: its window stays
//! closed. But its system still answers the probes of that window. So the channel lifts the user
//! timeout during a large result, and counts the unanswered probes itself.

use std::fs;
use std::os::fd::AsFd as _;
use std::sync::Arc;
use std::time::{Duration, Instant};

use nix::sys::stat::fstat;

use crate::status::line::LineHandle;

/// The window of each client takes a smaller reply.
pub(super) const LARGE_REPLY_BYTES: usize = 32 << 10;
/// How often a channel looks at a reader that takes nothing.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// One probe may be lost.
const MAX_UNANSWERED: u64 = 2;

/// A TCP socket without its user timeout. Dropping this restores the timeout.
#[derive(Debug)]
pub(super) struct SlowReader {
    socket: Arc<socket2::Socket>,
    user_timeout: Duration,
    /// When the client's system was last seen to have answered everything.
    answered: Instant,
    /// The size of the send queue at the last look, and when that size was first seen.
    queued_bytes: u64,
    moved: Instant,
}

pub(super) struct Observation {
    /// The client's machine has been silent for the user timeout. Linux probes a window less often
    /// the longer it is closed, so that can show four minutes late.
    pub(super) is_dead: bool,
    /// For how long the send queue has had its size.
    pub(super) stalled: Duration,
}

#[derive(Default)]
struct SendQueue {
    bytes: u64,
    /// The retransmissions and the probes since the last answer.
    unanswered: u64,
}

impl SlowReader {
    /// `None` for a socket without a user timeout, such as a Unix socket.
    pub(super) fn begin(socket: Arc<socket2::Socket>) -> Option<Self> {
        let user_timeout = socket.tcp_user_timeout().ok()??;
        socket.set_tcp_user_timeout(None).ok()?;
        Some(Self {
            socket,
            user_timeout,
            answered: Instant::now(),
            queued_bytes: 0,
            moved: Instant::now(),
        })
    }

    /// Returns true once the client has had room for all that was written.
    pub(super) fn has_caught_up(&self) -> bool {
        !LineHandle::Socket(Arc::clone(&self.socket)).has_unsent_bytes()
    }

    /// Asks Linux about the socket.
    pub(super) fn observe(&mut self) -> Observation {
        // Without its tables, Linux itself gives up on a dead client after about half an hour.
        let queue = send_queue(&self.socket).unwrap_or_default();
        if queue.unanswered == 0 {
            self.answered = Instant::now();
        }
        if queue.bytes != self.queued_bytes {
            (self.queued_bytes, self.moved) = (queue.bytes, Instant::now());
        }

        let silence = self.answered.elapsed();
        Observation {
            is_dead: queue.unanswered >= MAX_UNANSWERED && silence >= self.user_timeout,
            stalled: self.moved.elapsed(),
        }
    }
}

impl Drop for SlowReader {
    fn drop(&mut self) {
        // It fails if the client is gone.
        let _ = self.socket.set_tcp_user_timeout(Some(self.user_timeout));
    }
}

/// The option `TCP_INFO` has the same numbers, but no safe interface.
fn send_queue(socket: &socket2::Socket) -> Option<SendQueue> {
    let inode = fstat(socket.as_fd()).ok()?.st_ino.to_string();
    let table = if socket.local_addr().ok()?.is_ipv6() {
        "/proc/thread-self/net/tcp6"
    } else {
        "/proc/thread-self/net/tcp"
    };
    send_queue_in(&fs::read_to_string(table).ok()?, &inode)
}

/// Finds a socket in a table of Linux. PURE.
fn send_queue_in(table: &str, inode: &str) -> Option<SendQueue> {
    for line in table.lines() {
        let fields: Vec<&str> = line.split_whitespace().skip(4).take(6).collect();
        if let [queues, _timer, retransmissions, _user, probes, found] = fields[..]
            && found == inode
        {
            let (sent, _received) = queues.split_once(':')?;
            let retransmissions = u64::from_str_radix(retransmissions, 16).ok()?;
            return Some(SendQueue {
                bytes: u64::from_str_radix(sent, 16).ok()?,
                unanswered: retransmissions + probes.parse::<u64>().ok()?,
            });
        }
    }
    None
}
