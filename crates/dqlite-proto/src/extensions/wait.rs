//! WAIT: waiting for a commit. Live queries, leases, queues and the change feed use it.
//!
//! A client runs a query, sends WAIT, and runs the query again. The node knows which pages the
//! query has read, so no commit in between is missed. Other servers are polled instead.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use crate::message::{Request, Response};

/// The longest time of one request. The reply shows that the node is alive.
pub const MAX_WAIT: Duration = Duration::from_secs(5);
/// A live query at level `local` leaves a node that may be staler, unless it has its own limit.
pub const WATCH_MAX_STALENESS: Duration = Duration::from_secs(5);
/// A reply may be this much later than the end of the wait. Then the node counts as lost.
const REPLY_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause between two queries on a server without WAIT.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Why a server without WAIT has no positions.
pub const NO_POSITIONS: &str = "the server reports no positions, because it is an upstream \
    server; read at level `leader` instead";
/// Why a transaction cannot wait.
pub const IN_TRANSACTION: &str = "a transaction is open, which sees no newer commit; end it first";

/// A place in the history of one cluster. As text, it can travel to another process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Position(u64);

impl Position {
    pub(crate) const fn index(self) -> u64 {
        self.0
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl FromStr for Position {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.parse() {
            Ok(index @ 1..) => Ok(Self(index)),
            _ => Err("the text is not a valid position; take one from `position()`".to_owned()),
        }
    }
}

/// One request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Wait {
    position: Option<Position>,
    time: Duration,
}

impl Wait {
    /// Only asks for the position of the node.
    pub const NONE: Self = Self {
        position: None,
        time: Duration::ZERO,
    };

    /// Waits for a commit that may change the result of the last statement.
    pub fn for_commit(timeout: Duration) -> Self {
        Self {
            position: None,
            // A wait of no time would not look at the pages.
            time: timeout.clamp(Duration::from_millis(1), MAX_WAIT),
        }
    }

    /// Waits until the node has applied a position.
    pub fn for_position(position: Position, timeout: Duration) -> Self {
        Self {
            position: Some(position),
            time: timeout.min(MAX_WAIT),
        }
    }

    /// The request.
    pub fn request(self) -> Request<'static> {
        Request::Wait {
            index: self.position.map_or(0, Position::index),
            timeout_ms: u64::try_from(self.time.as_micros().div_ceil(1000)).unwrap_or(u64::MAX),
        }
    }

    /// The time within which the reply must arrive.
    pub const fn reply_timeout(self) -> Duration {
        self.time.saturating_add(REPLY_TIMEOUT)
    }

    /// The time to sleep instead, if the server does not know WAIT.
    pub fn poll_interval(self) -> Duration {
        self.time.min(POLL_INTERVAL)
    }

    /// Explains a wait for a position that has failed.
    pub fn not_reached(self, address: &str) -> String {
        format!(
            "{address} has not reached position {} within {} ms: the node lags, or the position is \
             from another cluster; read at level `leader` instead",
            self.position.map_or(0, Position::index),
            self.time.as_millis()
        )
    }
}

/// The reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Waited {
    /// False if the time has passed, or another request has ended the wait.
    pub has_happened: bool,
    /// The node has applied all commits up to here.
    pub position: Position,
}

impl Waited {
    /// The reply of a node that has applied the log up to `index`.
    pub fn reply(has_happened: bool, index: u64) -> Response {
        Response::Result {
            last_insert_id: index.cast_signed(),
            rows_affected: has_happened.into(),
        }
    }

    /// Reads a reply; `None` if it is of another kind.
    pub const fn of(response: &Response) -> Option<Self> {
        match *response {
            Response::Result {
                last_insert_id,
                rows_affected,
            } => Some(Self {
                has_happened: rows_affected != 0,
                position: Position(last_insert_id.cast_unsigned()),
            }),
            _ => None,
        }
    }
}
