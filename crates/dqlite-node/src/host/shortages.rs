//! Says in the log and in the status what a node is short of.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dqlite_control::State;
use dqlite_raft::Pressure;
use tokio::time::sleep;

use crate::node_context::NodeContext;
use crate::replica::thread_activity::wait_of_main_thread;
use crate::resources::system_memory::{SystemMemory, Usage};
use crate::time::until_next;

const INTERVAL: Duration = Duration::from_secs(1);
/// An election takes less, even on slow disks.
const LONG_WITHOUT_LEADER: Duration = Duration::from_secs(10);
/// A failure to start a thread is reported for this time.
const THREAD_FAILURE_TIME: Duration = Duration::from_secs(30);
/// Memory is short from the first of these shares on, and until the use is below the second.
const MEMORY_PERCENTS: [u64; 2] = [90, 80];

/// The text of each shortage, by the code of its warning.
type Shortages = BTreeMap<&'static str, String>;

/// What Linux has counted. Under a quota, raft's timers are only a little late, while each sync
/// waits for the CPU several times. Raft alone would then blame the disk.
struct CpuWaits {
    total: Duration,
    longest: Duration,
}

impl CpuWaits {
    fn new() -> Self {
        Self {
            total: wait_of_main_thread(),
            longest: Duration::ZERO,
        }
    }

    /// Call this once in each interval. Returns the most time that the node has waited within one
    /// interval since the pressure began.
    fn longest(&mut self, is_under_pressure: bool) -> Duration {
        let before = std::mem::replace(&mut self.total, wait_of_main_thread());
        let waited = self.total.saturating_sub(before);
        if !is_under_pressure {
            self.longest = Duration::ZERO;
        }
        if waited > INTERVAL / 10 {
            self.longest = self.longest.max(waited);
        }
        self.longest
    }
}

/// Warns once of each shortage that begins, for as long as the node runs.
pub(super) async fn run(node: Arc<NodeContext>) {
    let state = &node.state;
    let (mut known, mut cpu_waits) = (Shortages::new(), CpuWaits::new());
    loop {
        sleep(until_next(INTERVAL)).await;

        let mut found = Shortages::new();
        let status = node.replica.raft.status();
        let mut pressure = status.pressure;
        let cpu_wait = cpu_waits.longest(pressure != Pressure::default());
        pressure.cpu_wait = pressure.cpu_wait.max(cpu_wait);
        if status.election_timeout > node.replica.times.election * 2 {
            found.extend(slowness(pressure, status.election_timeout));
        }

        let percent = MEMORY_PERCENTS[usize::from(known.contains_key("memory_short"))];
        if let Some(usage) = SystemMemory::find().usages().find(|it| it.exceeds(percent)) {
            found.insert("memory_short", lack_of_memory(usage));
        }

        if let Some((at, reason)) = &*state.thread_failure.lock()
            && at.elapsed() < THREAD_FAILURE_TIME
        {
            found.insert("threads_short", lack_of_threads(reason));
        }
        *state.shortages.lock() = found.values().cloned().collect();

        // The status has a verdict of its own for this. A new cluster may wait long for its nodes.
        let is_member = matches!(state.current(), State::Ready | State::NoLeader)
            || (state.current() == State::CatchingUp && status.term > 0);
        if is_member && state.leaderless() >= Some(LONG_WITHOUT_LEADER) {
            found.insert("no_leader", lack_of_leader());
        }

        for (code, text) in &found {
            if !known.contains_key(code) {
                state.warn(code, text.clone());
            }
        }
        known = found;
    }
}

/// Names the causes of a long election timeout. PURE.
fn slowness(pressure: Pressure, timeout: Duration) -> Shortages {
    let (cpu_wait, sync) = (pressure.cpu_wait, pressure.sync);
    let mut causes = Shortages::new();

    // A thread without a CPU also notices the end of its sync late. And a slow disk can delay the
    // thread that takes over meanwhile. So a delay counts only if the other does not explain it.
    if sync > cpu_wait * 2 {
        let seconds = sync.as_secs_f64();
        let text = format!("the disk is slow: a sync has taken {seconds:.2} s");
        causes.insert("disk_slow", text);
    }
    if !cpu_wait.is_zero() && cpu_wait * 4 >= sync {
        let seconds = cpu_wait.as_secs_f64();
        let text = format!("CPU is short: the node has been kept waiting for {seconds:.2} s");
        causes.insert("cpu_short", text);
    }
    if causes.is_empty() {
        let terms = pressure.failed_terms;
        let text = format!("the network or another voter is slow: {terms} elections have failed");
        causes.insert("elections_slow", text);
    }

    let seconds = timeout.as_secs_f64();
    for text in causes.values_mut() {
        *text = format!("{text}, so the election timeout has grown to {seconds:.1} s");
    }
    causes
}

fn lack_of_memory(usage: Usage) -> String {
    let (used, limit) = (usage.used_bytes >> 20, usage.limit_bytes >> 20);
    format!(
        "memory is short: the programs of this {} use {used} of {limit} MiB, so Linux may kill the \
         node",
        usage.place
    )
}

fn lack_of_threads(reason: &str) -> String {
    format!(
        "threads are short: a connection was closed, because no thread could be started \
         ({reason}). Raise the limit of processes, such as TasksMax, or open fewer connections"
    )
}

fn lack_of_leader() -> String {
    format!(
        "this node has found no leader for {} s; `dqlite cluster status` tells why",
        LONG_WITHOUT_LEADER.as_secs()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_that_the_other_one_explains_is_not_named() {
        let causes = |cpu_ms, sync_ms| -> Vec<&str> {
            let pressure = Pressure {
                cpu_wait: Duration::from_millis(cpu_ms),
                sync: Duration::from_millis(sync_ms),
                failed_terms: 2,
            };
            slowness(pressure, INTERVAL).into_keys().collect()
        };
        assert_eq!(causes(700, 900), ["cpu_short"]);
        assert_eq!(causes(80, 400), ["disk_slow"]);
        assert_eq!(causes(300, 900), ["cpu_short", "disk_slow"]);
        assert_eq!(causes(0, 0), ["elections_slow"]);
    }
}
