//! Simulated callers that write through a pool and record the reported outcomes.

use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dqlite_client::dialer::{Dialer, Dialling, Socket};
use dqlite_client::pool::Options;
use dqlite_client::{Address, Config, Error, ErrorKind, Outcome, Pool};
use tokio::time::{Instant, sleep, timeout};

use super::world::{InjectedBug, NODES, Op, Shared, address, lock};

/// The timeout for a call, for connecting, and for getting a connection.
pub(crate) const TIMEOUT: Duration = Duration::from_millis(1500);
/// The extra time that a call may need, for an interrupt and the clock resolution.
const EXTRA_TIME: Duration = Duration::from_millis(500);
/// The time that a pool spends on cleaning up a returned connection.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(5);
const CALLERS: u64 = 4;
const CALLS: u64 = 8;

/// The reported outcome of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReportedOutcome {
    Done,
    NotDone,
    Unknown,
}

/// The reported outcomes and the violations.
#[derive(Debug, Default)]
pub(crate) struct Record {
    pub(crate) told: Vec<(Op, ReportedOutcome, String)>,
    pub(crate) complaints: Vec<String>,
}

pub(crate) type SharedRecord = Arc<Mutex<Record>>;

/// Connects through the simulated network.
#[derive(Debug)]
struct Simulated;

impl Dialer for Simulated {
    fn dial(&self, address: &Address) -> Dialling {
        let target = address.to_string();
        Box::pin(async move {
            let stream = turmoil::net::TcpStream::connect(target).await;
            let refused = |error: io::Error| io::Error::new(error.kind(), error);
            Ok(Box::new(stream.map_err(refused)?) as Box<dyn Socket>)
        })
    }
}

fn config() -> Config {
    let hosts = (0..NODES).filter_map(|node| Address::parse(&address(node)).ok());
    Config::new(hosts)
        .with_timeout(TIMEOUT)
        .with_connect_timeout(TIMEOUT)
        .with_dialer(Arc::new(Simulated))
}

/// Runs all callers to their end.
pub(crate) async fn run(seed: u64, world: Shared, record: SharedRecord) -> turmoil::Result {
    let options = Options::default()
        .with_max(3)
        .with_acquire_timeout(TIMEOUT)
        .with_check_after(Duration::from_millis(400));
    let config = config();
    let pool = Pool::new(&config, options)?;
    let callers = (0..CALLERS).map(|caller| {
        let random = fastrand::Rng::with_seed(seed.wrapping_mul(31).wrapping_add(caller));
        let caller = Caller {
            pool: pool.clone(),
            config: config.clone(),
            random,
            record: Arc::clone(&record),
            world: Shared::clone(&world),
            next: caller * 1000,
        };
        tokio::spawn(caller.run())
    });
    for caller in callers.collect::<Vec<_>>() {
        caller.await?;
    }
    let drained = pool.close(CLEANUP_TIMEOUT + EXTRA_TIME).await;
    if let Err(error) = drained {
        note(&record, |record| record.complaints.push(error.to_string()));
    }
    Ok(())
}

fn note<T>(record: &SharedRecord, act: impl FnOnce(&mut Record) -> T) -> T {
    act(&mut record.lock().expect("no caller panicked"))
}

struct Caller {
    pool: Pool,
    config: Config,
    random: fastrand::Rng,
    record: SharedRecord,
    world: Shared,
    next: Op,
}

impl Caller {
    async fn run(mut self) {
        for _ in 0..CALLS {
            sleep(Duration::from_millis(self.random.u64(0..300))).await;
            let started = Instant::now();
            let (call, calls) = match self.random.u8(0..12) {
                0..3 => (self.run_statement().await, 2),
                3..5 => (self.run_with_short_timeout().await, 2),
                5..7 => (self.in_transaction().await, 6),
                7..9 => (self.run_with_retries().await, 20),
                9..11 => (self.run_and_cancel().await, 2),
                _ => (self.read().await, 2),
            };
            let elapsed = started.elapsed();
            if elapsed > TIMEOUT * calls + EXTRA_TIME {
                let text = format!("{call} came back after {elapsed:?}");
                note(&self.record, |record| record.complaints.push(text));
            }
            lock(&self.world).note(call, u64::try_from(elapsed.as_micros()).unwrap_or(0));
        }
    }

    fn bug(&self) -> InjectedBug {
        lock(&self.world).bug
    }

    fn op(&mut self) -> Op {
        self.next += 1;
        self.next
    }

    fn told(&self, op: Op, told: ReportedOutcome, how: &str) {
        note(&self.record, |record| {
            record.told.push((op, told, how.to_owned()));
        });
    }

    fn record_outcome<T>(&self, ops: &[Op], result: Result<T, Error>, call: &str) {
        for op in ops {
            match &result {
                Ok(_) => self.told(*op, ReportedOutcome::Done, call),
                Err(error) => {
                    let told = match (error.outcome(), self.bug()) {
                        (Outcome::Unknown, InjectedBug::UnknownMeansApplied) => {
                            ReportedOutcome::Done
                        }
                        (Outcome::Unknown, bug) if bug != InjectedBug::UnknownMeansFailed => {
                            ReportedOutcome::Unknown
                        }
                        _ => ReportedOutcome::NotDone,
                    };
                    self.told(*op, told, &format!("{call}: {error:?}"));
                }
            }
        }
        if let Err(error) = result
            && matches!(error.kind(), ErrorKind::Protocol | ErrorKind::Usage)
        {
            let text = format!("{call}: {error:?}");
            note(&self.record, |record| record.complaints.push(text));
        }
    }

    /// Runs one statement on any connection.
    async fn run_statement(&mut self) -> &'static str {
        let op = self.op();
        let mut result = self.pool.execute(&insert(op), ()).await;
        let unknown = |error: &Error| error.outcome() == Outcome::Unknown;
        if self.bug() == InjectedBug::RetriesUnknown && result.as_ref().is_err_and(unknown) {
            result = self.pool.execute(&insert(op), ()).await;
        }
        if self.bug() == InjectedBug::IgnoresDeadline && result.is_err() {
            sleep(TIMEOUT * 2).await;
        }
        self.record_outcome(&[op], result, "run_statement");
        "run_statement"
    }

    /// Runs one statement with a timeout that may be too short.
    async fn run_with_short_timeout(&mut self) -> &'static str {
        let op = self.op();
        let time = Duration::from_millis(self.random.u64(20..200));
        let result = match self.pool.get().await {
            Ok(mut connection) => connection.within(time).execute(&insert(op), ()).await,
            Err(error) => Err(error),
        };
        self.record_outcome(&[op], result, "run_with_short_timeout");
        "run_with_short_timeout"
    }

    /// Runs a manual transaction. The connection must not belong to a former leader.
    async fn in_transaction(&mut self) -> &'static str {
        let ops = [self.op(), self.op()];
        let mut connection = match self.pool.get().await {
            Ok(connection) => connection,
            Err(error) => {
                self.record_outcome(&ops, Err::<(), _>(error), "get");
                return "get";
            }
        };
        let leader = self.config.leader();
        if leader.is_some_and(|leader| leader.as_str() != connection.address()) {
            let text = format!(
                "lent a connection to the former leader {}",
                connection.address()
            );
            note(&self.record, |record| record.complaints.push(text));
        }
        let result = async {
            let mut transaction = connection.transaction().await?;
            for op in ops {
                transaction.execute(&insert(op), ()).await?;
            }
            Ok::<_, Error>(transaction)
        };
        match result.await {
            Ok(transaction) => {
                let result = transaction.commit().await;
                self.record_outcome(&ops, result, "commit");
            }
            // COMMIT was not sent, so the transaction had no effect.
            Err(error) => {
                for op in ops {
                    self.told(
                        op,
                        ReportedOutcome::NotDone,
                        &format!("before commit: {error:?}"),
                    );
                }
            }
        }
        "transaction"
    }

    /// Runs a transaction with retries.
    async fn run_with_retries(&mut self) -> &'static str {
        let ops = [self.op(), self.op()];
        let run = self.pool.with_transaction(|transaction| {
            Box::pin(async move {
                for op in ops {
                    transaction.execute(&insert(op), ()).await?;
                }
                Ok::<_, Error>(())
            })
        });
        let result = run.await;
        self.record_outcome(&ops, result, "run_with_retries");
        "run_with_retries"
    }

    /// Runs a statement and drops its future early.
    async fn run_and_cancel(&mut self) -> &'static str {
        let op = self.op();
        let patience = Duration::from_millis(self.random.u64(0..150));
        let sql = insert(op);
        match timeout(patience, self.pool.execute(&sql, ())).await {
            Ok(result) => self.record_outcome(&[op], result, "given up"),
            Err(_) => self.told(op, ReportedOutcome::Unknown, "given up"),
        }
        "given up"
    }

    async fn read(&mut self) -> &'static str {
        let rows = self.pool.query("SELECT count(*) FROM t", ()).await;
        self.record_outcome(&[], rows, "read");
        "read"
    }
}

fn insert(op: Op) -> String {
    format!("INSERT INTO t VALUES ({op})")
}
