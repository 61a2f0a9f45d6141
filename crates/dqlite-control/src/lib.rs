//! What a dqlite node and the application that started it agree on: options and messages.
//!
//! This is an internal crate. Programs use only the types that the calls of the crate `dqlite` take
//! and return, such as [`State`]. The rest may change in any version.
//!
//! The application describes a node by options, checks them, starts the process `dqlite node` and
//! sends them. The process checks them again, runs the node and reports every change as an event.
//! Both sides use this crate, so an option or an event is defined in one place.
//!
//! ```text
//! application ── ToNode ──►  stdin   node        first line: the options; end of file: stop
//! application ◄─ FromNode ── stdout  node        last line: bye, or fatal
//! ```
//!
//! - [`options`]: the table of options, their types and the checks.
//! - [`ToNode`], [`FromNode`]: the messages, version [`VERSION`].
//! - [`read`], [`write()`]: one JSON object a line.
//! - [`status`]: the status document.
//! - [`exit`]: the exit statuses of the process.

pub mod address;
mod decimal_id;
pub mod exit;
mod framing;
mod message_types;
mod messages;
pub mod network;
pub mod options;
pub mod status;

pub use framing::{Lines, Received, Unreadable, decode, encode, read, write};
pub use message_types::{
    Answer, App, HandedOver, Member, Missing, Refusal, Role, RoleChange, Stage, State, Tried,
};
pub use messages::{FromNode, TERMINATED, ToNode};

use serde_json::{Map, Value};

/// The version of the messages that this crate speaks.
pub const VERSION: u32 = 1;

/// The longest line that either side accepts, including the line feed.
pub const LINE_BYTES_MAX: usize = 1 << 20;

/// The code of [`FromNode::Fatal`] for damaged data that no other voter has.
pub const NEEDS_RECOVERY: &str = "needs_recovery";

/// The error for the start of a node on macOS or Windows.
pub const NODES_NEED_LINUX: &str = "nodes run only on Linux, and dqlite is a client on this \
    system. Run the nodes in containers (`docker compose up` with dqlite's Compose file), in WSL 2 \
    or on Linux machines, and connect to them with a URL such as dqlite://127.0.0.1:9001/app";

/// Option names and values.
pub type Options = Map<String, Value>;
