//! Slows all nodes of a cluster together, as the application on their machines can.

use std::ops::Range;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use super::disks::Disk;
use crate::cluster::{Cluster, ClusterError};

/// A starved node stands still for so many milliseconds, and then runs for so many.
const STARVED_MS: [Range<u64>; 2] = [50..500, 40..80];
/// The same for the writes to a slow disk.
const SLOW_DISK_MS: [Range<u64>; 2] = [200..400, 5..15];

type Result<T = (), E = ClusterError> = std::result::Result<T, E>;

/// Stops and continues the process of each node again and again, while `work` runs.
pub(super) fn with_starved_nodes(cluster: &Cluster, work: impl FnOnce() -> Result) -> Result {
    let stall = |node, time| {
        cluster.pause(node)?;
        thread::sleep(time);
        cluster.resume(node)
    };
    with_stalls(cluster.nodes().len(), &STARVED_MS, stall, work)
}

/// Freezes and thaws each disk again and again, while `work` runs.
pub(super) fn with_slow_disks(disks: &[Disk], work: impl FnOnce() -> Result) -> Result {
    let stall = |node: usize, time| {
        let _stall = disks[node].stall()?;
        thread::sleep(time);
        Ok(())
    };
    with_stalls(disks.len(), &SLOW_DISK_MS, stall, work)
}

fn with_stalls(
    nodes: usize,
    [stalled_ms, running_ms]: &[Range<u64>; 2],
    stall: impl Fn(usize, Duration) -> Result + Sync,
    work: impl FnOnce() -> Result,
) -> Result {
    let draw = |range: &Range<u64>| Duration::from_millis(fastrand::u64(range.clone()));
    let repeat = |node, ended: Receiver<()>| {
        while ended.recv_timeout(draw(running_ms)) == Err(RecvTimeoutError::Timeout) {
            stall(node, draw(stalled_ms))?;
        }
        Ok(())
    };

    thread::scope(|scope| {
        let (mut senders, mut threads) = (Vec::new(), Vec::new());
        for node in 0..nodes {
            let (sender, ended) = mpsc::channel();
            senders.push(sender);
            threads.push(scope.spawn(move || repeat(node, ended)));
        }

        let mut result = work();
        drop(senders);
        for thread in threads {
            result = result.and(thread.join().expect("a stall does not panic"));
        }
        result
    })
}
