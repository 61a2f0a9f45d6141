//! Tells a wrong `data_dir` from a lost disk. In both cases the directory has no data, and a node
//! would replace the member of this machine.

use std::path::PathBuf;
use std::thread;
use std::time::{Duration, Instant};

use dqlite_client::admin::blocking::NodeConnection;
use dqlite_client::{Address, Config};
use dqlite_control::address::canonical;
use dqlite_control::status::Status;

use crate::checked_options::{CheckedOptions, stored_field};

/// The other members are down at the first start of a cluster.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the directory on this machine that has the member's data, if that is another one.
pub(super) fn find(options: &CheckedOptions) -> Option<PathBuf> {
    let own = canonical(&options.node.address);
    let is_of_member = |directory: &PathBuf| {
        stored_field(directory, "Address").is_some_and(|address| canonical(&address) == own)
    };
    if is_of_member(&options.node.data_dir) {
        return None;
    }

    // The start of the node reports a secret that cannot be read.
    let config = &options.client(&[]).ok()?;
    let others = options
        .node
        .cluster
        .iter()
        .filter(|it| canonical(it) != own);
    let known: Vec<_> = thread::scope(|scope| {
        let ask = |address| {
            thread::Builder::new().spawn_scoped(scope, move || ask_status(config, address))
        };
        let questions: Vec<_> = others.map(String::as_str).flat_map(ask).collect();
        questions
            .into_iter()
            .filter_map(|it| it.join().ok()?)
            .collect()
    });

    // Other machines often have the same path, so the files there must be those of this member.
    let lists = known.into_iter().filter_map(|status| status.directories);
    for (id, directory) in lists.flatten() {
        let directory = PathBuf::from(directory);
        if is_of_member(&directory) && stored_field(&directory, "ID") == Some(id.to_string()) {
            return Some(directory);
        }
    }
    None
}

fn ask_status(config: &Config, address: &str) -> Option<Status> {
    let (address, deadline) = (
        Address::advertised(address).ok()?,
        Instant::now() + ANSWER_TIMEOUT,
    );
    let mut node = NodeConnection::open(config, &address, deadline).ok()?;
    Status::from_json(&node.status(Duration::ZERO, deadline).ok()??).ok()
}
