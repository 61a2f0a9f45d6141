//! Reads at the level `fresh`, by one client beside each node.
//!
//! The clients share nothing with the writers, so only the near node keeps a read from being stale.
//! Each read is checked from its own beginning, unless a transaction has begun earlier.

use std::panic::resume_unwind;
use std::thread;

use dqlite::blocking::Connection;
use dqlite::{Config, Consistency, Result};

use super::{Call, Observation};
use crate::chaos::workloads::{PAUSE, Shared};

const READS_PER_TURN: usize = 3;

/// What the reads of one turn have in common.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Turn {
    Nothing,
    Transaction,
}

const TURNS: [Turn; 2] = [Turn::Nothing, Turn::Transaction];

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
    for turn in TURNS.into_iter().cycle().take_while(|_| !shared.is_over()) {
        thread::sleep(PAUSE);
        let Ok(mut connection) = kept.take().map_or_else(|| Connection::open(config), Ok) else {
            continue;
        };

        if read_turn(&mut connection, turn, shared, &mut seen).is_ok() {
            kept = Some(connection);
        }
    }
    seen
}

fn read_turn(
    connection: &mut Connection,
    turn: Turn,
    shared: &Shared,
    seen: &mut Vec<Observation>,
) -> Result<()> {
    let mut began = shared.now();
    if turn == Turn::Transaction {
        connection.execute("BEGIN DEFERRED", ())?;
    }

    for _ in 0..READS_PER_TURN {
        if turn == Turn::Nothing {
            began = shared.now();
        }
        let value = connection.query_scalar(Call::Read.sql(), ())?;
        seen.push(Observation {
            call: Call::Read,
            began,
            ended: shared.now(),
            value,
        });
    }

    if turn == Turn::Transaction {
        connection.execute("COMMIT", ())?;
    }
    Ok(())
}
