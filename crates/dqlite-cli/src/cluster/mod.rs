//! Asks the nodes of a running cluster, and finds its members.

pub(crate) mod admin_listener;
pub(crate) mod health;
pub(crate) mod members;
pub(crate) mod sessions;
pub(crate) mod survey;
