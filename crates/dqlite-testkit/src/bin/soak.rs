//! Runs all features together for a long time, beside an upgrade and faults. Needs root.
//!
//! ```text
//! soak EXECUTABLE --released OLD --python .venv/bin/python --application tests/soak/application.py
//! ```
//!
//! The exit status is 1 if the copies of the data or the clients' records disagree, if a resource
//! grows, if the cluster does not recover from a fault, or if a node ends without a cause.

#![expect(
    clippy::print_stdout,
    reason = "a program that reports to its terminal"
)]

use std::path::{self, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use dqlite_testkit::chaos::Error;
use dqlite_testkit::chaos::disks::Disks;
use dqlite_testkit::chaos::network::Network;
use dqlite_testkit::chaos::signals::stop_at_signal;
use dqlite_testkit::soak::{NODES, Settings, run};

/// Runs all features together for a long time, beside an upgrade and faults.
#[derive(Debug, Parser)]
struct Arguments {
    /// The executable `dqlite`.
    executable: PathBuf,
    /// The executable of the released commit.
    #[arg(long)]
    released: PathBuf,
    /// A Python interpreter with the packages `dqlite` and Django.
    #[arg(long)]
    python: PathBuf,
    /// The Python program with the clients.
    #[arg(long)]
    application: PathBuf,
    /// A directory for the logs of the nodes.
    #[arg(long)]
    logs: PathBuf,
    /// Seconds in which the clients work.
    #[arg(long, default_value_t = 3600)]
    duration: u64,
    /// Determines the faults; random by default.
    #[arg(long)]
    seed: Option<u64>,
}

fn main() -> ExitCode {
    match soak(Arguments::parse()) {
        Ok(true) => {
            println!("CORRECT");
            return ExitCode::SUCCESS;
        }
        Ok(false) => println!("FAILED"),
        Err(error) => println!("FAILED: {error}"),
    }
    ExitCode::FAILURE
}

fn soak(arguments: Arguments) -> Result<bool, Error> {
    // Before any other thread starts: they inherit network, mounts and signals.
    let network = Network::create(NODES);
    let network = network.map_err(|it| format!("networks need root and the command ip: {it}"))?;
    let disks = Disks::create();
    let disks = disks.map_err(|it| format!("disks need root, loop devices and ext4: {it}"))?;
    let stop = stop_at_signal()?;

    let settings = Settings {
        executable: path::absolute(arguments.executable)?,
        released: path::absolute(arguments.released)?,
        python: arguments.python,
        application: arguments.application,
        time: Duration::from_secs(arguments.duration),
        seed: arguments.seed.unwrap_or_else(|| fastrand::u64(..1_000_000)),
        logs: arguments.logs,
    };
    println!("{NODES} nodes, seed {}", settings.seed);
    run(&settings, &network, &disks, &stop)
}
