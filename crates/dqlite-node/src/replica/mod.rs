//! This node's copy of the databases: the store, and the raft that replicates it.
//!
//! ```text
//! sessions ─► store ◄── machine ──► raft ◄── environment: clock, streams, snapshots of the leader
//! ```

pub(crate) mod clock;
mod dialer;
pub(crate) mod disk_space;
mod draft_pace;
mod environment;
pub(crate) mod freshness;
pub(crate) mod gate;
pub(crate) mod machine;
pub(crate) mod outcomes;
mod read_counters;
pub(crate) mod records;
pub(crate) mod repairs;
mod shutdown_checkpoint;
pub(crate) mod sizes;
mod store_host;
pub(crate) mod store_snapshot;
pub(crate) mod thread_activity;
pub(crate) mod tls_stream;
pub(crate) mod traffic;
pub(crate) mod transfer;
pub(crate) mod upkeep;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use dqlite_log::SystemDirectory;
use dqlite_proto::session_state::{Leadership, Question};
use dqlite_proto::{NodeInfo, Role};
use dqlite_raft::{Change, Error, Peer, Raft, State, boot_time};
use dqlite_store::Store;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use self::clock::{Clock, RaftTimes};
use self::environment::Environment;
use self::freshness::Freshness;
use self::machine::Machine;
use self::outcomes::Fate;
use self::read_counters::ReadCounters;
use self::records::archive_table::ArchivePlaces;
use self::records::archive_times::ArchiveTimes;
use self::records::cluster_id_file;
use self::records::last_backups::LastBackups;
use self::records::member_directories::MemberDirectories;
use self::sizes::Sizes;
use self::store_host::StoreHost;
use self::traffic::RaftTraffic;
use crate::config::NodeConfig;
use crate::peer::ClusterTopology;
use crate::peer::affiliation::{Affiliation, Standing};
use crate::peer::cluster_id::ClusterId;
use crate::peer::comparison::is_lone_voter;
use crate::peer::first_stream::FirstStream;
use crate::peer::link_protocol::Activity;
use crate::resources::disk_health::DiskHealth;
use crate::resources::memory_budget::MemoryBudget;
use crate::resources::memory_limit;
use crate::storage::data_dir::is_bootstrap;
use crate::storage::raft_log::node_info;

pub(crate) use self::dialer::Network;

/// A leader serves again if its lease is renewed within this time. A large transaction delays the
/// answers of its followers.
const LEASE_GRACE: Duration = Duration::from_secs(3);
/// Raft ends a barrier when it loses its majority, unless its thread hangs.
const BARRIER_TIMEOUT: Duration = Duration::from_mins(2);
/// Raft ends a promotion by itself if the member goes away or makes no progress.
const CHANGE_TIMEOUT: Duration = Duration::from_hours(1);

/// What a replica is made from.
#[derive(Debug)]
pub(crate) struct Setup {
    pub(crate) config: NodeConfig,
    pub(crate) own: Peer,
    pub(crate) directory: PathBuf,
    /// `None` while a directory is repaired.
    pub(crate) network: Option<Network>,
}

/// What raft's thread tells the rest of the node.
#[derive(Debug, Default)]
pub(crate) struct Signals {
    pub(crate) clock: Clock,
    pub(crate) traffic: RaftTraffic,
    /// A leader is known, or the members have changed.
    pub(crate) topology_changed: Notify,
    /// Why raft has stopped for good.
    pub(crate) failure: std::sync::OnceLock<Error>,
    /// The address of a leader that has gone on without entries that were committed here.
    pub(crate) diverged_from: std::sync::OnceLock<String>,
}

pub(crate) struct Replica {
    pub(crate) own: Peer,
    pub(crate) raft: Raft,
    pub(crate) store: Arc<Store>,
    pub(crate) signals: Arc<Signals>,
    pub(crate) freshness: Freshness,
    pub(crate) reads: ReadCounters,
    pub(crate) disk: Arc<DiskHealth>,
    pub(crate) memory: Arc<MemoryBudget>,
    pub(crate) resources: Arc<StoreHost>,
    machine: Arc<Machine>,
    dialer: Option<Arc<dialer::Dialer>>,
    pub(crate) times: RaftTimes,
    pub(crate) failure_domain: u64,
    pub(crate) weight: AtomicU64,
    pub(crate) affiliation: Arc<Affiliation>,
    pub(crate) first_stream: FirstStream,
    /// The last member that this node has removed, if that member was running.
    pub(crate) retired: Mutex<Option<u64>>,
    pub(crate) backups: LastBackups,
    /// For each database, the damaged page at which its last dump has ended. A reply that has begun
    /// cannot name a reason, so the next dump reads this page first.
    pub(crate) failed_dumps: Mutex<BTreeMap<String, u32>>,
    pub(crate) archives: ArchiveTimes,
    pub(crate) archive_places: Mutex<ArchivePlaces>,
    pub(crate) directories: MemberDirectories,
    /// The option `voters`.
    pub(crate) wanted_voters: u32,
}

impl Replica {
    /// Loads the directory and starts raft. Much data takes time.
    pub(crate) fn start(setup: Setup) -> Result<Self, Error> {
        let wants_differences = setup.network.is_some() && !setup.config.whole_pages;
        let (mut replica, config, environment) = Self::assemble(setup)?;
        replica
            .raft
            .start(config, environment.machine.clone(), Arc::new(environment))?;
        // A start that refuses the directory must leave it unchanged, so the mark comes only now.
        replica.machine.choose_differences(wants_differences);
        replica.first_stream = FirstStream::new(replica.raft.status().log_end() > 0);
        // Only a lone voter leads without hearing of its peers.
        if !is_lone_voter(&replica.members(), replica.own.id) {
            replica.affiliation.set_standing(Standing::Sound);
        }
        Ok(replica)
    }

    fn assemble(setup: Setup) -> Result<(Self, dqlite_raft::Config, Environment), Error> {
        let Setup {
            config,
            own,
            directory,
            network,
        } = setup;
        let (raft, times) = (Raft::default(), RaftTimes::new(config.network_latency_ms));
        let affiliation = Arc::new(Affiliation::new(cluster_id_file::read(&directory, own.id)));
        let memory = Arc::new(memory_limit::budget(&config));
        memory_limit::limit_heaps(&memory);
        let sizes = Sizes::new(&config, memory.limit());
        let files = Arc::new(SystemDirectory::at(&directory)?);
        let machine = Machine::new(sizes, raft.clone(), Arc::clone(&memory), files);
        let machine = Arc::new(machine);
        if let Some(network) = &network {
            machine.host.members.ask_with(own.id, network.asker());
        }
        let dialer =
            |network| dialer::Dialer::new(network, &config, own.clone(), Arc::clone(&affiliation));
        let dialer = network.map(dialer);
        let raft_config = raft_config(&config, sizes, own.clone(), directory);
        let directories = MemberDirectories::read(&raft_config.directory, own.id);
        let replica = Self {
            disk: Arc::clone(&machine.host.disk),
            resources: Arc::clone(&machine.host),
            machine: Arc::clone(&machine),
            dialer,
            own,
            raft,
            store: Arc::clone(&machine.store),
            signals: Arc::default(),
            freshness: Freshness::default(),
            reads: ReadCounters::default(),
            memory,
            times,
            failure_domain: config.failure_domain.0,
            weight: AtomicU64::new(config.weight.into()),
            affiliation,
            first_stream: FirstStream::new(false),
            failed_dumps: Mutex::default(),
            retired: Mutex::default(),
            backups: LastBackups::read(&raft_config.directory),
            archives: ArchiveTimes::default(),
            archive_places: Mutex::default(),
            directories,
            wanted_voters: config.voters,
        };
        let environment = Environment {
            raft: replica.raft.clone(),
            machine,
            signals: Arc::clone(&replica.signals),
            disk: Arc::clone(&replica.disk),
            dialer: replica.dialer.clone(),
        };
        Ok((replica, raft_config, environment))
    }

    /// Divides the memory again, after a change of its limit.
    pub(crate) fn follow_memory_limit(&self, config: &NodeConfig) {
        let sizes = Sizes::new(config, self.memory.limit());
        self.machine.resize(sizes);
    }

    /// The members in this node's log.
    pub(crate) fn members(&self) -> Vec<NodeInfo> {
        self.topology().members
    }

    /// The other members that get the log. Those that raft has heard last come first, so a request
    /// waits for a silent member only if the others cannot help.
    fn replicating_peers(&self) -> Vec<Peer> {
        let mut members = self.raft.topology().members;
        members.retain(|it| it.role != dqlite_raft::Role::Spare && it.id != self.own.id);
        members.sort_by_cached_key(|it| Reverse(self.signals.traffic.last_message(it.id)));
        members.iter().map(Peer::from).collect()
    }

    /// The leader and the members. Like an upstream node, only a voter names a leader: the others
    /// do not notice when it is gone.
    pub(crate) fn topology(&self) -> ClusterTopology {
        let topology = self.raft.topology();
        let members: Vec<NodeInfo> = topology.members.into_iter().map(node_info).collect();
        let votes = members
            .iter()
            .any(|it| it.id == self.own.id && it.role == Role::Voter);
        let leader = topology
            .leader
            .filter(|_| votes)
            .map(|Peer { id, address }| (id, address));
        ClusterTopology { leader, members }
    }

    /// The leader that clients are sent to. That is not this node if its lease has ended long ago.
    /// A node that does not agree with its peers names none.
    pub(crate) fn known_leader(&self) -> Option<(u64, String)> {
        let has_expired = |end: Duration| end + self.lease_grace() < boot_time();
        self.topology()
            .leader
            .filter(|_| self.affiliation.is_sound())
            .filter(|_| !self.raft.status().lease_end.is_some_and(has_expired))
    }

    /// The present election timeout. It is longer than that of `times` under pressure.
    pub(crate) fn election_timeout(&self) -> Duration {
        self.times.under_pressure(&self.raft.status()).election
    }

    /// Returns true if a read may begin at once. Regular calls keep the lease from ending.
    pub(crate) fn has_lease(&self) -> bool {
        self.raft.use_lease(boot_time())
    }

    /// Waits until the lease covers the time of this call. Returns false if leadership ends, or if
    /// no majority answers in time.
    pub(crate) fn wait_for_lease(&self) -> bool {
        let arrived = boot_time();
        if self.raft.use_lease(arrived) {
            return true;
        }
        let ended = self.raft.status().lease_end.unwrap_or(arrived);
        let deadline = Instant::now() + (ended + self.lease_grace()).saturating_sub(arrived);
        let is_decided = |status: &dqlite_raft::Status| {
            status.state != State::Leader || status.has_lease(arrived)
        };
        let status = self.raft.wait_for(deadline, is_decided);
        status.is_some_and(|status| status.state == State::Leader)
    }

    /// An idle leader lets its lease end for some heartbeat intervals, which can be long. A slow
    /// one gets each renewal late, and must not hide from its clients while raft lets it lead.
    fn lease_grace(&self) -> Duration {
        let timeout = self.election_timeout();
        if timeout > self.times.election {
            return LEASE_GRACE.max(timeout * 2);
        }
        LEASE_GRACE.max(timeout)
    }

    /// Waits until a majority has confirmed that this node leads.
    pub(crate) fn barrier(&self) -> Result<(), Error> {
        self.barrier_within(BARRIER_TIMEOUT)
            .unwrap_or(Err(Error::LeadershipLost))
    }

    /// The same with a timeout. Returns `None` if raft has not decided by then.
    pub(crate) fn barrier_within(&self, timeout: Duration) -> Option<Result<(), Error>> {
        let (done, result) = mpsc::sync_channel(1);
        // The caller may have stopped waiting.
        self.raft
            .barrier(Box::new(move |confirmed| drop(done.send(confirmed))));
        let deadline = Instant::now() + timeout;
        loop {
            let left = deadline.checked_duration_since(Instant::now())?;
            match result.recv_timeout(left.min(self.times.election)) {
                Ok(confirmed) => return Some(confirmed),
                // Raft's thread does not answer while it waits for the disk.
                Err(mpsc::RecvTimeoutError::Timeout) if self.raft.status().is_elected() => {}
                Err(_) => return Some(Err(Error::LeadershipLost)),
            }
        }
    }

    pub(crate) async fn change(&self, change: Change) -> Result<(), Error> {
        let (done, result) = oneshot::channel();
        // The caller may have stopped waiting.
        self.raft
            .change(change, Box::new(move |changed| drop(done.send(changed))));
        let result = tokio::time::timeout(CHANGE_TIMEOUT, result).await;
        result
            .ok()
            .and_then(Result::ok)
            .unwrap_or(Err(Error::LeadershipLost))
    }

    /// The present or last leadership of this node.
    pub(crate) fn leadership(&self) -> Leadership {
        self.resources.outcomes.leadership(self.cluster_number())
    }

    /// What has become of a request to an earlier leader.
    pub(crate) fn fate_of(&self, question: &Question) -> Fate {
        let (cluster, committed) = (self.cluster_number(), self.raft.status().committed);
        self.resources.outcomes.answer(question, cluster, committed)
    }

    fn cluster_number(&self) -> u64 {
        self.affiliation.cluster().map_or(0, ClusterId::number)
    }

    /// Why this other node may get no messages from raft at the moment.
    pub(crate) fn activity_for(&self, id: u64) -> Activity {
        let Signals { clock, traffic, .. } = &*self.signals;
        if self.disk.is_handing_over() {
            Activity::Regular
        } else if clock.busy_since(self.times.heartbeat).is_some() {
            Activity::Busy
        } else if traffic.is_sending_large_message(id) && clock.is_read(self.times.heartbeat) {
            Activity::LargeMessage
        } else {
            Activity::Regular
        }
    }
}

impl std::fmt::Debug for Replica {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Replica")
            .field(&self.own)
            .field(&self.raft)
            .finish()
    }
}

pub(crate) fn raft_config(
    config: &NodeConfig,
    sizes: Sizes,
    own: Peer,
    directory: PathBuf,
) -> dqlite_raft::Config {
    let times = RaftTimes::new(config.network_latency_ms);
    dqlite_raft::Config {
        bootstrap: is_bootstrap(own.id),
        own,
        directory,
        heartbeat: times.heartbeat,
        election_timeout: times.election,
        compress_snapshots: sizes.compresses_snapshots,
        segment_bytes: dqlite_log::SEGMENT_BYTES,
        message_bytes: dqlite_raft::PART_BYTES,
    }
}
