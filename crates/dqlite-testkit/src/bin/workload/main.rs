//! The native programs of the benchmarks. `bench/run.py` starts them.
//!
//! ```text
//! workload run insert dqlite://127.0.0.1:9001/app --clients 64 --seconds 2
//! workload relay 127.0.0.1:9001 127.0.0.1:9101 --microseconds 1000
//! ```
//!
//! `run` prints one line of JSON: operations per second, the median and the 99th percentile of
//! their latency, and the number of all operations, including those of the warm-up. `relay`
//! prints one line when it is ready, and ends with its standard input.

#![expect(clippy::print_stdout, reason = "a program that reports to its caller")]

mod http;
mod relay;
mod script;
mod work;

use std::error::Error;
use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use clap::Parser;
use serde_json::{Value, json};

use self::work::{KEYS, Operation, Work};

type Result<T, E = Box<dyn Error + Send + Sync>> = std::result::Result<T, E>;

/// Clients and a slow network for benchmarks.
#[derive(Debug, Parser)]
enum Command {
    /// Runs clients for some seconds and prints what they achieved.
    Run(Run),
    /// Forwards TCP connections, and delays their data.
    Relay {
        /// The address to listen on.
        from: SocketAddr,
        /// The address to forward to.
        to: SocketAddr,
        /// The delay in each direction.
        #[arg(long, default_value_t = 1000)]
        microseconds: u64,
    },
}

#[derive(Debug, clap::Args)]
struct Run {
    /// What each client does again and again.
    work: Work,
    /// A URL of dqlite; for SQLite a database file, and for HTTP `ADDRESS/DATABASE`.
    target: String,
    /// The number of clients; each has its own connection and thread.
    #[arg(long, default_value_t = 1)]
    clients: u32,
    /// Keys are drawn at random from 1 to this number. By default they go round the first 100,000.
    #[arg(long, value_parser = clap::value_parser!(i64).range(1..))]
    random_keys: Option<i64>,
    /// The time to measure, after a warm-up of a tenth of it.
    #[arg(long, default_value_t = 2.0)]
    seconds: f64,
    /// A file with one statement in each line. Several statements run between BEGIN and COMMIT.
    /// `:key` is the key, and `:id` the id of the row that the first statement has inserted.
    #[arg(long)]
    script: Option<PathBuf>,
    /// A file that gets a line for each measured operation: its start in seconds since 1970, and
    /// its latency in seconds.
    #[arg(long)]
    log: Option<PathBuf>,
}

/// An operation that has finished in the measured time.
struct Sample {
    asked: Instant,
    latency: Duration,
}

/// What clients have done.
#[derive(Default)]
struct Tally {
    samples: Vec<Sample>,
    /// Also counts the operations before and after the measured time.
    operations: u64,
}

fn main() -> ExitCode {
    let result = match Command::parse() {
        Command::Run(run) => run.measure().map(|results| println!("{results}")),
        Command::Relay {
            from,
            to,
            microseconds,
        } => host_relay(from, to, Duration::from_micros(microseconds)),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(reason) => {
            eprintln!("workload: {reason}");
            ExitCode::FAILURE
        }
    }
}

impl Run {
    fn measure(&self) -> Result<Value> {
        let connect = |_| -> Result<Operation> {
            let mut operation = self.work.connect(&self.target, self.script.as_deref())?;
            // The first one prepares the statements and loads the schema.
            operation(1)?;
            Ok(operation)
        };
        let operations = (0..self.clients).map(connect).collect::<Result<Vec<_>>>()?;
        let time = Duration::try_from_secs_f64(self.seconds)?;
        let begin = Instant::now() + time / 10;
        let start = |(client, mut operation): (_, Operation)| {
            if let Some(keys) = self.random_keys {
                operation = Box::new(move |_| operation(fastrand::i64(1..=keys)));
            }
            thread::spawn(move || repeat(operation, client, begin, begin + time))
        };
        let clients: Vec<_> = (0..).zip(operations).map(start).collect();

        let mut all = Tally::default();
        for client in clients {
            let mut tally = client.join().map_err(|_| "a client panicked")??;
            all.samples.append(&mut tally.samples);
            // The one more is that of `connect`.
            all.operations += tally.operations + 1;
        }
        if let Some(path) = &self.log {
            write_log(path, &all.samples)?;
        }

        let mut latencies: Vec<_> = all.samples.iter().map(|sample| sample.latency).collect();
        latencies.sort();
        let count = u32::try_from(latencies.len())?;
        let too_short = "no operation finished in the time; raise --seconds";
        let last = latencies.len().checked_sub(1).ok_or(too_short)?;
        let percentile = |percent: usize| latencies[last * percent / 100].as_secs_f64() * 1e3;
        Ok(json!({
            "per_second": f64::from(count) / self.seconds,
            "median_ms": percentile(50),
            "p99_ms": percentile(99),
            "operations": all.operations,
        }))
    }
}

/// Works until `end`, and keeps a sample of each operation that finished after `begin`.
///
/// A client that has waited in vain for the write lock tries again. Its latency includes the wait.
fn repeat(mut operation: Operation, client: i64, begin: Instant, end: Instant) -> Result<Tally> {
    let (mut tally, mut key) = (Tally::default(), client * 7919);
    let mut asked = Instant::now();
    loop {
        key = (key + 37) % KEYS;
        let result = operation(key + 1);
        let answered = Instant::now();
        tally.operations += u64::from(result.is_ok());
        match result {
            Err(error) if !work::is_busy(&*error) => return Err(error),
            _ if answered > end => return Ok(tally),
            Err(_) => continue,
            Ok(()) if answered > begin => {
                let latency = answered - asked;
                tally.samples.push(Sample { asked, latency });
            }
            Ok(()) => {}
        }
        asked = answered;
    }
}

fn write_log(path: &Path, samples: &[Sample]) -> Result<()> {
    let (now, since_1970) = (
        Instant::now(),
        SystemTime::now().duration_since(UNIX_EPOCH)?,
    );
    let mut file = BufWriter::new(File::create(path)?);
    for sample in samples {
        let start = since_1970.saturating_sub(now - sample.asked).as_secs_f64();
        writeln!(file, "{start:.6} {:.6}", sample.latency.as_secs_f64())?;
    }
    Ok(file.flush()?)
}

fn host_relay(from: SocketAddr, to: SocketAddr, delay: Duration) -> Result<()> {
    // By default a sleep may last 50 µs longer. New threads inherit the setting.
    nix::sys::prctl::set_timerslack(1)?;
    let listener = TcpListener::bind(from)?;
    thread::spawn(move || relay::serve(&listener, to, delay));

    println!("{from}");
    io::copy(&mut io::stdin(), &mut io::sink())?;
    Ok(())
}
