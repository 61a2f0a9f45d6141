//! Carries out the faults, and notices nodes that end without one.

use std::path::Path;
use std::time::{Duration, Instant};
use std::{fs, io};

use dqlite::{Config, Node, Policy, blocking};
use serde_json::Value;

use super::disks::{Disk, Filling, Stall, flip_bits};
use super::faults::{Fault, PastFault, Step, node_id};
use super::network::Network;
use super::pressure;
use crate::cluster::{Cluster, ClusterError, await_that};

/// The time in which a cluster must be complete after a fault.
const COMPLETE_TIMEOUT: Duration = Duration::from_mins(1);
/// The processes are checked this often meanwhile.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const STATUS_INTERVAL: Duration = Duration::from_millis(50);
/// The number of lines of the node's log that end the report of a crash.
const LOG_LINES: usize = 8;
/// One row of a large transaction.
const ROW_BYTES: usize = 1 << 20;
/// More than the space that raft has reserved for its log, so that a full disk is felt.
const ROWS_BEYOND_RESERVE: usize = 32;
/// On a busy machine, a debug build needs more than the default of 30 s for 64 rows.
const LARGE_TRANSACTION_TIMEOUT: Duration = Duration::from_mins(5);

type Result<T, E = ClusterError> = std::result::Result<T, E>;

/// Carries out the faults.
#[derive(Debug)]
pub(crate) struct Injector<'a> {
    /// The cluster, whose nodes are not restarted by their supervisors.
    pub(crate) cluster: &'a Cluster,
    /// Its network, if it has one of its own.
    pub(crate) network: Option<&'a Network>,
    /// The disk of each node, or none.
    pub(crate) disks: &'a [Disk],
    /// The database of the large transactions.
    pub(crate) large: Config,
}

/// What keeps disks full or stalled until it is dropped.
#[derive(Debug, Default)]
struct DiskFaults {
    fillings: Vec<Filling>,
    stalls: Vec<Stall>,
}

impl Injector<'_> {
    /// Begins a fault, lets it last by `rest`, ends it, and waits until the cluster is complete.
    /// The times count from `origin`.
    pub(crate) fn carry_out(
        &self,
        step: &Step,
        origin: Instant,
        rest: impl Fn(Duration) -> bool,
    ) -> Result<PastFault> {
        self.check_processes()?;
        let victims = self.victims(step)?;

        let from = origin.elapsed();
        let begun = match step.fault {
            Fault::Starvation => pressure::with_starved_nodes(self.cluster, || {
                rest(step.lasts);
                Ok(())
            }),
            Fault::SlowDisks => pressure::with_slow_disks(self.disks, || {
                rest(step.lasts / 4);
                self.begin(step, &victims)?;
                rest(step.lasts * 3 / 4);
                Ok(())
            }),
            Fault::LargeTransaction => self.begin(step, &victims).map(drop),
            _ => self.begin(step, &victims).map(|_held| {
                rest(step.lasts);
            }),
        };
        let ended = self.end(step.fault, &victims);
        let until = origin.elapsed();

        let restarts = ended.as_deref().unwrap_or_default();
        announce(step, &victims, from, until, restarts);
        begun.and(ended)?;
        Ok(PastFault {
            fault: step.fault,
            hits_leader: step.distance == 0,
            from,
            until,
        })
    }

    /// Chooses the victims of a step.
    fn victims(&self, step: &Step) -> Result<Vec<usize>> {
        // The supervisors know the leader, whether or not the cluster has TLS.
        let leader = await_that("leader", || {
            let leader = self.cluster.nodes().iter().position(Node::is_leader);
            leader.ok_or("none")
        })?;
        let size = self.cluster.nodes().len();
        let nodes = (leader + step.distance..).map(|n| n % size);
        let suits = |node: &usize| match step.fault {
            Fault::LostDisk => node_id(*node).is_none(),
            Fault::LostDiskWithId => node_id(*node).is_some(),
            _ => true,
        };
        Ok(nodes.take(size).filter(suits).take(step.victims).collect())
    }

    /// Begins the fault.
    fn begin(&self, step: &Step, victims: &[usize]) -> Result<DiskFaults> {
        let mut held = DiskFaults::default();
        for node in victims {
            self.begin_one(step.fault, *node, &mut held)?;
        }
        match (step.fault, self.network) {
            (Fault::Partition, Some(network)) => network.separate(victims)?,
            (Fault::LargeTransaction, _) => {
                let patient = Policy::default().with_timeout(LARGE_TRANSACTION_TIMEOUT);
                self.commit(step.rows, &patient)?;
            }
            // It may fail with the leader.
            (Fault::FullDisk, _) => drop(self.commit(ROWS_BEYOND_RESERVE, &Policy::default())),
            _ => {}
        }
        Ok(held)
    }

    fn begin_one(&self, fault: Fault, node: usize, held: &mut DiskFaults) -> Result<()> {
        if let Some(network) = self.network
            && matches!(fault, Fault::CutOff | Fault::PowerLoss)
        {
            network.unplug(node)?;
        }
        match fault {
            Fault::Kill | Fault::PowerLoss | Fault::SlowDisks => drop(self.cluster.kill(node)?),
            Fault::LostDisk | Fault::LostDiskWithId => {
                self.cluster.kill(node)?;
                empty(self.cluster.node(node).data_dir())?;
            }
            Fault::FlippedBits => {
                self.cluster.kill(node)?;
                flip_bits(self.cluster.node(node).data_dir())?;
            }
            Fault::FullDisk => held.fillings.push(self.disks[node].fill()?),
            Fault::StallingDisk => held.stalls.push(self.disks[node].stall()?),
            Fault::Freeze => self.cluster.pause(node)?,
            Fault::PlannedStop => drop(self.cluster.stop_node(node)?),
            Fault::CutOff | Fault::Partition | Fault::LargeTransaction | Fault::Starvation => {}
        }
        Ok(())
    }

    /// Ends the fault, and waits until the cluster is complete. Returns the restarts that the fault
    /// has caused without ending a process itself.
    fn end(&self, fault: Fault, victims: &[usize]) -> Result<Vec<String>> {
        match (fault, self.network) {
            (Fault::Partition, Some(network)) => network.reunite(victims)?,
            (Fault::CutOff | Fault::PowerLoss, Some(network)) => {
                victims.iter().try_for_each(|node| network.plug(*node))?;
            }
            (Fault::Freeze, _) => {
                for node in victims {
                    self.cluster.resume(*node)?;
                }
            }
            _ => {}
        }
        if fault.ends_process() {
            victims.iter().try_for_each(|node| self.start(*node))?;
        }
        self.wait_until_complete(if fault.needs_disk() { victims } else { &[] })
    }

    /// Waits until the cluster survives the next fault. Of the nodes whose disks had trouble, it
    /// starts those that have given up, as their supervisors would, and returns their reasons.
    pub(crate) fn wait_until_complete(&self, troubled: &[usize]) -> Result<Vec<String>> {
        let deadline = Instant::now() + COMPLETE_TIMEOUT;
        let positions = self.cluster.nodes().iter().map(status);
        let committed = positions.map(|it| it["raft"]["committed"].as_u64()).max();
        let mut restarts = Vec::new();
        loop {
            let complete = self.check_complete(troubled, committed.flatten());
            for (index, why) in self.ended() {
                // The watchdog and a failed start give their reason, and a crash does not.
                let crash = self.cluster.node(index).last_crash();
                if !troubled.contains(&index) || crash.is_none_or(|it| it.evidence.is_none()) {
                    return Err(unexplained(index, &why));
                }
                restarts.push(format!("node {index} was restarted: {why}"));
                self.start(index)?;
            }
            match complete {
                Err(_) if Instant::now() < deadline => std::thread::sleep(STATUS_INTERVAL),
                complete => return complete.map(|()| restarts),
            }
        }
    }

    /// Fails if a node has ended. To be called while there is no fault.
    pub(crate) fn check_processes(&self) -> Result<()> {
        let first = self.ended().into_iter().next();
        first.map_or(Ok(()), |(index, why)| Err(unexplained(index, &why)))
    }

    /// Starts a node in its network.
    pub(crate) fn start(&self, node: usize) -> Result<()> {
        let start = || self.cluster.start_node(node);
        match self.network {
            Some(network) => network.within(node, start)?,
            None => start(),
        }
    }

    fn check_complete(&self, troubled: &[usize], committed: Option<u64>) -> Result<()> {
        let nodes = self.cluster.nodes();
        for node in nodes {
            node.wait_fault_tolerant((nodes.len() - 1) / 2, CHECK_INTERVAL)?;
        }
        for index in troubled {
            let status = status(&nodes[*index]);
            let (disk, raft) = (&status["disk"], &status["raft"]);
            if disk["state"] != "ok" || raft["stored"].as_u64() < committed {
                let text = format!("the disk of node {index} stays behind: {disk} {raft}");
                return Err(ClusterError::TimedOut(text));
            }
        }
        Ok(())
    }

    /// The nodes whose first process since their start has ended, with the reasons.
    fn ended(&self) -> Vec<(usize, String)> {
        let nodes = self.cluster.nodes().iter().enumerate();
        let ended = nodes.filter(|(_, node)| !node.is_running() || node.restarts() > 0);
        let why = |node: &Node| {
            let Some(crash) = node.last_crash() else {
                return node.why();
            };
            let last_lines = &crash.log[crash.log.len().saturating_sub(LOG_LINES)..];
            format!("{crash}\n  {}", last_lines.join("\n  "))
        };
        ended.map(|(index, node)| (index, why(node))).collect()
    }

    fn commit(&self, rows: usize, policy: &Policy) -> io::Result<()> {
        let row = vec![7_u8; ROW_BYTES];
        let committed = blocking::Connection::open(&self.large).and_then(|mut connection| {
            connection.execute(
                "CREATE TABLE IF NOT EXISTS large (id INTEGER PRIMARY KEY, data BLOB)",
                (),
            )?;
            connection.with_transaction_as(policy, None, |transaction| {
                for id in 0..rows {
                    let sql = "INSERT OR REPLACE INTO large VALUES (?, ?)";
                    let id = i64::try_from(id).unwrap_or_default();
                    transaction.execute(sql, (id, row.as_slice()))?;
                }
                Ok::<_, dqlite::Error>(())
            })
        });
        committed.map_err(|error| {
            io::Error::other(format!("a transaction of {rows} MiB failed: {error}"))
        })
    }
}

#[expect(clippy::print_stdout, reason = "shows the progress of a program")]
fn announce(step: &Step, victims: &[usize], from: Duration, until: Duration, restarts: &[String]) {
    println!(
        "{:7.1} s  {:18} nodes {victims:?} for {:.1} s, complete after {:.1} s",
        from.as_secs_f64(),
        step.fault,
        step.lasts.as_secs_f64(),
        until.saturating_sub(from).as_secs_f64(),
    );
    for restart in restarts {
        println!("{:11}{}", "", restart.lines().next().unwrap_or_default());
    }
}

/// Null if the node does not answer.
fn status(node: &Node) -> Value {
    node.status(CHECK_INTERVAL).unwrap_or_default()
}

fn unexplained(index: usize, why: &str) -> ClusterError {
    io::Error::other(format!(
        "node {index} ended, and no fault explains it: {why}"
    ))
    .into()
}

/// Removes the content of a directory, which may be a mount point.
fn empty(directory: &Path) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            fs::remove_dir_all(entry.path())?;
        } else {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}
