//! The process of a node: start, stop, options, crashes and its supervisor.

mod crash_report;
mod node_api;
mod parent_exit;
mod runtime_control;
mod serve;
mod start_stop;
mod watchdog;
