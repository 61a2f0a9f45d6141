//! The HTTP port: its connections, who may use them, and the requests that arrive.

pub(super) mod access;
mod connection;
mod connections;
pub(super) mod console;
pub(super) mod listener;
pub(super) mod response;
pub(super) mod routes;
mod socket;
pub(super) mod upload;
