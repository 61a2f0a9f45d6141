//! The error for a request that must not be sent.

/// A request that must not be sent, or not in this state. Nothing was queued.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Violation {
    /// In the standard protocol a text ends at its first NUL; the rest would be read as something
    /// else.
    #[error("text with a NUL character cannot be sent to this server; send it as a blob")]
    Nul,
    /// A text parameter is not UTF-8.
    #[error("text is not valid UTF-8")]
    NotUtf8,
    /// No server accepts this kind of value as a parameter.
    #[error("a Unix time cannot be a parameter; send an integer or a text")]
    UnixTime,
    /// More parameters than the protocol or this server can carry.
    #[error("{count} parameters, but at most {max} can be sent to this server")]
    TooManyParameters {
        /// The number of parameters that were passed.
        count: usize,
        /// The largest possible number.
        max: usize,
    },
    /// The statement takes another number of parameters.
    #[error("the statement needs {expected} parameters, {given} were given")]
    ParameterCount {
        /// What PREPARE reported.
        expected: u64,
        /// The number of parameters that were passed.
        given: usize,
    },
    /// The message is larger than the limit.
    #[error("a request of {bytes} bytes exceeds the limit of {max}")]
    RequestTooLarge {
        /// Size of the body.
        bytes: usize,
        /// The limit in force.
        max: usize,
    },
    /// No server accepts this database name, or it would harm the server.
    #[error("invalid database name: {0}")]
    DatabaseName(&'static str),
    /// The address is too long.
    #[error("an address of {bytes} bytes exceeds the limit of {max}")]
    AddressTooLong {
        /// Length of the text.
        bytes: usize,
        /// The limit in force.
        max: usize,
    },
    /// This request harms servers or never ends.
    #[error("{0} must not be sent to a server")]
    Harmful(&'static str),
    /// A connection can open only one database.
    #[error("a database is already open on this connection")]
    AlreadyOpen,
    /// The request needs an open database.
    #[error("no database is open on this connection")]
    NotOpen,
    /// The statement id does not exist on this connection, or not any more.
    #[error("statement {0} is not prepared on this connection")]
    DeadStatement(u32),
    /// The limit for prepared statements is reached.
    #[error("{0} statements are prepared on this connection already")]
    TooManyStatements(usize),
    /// Too many requests are outstanding. Read replies first.
    #[error("too many requests are unanswered on this connection")]
    WindowFull,
    /// SQLite would refuse this function.
    #[error("invalid function: {0}")]
    Function(&'static str),
    /// The connection has functions, and the server cannot call them.
    #[error(
        "this server cannot call functions, collations or an authorizer of the client; \
         it is an upstream server"
    )]
    NoFunctions,
    /// The statement would read 0 instead of the id of an earlier session's insert.
    #[error(
        "last_insert_rowid() is not known, because the connection has lost its session, and the \
         new leader is an upstream server; take the id from the insert's result"
    )]
    LostRowid,
    /// A transaction has begun on the near node, and the server cannot continue it.
    #[error(
        "the transaction has begun on the node of this machine, and the new leader is too old to \
         continue it; nothing was committed, so run it again"
    )]
    NoRepeat,
    /// The connection accepts no more requests.
    #[error("the connection is lost")]
    Lost,
}
