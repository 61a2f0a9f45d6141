//! Ends the process if its raft is stuck or has stopped, so that the supervisor can start another.
//!
//! ```text
//! raft's thread does not run its timers ─► `mute` ─────┬─► event `watchdog` ─► exit status 75
//! raft has stopped after an error ───────► `detached` ─┤
//! the leader lacks committed entries ────► `diverged` ─┘
//! ```
//!
//! The watchdog has a thread of its own. If the node's runtime is stuck too, that thread ends the
//! process.

mod restarts;
mod unresponsive;

use std::sync::{Arc, Once, mpsc};
use std::time::{Duration, Instant};
use std::{fs, io, thread};

use dqlite_client::internal::whole_file::{self, Limit};
use dqlite_control::State;

use self::restarts::Uptime;
use self::unresponsive::{ResponseMonitor, Sample};
use crate::error::{HostError, WatchdogVerdict};
use crate::node_context::NodeContext;
use crate::resources::disk_health::assessment::Problem;

const INTERVAL: Duration = Duration::from_millis(200);
/// Raft's thread may be stuck for this long, or for two election timeouts if that is more.
const MIN_SILENCE: Duration = Duration::from_secs(5);
/// How long the node's runtime may take to act on a verdict.
const ACT_TIMEOUT: Duration = Duration::from_secs(1);
/// The file with the restarts after raft had stopped, one a line.
const HISTORY: &str = "detached";

/// The thread that watches raft. It ends when this is dropped.
#[derive(Debug)]
pub(crate) struct Watchdog {
    _alive: mpsc::Sender<()>,
}

impl Watchdog {
    /// Sends the reason why the node must end to `verdicts`.
    pub(crate) fn start(
        node: Arc<NodeContext>,
        verdicts: tokio::sync::mpsc::Sender<HostError>,
    ) -> io::Result<Self> {
        let (alive, dropped) = mpsc::channel();
        let wait = move |time| dropped.recv_timeout(time) == Err(mpsc::RecvTimeoutError::Timeout);
        thread::Builder::new()
            .name("dqlite-watchdog".to_owned())
            .spawn(move || {
                let Some(reason) = watch(&node, &wait) else {
                    return;
                };
                tracing::error!("{reason}");
                let status = reason.exit_status();
                if verdicts.try_send(reason).is_ok() && wait(ACT_TIMEOUT) {
                    dqlite_raft::exit_now(status);
                }
            })?;
        Ok(Self { _alive: alive })
    }
}

/// Looks at raft until the node must end, or until `wait` returns false.
fn watch(node: &NodeContext, wait: &impl Fn(Duration) -> bool) -> Option<HostError> {
    let (replica, clock) = (&node.replica, &node.replica.signals.clock);
    // Raft runs at each heartbeat interval, which may be long.
    let silence = MIN_SILENCE.max(2 * node.config.election_timeout());
    let (mut monitor, mut read_at) = (ResponseMonitor::new(silence), clock.read_at());
    let (warned, mut has_run) = (Once::new(), true);
    while wait(INTERVAL) {
        if let Some(leader) = replica.signals.diverged_from.get() {
            return Some(diverged(leader));
        }
        if replica.raft.status().state == dqlite_raft::State::Unavailable {
            // A stop ends the watchdog first, and then raft. Both may have happened since the wait.
            if !wait(Duration::ZERO) {
                break;
            }
            match stopped(node) {
                Ok(verdict) => return Some(verdict),
                Err(text) => warned.call_once(|| node.state.warn("detached", text)),
            }
            continue;
        }

        // A sample reads a file in /proc, so sampling begins only with a silence.
        let answered = has_run;
        has_run = std::mem::replace(&mut read_at, clock.read_at()) != read_at;
        if has_run {
            continue;
        }
        let (cpu, at_work) = clock.activity();
        if let Some(verdict) = monitor.look(Sample {
            at: Instant::now(),
            answered,
            cpu,
            at_work,
        }) {
            return Some(HostError::Wedged(verdict));
        }
    }
    None
}

fn diverged(leader: &str) -> HostError {
    HostError::Wedged(WatchdogVerdict {
        name: "diverged",
        evidence: format!(
            "the leader {leader} lacks writes that were committed; the next start of this node \
             keeps them in a folder, and joins again"
        ),
    })
}

/// Raft never continues after an error of the disk. The error says why a restart does not help now.
fn stopped(node: &NodeContext) -> Result<HostError, String> {
    let evidence = match node.replica.signals.failure.get() {
        Some(damage @ dqlite_raft::Error::Damaged(_)) => {
            return Ok(HostError::start(node.dir.path(), damage));
        }
        Some(reason) => format!("raft has stopped: {reason}"),
        None => "raft has stopped after an error".to_owned(),
    };
    if let Some(problem) = node.replica.disk.problem().filter(Problem::fails_writes) {
        return Err(format!(
            "{evidence}; it restarts when the disk works, which {problem}"
        ));
    }
    if !record_restart(node) {
        return Err(format!("restarts do not help: {evidence}"));
    }
    node.state.enter(State::Detached, &evidence, Vec::new());
    Ok(HostError::Wedged(WatchdogVerdict {
        name: "detached",
        evidence,
    }))
}

/// Records a restart in the data directory. Returns false if there were too many recently, or if
/// the disk cannot be written.
fn record_restart(node: &NodeContext) -> bool {
    let file = node.dir.path().join(HISTORY);
    let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
    let uptime = Uptime::parse(
        &read("/proc/sys/kernel/random/boot_id"),
        &read("/proc/uptime"),
    );
    let history = whole_file::read_text(&file, Limit::SETTINGS).unwrap_or_default();
    let lines = uptime.and_then(|now| restarts::noted(&history, &now));
    lines.is_some_and(|lines| fs::write(&file, lines).is_ok())
}
