//! The ways in which the attempt to connect to one server fails.

use std::error::Error as _;
use std::{fmt, io};

use dqlite_proto::Session;

use crate::address::Address;
use crate::discovery::search::ProbeAnswer;
use crate::error::{AttemptKind, Error, ErrorKind};
use crate::transport::security::{self, ConnectFailure};
use crate::transport::socket;

pub(super) const UNREACHED: &str = "cannot be reached in time";
pub(super) const NO_ANSWER: &str = "connected, no answer in time";

/// Why a probe gives no connection.
#[derive(Debug)]
pub(crate) enum ProbeError {
    /// The server is not the leader, or cannot be used.
    Answered(ProbeAnswer),
    /// An error that every other server would return as well.
    Fatal(Error),
}

pub(crate) type ProbeResult<T> = Result<T, ProbeError>;

impl ProbeError {
    pub(super) fn failed(kind: AttemptKind, text: impl fmt::Display) -> Self {
        Self::Answered(ProbeAnswer::Failed(kind, text.to_string()))
    }

    pub(super) fn unresolved(address: &Address, error: Option<&io::Error>) -> Self {
        socket::unresolved(address.host().unwrap_or_default(), error).into()
    }

    /// Returns true if the server does not trust the address from which the probe came. The next
    /// probe may know a better one; see [`source`](crate::transport::source).
    pub(super) const fn may_need_other_source(&self) -> bool {
        matches!(
            self,
            Self::Answered(ProbeAnswer::Failed(AttemptKind::NotTrusted, _))
        )
    }

    /// Explains the error of a connection whose handshake is not complete.
    pub(super) fn of_link(error: Error, session: &mut Session) -> Self {
        match error.kind() {
            ErrorKind::Timeout => Self::failed(AttemptKind::Timeout, NO_ANSWER),
            ErrorKind::Protocol => {
                let text = "answered with something that is not dqlite";
                Self::failed(AttemptKind::NotDqlite, text)
            }
            ErrorKind::Lost => security::answered_in_tls(session.input())
                .or_else(|| security::refusal(error.source()?.downcast_ref()?))
                .map_or_else(|| Self::failed(AttemptKind::Closed, &error), Self::from),
            _ => Self::Fatal(error),
        }
    }
}

impl From<ConnectFailure> for ProbeError {
    fn from((kind, text): ConnectFailure) -> Self {
        Self::failed(kind, text)
    }
}

impl From<io::Error> for ProbeError {
    fn from(error: io::Error) -> Self {
        socket::io_failure(&error).into()
    }
}

impl From<Error> for ProbeError {
    fn from(error: Error) -> Self {
        Self::Fatal(error)
    }
}
