//! The errors of raft.

/// The reason why raft did not start, or a request failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// This node does not lead. The request had no effect.
    #[error("server is not the leader")]
    NotLeader,
    /// Leadership ended meanwhile. The request may still take effect.
    #[error("server has lost leadership")]
    LeadershipLost,
    /// Another change of the members is running. The request had no effect.
    #[error("a configuration change is already in progress")]
    Busy,
    /// The member that should get a vote has not caught up in time.
    #[error("no connection to remote server available")]
    NotCaughtUp,
    /// No other voter has become leader in time. The first words are upstream's.
    #[error(
        "leadership transfer failed: the voter has not taken over within an election timeout, so \
         the leader is unchanged; try again"
    )]
    NotTransferred,
    /// A file is damaged, or the state machine refuses its content.
    #[error("{0}")]
    Damaged(String),
    /// Any other reason, in the words of raft or of the system.
    #[error("{0}")]
    Other(String),
}

impl From<std::io::Error> for Error {
    fn from(reason: std::io::Error) -> Self {
        Self::Other(reason.to_string())
    }
}
