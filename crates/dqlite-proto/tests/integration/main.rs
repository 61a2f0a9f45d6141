//! Tests of the protocol.

mod capture_text;
mod corpus;
mod golden;
mod guard;
mod outcome;
mod properties;
mod session;
mod sql;
mod support;
