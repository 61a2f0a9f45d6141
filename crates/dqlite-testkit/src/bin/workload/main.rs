//! The native programs of the benchmarks. `bench/run.py` starts them.
//!
//! ```text
//! workload run insert dqlite://127.0.0.1:9001/app --clients 64 --seconds 2
//! workload stock
//! workload echo
//! workload relay 127.0.0.1:9001 127.0.0.1:9101 --microseconds 1000
//! ```
//!
//! `run` prints one line of JSON: operations per second, and the median and the 99th percentile of
//! their latency. The others print one line when they are ready, and end with their standard input.

#![expect(clippy::print_stdout, reason = "a program that reports to its caller")]

mod echo;
mod floor;
mod http;
mod relay;
mod work;

use std::error::Error;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::os::unix::net::UnixListener;
use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant};

use clap::Parser;
use dqlite_testkit::stock_cluster::{StockCluster, StockOptions};
use serde_json::{Value, json};

use self::work::{KEYS, Operation, Work};

type Result<T, E = Box<dyn Error + Send + Sync>> = std::result::Result<T, E>;

/// Clients, upstream nodes and a slow network for benchmarks.
#[derive(Debug, Parser)]
enum Command {
    /// Runs clients for some seconds and prints what they achieved.
    Run(Run),
    /// Runs three upstream nodes and prints their addresses.
    Stock,
    /// Answers the requests of `echo` and `echo-transaction`, and prints its address.
    Echo,
    /// Forwards TCP connections, and delays their data.
    Relay {
        /// The address to listen on, or the absolute path of a Unix socket.
        from: String,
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
    /// A URL of dqlite; for SQLite a database file, for `floor` a directory, for the
    /// echoes an address, and for HTTP `ADDRESS/DATABASE`.
    target: String,
    /// The number of clients; each has its own connection and thread.
    #[arg(long, default_value_t = 1)]
    clients: u32,
    /// The clients are spread over so many databases.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    databases: u32,
    /// Keys are drawn at random from 1 to this number. By default they go round the first 100,000.
    #[arg(long, value_parser = clap::value_parser!(i64).range(1..))]
    random_keys: Option<i64>,
    /// The time to measure, after a warm-up of a tenth of it.
    #[arg(long, default_value_t = 2.0)]
    seconds: f64,
}

fn main() -> ExitCode {
    let result = match Command::parse() {
        Command::Run(run) => run.measure().map(|figures| println!("{figures}")),
        Command::Stock => host_upstream_nodes(),
        Command::Echo => host_echo(),
        Command::Relay {
            from,
            to,
            microseconds,
        } => host_relay(&from, to, Duration::from_micros(microseconds)),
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
        let connect = |client| -> Result<Operation> {
            let mut operation = self.work.connect(&self.target, client, self.databases)?;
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
        let mut latencies = Vec::new();
        for client in clients {
            latencies.append(&mut client.join().map_err(|_| "a client panicked")??);
        }
        latencies.sort();
        let count = u32::try_from(latencies.len())?;
        let too_short = "no operation finished in the time; raise --seconds";
        let last = latencies.len().checked_sub(1).ok_or(too_short)?;
        let percentile = |percent: usize| latencies[last * percent / 100].as_secs_f64() * 1e3;
        Ok(json!({
            "per_second": f64::from(count) / self.seconds,
            "median_ms": percentile(50),
            "p99_ms": percentile(99),
        }))
    }
}

/// Works until `end`, and returns the latencies of the operations that finished after `begin`.
///
/// Upstream refuses a writer while another one writes. That client tries again at once, and its
/// latency includes the refusals.
fn repeat(
    mut operation: Operation,
    client: i64,
    begin: Instant,
    end: Instant,
) -> Result<Vec<Duration>> {
    let (mut latencies, mut key) = (Vec::new(), client * 7919);
    let mut asked = Instant::now();
    loop {
        key = (key + 37) % KEYS;
        let result = operation(key + 1);
        let answered = Instant::now();
        match result {
            Err(error) if !work::is_busy(&*error) => return Err(error),
            _ if answered > end => return Ok(latencies),
            Err(_) => continue,
            Ok(()) if answered > begin => latencies.push(answered - asked),
            Ok(()) => {}
        }
        asked = answered;
    }
}

fn host_upstream_nodes() -> Result<()> {
    let cluster = StockCluster::start(3, &StockOptions::default())?;
    let addresses: Vec<_> = cluster.nodes().iter().map(|node| &node.address).collect();
    announce_and_wait(&json!(addresses))
}

fn host_echo() -> Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?;
    thread::spawn(move || echo::serve(&listener));
    announce_and_wait(&json!(address.to_string()))
}

fn host_relay(from: &str, to: SocketAddr, delay: Duration) -> Result<()> {
    // By default a sleep may last 50 µs longer. New threads inherit the setting.
    nix::sys::prctl::set_timerslack(1)?;
    if from.starts_with('/') {
        let listener = UnixListener::bind(from)?;
        thread::spawn(move || relay::serve(listener.incoming(), to, delay));
    } else {
        let listener = TcpListener::bind(from)?;
        thread::spawn(move || relay::serve(listener.incoming(), to, delay));
    }
    announce_and_wait(&json!(from))
}

fn announce_and_wait(line: &Value) -> Result<()> {
    println!("{line}");
    io::copy(&mut io::stdin(), &mut io::sink())?;
    Ok(())
}
