//! Runs the calls of a scenario through one of Rust's two APIs.
//!
//! usage: `scenario-client blocking|tokio connection|pool URL`
//!
//! Each line of the input is a call, and gets one line of output. `python/tests/scenarios` has the
//! scenarios, and describes the calls.

#[macro_use]
mod client;
mod lines;

use std::convert::identity;

client!(blocking, dqlite_client::blocking, open: Connection::open, next: Option::transpose);
client!(with_tokio, dqlite_client, open: dqlite_client::connect, next: crate::identity, await);

fn main() -> dqlite_client::Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [api, owner, url] = arguments.as_slice() else {
        panic!("usage: scenario-client blocking|tokio connection|pool URL");
    };
    let (config, is_pool) = (dqlite_client::Config::parse(url)?, owner == "pool");

    // The worker thread runs the tasks of a pool while the main thread waits for its input.
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    let runtime = runtime.worker_threads(1).enable_all().build();
    let runtime = runtime.expect("a runtime starts");

    if api == "blocking" {
        runtime.block_on(blocking::serve(&config, is_pool))
    } else {
        runtime.block_on(with_tokio::serve(&config, is_pool))
    }
}
