//! Warns before the node runs out of memory, and then keeps the databases from growing.
//!
//! Without a limit the system would end the process, possibly in the middle of a commit, and the
//! next leader would follow.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::memory_budget::{MemoryBudget, release_free_memory};
use super::system_memory::SystemMemory;
use crate::config::NodeConfig;
use crate::status::node_state::NodeState;
use crate::time::until_next;

/// The share of the machine's or container's memory that a node uses by default, in percent. The
/// rest is for transactions, which need several times their size.
const DEFAULT_PERCENT: u64 = 80;
/// A warning is sent from this share of the limit on.
const WARN_PERCENT: u64 = 85;
/// Databases may grow again below this share of the limit.
const CALM_PERCENT: u64 = 95;

/// The part of the limit for which the C library gets one heap, so that its free memory takes an
/// eighth.
const BYTES_PER_HEAP: u64 = 32 << 20;

/// How often the memory is compared with the limit. A load can add 15 MB meanwhile.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The interval while the limit is further away than any load gets meanwhile.
const FAR_CHECK_INTERVAL: Duration = Duration::from_millis(400);
const FAR_BYTES: u64 = 1 << 30;
/// How often free memory is returned to the system.
const TRIM_INTERVAL: Duration = Duration::from_secs(30);
/// The interval while databases may not grow, because the limit may be exceeded by free memory
/// only.
const FULL_TRIM_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Level {
    Normal,
    /// A warning was sent.
    Near,
    /// The limit was exceeded once. Free memory of the process is returned to the system.
    Reached,
    /// Databases may not grow.
    Exceeded,
}

/// Compares the memory of the process with its limit, for as long as the node runs.
pub(crate) async fn run(budget: &Arc<MemoryBudget>, state: &NodeState) {
    let (mut level, mut trimmed) = (Level::Normal, Instant::now());
    loop {
        // The cache has made room for large statements, and fills again while they run.
        let is_squeezed = budget.has_grants() && budget.is_near_ceiling();
        if is_squeezed {
            let budget = Arc::clone(budget);
            // The task cannot panic, and is only cancelled when the process ends.
            let _ = spawn_blocking(move || budget.reclaim(|| !budget.is_near_ceiling())).await;
        }

        if trimmed.elapsed() >= level.trim_interval() {
            trim(Arc::clone(budget)).await;
            trimmed = Instant::now();
        }
        let mut interval = FAR_CHECK_INTERVAL;
        if let (Some(limit), Some(used)) = (budget.limit(), budget.lasting_bytes()) {
            if used + FAR_BYTES > limit {
                interval = CHECK_INTERVAL;
            }
            let before = level;
            level = next(before, used, limit);
            if level != before {
                budget.set_full(level == Level::Exceeded);
                report(state, (before, level), budget.may_grow(), used, limit);
            }
        }
        sleep(until_next(interval)).await;
    }
}

/// The memory that a node with this configuration may use.
pub(crate) fn budget(config: &NodeConfig) -> MemoryBudget {
    let available = SystemMemory::find().limit();
    MemoryBudget::new(limit_of(config, available), available)
}

/// The limit of a node on a machine or in a container with this much memory.
pub(crate) fn limit_of(config: &NodeConfig, available: Option<u64>) -> Option<u64> {
    match config.memory_limit_bytes {
        Some(bytes) => (bytes > 0).then_some(bytes),
        None => available.map(|bytes| bytes / 100 * DEFAULT_PERCENT),
    }
}

/// Keeps the free memory of the process small beside a small limit.
pub(crate) fn limit_heaps(budget: &MemoryBudget) {
    if let Some(limit) = budget.limit() {
        dqlite_raft::limit_heaps((limit / BYTES_PER_HEAP).max(2));
    }
}

impl Level {
    const fn trim_interval(self) -> Duration {
        match self {
            Self::Normal | Self::Near => TRIM_INTERVAL,
            Self::Reached => Duration::ZERO,
            Self::Exceeded => FULL_TRIM_INTERVAL,
        }
    }
}

fn report(state: &NodeState, change: (Level, Level), may_grow: bool, used: u64, limit: u64) {
    let (used, limit) = (used >> 20, limit >> 20);
    let text = format!("this node uses {used} MiB of its memory limit of {limit} MiB");
    match change {
        (Level::Normal, _) => state.warn("memory_nearly_full", text),
        (_, Level::Exceeded) if may_grow => state.warn("memory_full", text),
        (_, Level::Exceeded) => {
            let text = format!("{text}: databases cannot grow any more while it is the leader");
            state.warn("memory_full", text);
        }
        (Level::Exceeded, _) | (_, Level::Normal) => tracing::info!("{text}"),
        _ => {}
    }
}

/// Returns free memory to the system. The C library would keep what large transactions and old log
/// entries have left behind. Near the limit, the cache goes too.
async fn trim(budget: Arc<MemoryBudget>) {
    let begun = Instant::now();
    let release = move || {
        release_free_memory();
        let near = budget
            .limit()
            .map_or(u64::MAX, |it| it / 100 * WARN_PERCENT);
        budget.reclaim(|| budget.lasting_bytes() < Some(near))
    };
    // The task cannot panic, and is only cancelled when the process ends.
    let _ = spawn_blocking(release).await;
    tracing::debug!("returned free memory in {:?}", begun.elapsed());
}

fn next(level: Level, used: u64, limit: u64) -> Level {
    let percent = |percent: u64| limit / 100 * percent;
    match level {
        Level::Exceeded if used >= percent(CALM_PERCENT) => Level::Exceeded,
        Level::Reached if used >= limit => Level::Exceeded,
        _ if used >= limit => Level::Reached,
        _ if used >= percent(WARN_PERCENT) => Level::Near,
        // The warning is repeated only after the use was clearly lower.
        Level::Near if used >= percent(WARN_PERCENT - 10) => Level::Near,
        _ => Level::Normal,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn growth_stops_only_if_the_limit_is_still_exceeded_after_a_trim() {
        let mut level = Level::Normal;
        for (used, wanted) in [
            (84, Level::Normal),
            (85, Level::Near),
            (76, Level::Near),
            (74, Level::Normal),
            (100, Level::Reached),
            (90, Level::Near),
            (100, Level::Reached),
            (100, Level::Exceeded),
            (95, Level::Exceeded),
            (94, Level::Near),
        ] {
            level = next(level, used << 20, 100 << 20);
            assert_eq!(level, wanted, "{used}");
        }
    }
}
