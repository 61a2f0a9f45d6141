//! Looks after the files in the background: keeps and frees space, finds damage, and repairs it.

use std::io;
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use dqlite_raft::Peer;
use dqlite_store::BlockRequest;

use super::page_check::PageCheck;
use super::sweep_schedule::SweepSchedule;
use crate::replica::Replica;
use crate::replica::repairs::Members;
use crate::replica::transfer::page_transfer;
use crate::status::node_state::NodeState;
use crate::storage::data_dir::DataDir;
use crate::time::until_next;

const INTERVAL: Duration = Duration::from_millis(200);
/// The pause after damage that could not be repaired.
const REPAIR_PAUSE: Duration = Duration::from_secs(2);
/// The time for the entry with rewritten pages to arrive.
const APPLY_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) struct Maintenance {
    replica: Arc<Replica>,
    state: Arc<NodeState>,
    check: PageCheck,
    sweeps: SweepSchedule,
    next_repair: Instant,
    /// The position of the last entry that the leader has rewritten for this node.
    rewritten_position: u64,
}

/// The other members during one round of repairs.
struct Peers<'a> {
    replica: &'a Replica,
    answering: Vec<Peer>,
    rewritten_position: &'a mut u64,
}

impl Maintenance {
    /// Runs the thread `dqlite-pages` until this is dropped.
    pub(crate) async fn run(replica: Arc<Replica>, state: Arc<NodeState>, dir: Arc<DataDir>) {
        let (_alive, ended) = mpsc::channel::<()>();
        let work = move || {
            let now = Instant::now();
            let mut maintenance = Self {
                replica,
                state,
                check: PageCheck::resume(dir.path()),
                sweeps: SweepSchedule::new(now),
                next_repair: now,
                rewritten_position: 0,
            };
            maintenance.work(&ended);
        };

        let thread = thread::Builder::new().name("dqlite-pages".to_owned());
        if let Err(reason) = thread.spawn(work) {
            tracing::error!("the files cannot be maintained: start a thread: {reason}");
        }
        std::future::pending::<()>().await;
    }

    fn work(&mut self, ended: &mpsc::Receiver<()>) {
        // A catch-up or a migration that was interrupted may have left a page file without a root.
        let store = Arc::clone(&self.replica.store);
        if !store.page_file().is_used()
            && let Err(reason) = store.sweep()
        {
            tracing::warn!("an unused page file keeps its space: {reason}");
        }

        while ended.recv_timeout(until_next(INTERVAL)) == Err(mpsc::RecvTimeoutError::Timeout) {
            self.replica.resources.space.maintain();
            if store.page_file().is_used() {
                self.check.step(&store, &self.replica.resources.damage);
            }
            // Data in memory has damage only if a difference has given a wrong checksum.
            self.repair();
            if store.page_file().is_open() {
                self.sweep();
            }
        }
    }

    fn sweep(&mut self) {
        let (store, begun) = (&self.replica.store, Instant::now());
        let page_file = store.page_file();
        let needs_space = page_file.is_sweep_due() || self.replica.resources.space.is_short();
        let is_due = self.sweeps.is_due(begun, store.bytes(), needs_space);
        if !is_due || !page_file.has_garbage().unwrap_or(false) {
            return;
        }

        // The sweep would wait for a spread checkpoint, and that time would count for its pause.
        if !needs_space && self.replica.raft.status().has_pending_snapshot {
            return;
        }

        let swept = store.sweep();
        let (now, took) = (Instant::now(), begun.elapsed());
        tracing::debug!("swept the page file in {took:?}: {swept:?}");

        match swept {
            Ok(kept_bytes) => self.sweeps.succeeded(now, took, kept_bytes),
            Err(reason) => {
                if !self.sweeps.has_failed() {
                    tracing::warn!("some space in the page file cannot be freed: {reason}");
                }
                self.sweeps.failed(now, took);
            }
        }
    }

    fn repair(&mut self) {
        if Instant::now() < self.next_repair {
            return;
        }

        let replica = &*self.replica;
        let mut peers = Peers {
            replica,
            answering: replica.replicating_peers(),
            rewritten_position: &mut self.rewritten_position,
        };
        let round = replica.resources.damage.repair(&replica.store, &mut peers);
        if round.is_stuck {
            // An idle node makes no sweep, and the damaged database may be dropped after a restart.
            replica.store.page_file().save_failed_slots();
            self.next_repair = Instant::now() + REPAIR_PAUSE;
        }

        for damage in round.damaged {
            let advice = "if that lasts, start the other members, or save the other rows with \
                          `dqlite backup --salvage`, and then drop and restore the database";
            self.state
                .warn("page_damaged", format!("{damage}; {advice}"));
        }
        for damage in round.repaired {
            let text = format!("{damage} was damaged, and is repaired; check the disk");
            self.state.warn("page_repaired", text);
        }
    }
}

impl Members for Peers<'_> {
    fn ask(&mut self, request: &BlockRequest) -> Vec<Vec<u8>> {
        page_transfer::ask_all(self.replica, &mut self.answering, request)
    }

    fn rewrite(&mut self, request: &BlockRequest) -> io::Result<bool> {
        // A member that lags would ask for the same pages again and again, and fill all logs.
        let raft = &self.replica.raft;
        if raft.status().applied < *self.rewritten_position {
            return Err(io::Error::other("this node lags behind the leader"));
        }

        let Some(position) = page_transfer::request_rewrite(self.replica, request)? else {
            return Ok(false);
        };
        *self.rewritten_position = position;

        raft.want_commits();
        raft.wait_for(Instant::now() + APPLY_TIMEOUT, |it| it.applied >= position);
        Ok(true)
    }
}
