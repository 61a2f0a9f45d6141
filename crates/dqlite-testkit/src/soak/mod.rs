//! One long trial of all features together, on three nodes with little memory and disk.
//!
//! ```text
//! rolling upgrade │ deployments and all faults │ the faults that end no process │ checks
//!                                               samples of memory, disk, threads and files
//! ```
//!
//! The application works throughout, and checks the data at the end. A leak would never show in
//! processes that are killed every few seconds, so they live through the second half.
//!
//! The program `soak` runs it.

mod application;
mod usage;

use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant, SystemTime};

use dqlite::{Config, Event, Node, NodeBuilder};

use self::application::Application;
use self::usage::Usage;
use crate::chaos::Error;
use crate::chaos::disks::{Disk, Disks};
use crate::chaos::faults::{self, Fault, PastFault, Schedule};
use crate::chaos::injector::Injector;
use crate::chaos::network::Network;
use crate::chaos::unknown_outcomes::{self, AnswerLog};
use crate::cluster::Cluster;

/// The number of nodes.
pub const NODES: usize = 3;
const MEMORY_LIMIT_BYTES: u64 = 96 << 20;
/// That is about what the manual asks for this data.
const DISK_BYTES: u32 = 1 << 30;
/// Files of the archive expire during the run.
const ARCHIVE_KEEP: Duration = Duration::from_mins(5);
/// Each step of the rolling upgrade takes this part of the time.
const UPGRADE_PARTS: u32 = 60;
/// The first half has this many deployments, each followed by faults.
const DEPLOYMENTS: u32 = 6;
/// In a shorter run, the caches of the nodes still fill, and that looks like a leak.
const MIN_TIME_FOR_GROWTH: Duration = Duration::from_mins(30);
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);
/// The ratio of the pauses to those of `chaos`, so that a migration can end between two faults.
const PAUSE_FACTOR: u32 = 8;

/// One run.
#[derive(Debug)]
pub struct Settings {
    /// The executable `dqlite`.
    pub executable: PathBuf,
    /// That of the released commit, with which the nodes begin.
    pub released: PathBuf,
    /// An interpreter that has the packages `dqlite` and Django.
    pub python: PathBuf,
    /// The program with the clients.
    pub application: PathBuf,
    /// How long the clients work.
    pub time: Duration,
    /// Determines the faults.
    pub seed: u64,
    /// The directory for the logs of the nodes.
    pub logs: PathBuf,
}

/// The surroundings of the cluster.
struct Trial<'a> {
    settings: &'a Settings,
    network: &'a Network,
    stop: &'a Receiver<()>,
    /// Has the secret, the archive and the files of the application.
    directory: &'a Path,
    begun: Instant,
}

/// Returns true if all is correct. The run ends early when the sender of `stop` is dropped.
#[expect(clippy::print_stdout, reason = "shows the progress of a program")]
pub fn run(
    settings: &Settings,
    network: &Network,
    maker: &Disks,
    stop: &Receiver<()>,
) -> Result<bool, Error> {
    let directory = tempfile::tempdir()?;
    let trial = Trial {
        settings,
        network,
        stop,
        directory: directory.path(),
        begun: Instant::now(),
    };
    let origin = SystemTime::now();
    trial.create_secret()?;

    let addresses: Vec<_> = (0..NODES).map(|index| network.address(index)).collect();
    let mut cluster = Cluster::describe_at(&settings.released, &addresses, |it| it)?;
    let mut disks = Vec::new();
    for index in 0..NODES {
        disks.push(maker.mount(cluster.node(index).data_dir(), DISK_BYTES)?);
        let released = trial.describe(&cluster, index, &settings.released);
        cluster.replace(index, trial.build(released, index)?);
        trial.injector(&cluster, &disks)?.start(index)?;
    }
    trial.injector(&cluster, &disks)?.wait_until_complete(&[])?;

    let mut application = Application::start(&mut trial.application(&cluster))?;
    let half_time = Instant::now() + settings.time / 2;
    let end = Instant::now() + settings.time;
    trial.upgrade(&mut cluster, &disks)?;
    application.announce("upgraded")?;

    let injector = trial.injector(&cluster, &disks)?;
    let mut faults = Fault::ALL.to_vec();
    let (mut answers, mut past) = (AnswerLog::default(), Vec::new());
    for round in 0..DEPLOYMENTS {
        trial.deploy(&injector, &mut application)?;

        let left = half_time.saturating_duration_since(Instant::now());
        let deadline = Instant::now() + left / (DEPLOYMENTS - round);
        let schedule = Schedule::new(settings.seed + u64::from(round), NODES, faults.clone());
        let observe = || answers.observe(cluster.nodes());
        past.extend(trial.break_nodes(&injector, schedule, deadline, observe)?);
    }

    let mut usage = Usage::default();
    faults.retain(|fault| !fault.ends_process());
    let sample = || {
        usage.sample(cluster.nodes(), application.pid());
        answers.observe(cluster.nodes());
    };
    let schedule = Schedule::new(settings.seed, NODES, faults);
    past.extend(trial.break_nodes(&injector, schedule, end, sample)?);

    let is_data_correct = application.finish()?;
    injector.check_processes()?;

    answers.observe(cluster.nodes());
    let writes = application::unknown_writes(trial.directory, origin)?;
    let unknown = unknown_outcomes::judge(&writes, &past, &answers);

    print!("{unknown}{usage}");
    let mut violations = unknown.violations;
    if settings.time >= MIN_TIME_FOR_GROWTH {
        violations.extend(usage.violations());
    } else {
        println!("The run is too short to judge the growth of resources.");
    }
    for node in cluster.nodes() {
        if !node.data_dir().join("pages").exists() {
            violations.push(format!("{} has no page file", node.address()));
        }
    }
    if !cluster.nodes().iter().any(has_answered_fresh_reads) {
        violations.push("no follower has answered a fresh read".to_owned());
    }
    for violation in &violations {
        println!("VIOLATION: {violation}");
    }
    Ok(is_data_correct && violations.is_empty())
}

/// A fresh read on the leader has another counter.
fn has_answered_fresh_reads(node: &Node) -> bool {
    let status = node.status(STATUS_TIMEOUT).unwrap_or_default();
    status["reads"]["fresh"].as_u64().is_some_and(|it| it > 0)
}

// The cluster and its clients.
impl Trial<'_> {
    fn secret(&self) -> PathBuf {
        self.directory.join("secret")
    }

    fn archive(&self) -> PathBuf {
        self.directory.join("archive")
    }

    fn create_secret(&self) -> Result<(), Error> {
        let mut command = Command::new(&self.settings.executable);
        let created = command
            .args(["secret", "new"])
            .arg(self.secret())
            .output()?;
        if !created.status.success() {
            return Err(String::from_utf8_lossy(&created.stderr).into());
        }
        Ok(())
    }

    /// The options that both versions know.
    fn describe(&self, cluster: &Cluster, index: usize, executable: &Path) -> NodeBuilder {
        let builder = Node::builder(cluster.address(index), cluster.node(index).data_dir())
            .executable(executable)
            .cluster(cluster.addresses())
            .restart(false)
            .ready_grace(Duration::ZERO)
            .secret_file(self.secret())
            .http_address(&self.network.http_address(index))
            .http_behind_proxy(true)
            .memory_limit_bytes(MEMORY_LIMIT_BYTES)
            .archive(self.archive())
            .archive_keep(ARCHIVE_KEEP);

        match faults::node_id(index) {
            Some(id) => builder.node_id(id),
            None => builder,
        }
    }

    fn build(&self, builder: NodeBuilder, index: usize) -> Result<Node, Error> {
        let node = builder.build()?;

        fs::create_dir_all(&self.settings.logs)?;
        let name = format!("soak-{}-node-{index}.log", self.settings.seed);
        let mut options = File::options();
        options.create(true).append(true);
        let mut log = options.open(self.settings.logs.join(name))?;

        let begun = self.begun;
        node.on_event(move |event| {
            // A log that cannot be written must not end the run.
            if let Event::Log(line) = event {
                let _ = writeln!(log, "{:7.1} s {line}", begun.elapsed().as_secs_f64());
            }
        });
        Ok(node)
    }

    fn injector<'a>(
        &'a self,
        cluster: &'a Cluster,
        disks: &'a [Disk],
    ) -> Result<Injector<'a>, Error> {
        let (hosts, secret) = (cluster.addresses().join(","), self.secret());
        let url = format!("dqlites://{hosts}/large?secret_file={}", secret.display());

        Ok(Injector {
            cluster,
            network: Some(self.network),
            disks,
            large: Config::parse(&url)?,
        })
    }

    fn application(&self, cluster: &Cluster) -> Command {
        let settings = self.settings;
        let mut command = Command::new(&settings.python);
        command.arg(&settings.application);
        command.arg("--executable").arg(&settings.executable);
        command.arg("--directory").arg(self.directory);
        command.arg("--secret").arg(self.secret());
        command.arg("--archive").arg(self.archive());
        command.arg(format!("--duration={}", settings.time.as_secs()));
        command.arg("--nodes").args(cluster.addresses());
        command.arg("--sockets");
        command.args(cluster.nodes().iter().filter_map(Node::socket_path));
        command.arg("--http");
        command.args((0..NODES).map(|index| self.network.http_address(index)));
        command
    }
}

// What happens to the cluster.
impl Trial<'_> {
    /// Returns false if the run is stopped.
    fn rest(&self, time: Duration) -> bool {
        self.stop.recv_timeout(time) == Err(RecvTimeoutError::Timeout)
    }

    #[expect(clippy::print_stdout, reason = "shows the progress of a program")]
    fn upgrade(&self, cluster: &mut Cluster, disks: &[Disk]) -> Result<(), Error> {
        for index in 0..NODES {
            self.rest(self.settings.time / UPGRADE_PARTS);
            self.injector(cluster, disks)?.check_processes()?;
            cluster.stop_node(index)?;

            let upgraded = self.describe(cluster, index, &self.settings.executable);
            cluster.replace(index, self.build(upgraded, index)?);

            let injector = self.injector(cluster, disks)?;
            injector.start(index)?;
            injector.wait_until_complete(&[])?;
            let seconds = self.begun.elapsed().as_secs_f64();
            println!("{seconds:7.1} s  node {index} is upgraded");
        }
        Ok(())
    }

    /// Lets each machine run a migration, and then restarts one node after the other.
    #[expect(clippy::print_stdout, reason = "shows the progress of a program")]
    fn deploy(&self, injector: &Injector<'_>, application: &mut Application) -> Result<(), Error> {
        application.announce("deploy")?;
        for index in 0..NODES {
            injector.check_processes()?;
            injector.cluster.stop_node(index)?;
            injector.start(index)?;
            injector.wait_until_complete(&[])?;
        }
        application.announce("deployed")?;

        let seconds = self.begun.elapsed().as_secs_f64();
        println!("{seconds:7.1} s  a deployment is complete");
        Ok(())
    }

    /// Begins and ends these faults until the deadline. Calls `sample` before each fault, when the
    /// cluster is complete and has had a pause.
    fn break_nodes(
        &self,
        injector: &Injector<'_>,
        schedule: Schedule,
        deadline: Instant,
        mut sample: impl FnMut(),
    ) -> Result<Vec<PastFault>, Error> {
        let mut past = Vec::new();
        for step in schedule {
            if !self.rest(step.quiet * PAUSE_FACTOR) {
                break;
            }
            sample();
            if Instant::now() >= deadline {
                break;
            }

            past.push(injector.carry_out(&step, self.begun, |time| self.rest(time))?);
        }
        Ok(past)
    }
}
