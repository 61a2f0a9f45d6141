//! What passes between a client and its session.

use std::time::Duration;

/// One connection. Its delay is constant, so its messages keep their order.
#[derive(Clone, Copy, Debug)]
pub(super) struct Link {
    /// Also the id of the session.
    pub(super) number: u64,
    pub(super) client: usize,
    pub(super) delay: Duration,
}

/// What reaches a server.
#[derive(Debug)]
pub(in crate::simulation) struct Input {
    pub(super) link: Link,
    /// `None` if the client has closed the connection.
    pub(super) bytes: Option<Vec<u8>>,
}

/// One complete reply. The other fields are for the checks; the client's rules see only the bytes.
#[derive(Debug)]
pub(in crate::simulation) struct Reply {
    pub(super) link: u64,
    pub(super) bytes: Vec<u8>,
    pub(super) leader: Leader,
    /// The position that the reply reports.
    pub(super) position: Option<u64>,
    /// The last entry whose receipts the server may lack.
    pub(super) last_gap: u64,
}

/// The leadership in which a session was opened.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Leader {
    pub(super) cluster: u64,
    pub(super) term: u64,
    /// The number of the process on its server.
    pub(super) start: u64,
}
