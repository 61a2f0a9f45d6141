//! Breaks nodes of real clusters while clients work, and checks what the clients saw.
//!
//! ```text
//! chaos EXECUTABLE --duration 300 --seed 7 --nodes 3 --python .venv/bin/python
//! ```
//!
//! First it checks itself: clients that repeat writes with an unknown effect, read stale values, or
//! split their transactions must be found. The exit status is 1 if something was lost, doubled,
//! stale or not serializable, if an outcome stayed unknown without a reason, if a cluster with a
//! majority stopped serving, or if a node ended and no fault explains it. Whatever it did ends with
//! it, even if it is killed: the nodes are its children, their networks and disks belong to its
//! process, and a frozen disk is thawed.

#![expect(
    clippy::print_stdout,
    reason = "a program that reports to its terminal"
)]

use std::io;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::mpsc::{Receiver, TryRecvError};
use std::time::{Duration, Instant};

use clap::Parser;
use dqlite_testkit::chaos::clients::Mistake;
use dqlite_testkit::chaos::disks::Disks;
use dqlite_testkit::chaos::faults::Fault;
use dqlite_testkit::chaos::network::Network;
use dqlite_testkit::chaos::signals::stop_at_signal;
use dqlite_testkit::chaos::{Error, Machines, Settings, run};

/// The time in which the mistakes must be found.
const SELF_TEST_TIMEOUT: Duration = Duration::from_mins(1);
/// One attempt to find them.
const SELF_TEST_TIME: Duration = Duration::from_secs(3);

/// Breaks nodes of real clusters while clients work, and checks what the clients saw.
#[derive(Debug, Parser)]
struct Arguments {
    /// The executable `dqlite`.
    executable: PathBuf,
    /// Seconds for all clusters together.
    #[arg(long, default_value_t = 100)]
    duration: u64,
    /// Determines the faults; random by default.
    #[arg(long)]
    seed: Option<u64>,
    /// Sizes of the clusters, one after the other.
    #[arg(long, value_delimiter = ',', default_value = "3,5")]
    nodes: Vec<usize>,
    /// A Python interpreter with the packages `dqlite`, `SQLAlchemy` and Django, for more clients.
    #[arg(long)]
    python: Option<PathBuf>,
    /// Kinds of faults, as in the report; all by default.
    #[arg(long, value_delimiter = ',')]
    faults: Vec<String>,
    /// A directory for detailed logs of the nodes.
    #[arg(long)]
    logs: Option<PathBuf>,
    /// Skip the test of the checks.
    #[arg(long)]
    no_self_test: bool,
}

fn main() -> ExitCode {
    match chaos(&Arguments::parse()) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            println!("FAILED: {error}");
            ExitCode::FAILURE
        }
    }
}

fn chaos(arguments: &Arguments) -> Result<bool, Error> {
    let mut faults: Vec<Fault> = Fault::ALL.to_vec();
    if !arguments.faults.is_empty() {
        faults.retain(|fault| arguments.faults.contains(&fault.to_string()));
    }
    // Before any other thread starts: they inherit network, mounts and signals.
    let most = arguments.nodes.iter().copied().max().unwrap_or_default();
    let machines = machines(most, &mut faults);
    let stop = stop_at_signal()?;
    let seed = arguments.seed.unwrap_or_else(|| fastrand::u64(..1_000_000));
    let sizes = u32::try_from(arguments.nodes.len())?;
    let settings = Settings {
        executable: std::path::absolute(&arguments.executable)?,
        nodes: 3,
        time: Duration::from_secs(arguments.duration) / sizes.max(1),
        seed,
        faults,
        skip: 0,
        python: arguments.python.clone(),
        makes_mistakes: false,
        logs: arguments.logs.clone(),
    };
    if !arguments.no_self_test {
        let missed = missed_mistakes(&settings, &machines, &stop)?;
        if is_stopped(&stop) {
            println!("stopped before the first run");
            return Ok(false);
        }
        if !missed.is_empty() {
            println!("FAILED: the checks do not find clients with the mistakes {missed:?}");
            return Ok(false);
        }
    }
    let mut failures = Vec::new();
    for (index, nodes) in arguments.nodes.iter().enumerate() {
        println!("\n{nodes} nodes, seed {seed}");
        let settings = Settings {
            nodes: *nodes,
            // Short runs have no time for all kinds in each cluster.
            skip: index * settings.faults.len() / arguments.nodes.len(),
            ..settings.clone()
        };
        let report = run(&settings, &machines, &stop)?;
        print!("{report}");
        for violation in &report.violations {
            failures.push(format!("{nodes} nodes, seed {seed}: {violation}"));
        }
        if is_stopped(&stop) {
            break;
        }
    }

    // The end of a log may be all that its reader has, and the last cluster may have been correct.
    for failure in &failures {
        println!("{failure}");
    }
    let is_correct = failures.is_empty();
    println!("{}", if is_correct { "CORRECT" } else { "FAILED" });
    Ok(is_correct)
}

/// Makes networks and disks if possible, and otherwise leaves out the faults that need them.
fn machines(nodes: usize, faults: &mut Vec<Fault>) -> Machines {
    let mut leave_out = |needs: fn(Fault) -> bool, what: &str, reason: io::Error| {
        let left_out = faults.extract_if(.., |fault| needs(*fault));
        let names: Vec<String> = left_out.map(|fault| fault.to_string()).collect();
        if !names.is_empty() {
            println!("left out: {}; they need {what}: {reason}", names.join(", "));
        }
    };
    let network = Network::create(nodes)
        .map_err(|reason| leave_out(Fault::needs_network, "root and the command ip", reason))
        .ok();
    let disks = Disks::create()
        .map_err(|reason| leave_out(Fault::needs_disk, "root, loop devices and ext4", reason))
        .ok();
    Machines { network, disks }
}

/// Lets the clients make all mistakes, and returns those that the checks do not find.
fn missed_mistakes(
    settings: &Settings,
    machines: &Machines,
    stop: &Receiver<()>,
) -> Result<Vec<Mistake>, Error> {
    let begun = Instant::now();
    let settings = Settings {
        time: SELF_TEST_TIME,
        faults: vec![Fault::Kill],
        python: None,
        makes_mistakes: true,
        logs: None,
        ..settings.clone()
    };
    let mut missed = Mistake::ALL.to_vec();
    while !missed.is_empty() && begun.elapsed() < SELF_TEST_TIMEOUT && !is_stopped(stop) {
        let violations = run(&settings, machines, stop)?.violations;
        missed.retain(|mistake| {
            let found = violations.iter().find(|text| mistake.explains(text));
            if let Some(found) = found {
                println!("self-test, {mistake:?}: found: {found}");
            }
            found.is_none()
        });
    }
    Ok(missed)
}

fn is_stopped(stop: &Receiver<()>) -> bool {
    stop.try_recv() == Err(TryRecvError::Disconnected)
}
