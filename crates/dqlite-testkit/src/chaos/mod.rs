//! Breaks nodes of a cluster while clients work, and checks that nothing is lost, doubled or stale.
//!
//! ```text
//!  faults: list from a seed ──► cluster, network, disks
//!                                   ▲
//!  clients: pool, asynchronous, ────┘
//!  blocking, Python, HTTP ──► journals ──► checks, report
//! ```
//!
//! The program `chaos` runs it.

mod cancellation;
pub mod checks;
pub mod clients;
pub mod concurrent;
mod coordination;
pub mod deferred;
pub mod disks;
pub mod faults;
mod feed;
mod http;
pub(crate) mod injector;
pub mod network;
mod pressure;
pub mod read_levels;
pub mod report;
mod row_locks;
pub mod serializability;
pub mod signals;
pub mod unknown_outcomes;
pub mod workloads;

use std::cell::Cell;
use std::fs::File;
use std::io::{self, Write as _};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::thread::{self, ScopedJoinHandle};
use std::time::{Duration, Instant};

use dqlite::{Config, LogLevel};

use self::clients::ClientKind;
use self::coordination::Role;
use self::deferred::{Attempt, Mode, Summary};
use self::disks::Disks;
use self::faults::{Fault, PastFault, Schedule};
use self::feed::Follower;
use self::injector::Injector;
use self::network::Network;
use self::read_levels::Reader;
use self::report::Report;
use self::unknown_outcomes::AnswerLog;
use self::workloads::{DATABASE, Journal, PythonClient, Shared, Worker, Workload};
use crate::cluster::{Cluster, ClusterError};
use crate::ports;

/// The database of the large transactions.
const LARGE_DATABASE: &str = "large";
/// The time for the last calls after the last fault.
const SETTLED: Duration = Duration::from_millis(500);

/// Nodes have a page file from the start, after some seconds, or after a large transaction.
const PAGE_FILE_THRESHOLDS: [u64; 3] = [0, 256 << 10, 16 << 20];
const PAGE_CACHE_BYTES: u64 = 128 << 10;

/// An error that prevents a run.
pub type Error = Box<dyn std::error::Error + Send + Sync>;

/// One run.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The executable `dqlite`.
    pub executable: PathBuf,
    /// The number of nodes.
    pub nodes: usize,
    /// How long faults are begun.
    pub time: Duration,
    /// Determines the faults.
    pub seed: u64,
    /// The kinds of faults.
    pub faults: Vec<Fault>,
    /// How many faults of the list are left out at its beginning.
    pub skip: usize,
    /// An interpreter that has the packages `dqlite`, `SQLAlchemy` and Django.
    pub python: Option<PathBuf>,
    /// The clients make each [`Mistake`](clients::Mistake) on purpose.
    pub makes_mistakes: bool,
    /// A directory for the logs of the nodes.
    pub logs: Option<PathBuf>,
}

/// What this process can break besides the processes of nodes.
#[derive(Debug)]
pub struct Machines {
    /// A network for each node.
    pub network: Option<Network>,
    /// A disk for each node.
    pub disks: Option<Disks>,
}

/// What has happened to the nodes so far.
#[derive(Default)]
struct Past {
    faults: Vec<PastFault>,
    answers: AnswerLog,
}

impl Past {
    fn judge_unknown_outcomes(
        &mut self,
        cluster: &Cluster,
        journals: &[Journal],
        report: &mut Report,
    ) {
        self.answers.observe(cluster.nodes());
        let writes: Vec<_> = journals.iter().flat_map(|it| it.unknown.clone()).collect();

        report.unknown = unknown_outcomes::judge(&writes, &self.faults, &self.answers);
        report.violations.append(&mut report.unknown.violations);
    }
}

/// Runs the workloads during the faults. The run ends early when the sender of `stop` is dropped.
pub fn run(settings: &Settings, machines: &Machines, stop: &Receiver<()>) -> Result<Report, Error> {
    let network = machines.network.as_ref();
    let all = |address_of: fn(&Network, usize) -> String| {
        let address = |index| match network {
            Some(network) => Ok(address_of(network, index)),
            None => ports::free_address(),
        };
        (0..settings.nodes)
            .map(address)
            .collect::<io::Result<Vec<_>>>()
    };
    let (addresses, http_addresses) = (all(Network::address)?, all(Network::http_address)?);
    let cluster = describe(settings, &addresses, &http_addresses)?;
    let mut disks = Vec::new();
    if let Some(maker) = &machines.disks
        && settings.faults.iter().any(|fault| fault.needs_disk())
    {
        for node in cluster.nodes() {
            disks.push(maker.mount(node.data_dir(), disks::DISK_BYTES)?);
        }
    }
    let config = Config::parse(&addresses.join(","))?;
    let injector = Injector {
        cluster: &cluster,
        network,
        disks: &disks,
        large: config.with_database(LARGE_DATABASE),
    };
    let shared = Shared::new();
    for (index, node) in cluster.nodes().iter().enumerate() {
        if let Some(directory) = &settings.logs {
            let begun = shared.begun;
            let mut log = File::create(directory.join(format!("{}-{index}.log", settings.nodes)))?;
            // A log that cannot be written must not end the run.
            node.on_event(move |event| drop(writeln!(log, "{:?} {event:?}", begun.elapsed())));
        }
        injector.start(index)?;
    }
    injector.wait_until_complete(&[])?;
    let http_addresses = http_addresses.iter().map(|address| address.parse());
    let http_addresses = http_addresses.collect::<Result<Vec<_>, _>>()?;
    let mut report = run_clients(settings, &injector, &http_addresses, &shared, stop)?;
    let config = Config::parse(&addresses.join(","))?.with_database(DATABASE);
    report.violations.extend(http::check(&config)?);
    Ok(report)
}

fn describe(
    settings: &Settings,
    addresses: &[String],
    http_addresses: &[String],
) -> Result<Cluster, Error> {
    let (voters, index) = (u32::try_from(settings.nodes)?, Cell::new(0));
    Ok(Cluster::describe_at(
        &settings.executable,
        addresses,
        |builder| {
            let builder = Network::trust_clients(builder);
            let mut builder = builder.voters(voters);
            let index = index.replace(index.get() + 1);
            builder = builder
                .page_file_threshold_bytes(PAGE_FILE_THRESHOLDS[index % PAGE_FILE_THRESHOLDS.len()])
                .page_cache_bytes(PAGE_CACHE_BYTES)
                .http_address(&http_addresses[index]);
            if let Some(id) = faults::node_id(index) {
                builder = builder.node_id(id);
            }
            if settings.logs.is_some() {
                builder = builder.log_level(LogLevel::Debug);
            }
            builder
        },
    )?)
}

/// Lets all clients work on a complete cluster during the faults, and checks what they saw.
fn run_clients(
    settings: &Settings,
    injector: &Injector<'_>,
    http_nodes: &[SocketAddr],
    shared: &Shared,
    stop: &Receiver<()>,
) -> Result<Report, Error> {
    let addresses = injector.cluster.addresses();
    // Clients that share a configuration also share what they know about the leader.
    let config = || Config::parse(&addresses.join(",")).map(|new| new.with_database(DATABASE));
    let concurrent_config = || config().map(|it| it.with_database(concurrent::DATABASE));
    let modes = Mode::all(settings.makes_mistakes);
    create_tables(&config()?, &concurrent_config()?)?;
    let mut follower = Follower::start(&config()?)?;
    let runtime = tokio::runtime::Runtime::new()?;
    let mut python_clients = start_python_clients(settings, &addresses)?;
    (python_clients.iter_mut()).try_for_each(PythonClient::wait_ready)?;
    let (mut violations, mut past) = (Vec::new(), Past::default());
    let (journals, readers, attempts, random) = thread::scope(|scope| {
        let mut working = Vec::new();
        for client in ClientKind::RUST {
            for workload in Workload::ALL {
                let worker = Worker {
                    workload,
                    client,
                    mistake: workload.mistake().filter(|_| settings.makes_mistakes),
                    shared,
                };
                let handle = runtime.handle();
                working.push(scope.spawn(move || Ok(worker.run(&config()?, handle)?)));
            }
        }
        let cancelling = || Ok(runtime.block_on(cancellation::run(&config()?, shared))?);
        working.push(scope.spawn(cancelling));
        let relayed = || Ok(http::run(http_nodes, shared));
        working.extend([(); http::CLIENTS].map(|()| scope.spawn(relayed)));
        let locking = || Ok(row_locks::run(&config()?, shared)?);
        working.extend([(); row_locks::CLIENTS].map(|()| scope.spawn(locking)));
        for client in python_clients {
            working.push(scope.spawn(|| Ok(client.run(shared)?)));
        }
        let reading = Reader::ALL
            .map(|reader| scope.spawn(move || Ok((reader, reader.run(&config()?, shared)))));
        let append = |mode: Mode| {
            let run = move || Ok(deferred::run(&mode.config(&config()?), shared, mode)?);
            [(); deferred::CLIENTS].map(|()| scope.spawn(run))
        };
        let appending = modes.map(append);
        let random = [(); concurrent::CLIENTS]
            .map(|()| scope.spawn(|| Ok(concurrent::run(&concurrent_config()?, shared)?)));
        let holding = Role::ALL.map(|role| scope.spawn(move || role.run(&config()?, shared)));
        scope.spawn(|| follower.run(shared));
        if let Err(reason) = break_nodes(settings, injector, shared, stop, &mut past) {
            violations.push(reason.to_string());
        }
        thread::sleep(SETTLED);
        shared.end();
        violations.extend(join_all(holding).err().map(|it| it.to_string()));
        let (journals, readers) = (join_all(working), join_all(reading));
        (journals, readers, appending.map(join_all), join_all(random))
    });
    violations.extend(injector.check_processes().err().map(|it| it.to_string()));
    violations.dedup();
    let (journals, readers) = (journals?, readers?);
    violations.extend(workloads::check(&config()?, &journals)?);
    violations.extend(follower.check(&config()?)?);
    violations.extend(read_levels::check(&readers));
    violations.extend(coordination::check(&config()?)?);
    let summaries = check_lists(&config()?, modes.into_iter().zip(attempts), &mut violations)?;
    let random: Vec<_> = random?.into_iter().flatten().collect();
    violations.extend(concurrent::check(&concurrent_config()?, &random)?);
    let mut report = Report::new(&past.faults, &journals, summaries, violations);
    past.judge_unknown_outcomes(injector.cluster, &journals, &mut report);
    report.concurrent = concurrent::Summary::of(&random);
    report.calls += readers.iter().map(|(_, seen)| seen.len()).sum::<usize>();
    Ok(report)
}

/// Checks the transactions that read first, for each of their modes.
fn check_lists(
    config: &Config,
    runs: impl Iterator<Item = (Mode, Result<Vec<Vec<Attempt>>, Error>)>,
    violations: &mut Vec<String>,
) -> Result<Vec<(Mode, Summary)>, Error> {
    let mut summaries = Vec::new();
    for (mode, clients) in runs {
        let attempts: Vec<_> = clients?.into_iter().flatten().collect();
        let (summary, violation) = deferred::check(&mode.config(config), &attempts)?;
        violations.extend(violation);
        summaries.push((mode, summary));
    }
    Ok(summaries)
}

fn create_tables(config: &Config, concurrent_config: &Config) -> Result<(), Error> {
    for prepare in [workloads::prepare, deferred::prepare, coordination::prepare] {
        prepare(config)?;
    }
    deferred::prepare(&Mode::Yielding.config(config))?;
    Ok(concurrent::prepare(concurrent_config)?)
}

fn join_all<'scope, T>(
    clients: impl IntoIterator<Item = ScopedJoinHandle<'scope, Result<T, Error>>>,
) -> Result<Vec<T>, Error> {
    let results = clients.into_iter().map(ScopedJoinHandle::join);
    results
        .map(|result| result.map_err(|_| "a client panicked")?)
        .collect()
}

fn start_python_clients(
    settings: &Settings,
    addresses: &[String],
) -> io::Result<Vec<PythonClient>> {
    let Some(python) = &settings.python else {
        return Ok(Vec::new());
    };
    let start = |kind| PythonClient::start(kind, python, addresses, workloads::PAUSE);
    ClientKind::PYTHON.into_iter().map(start).collect()
}

/// Begins and ends the faults until the time is over. Afterwards all nodes run.
fn break_nodes(
    settings: &Settings,
    injector: &Injector<'_>,
    shared: &Shared,
    stop: &Receiver<()>,
    past: &mut Past,
) -> Result<(), ClusterError> {
    let until = Instant::now() + settings.time;
    let rest = |time| stop.recv_timeout(time) == Err(RecvTimeoutError::Timeout);
    let schedule = Schedule::new(settings.seed, settings.nodes, settings.faults.clone());
    for step in schedule.skip(settings.skip) {
        if Instant::now() + step.quiet > until || !rest(step.quiet) {
            return Ok(());
        }

        past.answers.observe(injector.cluster.nodes());
        let fault = injector.carry_out(&step, shared.begun, rest)?;
        past.faults.push(fault);
    }
    rest(until.saturating_duration_since(Instant::now()));
    Ok(())
}
