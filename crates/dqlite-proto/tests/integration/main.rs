//! Tests of the protocol.

mod capture_text;
mod corpus;
mod golden;
mod outcome;
mod properties;
mod session;
mod sql;
mod successor;
mod support;
