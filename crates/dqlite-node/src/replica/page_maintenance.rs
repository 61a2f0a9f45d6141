//! Looks after the page file in the background: frees space, finds damage, and repairs it.

use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use dqlite_proto::Role;
use dqlite_raft::Peer;
use dqlite_store::{BlockRequest, CheckPosition, Damage};

use super::sweep_schedule::SweepSchedule;
use super::{Replica, page_transfer};
use crate::config::OnDamage;
use crate::status::node_state::NodeState;
use crate::storage::damaged_data;
use crate::storage::data_dir::DataDir;
use crate::time::until_next;

const INTERVAL: Duration = Duration::from_millis(200);
/// The interval while the node has no page file.
const UNUSED_INTERVAL: Duration = Duration::from_secs(1);
/// The check reads so many pages in each interval, which is 5 MiB/s.
const CHECKED_PAGES: u32 = 256;
/// A check of all pages begins at each start, and so long after the last one has ended.
const CHECK_PAUSE: Duration = Duration::from_hours(24);
/// The pause after damage that could not be repaired.
const REPAIR_PAUSE: Duration = Duration::from_secs(2);
const MAX_REPORTED: usize = 100;

pub(crate) struct Maintenance {
    replica: Arc<Replica>,
    state: Arc<NodeState>,
    dir: Arc<DataDir>,
    on_damage: OnDamage,
}

/// When each job runs next.
struct Schedule {
    sweep: SweepSchedule,
    check: Instant,
    position: CheckPosition,
    repair: Instant,
    /// The damage of which the node has warned.
    reported: BTreeSet<String>,
}

impl Maintenance {
    /// Runs the thread `dqlite-pages` from when the node has a page file until this is dropped.
    pub(crate) async fn run(
        replica: Arc<Replica>,
        state: Arc<NodeState>,
        dir: Arc<DataDir>,
        on_damage: OnDamage,
    ) {
        while !replica.store.page_file().is_used() {
            tokio::time::sleep(until_next(UNUSED_INTERVAL)).await;
        }
        let maintenance = Self {
            replica,
            state,
            dir,
            on_damage,
        };
        let (_alive, ended) = mpsc::channel::<()>();
        let thread = thread::Builder::new().name("dqlite-pages".to_owned());
        if let Err(reason) = thread.spawn(move || maintenance.work(&ended)) {
            tracing::error!("the page file cannot be maintained: start a thread: {reason}");
        }
        std::future::pending::<()>().await;
    }

    fn work(&self, ended: &mpsc::Receiver<()>) {
        let now = Instant::now();
        let mut schedule = Schedule {
            sweep: SweepSchedule::new(now),
            check: now,
            position: CheckPosition::default(),
            repair: now,
            reported: BTreeSet::new(),
        };
        while ended.recv_timeout(until_next(INTERVAL)) == Err(mpsc::RecvTimeoutError::Timeout) {
            self.check(&mut schedule);
            self.repair(&mut schedule);
            self.sweep(&mut schedule);
        }
    }

    fn sweep(&self, schedule: &mut Schedule) {
        let (store, begun) = (&self.replica.store, Instant::now());
        let page_file = store.page_file();
        let needs_space = page_file.is_sweep_due() || self.replica.resources.lacks_disk_space();
        let is_due = schedule.sweep.is_due(begun, store.bytes(), needs_space);
        if !is_due || !page_file.has_garbage().unwrap_or(false) {
            return;
        }

        let swept = store.sweep();
        let (now, took) = (Instant::now(), begun.elapsed());
        tracing::debug!("swept the page file in {took:?}: {swept:?}");

        match swept {
            Ok(kept_bytes) => schedule.sweep.succeeded(now, took, kept_bytes),
            Err(reason) => {
                schedule.sweep.failed(now, took);
                let text = format!("no space in the page file can be freed: {reason}");
                if schedule.is_new(&text) {
                    tracing::warn!("{text}");
                }
            }
        }
    }

    /// Each read notes its damage for [`Self::repair`].
    fn check(&self, schedule: &mut Schedule) {
        if Instant::now() < schedule.check {
            return;
        }
        let from = std::mem::take(&mut schedule.position);
        if let Some(next) = self.replica.store.snapshot().check(&from, CHECKED_PAGES).1 {
            schedule.position = next;
        } else {
            tracing::debug!("checked all pages");
            schedule.check = Instant::now() + CHECK_PAUSE;
        }
    }

    fn repair(&self, schedule: &mut Schedule) {
        if Instant::now() < schedule.repair {
            return;
        }
        let (store, mut peers) = (&self.replica.store, self.peers());
        for damage in store.take_damage() {
            let why = match store.repair(&damage, |request| {
                self.ask_peers(&mut peers, &request).into_iter()
            }) {
                Ok(true) => {
                    schedule.reported.remove(&damage.to_string());
                    let text = format!("{damage} was damaged, and is repaired; check the disk");
                    self.state.warn("page_repaired", text);
                    continue;
                }
                Ok(false) if damage.is_inner_node() && self.may_join_again() => {
                    return self.join_again(&damage);
                }
                Ok(false) => "no other member has supplied it".to_owned(),
                Err(reason) => reason.to_string(),
            };
            schedule.repair = Instant::now() + REPAIR_PAUSE;
            if schedule.is_new(&damage.to_string()) {
                let text = format!(
                    "{damage} is damaged: {why}; start the other members, or restore the database"
                );
                self.state.warn("page_damaged", text);
            }
        }
    }

    fn peers(&self) -> Vec<Peer> {
        let members = self.replica.members().into_iter();
        let others = members.filter(|it| it.role != Role::Spare && it.id != self.replica.own.id);
        others
            .map(|it| Peer {
                id: it.id,
                address: it.address,
            })
            .collect()
    }

    /// The answers of the peers. A silent peer is not asked again in this round.
    fn ask_peers(&self, peers: &mut Vec<Peer>, request: &BlockRequest) -> Vec<Vec<u8>> {
        let (Some(dialer), mut answers) = (&self.replica.dialer, Vec::new()) else {
            return Vec::new();
        };
        peers.retain(|peer| match page_transfer::ask(dialer, peer, request) {
            Ok(page) => {
                answers.push(page);
                true
            }
            Err(reason) => {
                tracing::debug!("ask {} for a page: {reason}", peer.address);
                reason.kind() != io::ErrorKind::TimedOut
            }
        });
        answers
    }

    /// Returns true if the other voters are a majority, and the options allow it.
    fn may_join_again(&self) -> bool {
        let members = self.replica.members();
        let voters = members.iter().filter(|it| it.role == Role::Voter);
        let others = voters.clone().filter(|it| it.id != self.replica.own.id);
        self.on_damage != OnDamage::Fail && 2 * others.count() > voters.count()
    }

    /// No checkpoint can change a page below a lost table, so raft stops. The next start finds
    /// the mark, and replaces the data.
    fn join_again(&self, damage: &Damage) {
        let text = format!("both copies of {damage} are damaged");
        match self.dir.write(damaged_data::LOST_TABLE, text.as_bytes()) {
            Ok(()) => {
                let failure = &self.replica.signals.failure;
                failure.get_or_init(|| dqlite_raft::Error::Other(text));
                self.replica.raft.stop();
            }
            Err(reason) => tracing::error!("{text}, and the mark cannot be written: {reason}"),
        }
    }
}

impl Schedule {
    fn is_new(&mut self, report: &str) -> bool {
        self.reported.len() < MAX_REPORTED && self.reported.insert(report.to_owned())
    }
}
