//! The HTTP port: its connections, who may use them, and the requests that arrive.

pub(super) mod access;
mod connections;
pub(super) mod listener;
mod routes;
mod upload;
