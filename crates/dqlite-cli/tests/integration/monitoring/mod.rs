//! What a cluster reports: status, health and metrics.

mod admin_listener;
mod cluster_command;
mod status_request;
