//! The connection of the shell. It knows whether a transaction is open.

use std::fmt;
use std::io::{self, IsTerminal as _};
use std::time::{Duration, Instant};

use dqlite_client::proto::sql::{self, Statement, StatementKind, TokenKind, Tokens};
use dqlite_client::proto::transaction_status::{PROBE, proves_open};
use dqlite_client::{Config, Connection, Error, ErrorKind, Outcome, Retry, Row, connect};
use tokio::runtime::Runtime;

use super::call::{Call, OnRow, Stop};
use super::interrupt::{Interrupt, Running};
use super::parameters::Parameters;
use super::progress::{self, ProgressLine};
use crate::cli::exit_status::ExitStatus;
use crate::cli::failure::{Failure, Result};
use crate::cli::terminal_text::escaped_line;

const BUSY_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// The measurements of the network, and the timeout of each.
const ROUND_TRIPS: usize = 3;
const ROUND_TRIP_TIMEOUT: Duration = Duration::from_secs(1);

/// A connection that is opened when it is needed.
pub(crate) struct Session {
    /// The time in which a locked database is tried again.
    pub(crate) busy_timeout: Duration,
    config: Config,
    runtime: Runtime,
    interrupt: Interrupt,
    connection: Option<Connection>,
    transaction: Transaction,
    /// The server that has got the last statement.
    last: Option<String>,
    options: SessionOptions,
    /// True if a long statement shows its progress.
    shows_progress: bool,
    /// The timeout of the next statement, if it is not the configured one.
    limit: Option<Duration>,
    /// The time that a request needs on the network, by the server.
    round_trip: Option<(String, Duration)>,
    /// The error about lost temporary objects, if a statement that the user does not see has got
    /// it. The connection reports that only once, so the user's next statement must fail with it.
    lost_objects: Option<Error>,
}

/// Options that do not change.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SessionOptions {
    /// A user reads the messages, and decides after each statement.
    pub(crate) is_interactive: bool,
    /// Refuses statements that may write.
    pub(crate) is_read_only: bool,
    /// Prints no notes about changed leaders.
    pub(crate) is_quiet: bool,
}

/// The transaction that the user began with SQL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Transaction {
    None,
    Open,
    /// It was rolled back by an error. The rest of its statements must not run on its own.
    Aborted,
}

/// The result of a statement.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Done {
    /// The number of returned rows; `None` if the statement returns none.
    pub(crate) rows: Option<u64>,
    /// The number of changed rows; `None` if the statement changes none.
    pub(crate) changed: Option<u64>,
    pub(crate) elapsed: Duration,
}

impl Session {
    pub(crate) fn new(
        config: Config,
        interrupt: Interrupt,
        options: SessionOptions,
    ) -> Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        Ok(Self {
            busy_timeout: BUSY_TIMEOUT,
            shows_progress: io::stderr().is_terminal() && !options.is_quiet,
            config: progress::with_name(config),
            runtime,
            interrupt,
            connection: None,
            transaction: Transaction::None,
            last: None,
            options,
            limit: None,
            round_trip: None,
            lost_objects: None,
        })
    }

    pub(crate) const fn config(&self) -> &Config {
        &self.config
    }

    pub(crate) const fn interrupt(&self) -> &Interrupt {
        &self.interrupt
    }

    pub(crate) const fn transaction(&self) -> Transaction {
        self.transaction
    }

    pub(crate) const fn options(&self) -> SessionOptions {
        self.options
    }

    /// The address of the connected server.
    pub(crate) fn server(&self) -> Option<&str> {
        let connection = self.connection.as_ref();
        let connection = connection.filter(|connection| !connection.is_lost());
        connection.map(Connection::address)
    }

    /// The share of the network in the time of a statement: the shortest answer to a trivial one.
    /// `None` if that cannot be measured now.
    pub(crate) fn round_trip(&mut self) -> Option<Duration> {
        let server = self.server()?.to_owned();
        if let Some((_, time)) = self
            .round_trip
            .as_ref()
            .filter(|(known, _)| *known == server)
        {
            return Some(*time);
        }
        // A failed measurement must not cost a transaction.
        if self.transaction != Transaction::None {
            return None;
        }
        let connection = self.connection.as_mut()?;
        let mut shortest = Duration::MAX;
        for _ in 0..ROUND_TRIPS {
            let started = Instant::now();
            let answer = connection
                .within(ROUND_TRIP_TIMEOUT)
                .query_scalar::<i64>("SELECT 1", ());
            if let Err(error) = self.runtime.block_on(answer) {
                if self.reports_lost_objects(&error) {
                    self.lost_objects = Some(error);
                }
                return None;
            }
            shortest = shortest.min(started.elapsed());
        }
        self.round_trip = Some((server, shortest));
        Some(shortest)
    }

    /// Returns true if a new session, which works, has refused to send the statement.
    fn reports_lost_objects(&self, error: &Error) -> bool {
        let is_refusal = error.outcome() == Outcome::NotSent && error.retry() == Retry::No;
        error.kind() == ErrorKind::Lost && is_refusal && self.server().is_some()
    }

    /// Continues with another cluster or database. An open transaction must be ended before.
    pub(crate) fn switch(&mut self, config: Config) -> Result<()> {
        if self.transaction == Transaction::Open {
            return Err(Failure::failed(
                "a transaction is open: COMMIT or ROLLBACK first",
            ));
        }
        (self.config, self.connection, self.last) = (progress::with_name(config), None, None);
        self.lost_objects = None;
        self.transaction = Transaction::None;
        Ok(())
    }

    /// Connects if there is no connection, or if it is lost.
    pub(crate) fn open(&mut self) -> Result<()> {
        let interrupt = self.interrupt.clone();
        let running = interrupt.start();
        let opened = match self.connection {
            Some(_) => self.resume(&running),
            None => self.connect(&running),
        };
        opened.map_err(|stop| self.fail(stop, None))
    }

    /// The same with a timeout.
    pub(crate) fn open_within(&mut self, limit: Duration) -> Result<()> {
        self.limit = Some(limit);
        let opened = self.open();
        self.limit = None;
        opened
    }

    /// Returns the rows of a statement of the shell itself.
    pub(crate) fn query(&mut self, sql: &str) -> Result<Vec<Row>> {
        let mut rows = Vec::new();
        self.run(sql, &Parameters::default(), &mut |row| {
            rows.push(row.clone());
            Ok(())
        })?;
        Ok(rows)
    }

    /// The same with a timeout, for a statement whose errors the user does not see.
    pub(crate) fn query_within(&mut self, sql: &str, limit: Duration) -> Result<Vec<Row>> {
        self.limit = Some(limit);
        let rows = self.query(sql);
        self.limit = None;
        rows
    }

    /// Runs one statement. Repeats it while the database is locked, unless it has returned a row.
    pub(crate) fn run(
        &mut self,
        sql: &str,
        parameters: &Parameters,
        on_row: OnRow<'_>,
    ) -> Result<Done> {
        let answer = self.take_busy_timeout(sql);
        let sql = answer.as_deref().unwrap_or(sql);
        let Some(statement) = sql::statements(sql).next() else {
            return Ok(Done::default());
        };
        self.check(&statement)?;
        if self.transaction == Transaction::Aborted {
            return self.end_aborted(statement.kind);
        }
        let values = parameters.bind(&statement)?;
        let (started, mut rows) = (Instant::now(), 0);
        let interrupt = self.interrupt.clone();
        let running = interrupt.start();
        let call = Call {
            statement: &statement,
            sql,
            values: &values,
            running: &running,
        };
        loop {
            match self.attempt(&call, &mut rows, on_row) {
                Ok(changed) => {
                    let elapsed = started.elapsed();
                    self.follow();
                    return Ok(Done {
                        rows: statement.returns_rows().then_some(rows),
                        changed: changed.filter(|_| statement.kind.counts_rows()),
                        elapsed,
                    });
                }
                Err(Stop::Client(error)) if rows == 0 && self.may_repeat(&error, started) => {
                    std::thread::sleep(RETRY_PAUSE);
                }
                // Only `query_within` sets a limit for a statement.
                Err(Stop::Client(error))
                    if self.limit.is_some() && self.reports_lost_objects(&error) =>
                {
                    let text = error.to_string();
                    self.lost_objects = Some(error);
                    return Err(Failure::failed(text));
                }
                Err(stop) => return Err(self.fail(stop, Some(statement.kind))),
            }
        }
    }

    /// Runs a live query until Ctrl-C or an error.
    pub(crate) fn watch(
        &mut self,
        sql: &str,
        parameters: &Parameters,
        mut on_result: impl FnMut(&[Row]) -> Result<()>,
    ) -> Result<()> {
        self.open()?;
        let (Some(statement), Some(connection)) =
            (sql::statements(sql).next(), &mut self.connection)
        else {
            return Ok(());
        };
        let (values, running) = (parameters.bind(&statement)?, self.interrupt.start());
        let show = async {
            let mut watch = connection.watch(sql, values).await?;
            loop {
                on_result(&watch.recv().await?)?;
            }
        };
        self.runtime.block_on(async {
            tokio::select! {
                failed = show => failed,
                () = running.pressed() => Ok(()),
            }
        })
    }

    /// Applies `PRAGMA busy_timeout`, which servers refuse. Returns a query with its result.
    fn take_busy_timeout(&mut self, sql: &str) -> Option<String> {
        let pragma = sql::statements(sql).next()?.pragma;
        pragma.filter(|pragma| pragma.is("busy_timeout"))?;
        let number = Tokens::new(sql.as_bytes()).find(|token| token.kind == TokenKind::Number);
        if let Some(milliseconds) = number.and_then(|it| str::from_utf8(it.text).ok()?.parse().ok())
        {
            self.busy_timeout = Duration::from_millis(milliseconds);
        }
        Some(format!(
            "SELECT {} AS timeout",
            self.busy_timeout.as_millis()
        ))
    }

    fn check(&self, statement: &Statement<'_>) -> Result<()> {
        if statement.may_write() && !statement.kind.controls_transaction() {
            self.permit_write("the statement may write")?;
        }
        Ok(())
    }

    /// Fails with this reason if the shell may not write.
    pub(crate) fn permit_write(&self, reason: impl fmt::Display) -> Result<()> {
        if self.options.is_read_only {
            let text = format!("refused, because of --read-only: {reason}");
            return Err(Failure::unsafe_without_force(text));
        }
        Ok(())
    }

    /// Handles a statement after its transaction was lost.
    fn end_aborted(&mut self, kind: StatementKind) -> Result<Done> {
        let text = match kind {
            StatementKind::Rollback => {
                self.transaction = Transaction::None;
                return Ok(Done::default());
            }
            StatementKind::Commit => {
                self.transaction = Transaction::None;
                "nothing was committed: an error had rolled the transaction back"
            }
            _ => "not run: an error has rolled back the transaction that it belongs to",
        };
        Err(Failure::failed(text))
    }

    /// Runs a statement once. Returns the number of changed rows.
    fn attempt(
        &mut self,
        call: &Call<'_>,
        rows: &mut u64,
        on_row: OnRow<'_>,
    ) -> Result<Option<u64>, Stop> {
        if let Some(error) = self.lost_objects.take() {
            return Err(Stop::Client(error));
        }
        self.connect(call.running)?;
        let Some(connection) = &mut self.connection else {
            return Err(Stop::Interrupted);
        };
        connection.within(self.limit.unwrap_or(self.config.timeout));
        let shown_config = self.shows_progress.then_some(&self.config);
        let progress = ProgressLine::new(shown_config, connection.address());
        let result = self
            .runtime
            .block_on(call.run(connection, progress, rows, on_row));

        // A server that has not answered may still run the statement, and the next would wait.
        let is_unanswered = |error: &Error| {
            error.kind() == ErrorKind::Timeout
                && error.retry() == Retry::Elsewhere
                && error.failure().is_none()
        };
        if matches!(&result, Err(Stop::Client(error)) if is_unanswered(error)) {
            connection.end_session();
        }

        self.note_server();
        result
    }

    /// Tells the user if the connection has moved to another server.
    fn note_server(&mut self) {
        let Some(connection) = &self.connection else {
            return;
        };
        let address = connection.address();
        let previous = self.last.replace(address.to_owned());

        if previous.is_some_and(|it| it != address) && !self.options.is_quiet {
            let gap = connection.last_gap().as_secs_f64();
            let text = format!("leader is now {address} ({gap:.1} s without)");
            eprintln!("{}", escaped_line(&text));
        }
    }

    fn connect(&mut self, running: &Running<'_>) -> Result<(), Stop> {
        if self.connection.is_some() {
            return Ok(());
        }
        let time = self.connect_timeout();
        let config = self.config.clone().with_connect_timeout(time);
        let dial = connect(&config);
        let mut connection = self.runtime.block_on(async {
            tokio::select! {
                biased;
                connection = dial => connection.map_err(Stop::Client),
                () = running.pressed() => Err(Stop::Interrupted),
            }
        })?;
        connection.set_connect_timeout(self.config.connect_timeout);

        if self.options.is_read_only {
            let lock = connection.execute("PRAGMA query_only = 1", ());
            self.runtime.block_on(lock).map_err(Stop::Client)?;
        }

        self.connection = Some(connection);
        self.note_server();
        Ok(())
    }

    /// Replaces a lost session, unless its transaction must still be reported.
    fn resume(&mut self, running: &Running<'_>) -> Result<(), Stop> {
        let time = self.connect_timeout();
        let Some(connection) = &mut self.connection else {
            return Ok(());
        };
        if !connection.is_lost() || self.transaction == Transaction::Open {
            return Ok(());
        }

        connection.set_connect_timeout(time);
        let resumed = self.runtime.block_on(async {
            tokio::select! {
                biased;
                resumed = connection.resume() => resumed.map_err(Stop::Client),
                () = running.pressed() => Err(Stop::Interrupted),
            }
        });
        connection.set_connect_timeout(self.config.connect_timeout);

        self.note_server();
        resumed
    }

    fn connect_timeout(&self) -> Duration {
        let time = self.config.connect_timeout;
        self.limit.map_or(time, |limit| limit.min(time))
    }

    /// Returns true if another writer was in the way. The connection follows the leader by itself.
    fn may_repeat(&self, error: &Error, started: Instant) -> bool {
        let limit = match error.retry() {
            Retry::No | Retry::Elsewhere => return false,
            Retry::Here => self.busy_timeout,
            Retry::Transaction => self.config.connect_timeout,
        };
        self.transaction == Transaction::None && error.is_retryable() && started.elapsed() < limit
    }

    /// Updates the transaction after a successful statement.
    fn follow(&mut self) {
        let connection = self.connection.as_ref();
        self.transaction = if connection.is_some_and(Connection::has_sql_transaction) {
            Transaction::Open
        } else {
            Transaction::None
        };
    }

    /// Updates the transaction after a failure, and describes it.
    fn fail(&mut self, stop: Stop, kind: Option<StatementKind>) -> Failure {
        if matches!(stop, Stop::Completed) {
            self.follow();
        }
        let was_open = self.transaction == Transaction::Open;
        let may_commit =
            !was_open || matches!(kind, Some(StatementKind::Commit | StatementKind::Release));
        let is_gone = was_open && !self.has_transaction_survived();
        // After a failed BEGIN, the DELETE of `BEGIN; DELETE …; ROLLBACK` would commit.
        let has_not_begun = match (kind, &stop) {
            _ if was_open => false,
            (Some(StatementKind::Begin), Stop::Client(_)) => true,
            (Some(StatementKind::Savepoint), Stop::Client(error)) => {
                matches!(error.kind(), ErrorKind::Lost | ErrorKind::Timeout)
            }
            _ => false,
        };
        if is_gone || has_not_begun {
            self.transaction = if self.options.is_interactive {
                Transaction::None
            } else {
                Transaction::Aborted
            };
        }
        match stop {
            Stop::Unanswered if may_commit => {
                let text = "interrupted; the server has not answered, so it may have committed";
                Failure::new(ExitStatus::Interrupted, text)
            }
            Stop::Interrupted | Stop::Unanswered | Stop::Completed if is_gone => {
                let text = "interrupted; the transaction was rolled back";
                Failure::new(ExitStatus::Interrupted, text)
            }
            Stop::Completed => {
                let text = "interrupted too late: the statement has taken effect";
                Failure::new(ExitStatus::Interrupted, text)
            }
            Stop::Interrupted | Stop::Unanswered => {
                Failure::new(ExitStatus::Interrupted, "interrupted")
            }
            Stop::Output(error) => error,
            Stop::Client(error) if may_commit && error.outcome() == Outcome::Unknown => {
                error.or_failed_reconnection().into()
            }
            // The client does not know about the transaction, and takes writes in it for lost ones.
            Stop::Client(error) if is_gone && kind != Some(StatementKind::Commit) => {
                let reason = if error.outcome() == Outcome::Unknown {
                    let text = error.to_string();
                    text.split(';').next().unwrap_or_default().to_owned()
                } else {
                    error.to_string()
                };
                let text =
                    format!("{reason}; the transaction is lost: nothing of it was committed");
                Failure::failed(text)
            }
            Stop::Client(error) => error.or_failed_reconnection().into(),
        }
    }

    /// Asks the server, because an upstream server reports no status, and an interrupted statement
    /// may have no reply yet. Only outside of a transaction another one can begin.
    fn has_transaction_survived(&mut self) -> bool {
        let Some(connection) = &mut self.connection else {
            return false;
        };
        self.runtime.block_on(async {
            if !connection.is_lost()
                && let Err(error) = connection.execute(PROBE, ()).await
                && error.failure().is_some_and(|it| proves_open(&it.message))
            {
                return true;
            }

            // This ends the transaction of the probe. A lost connection needs it, too, or it would
            // refuse all later statements.
            let _ = connection.execute("ROLLBACK", ()).await;
            false
        })
    }
}
