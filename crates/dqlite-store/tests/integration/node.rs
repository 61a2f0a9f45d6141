//! A store with a raft that the tests drive by hand, and clients that behave like sessions.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, OnceLock, Weak};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use dqlite_log::snapshot::Content as _;
use dqlite_log::{Directory, File, SimulatedDirectory};
use dqlite_store::rusqlite::types::Value;
use dqlite_store::{
    Access, Connection, Entry, EntryForm, Error, Host, Interrupt, PAGE_BYTES, PageFile, PragmaKind,
    Settings, Snapshot, State, Store, rusqlite,
};

pub(crate) const NAME: &str = "app";
/// No wait of a test that passes takes this long.
pub(crate) const TIMEOUT: Duration = Duration::from_mins(2);

pub(crate) const SETTINGS: Settings = Settings {
    group_commit: true,
    page_file_threshold_bytes: u64::MAX,
    spill_bytes: u64::MAX,
    draft_window_bytes: 2 * PAGE_BYTES as u64,
    pragmas: pragma_kind,
};

/// The PRAGMAs that these tests need. A node has the whole table.
fn pragma_kind(name: &[u8], has_value: bool) -> PragmaKind {
    match (name, has_value) {
        (b"busy_timeout", _) | (b"journal_mode" | b"writable_schema", true) => {
            PragmaKind::Refused("a test")
        }
        (b"integrity_check" | b"quick_check", _) | (_, false) => PragmaKind::Reads,
        _ => PragmaKind::Other,
    }
}

pub(crate) type Rows = Vec<Vec<Value>>;

/// Commits each entry as soon as the store wants, unless it is paused.
#[derive(Default)]
pub(crate) struct Raft {
    store: OnceLock<Weak<Store>>,
    directory: OnceLock<Arc<dyn Directory>>,
    /// The states of the database after the entries that the node has stored, and not applied.
    pub(crate) unapplied: Mutex<Vec<State>>,
    /// The number of replays of the log that fail.
    pub(crate) failing_replays: AtomicU64,
    pub(crate) set_aside: Mutex<Vec<State>>,
    pub(crate) has_bad_temporary_file: AtomicBool,
    /// The committed entries. Its lock makes a thread the thread of raft.
    pub(crate) log: Mutex<Vec<Vec<u8>>>,
    is_paused: AtomicBool,
    pub(crate) forbids_growth: AtomicBool,
    pub(crate) room_bytes: AtomicU64,
    pub(crate) draft_room_bytes: AtomicU64,
    pub(crate) has_older_member: AtomicBool,
    pub(crate) writes_differences: AtomicBool,
}

impl Raft {
    fn form(&self) -> EntryForm {
        if self.writes_differences.load(Ordering::SeqCst) {
            EntryForm::Differences
        } else {
            EntryForm::WholePages
        }
    }
}

impl Host for Raft {
    fn entry_ready(&self) {
        let store = self.store.get().and_then(Weak::upgrade).unwrap();
        while let Some(until) = store.delay_until() {
            thread::sleep(until.saturating_duration_since(Instant::now()));
        }
        let mut log = self.log.lock().unwrap();
        while !self.is_paused.load(Ordering::SeqCst)
            && let Some(entry) = store.next_entry(self.form())
        {
            let bytes = entry_bytes(&entry);
            store.apply(&bytes).unwrap();
            log.push(bytes);
        }
    }

    fn may_grow(&self) -> bool {
        !self.forbids_growth.load(Ordering::SeqCst)
    }

    fn has_room(&self, bytes: u64, _grows: bool) -> bool {
        bytes <= self.room_bytes.load(Ordering::SeqCst)
    }

    fn replay_log(&self, visit: &mut dyn FnMut(&[u8], &State)) -> io::Result<()> {
        if self.failing_replays.load(Ordering::SeqCst) > 0 {
            self.failing_replays.fetch_sub(1, Ordering::SeqCst);
            return Err(io::Error::other("a read error"));
        }

        for state in &*self.unapplied.lock().unwrap() {
            visit(NAME.as_bytes(), state);
        }
        Ok(())
    }

    fn set_aside(&self, _: &[u8], state: &State) -> io::Result<()> {
        self.set_aside.lock().unwrap().push(state.clone());
        Ok(())
    }

    fn check_members(&self) -> Result<(), String> {
        if self.has_older_member.load(Ordering::SeqCst) {
            return Err("older:1 is an earlier node".to_owned());
        }
        Ok(())
    }

    fn create_spill_file(&self) -> io::Result<Box<dyn File>> {
        self.directory.get().unwrap().create_unnamed()
    }

    fn temporary_file_failed(&self, _: &io::Error) {
        self.has_bad_temporary_file.store(true, Ordering::SeqCst);
    }

    fn check_room_for_draft(&self, needed_bytes: u64, _grows: bool) -> Result<(), Error> {
        let room_bytes = self.draft_room_bytes.load(Ordering::SeqCst);
        if needed_bytes <= room_bytes {
            return Ok(());
        }
        Err(Error::LacksRoomForDraft {
            is_own: true,
            needed_bytes,
            room_bytes,
        })
    }
}

pub(crate) struct Node {
    pub(crate) store: Arc<Store>,
    pub(crate) raft: Arc<Raft>,
}

impl Node {
    pub(crate) fn with(settings: Settings) -> Self {
        Self::on(settings, &SimulatedDirectory::new(0))
    }

    /// A follower whose checkpoints go to a page file, and whose cache has 16 blocks.
    pub(crate) fn paged(directory: &(impl Directory + Clone + 'static)) -> Self {
        let settings = Settings {
            page_file_threshold_bytes: 0,
            ..SETTINGS
        };
        Self::on(settings, directory)
    }

    /// The same, but each transaction spills once it has this number of pages.
    pub(crate) fn spilling(directory: &SimulatedDirectory, pages: u64) -> Self {
        let settings = Settings {
            page_file_threshold_bytes: 0,
            spill_bytes: pages * PAGE_BYTES as u64,
            ..SETTINGS
        };
        Self::on(settings, directory)
    }

    fn on(settings: Settings, directory: &(impl Directory + Clone + 'static)) -> Self {
        let page_file = Arc::new(PageFile::new(Arc::new(directory.clone()), 0));
        let raft = Arc::new(Raft {
            room_bytes: u64::MAX.into(),
            draft_room_bytes: u64::MAX.into(),
            ..Raft::default()
        });
        let store = Arc::new(Store::new(settings, raft.clone(), page_file));
        raft.directory.set(Arc::new(directory.clone())).unwrap();
        raft.store.set(Arc::downgrade(&store)).unwrap();
        Self { store, raft }
    }

    pub(crate) fn follower() -> Self {
        Self::with(SETTINGS)
    }

    pub(crate) fn leader() -> Self {
        let node = Self::follower();
        node.store.lead();
        node
    }

    /// A leader whose database has run this script.
    pub(crate) fn with_script(script: &str) -> Self {
        let node = Self::leader();
        node.writer().script(script);
        node
    }

    pub(crate) fn open(&self, name: &str, access: Access, busy_timeout: Duration) -> Client {
        let switch = Arc::new(Switch::default());
        let connection = Connection::open(&self.store, name, access, busy_timeout, switch.clone());
        Client {
            connection: connection.unwrap(),
            switch,
        }
    }

    pub(crate) fn writer(&self) -> Client {
        self.open(NAME, Access::ReadWrite, TIMEOUT)
    }

    pub(crate) fn impatient_writer(&self) -> Client {
        self.open(NAME, Access::ReadWrite, Duration::ZERO)
    }

    pub(crate) fn reader(&self) -> Client {
        self.open(NAME, Access::ReadOnly, TIMEOUT)
    }

    pub(crate) fn pause(&self) {
        self.raft.is_paused.store(true, Ordering::SeqCst);
    }

    pub(crate) fn resume(&self) {
        self.raft.is_paused.store(false, Ordering::SeqCst);
        self.raft.entry_ready();
    }

    /// Waits for an entry of a paused node.
    pub(crate) fn propose(&self) -> Vec<u8> {
        let mut entry = None;
        wait_until(|| {
            entry = self.store.next_entry(self.raft.form());
            entry.is_some()
        });
        entry_bytes(&entry.unwrap())
    }

    pub(crate) fn commit(&self, entry: &[u8]) {
        let mut log = self.raft.log.lock().unwrap();
        self.store.apply(entry).unwrap();
        log.push(entry.to_owned());
    }

    pub(crate) fn log(&self) -> Vec<Vec<u8>> {
        self.raft.log.lock().unwrap().clone()
    }

    pub(crate) fn file(&self) -> Vec<u8> {
        file_bytes(&self.store.state(NAME).unwrap())
    }

    /// Runs a writing statement on a new connection, and returns when it has the write lock. The
    /// next writer then gets the lock only after this one has published its changes.
    pub(crate) fn start(&self, sql: &str) -> JoinHandle<Result<(), Error>> {
        let client = self.writer();
        client.step(sql).unwrap();
        assert!(client.connection.is_writing());
        thread::spawn(move || client.connection.finish_statement(true))
    }

    /// Returns when all earlier writers have passed the write lock on.
    pub(crate) fn await_writers(&self) {
        self.writer().step("BEGIN IMMEDIATE").unwrap();
    }
}

/// An interrupt that also tells when it was polled.
#[derive(Default)]
pub(crate) struct Switch {
    pub(crate) is_on: AtomicBool,
    was_polled: Mutex<bool>,
    polled: Condvar,
}

impl Switch {
    /// Returns when the statement runs for long, or waits for the write lock.
    pub(crate) fn await_poll(&self) {
        let was_polled = self.was_polled.lock().unwrap();
        let waited = self
            .polled
            .wait_timeout_while(was_polled, TIMEOUT, |was_polled| !*was_polled);
        assert!(!waited.unwrap().1.timed_out());
    }
}

impl Interrupt for Switch {
    fn is_requested(&self) -> bool {
        *self.was_polled.lock().unwrap() = true;
        self.polled.notify_all();
        self.is_on.load(Ordering::SeqCst)
    }
}

pub(crate) struct Client {
    pub(crate) connection: Connection,
    pub(crate) switch: Arc<Switch>,
}

impl Client {
    /// Runs a statement without finishing it.
    pub(crate) fn step(&self, sql: &str) -> rusqlite::Result<Rows> {
        query(self.connection.sqlite(), sql)
    }

    pub(crate) fn run(&self, sql: &str) -> Result<Rows, Error> {
        match self.run_once(sql) {
            Err(Error::SchemaForgotten) => self.run_once(sql),
            result => result,
        }
    }

    fn run_once(&self, sql: &str) -> Result<Rows, Error> {
        let result = self.step(sql);
        self.connection.finish_statement(result.is_ok())?;
        Ok(result?)
    }

    /// Runs statements that end with a semicolon and a space.
    #[track_caller]
    pub(crate) fn script(&self, script: &str) {
        for sql in script.split("; ") {
            if let Err(error) = self.run(sql) {
                panic!("{sql}: {error:?}");
            }
        }
    }

    /// The first value of a result, as text.
    #[track_caller]
    pub(crate) fn value(&self, sql: &str) -> String {
        match &self.run(sql).unwrap()[0][0] {
            Value::Text(text) => text.clone(),
            Value::Integer(number) => number.to_string(),
            other => format!("{other:?}"),
        }
    }

    /// SQLite's extended code for a statement that fails.
    #[track_caller]
    pub(crate) fn code(&self, sql: &str) -> i32 {
        match self.run(sql).unwrap_err() {
            Error::Sqlite(error) => code(&error),
            other => panic!("{sql}: {other:?}"),
        }
    }

    pub(crate) fn spawn(self, sql: &str) -> JoinHandle<Result<Rows, Error>> {
        let sql = sql.to_owned();
        thread::spawn(move || self.run(&sql))
    }

    /// Returns when the statement waits for the write lock, or has run for long.
    pub(crate) fn spawn_and_await_poll(self, sql: &str) -> JoinHandle<Result<Rows, Error>> {
        let switch = Arc::clone(&self.switch);
        let thread = self.spawn(sql);
        switch.await_poll();
        thread
    }
}

pub(crate) fn query(sqlite: &rusqlite::Connection, sql: &str) -> rusqlite::Result<Rows> {
    let mut statement = sqlite.prepare(sql)?;
    let rows = statement.query_map([], |row| {
        (0..row.as_ref().column_count())
            .map(|column| row.get(column))
            .collect()
    });
    rows?.collect()
}

pub(crate) fn code(error: &rusqlite::Error) -> i32 {
    match error {
        rusqlite::Error::SqliteFailure(error, _) | rusqlite::Error::SqlInputError { error, .. } => {
            error.extended_code.get()
        }
        other => panic!("{other:?}"),
    }
}

/// A statement that adds rows of about one page to the table `t (a)`.
pub(crate) fn insert_pages(count: usize) -> String {
    format!(
        "WITH RECURSIVE c(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM c LIMIT {count}) \
         INSERT INTO t SELECT printf('%4000d', i) FROM c"
    )
}

pub(crate) fn entry_bytes(entry: &Entry) -> Vec<u8> {
    let bytes = entry.to_bytes().unwrap();
    assert_eq!(bytes.len() as u64, entry.size());
    bytes
}

pub(crate) fn snapshot_bytes(snapshot: &Snapshot) -> Vec<u8> {
    let bytes = snapshot.to_bytes().unwrap();
    assert_eq!(bytes.len() as u64, snapshot.size());
    bytes
}

pub(crate) fn file_bytes(state: &State) -> Vec<u8> {
    let mut bytes = Vec::new();
    for page in state.pages() {
        bytes.extend_from_slice(page.unwrap().as_slice());
    }
    assert_eq!(bytes.len() as u64, state.bytes());
    bytes
}

#[track_caller]
pub(crate) fn wait_until(mut condition: impl FnMut() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < TIMEOUT, "the condition has not come true");
        thread::sleep(Duration::from_micros(200));
    }
}
