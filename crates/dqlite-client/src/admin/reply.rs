//! Conversions of replies. A reply of another type is a protocol error.

use dqlite_proto::{Code, File, Metadata, NodeInfo, Response, status_reply};

use super::NodeRef;
use crate::error::Result;
use crate::transport::exchange::unexpected;

pub(crate) fn leader(response: Response, address: &str) -> Result<Option<NodeRef>> {
    match response {
        Response::Server { address, .. } if address.is_empty() => Ok(None),
        Response::Server { id, address } => Ok(Some(NodeRef { id, address })),
        _ => Err(unexpected(address)),
    }
}

/// The leader that one node knows. A node that serves no clients tells why, and names no leader.
pub(crate) fn known_leader(answer: Result<Response>, address: &str) -> Result<Option<NodeRef>> {
    match answer {
        Err(error) if error.code() == Some(Code::BUSY_STALE) => Ok(None),
        answer => leader(answer?, address),
    }
}

pub(crate) fn members(response: Response, address: &str) -> Result<Vec<NodeInfo>> {
    match response {
        Response::Servers(members) => Ok(members),
        _ => Err(unexpected(address)),
    }
}

pub(crate) fn metadata(response: &Response, address: &str) -> Result<Metadata> {
    match response {
        Response::Metadata(metadata) => Ok(*metadata),
        _ => Err(unexpected(address)),
    }
}

pub(crate) fn status(response: &Response, address: &str) -> Result<String> {
    let document = status_reply::decode(response).ok_or_else(|| unexpected(address))?;
    Ok(document.to_owned())
}

pub(crate) fn files(response: Response, address: &str) -> Result<Vec<File>> {
    match response {
        Response::Files(files) => Ok(files),
        _ => Err(unexpected(address)),
    }
}

pub(crate) fn empty(response: &Response, address: &str) -> Result<()> {
    match response {
        Response::Empty => Ok(()),
        _ => Err(unexpected(address)),
    }
}
