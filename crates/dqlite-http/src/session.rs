//! A session of this node, on which a stream runs its statements.
//!
//! Dropping a session closes its socket. The node then interrupts the running statement, unless it
//! is committing, and rolls the transaction back.

use std::io;

use dqlite_proto::encoding::Reader;
use dqlite_proto::{AnyRequest, Bytes, Code, Failure, ResponseKind, RowsFrame, TransactionStatus};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{timeout, timeout_at};

use crate::error::Refusal;
use crate::host::{ClientAddress, Host};
use crate::json::Column;
use crate::limits::{LEADER_TIMEOUT, MAX_RESPONSE_BYTES, SMALL_BYTES};
use crate::link::{self, Link};
use crate::output::{Output, TOO_LARGE, TOO_LATE};
use crate::tokens::Client;

pub(crate) struct Session {
    link: Link,
    pub(crate) client: ClientAddress,
    _place: OwnedSemaphorePermit,
}

/// A request that has succeeded.
pub(crate) struct Done {
    pub(crate) columns: Vec<Column>,
    pub(crate) last_insert_id: i64,
    pub(crate) rows_affected: u64,
    pub(crate) state: State,
}

/// What a session reports of itself after each request.
#[derive(Clone, Copy)]
pub(crate) struct State {
    pub(crate) transaction: TransactionStatus,
    /// True if the session must not serve another stream.
    pub(crate) has_changed: bool,
}

/// A request that has not succeeded.
pub(crate) enum Failed {
    /// The session goes on.
    Statement(Failure, State),
    /// The node has ended the session.
    Session(Failure),
    /// The session had ended before the request.
    NotSent,
    /// The reply is missing or incomplete, for this reason. The session must be dropped.
    NoAnswer(String),
}

impl Session {
    pub(crate) async fn open(
        host: &dyn Host,
        client: &Client,
        place: OwnedSemaphorePermit,
    ) -> Result<Self, Refusal> {
        let address = ClientAddress::default();
        address.set(&client.address);
        let open = AnyRequest::Open {
            name: &client.key.database,
            flags: 0,
            vfs: "application=http",
        };
        let request = link::encode(&open, 0).map_err(Refusal::malformed)?;

        let opening = async {
            let transport = host.connect(client.credential.clone(), address.clone())?;
            let (mut link, _) = Link::open(transport).await?;
            link.send(&request).await?;
            let reply = link.receive(SMALL_BYTES).await?;
            match reply.kind {
                ResponseKind::DB => Ok(Ok(link)),
                _ => reply.failure().map(Err),
            }
        };
        let opened = timeout(LEADER_TIMEOUT, opening).await;
        match opened.unwrap_or_else(|late| Err(late.into())) {
            Ok(Ok(link)) => Ok(Self {
                link,
                client: address,
                _place: place,
            }),
            Ok(Err(failure)) => Err(match failure.code {
                Code::AUTH => Refusal::forbidden(failure.message),
                Code::ERROR => Refusal::malformed(failure.message),
                _ => Refusal::unavailable(failure.message),
            }),
            Err(reason) => Err(Refusal::unavailable(format_args!(
                "open a session: {reason}"
            ))),
        }
    }

    /// Sends an encoded request, and gives its rows to the output.
    pub(crate) async fn call(&mut self, request: &[u8], out: &mut Output) -> Result<Done, Failed> {
        let late = |_| Failed::NoAnswer(TOO_LATE.to_owned());
        let sent = timeout_at(out.deadline, self.link.send(request)).await;
        sent.map_err(late)?.map_err(|_| Failed::NotSent)?;

        let mut columns = None;
        loop {
            let received = timeout_at(out.deadline, self.link.receive(MAX_RESPONSE_BYTES)).await;
            let message = received.map_err(late)??;
            let state = message.status.map(|transaction| State {
                transaction,
                has_changed: message.has_changed_session,
            });

            match (message.kind, state) {
                (ResponseKind::ROWS, _) => {
                    let (types, frame) = decode_rows(&message.body)?;
                    let columns = columns.get_or_insert_with(|| describe(&frame, types));
                    let added = out.add_columns(columns);
                    added.map_err(|why| Failed::NoAnswer(why.to_owned()))?;
                    let added = out.add_rows(&frame).await;
                    added.map_err(|why| Failed::NoAnswer(why.to_owned()))?;
                }
                (ResponseKind::RESULT, Some(state)) => {
                    let mut body = Reader::new(&message.body);
                    return Ok(Done {
                        columns: columns.unwrap_or_default(),
                        last_insert_id: body.i64().map_err(io::Error::other)?,
                        rows_affected: body.u64().map_err(io::Error::other)?,
                        state,
                    });
                }
                _ => {
                    let failure = message.failure()?;
                    return Err(match state {
                        Some(state) if !ends_session(&failure) => Failed::Statement(failure, state),
                        _ => Failed::Session(failure),
                    });
                }
            }
        }
    }

    pub(crate) fn is_usable(&mut self) -> bool {
        self.link.is_usable()
    }
}

impl From<io::Error> for Failed {
    fn from(error: io::Error) -> Self {
        Self::NoAnswer(match error.kind() {
            io::ErrorKind::FileTooLarge => TOO_LARGE.to_owned(),
            _ => error.to_string(),
        })
    }
}

pub(crate) fn ends_leadership(failure: &Failure) -> bool {
    [Code::NOT_LEADER, Code::LEADERSHIP_LOST].contains(&failure.code)
}

fn ends_session(failure: &Failure) -> bool {
    ends_leadership(failure) || failure.has_ended_session()
}

/// Splits the body of a ROWS into its declared types and its rows.
fn decode_rows(body: &Bytes) -> io::Result<(&[u8], RowsFrame)> {
    let mut reader = Reader::new(body);
    let types = reader.blob().map_err(io::Error::other)?;
    let frame = RowsFrame::decode(&body.slice(reader.position()..), None, None);
    Ok((types, frame.map_err(io::Error::other)?))
}

fn describe(frame: &RowsFrame, types: &[u8]) -> Vec<Column> {
    let names = frame.columns().names().iter();
    let column = |(name, declared): (&String, &[u8])| Column {
        name: name.clone(),
        decltype: (!declared.is_empty()).then(|| String::from_utf8_lossy(declared).into_owned()),
    };
    names
        .zip(types.split(|byte| *byte == 0))
        .map(column)
        .collect()
}
