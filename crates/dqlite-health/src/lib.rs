//! The health of a cluster, for `dqlite cluster` and for the admin listener.
//!
//! This crate is a part of the executable `dqlite`. It has no interface for programs, and may
//! change in any version.
//!
//! ```text
//! surveyor: asks all nodes, lets the leader commit ─► survey ─► each member ─► diagnosis
//! ```
//!
//! A cluster is healthy if it has just committed an entry, and all members answer, have stored that
//! entry and report no problem. Only the surveyor does I/O.
//!
//! A limited credential gets the same verdict, without the names of sessions, databases and paths.

mod credentials;
mod diagnosis;
mod member;
mod sessions;
mod survey;
mod surveyor;
#[cfg(test)]
mod tests;

pub use diagnosis::{Diagnosis, Verdict, diagnose};
pub use member::{MemberHealth, Problem};
pub use sessions::{describe_progress, describe_session, describe_statement};
pub use survey::{Answer, Silence, SilenceKind, Survey};
pub use surveyor::Surveyor;
