//! The dqlite wire protocol: bytes and rules, no sockets, no clock.
//!
//! This is an internal crate. Programs use only the types that the client's calls take and return,
//! such as [`ValueRef`]. The rest may change in any version.
//!
//! dqlite is SQLite replicated by raft. A client talks to the leader over one stream. This crate
//! encodes requests, decodes replies and knows the rules of the protocol. It performs no I/O: the
//! caller moves the bytes, blocking or not, and passes them to a [`Session`].
//!
//! ```text
//!  byte     0       1       2       3       4       5       6       7
//!       +-------+-------+-------+-------+-------+-------+-------+-------+
//!       |  words (u32, excludes header) | type  |schema |  0    |  0    |
//!       +-------+-------+-------+-------+-------+-------+-------+-------+
//!       |                     body, 8 x words bytes                     |
//!       :            fields on word borders, little-endian              :
//!       +---------------------------------------------------------------+
//! ```
//!
//! A connection begins with one word for the protocol version. Then the client sends requests, and
//! the server replies strictly in order. Several requests may be outstanding.
//!
//! # The drive loop
//!
//! ```
//! use dqlite_proto::{Event, Limits, Params, ProtocolError, Request, Session, ValueRef};
//! # struct Server(dqlite_proto::BytesMut);
//! # impl Server {
//! #     fn send(&mut self, bytes: &[u8]) -> usize { bytes.len() }
//! #     fn receive(&mut self, into: &mut dqlite_proto::BytesMut) {
//! #         into.extend_from_slice(&self.0.split());
//! #     }
//! # }
//! # let mut answers = Vec::new();
//! # dqlite_proto::Response::Db { id: 0 }.encode(&mut answers);
//! # let columns = dqlite_proto::Columns::new(&["name"]).into();
//! # let row = vec![ValueRef::Text(b"Ada")];
//! # let frame = dqlite_proto::RowsFrame::build(columns, &[row], true);
//! # dqlite_proto::Response::Rows(frame).encode(&mut answers);
//! # let mut server = Server(answers.as_slice().into());
//!
//! let mut session = Session::new(Limits::default());
//! session.queue(&Request::open("app"))?;
//! let mut params = Params::new();
//! params.push(ValueRef::Integer(1))?;
//! let sql = "SELECT name FROM people WHERE id = ?";
//! let people = session.queue(&Request::QuerySql { sql, params: params.as_ref() })?;
//!
//! 'drive: loop {
//!     // 1. Send the output, and report how much of it was sent.
//!     while !session.output().is_empty() {
//!         let taken = server.send(session.output());
//!         session.sent(taken);
//!     }
//!     // 2. Append received bytes.
//!     server.receive(session.input());
//!     // 3. Handle events until there are none. Then there may be more output.
//!     while let Some(event) = session.event()? {
//!         match event {
//!             Event::Rows { ticket, frame, done } if ticket == people => {
//!                 let mut rows = frame.rows();
//!                 while let Some(row) = rows.next_row()? {
//!                     for value in row {
//!                         assert_eq!(value?, ValueRef::Text(b"Ada"));
//!                     }
//!                 }
//!                 if done {
//!                     break 'drive;
//!                 }
//!             }
//!             Event::Failed { failure, .. } => return Err(failure.into()),
//!             _ => {}
//!         }
//!     }
//! }
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! When the stream ends or a deadline has passed, [`Session::lose`] returns the progress of each
//! request, and [`outcome`] its meaning.
//!
//! # Untrusted input
//!
//! All data from the network is checked before it is used: lengths against the available bytes,
//! sizes against [`Limits`], replies against the oldest outstanding request. Unknown result codes
//! are kept, and incomplete input is not an error. No input causes a panic.

#![forbid(unsafe_code)]
#![cfg_attr(
    not(test),
    deny(
        clippy::cast_possible_truncation,
        clippy::indexing_slicing,
        clippy::arithmetic_side_effects
    )
)]

pub mod capture;
pub mod capture_text;
pub mod database_name;
mod decode_error;
pub mod encoding;
pub mod error;
mod extensions;
pub mod fence;
pub mod framing;
pub mod in_flight_record;
#[doc(hidden)]
pub mod internal;
pub mod membership;
pub mod message;
pub mod outcome;
pub mod params;
pub mod result_code;
pub mod rows;
pub mod server_class;
pub mod session;
pub mod sql;
pub mod value;
mod violation;

pub use bytes::{Bytes, BytesMut};

pub use capability::{
    Capabilities, FRESH_SESSION, LOCAL_SESSION, NAME_LOCK_HOLDER, SIZED_TEXT_CLIENT,
};
pub use error::{DecodeError, Failure, ProtocolError, Violation};
pub use extensions::log_position::LogPosition;
pub use extensions::{
    activity, batch, capability, databases_reply, fresh, function, keepalive, session_state,
    status_reply, transaction_status, wait,
};
pub use framing::{Header, Limits};
pub use membership::{File, Metadata, NodeInfo, Role};
pub use message::{Request, RequestKind, Response, ResponseKind, reply_matching, response};
pub use outcome::{FailureKind, Outcome, Retry};
pub use params::{Params, ParamsRef};
pub use result_code::Code;
pub use rows::{Columns, Row, RowCursor, RowsFrame};
pub use server_class::ServerClass;
pub use session::{Abandoned, Answer, Doubt, Event, Progress, Session, Successor, Ticket};
pub use transaction_status::TransactionStatus;
pub use value::{Value, ValueRef};
