//! Why an archive cannot be written or read.

/// An error with its complete message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The place, the key or the cluster is the wrong one. Another attempt does not help.
    #[error("{0}")]
    Settings(String),
    /// The folder or the S3 server has failed.
    #[error("{0}")]
    Place(String),
    /// The leader has failed, or there is none.
    #[error("{0}")]
    Cluster(String),
    /// The leader cannot read a page of one database. The other databases are not affected.
    #[error("{0}")]
    Unreadable(String),
    /// A file is missing, corrupt, or unreadable while others are readable.
    #[error("{0}")]
    Damaged(String),
    /// The archive does not have this time or this database.
    #[error("{0}")]
    NotCovered(String),
    /// The time names several points, because a clock was set back.
    #[error("{0}")]
    Ambiguous(String),
    /// The restored file cannot be written.
    #[error("{0}")]
    Output(String),
    /// Another archiver has continued the chain.
    #[error("another archiver writes to the same place")]
    Conflict,
}

/// The result of most calls.
pub type Result<T, E = Error> = std::result::Result<T, E>;
