//! What a pool reports about itself.

/// The state and the counters of a pool.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Status {
    /// The number of connections, including those that are being opened.
    pub size: usize,
    /// The number of idle connections.
    pub idle: usize,
    /// The number of connections in use.
    pub lent: usize,
    /// The number of connections that are being opened.
    pub opening: usize,
    /// The number of waiting callers.
    pub waiting: usize,
    /// The number of connections opened so far.
    pub opened_total: u64,
    /// The number of connections closed so far.
    pub closed_total: u64,
    /// The number of connections closed because their server was no longer the leader.
    pub retired_total: u64,
    /// The number of times a connection was handed out.
    pub lent_total: u64,
    /// True after the pool was closed.
    pub is_closed: bool,
}
