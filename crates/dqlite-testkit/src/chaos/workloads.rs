//! The workloads, and what their clients saw.

use std::collections::{BTreeMap, HashMap};
use std::io::{BufRead as _, BufReader, Lines};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use dqlite::{Config, Error, ErrorKind, Result, blocking};
use tokio::runtime::Handle;

use super::checks::{self, Effect, RegisterAction, RegisterCall};
use super::clients::{Client, ClientKind, Mistake, Statement, WrongClient};
use super::unknown_outcomes::UnknownWrite;

/// The database of all workloads.
pub const DATABASE: &str = "chaos";
/// The time between two calls of one client, so that the machine is not at its limit.
pub const PAUSE: Duration = Duration::from_millis(20);
pub(super) const ACCOUNTS: i64 = 8;
const BALANCE: i64 = 100;
const REGISTERS: i64 = 3;
/// Each Python process has this many items for itself.
const PYTHON_ITEMS: i64 = 1 << 40;
/// The class of Python's error after a timeout.
pub(crate) const PYTHON_TIMEOUT: &str = "StatementTimeoutError";
const PYTHON_CLIENT: &str = include_str!("python_client.py");

/// What the clients do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Workload {
    /// Increments a counter, in turns with and without a token.
    Counter,
    /// Adds items, each of them once.
    Set,
    /// Transfers money between accounts, and reads the sum of all.
    Bank,
    /// Writes and reads registers.
    Register,
}

impl Workload {
    /// All workloads.
    pub const ALL: [Self; 4] = [Self::Counter, Self::Set, Self::Bank, Self::Register];

    /// The mistake that its clients make in the self-test. Each has its own workload, so that one
    /// run shows which of them the checks find.
    pub const fn mistake(self) -> Option<Mistake> {
        match self {
            Self::Counter => Some(Mistake::RepeatsUnknownWrites),
            Self::Register => Some(Mistake::ReadsStaleValues),
            Self::Set | Self::Bank => None,
        }
    }
}

/// What all clients of a run share.
#[derive(Debug)]
pub struct Shared {
    /// When the run began.
    pub begun: Instant,
    is_over: AtomicBool,
    next: AtomicI64,
}

impl Shared {
    /// Starts the clock of a run.
    pub fn new() -> Self {
        Self {
            begun: Instant::now(),
            is_over: AtomicBool::new(false),
            next: AtomicI64::new(1),
        }
    }

    /// The time since the start of the run.
    pub fn now(&self) -> Duration {
        self.begun.elapsed()
    }

    /// Lets all clients finish their current call.
    pub fn end(&self) {
        self.is_over.store(true, Ordering::Release);
    }

    pub(super) fn is_over(&self) -> bool {
        self.is_over.load(Ordering::Acquire)
    }

    /// A number that no other call gets.
    pub(super) fn unique(&self) -> i64 {
        self.next.fetch_add(1, Ordering::Relaxed)
    }
}

impl Default for Shared {
    fn default() -> Self {
        Self::new()
    }
}

/// What one client saw.
#[derive(Debug)]
pub struct Journal {
    /// The kind of the client.
    pub client: ClientKind,
    /// The number of its calls.
    pub calls: usize,
    /// When its writes were acknowledged.
    pub acknowledged: Vec<Duration>,
    /// The number of failed calls and the text of the first, by kind of error.
    pub errors: BTreeMap<String, (usize, String)>,
    pub(super) unknown: Vec<UnknownWrite>,
    increments: Vec<Effect>,
    items: Vec<(i64, Effect)>,
    sums: Vec<i64>,
    registers: Vec<(i64, RegisterCall)>,
}

impl Journal {
    pub(super) fn new(client: ClientKind) -> Self {
        Self {
            client,
            calls: 0,
            acknowledged: Vec::new(),
            errors: BTreeMap::new(),
            unknown: Vec::new(),
            increments: Vec::new(),
            items: Vec::new(),
            sums: Vec::new(),
            registers: Vec::new(),
        }
    }

    pub(super) fn note_item(&mut self, item: i64, result: &Result<()>, now: Duration) {
        let effect = self.note_write(result, now);
        self.items.push((item, effect));
    }

    /// Notes a transaction that has failed before its COMMIT.
    pub(super) fn note_uncommitted_item(&mut self, item: i64, error: &Error) {
        self.calls += 1;
        self.note_error(
            format!("{:?}, in a transaction", error.kind()),
            &error.to_string(),
        );
        self.items.push((item, Effect::None));
    }

    pub(super) fn note_sum(&mut self, sum: i64) {
        self.sums.push(sum);
    }

    pub(super) fn note_cancelled(&mut self, item: i64, effect: Effect) {
        self.calls += 1;
        self.note_error(format!("Cancelled, {effect:?}"), "given up by the client");
        self.items.push((item, effect));
    }

    /// Notes one call that adds all these items.
    pub(super) fn note_items(&mut self, items: &[i64], effect: Effect, now: Duration) {
        self.calls += 1;
        if effect == Effect::Applied {
            self.acknowledged.push(now);
        }
        if effect == Effect::Unknown {
            self.note_unknown("no outcome", false, now);
        }
        self.items.extend(items.iter().map(|item| (*item, effect)));
    }

    fn note<T>(&mut self, result: &Result<T>) {
        self.calls += 1;
        if let Err(error) = result {
            let kind = format!("{:?}, {}", error.kind(), error.outcome());
            self.note_error(kind, &error.to_string());
        }
    }

    pub(super) fn note_error(&mut self, kind: String, text: &str) {
        let first = || (0, text.to_owned());
        self.errors.entry(kind).or_insert_with(first).0 += 1;
    }

    fn note_write(&mut self, result: &Result<()>, now: Duration) -> Effect {
        self.note(result);
        if result.is_ok() {
            self.acknowledged.push(now);
        }

        let effect = Effect::of(result);
        if let (Effect::Unknown, Err(error)) = (effect, result) {
            let is_timeout = error.kind() == ErrorKind::Timeout;
            self.note_unknown(&error.to_string(), is_timeout, now);
        }
        effect
    }

    fn note_unknown(&mut self, error: &str, is_timeout: bool, now: Duration) {
        self.unknown.push(UnknownWrite {
            began: self.acknowledged.last().copied().unwrap_or_default(),
            ended: now,
            client_asks: !matches!(self.client, ClientKind::Cancelling | ClientKind::Http),
            is_timeout,
            text: format!("{}: {error}", self.client),
        });
    }
}

/// Creates the tables.
pub fn prepare(config: &Config) -> Result<()> {
    let mut connection = blocking::Connection::open(config)?;
    connection.execute_batch(&format!(
        "CREATE TABLE counter (n INTEGER NOT NULL);
         INSERT INTO counter VALUES (0);
         CREATE TABLE sequence (n INTEGER NOT NULL);
         INSERT INTO sequence VALUES (0);
         CREATE TABLE items (item INTEGER NOT NULL);
         CREATE TABLE accounts (id INTEGER PRIMARY KEY, balance INTEGER NOT NULL);
         CREATE TABLE registers (id INTEGER PRIMARY KEY, value INTEGER NOT NULL);
         WITH RECURSIVE id (n) AS (SELECT 0 UNION ALL SELECT n + 1 FROM id WHERE n < {ACCOUNTS} - 1)
         INSERT INTO accounts SELECT n, {BALANCE} FROM id;
         INSERT INTO registers SELECT id, 0 FROM accounts WHERE id < {REGISTERS}"
    ))
}

/// A client that has a workload.
#[derive(Debug)]
pub struct Worker<'a> {
    /// What it does.
    pub workload: Workload,
    /// How it connects.
    pub client: ClientKind,
    /// The mistake that it makes on purpose.
    pub mistake: Option<Mistake>,
    /// The run.
    pub shared: &'a Shared,
}

impl Worker<'_> {
    /// Works until the run is over.
    pub fn run(&self, config: &Config, runtime: &Handle) -> Result<Journal> {
        let mut client = self.client.open(config, runtime)?;
        if let Some(mistake) = self.mistake {
            client = Box::new(WrongClient {
                client,
                mistake,
                known: HashMap::new(),
            });
        }
        let mut journal = Journal::new(self.client);
        while !self.shared.is_over() {
            match self.workload {
                Workload::Counter => self.count(&mut *client, &mut journal),
                Workload::Set => self.add_item(&mut *client, &mut journal),
                Workload::Bank => self.transfer(&mut *client, &mut journal),
                Workload::Register => self.use_register(&mut *client, &mut journal),
            }
            thread::sleep(PAUSE);
        }
        Ok(journal)
    }

    fn count(&self, client: &mut dyn Client, journal: &mut Journal) {
        let add = ("UPDATE counter SET n = n + 1", Vec::new());
        let result = if self.shared.unique() % 2 == 0 {
            client.write(&add)
        } else {
            client.write_once(&[add])
        };
        let effect = journal.note_write(&result, self.shared.now());
        journal.increments.push(effect);
    }

    fn add_item(&self, client: &mut dyn Client, journal: &mut Journal) {
        let item = self.shared.unique();
        let result = client.write(&("INSERT INTO items VALUES (?)", vec![item]));
        journal.note_item(item, &result, self.shared.now());
    }

    fn transfer(&self, client: &mut dyn Client, journal: &mut Journal) {
        let (from, amount) = (fastrand::i64(0..ACCOUNTS), fastrand::i64(1..10));
        let to = (from + fastrand::i64(1..ACCOUNTS)) % ACCOUNTS;
        let change = |account, amount| -> Statement {
            let sql = "UPDATE accounts SET balance = balance + ? WHERE id = ?";
            (sql, vec![amount, account])
        };
        let result = client.write_once(&[change(from, -amount), change(to, amount)]);
        journal.note_write(&result, self.shared.now());
        let sum = client.read(&("SELECT sum(balance) FROM accounts", Vec::new()));
        journal.note(&sum);
        journal.sums.extend(sum.ok());
    }

    fn use_register(&self, client: &mut dyn Client, journal: &mut Journal) {
        let id = fastrand::i64(0..REGISTERS);
        let began = self.shared.now();
        let action = if fastrand::bool() {
            let value = self.shared.unique();
            let sql = "UPDATE registers SET value = ? WHERE id = ?";
            let result = client.write(&(sql, vec![value, id]));
            let effect = journal.note_write(&result, self.shared.now());
            RegisterAction::Write(value, effect)
        } else {
            let result = client.read(&("SELECT value FROM registers WHERE id = ?", vec![id]));
            journal.note(&result);
            let Ok(value) = result else { return };
            RegisterAction::Read(value)
        };
        let ended = self.shared.now();
        let call = RegisterCall {
            began,
            ended,
            action,
        };
        journal.registers.push((id, call));
    }
}

/// A Python process that adds items.
#[derive(Debug)]
pub struct PythonClient {
    kind: ClientKind,
    process: Child,
    output: Lines<BufReader<ChildStdout>>,
}

impl PythonClient {
    /// Starts it, without waiting until it works. It pauses between two items.
    pub fn start(
        kind: ClientKind,
        python: &Path,
        addresses: &[String],
        pause: Duration,
    ) -> std::io::Result<Self> {
        let first_item = PYTHON_ITEMS * (kind as i64 + 1);
        let mut process = Command::new(python)
            .args(["-c", PYTHON_CLIENT, &kind.to_string(), DATABASE])
            .arg(first_item.to_string())
            .arg(pause.as_secs_f64().to_string())
            .args(addresses)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let output = process
            .stdout
            .take()
            .ok_or(std::io::ErrorKind::BrokenPipe)?;
        Ok(Self {
            kind,
            process,
            output: BufReader::new(output).lines(),
        })
    }

    /// Waits until it has loaded its packages, which is no outage.
    pub fn wait_ready(&mut self) -> std::io::Result<()> {
        let line = self
            .output
            .next()
            .ok_or(std::io::ErrorKind::UnexpectedEof)?;
        line.map(drop)
    }

    /// Reads what it writes until the run is over.
    pub fn run(mut self, shared: &Shared) -> std::io::Result<Journal> {
        let mut journal = Journal::new(self.kind);
        for line in self.output.by_ref() {
            if shared.is_over() {
                // The end of its input tells it to finish.
                self.process.stdin = None;
            }
            let line = line?;
            let mut words = line.splitn(4, ' ');
            let item = words.next().and_then(|item| item.parse().ok());
            let item = item.ok_or_else(|| std::io::Error::other(line.clone()))?;
            journal.calls += 1;
            let effect = match words.next() {
                Some("applied") => {
                    journal.acknowledged.push(shared.now());
                    Effect::Applied
                }
                Some("unknown") => Effect::Unknown,
                _ => Effect::None,
            };
            if let Some(kind) = words.next() {
                let text = words.next().unwrap_or_default();
                journal.note_error(kind.to_owned(), text);
                if effect == Effect::Unknown {
                    journal.note_unknown(text, kind == PYTHON_TIMEOUT, shared.now());
                }
            }
            journal.items.push((item, effect));
        }
        let status = self.process.wait()?;
        if status.success() {
            Ok(journal)
        } else {
            Err(std::io::Error::other(format!(
                "the client {}: {status}",
                self.kind
            )))
        }
    }
}

impl Drop for PythonClient {
    fn drop(&mut self) {
        // Both fail if it has ended.
        drop(self.process.kill());
        drop(self.process.wait());
    }
}

/// Compares what the clients saw with what is stored. Returns what is wrong.
pub fn check(config: &Config, journals: &[Journal]) -> Result<Vec<String>> {
    let mut connection = blocking::Connection::open(config)?;
    let count: i64 = connection.query_linearizable("SELECT n FROM counter", ())?[0].get(0)?;
    let stored: Vec<i64> = connection
        .query("SELECT item FROM items", ())?
        .iter()
        .map(|row| row.get(0))
        .collect::<Result<_>>()?;
    let all = |of: fn(&Journal) -> &Vec<i64>| journals.iter().flat_map(of).copied().collect();
    let mut sums: Vec<i64> = all(|journal| &journal.sums);
    sums.push(connection.query_scalar("SELECT sum(balance) FROM accounts", ())?);
    let increments: Vec<Effect> = journals
        .iter()
        .flat_map(|journal| journal.increments.iter().copied())
        .collect();
    let items: Vec<(i64, Effect)> = journals
        .iter()
        .flat_map(|journal| journal.items.iter().copied())
        .collect();
    let mut results = vec![
        checks::counter(&increments, count),
        checks::set(&items, &stored),
        checks::bank(ACCOUNTS * BALANCE, &sums),
    ];
    for id in 0..REGISTERS {
        let calls: Vec<RegisterCall> = journals
            .iter()
            .flat_map(|journal| &journal.registers)
            .filter(|(register, _)| *register == id)
            .map(|(_, call)| *call)
            .collect();
        results.push(checks::register(0, &calls));
    }
    Ok(results.into_iter().filter_map(Result::err).collect())
}
