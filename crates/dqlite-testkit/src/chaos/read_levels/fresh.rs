//! Reads at the level `fresh`, by one client beside each node.
//!
//! The clients share nothing with the writers, so only the question to the leader keeps a read from
//! being stale. A scope's reads are checked from the time at which the scope has begun.

use std::panic::resume_unwind;
use std::thread;

use dqlite::blocking::Connection;
use dqlite::{Config, Consistency, Result};

use super::{Call, Observation};
use crate::chaos::workloads::{PAUSE, Shared};

const READS_PER_SCOPE: usize = 3;

/// Works until the run is over. Returns what the successful calls saw at all nodes.
pub(super) fn run(config: &Config, shared: &Shared) -> Vec<Observation> {
    // All nodes are on this machine, and the first one that answers is the near node.
    let beside = |node| {
        let mut hosts = config.hosts.clone();
        hosts.rotate_left(node);

        let mut near = Config::new(hosts).with_database(&config.database);
        (near.timeout, near.connect_timeout) = (config.timeout, config.connect_timeout);
        near.with_consistency(Consistency::Fresh)
    };

    thread::scope(|scope| {
        let mut threads = Vec::new();
        for near in (0..config.hosts.len()).map(beside) {
            threads.push(scope.spawn(move || read(&near, shared)));
        }

        let mut seen = Vec::new();
        for thread in threads {
            seen.extend(thread.join().unwrap_or_else(|panic| resume_unwind(panic)));
        }
        seen
    })
}

fn read(config: &Config, shared: &Shared) -> Vec<Observation> {
    let (mut kept, mut seen) = (None, Vec::new());
    for turn in (0..usize::MAX).take_while(|_| !shared.is_over()) {
        thread::sleep(PAUSE);
        let Ok(mut connection) = kept.take().map_or_else(|| Connection::open(config), Ok) else {
            continue;
        };

        if read_scope(&mut connection, turn % 2 == 0, shared, &mut seen).is_ok() {
            kept = Some(connection);
        }
    }
    seen
}

fn read_scope(
    connection: &mut Connection,
    has_transaction: bool,
    shared: &Shared,
    seen: &mut Vec<Observation>,
) -> Result<()> {
    let began = shared.now();
    let mut scope = connection.read_scope();
    if has_transaction {
        scope.execute("BEGIN DEFERRED", ())?;
    }

    for _ in 0..READS_PER_SCOPE {
        let value = scope.query_scalar(Call::Read.sql(), ())?;
        seen.push(Observation {
            call: Call::Read,
            began,
            ended: shared.now(),
            value,
        });
    }

    if has_transaction {
        scope.execute("COMMIT", ())?;
    }
    Ok(())
}
