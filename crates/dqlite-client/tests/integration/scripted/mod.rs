//! Tests of the client against a scripted server.

mod admin;
mod client;
mod connections;
mod everyday_use;
mod failovers;
mod local_reads;
mod outcome_accuracy;
mod outcomes;
mod pool;
mod search;
mod silent_leader;
mod support;
