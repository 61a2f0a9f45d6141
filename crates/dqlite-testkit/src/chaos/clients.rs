//! The kinds of clients that the workloads use, and the mistakes that they make on purpose.

use std::collections::HashMap;
use std::fmt;

use dqlite::{Config, Connection, Pool, Result, Token, blocking, connect, pool};
use tokio::runtime::Handle;

/// A kind of client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ClientKind {
    /// A pool of the asynchronous API.
    Pool,
    /// One connection of the asynchronous API.
    Asynchronous,
    /// One connection of the blocking API.
    Blocking,
    /// A pool of asyncio in a Python process.
    Asyncio,
    /// One synchronous connection in a Python process.
    Synchronous,
    /// An `Engine` of `SQLAlchemy`.
    SqlAlchemy,
    /// A persistent connection of Django.
    Django,
    /// One asynchronous connection that cancels every second write.
    Cancelling,
    /// SQL over HTTP, on all nodes in turn.
    Http,
}

impl ClientKind {
    /// The kinds that are written in Rust.
    pub const RUST: [Self; 3] = [Self::Pool, Self::Asynchronous, Self::Blocking];

    /// The kinds that run in Python.
    pub const PYTHON: [Self; 4] = [
        Self::Asyncio,
        Self::Synchronous,
        Self::SqlAlchemy,
        Self::Django,
    ];

    /// Connects to the cluster; with a pool unless this is another kind in Rust.
    pub fn open(self, config: &Config, runtime: &Handle) -> Result<Box<dyn Client>> {
        Ok(match self {
            Self::Asynchronous => Box::new(AsynchronousClient {
                connection: runtime.block_on(connect(config))?,
                runtime: runtime.clone(),
            }),
            Self::Blocking => Box::new(BlockingClient(blocking::Connection::open(config)?)),
            _ => Box::new(PoolClient {
                pool: {
                    let _runtime = runtime.enter();
                    Pool::new(config, pool::Options::default())?
                },
                runtime: runtime.clone(),
            }),
        })
    }
}

impl fmt::Display for ClientKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Pool => "pool",
            Self::Asynchronous => "async",
            Self::Blocking => "blocking",
            Self::Asyncio => "asyncio",
            Self::Synchronous => "sync",
            Self::SqlAlchemy => "sqlalchemy",
            Self::Django => "django",
            Self::Cancelling => "cancelling",
            Self::Http => "http",
        })
    }
}

/// A statement with its parameters.
pub type Statement = (&'static str, Vec<i64>);

/// The calls of the workloads.
pub trait Client: Send {
    /// Runs one statement that writes.
    fn write(&mut self, statement: &Statement) -> Result<()>;

    /// Runs statements in a transaction with a token, so that it takes effect exactly once.
    fn write_once(&mut self, statements: &[Statement]) -> Result<()>;

    /// Reads one number, linearizably.
    fn read(&mut self, statement: &Statement) -> Result<i64>;
}

struct PoolClient {
    pool: Pool,
    runtime: Handle,
}

impl Client for PoolClient {
    fn write(&mut self, (sql, params): &Statement) -> Result<()> {
        let call = async { self.pool.execute(sql, params).await };
        self.runtime.block_on(call).map(drop)
    }

    fn write_once(&mut self, statements: &[Statement]) -> Result<()> {
        let token = Token::random();
        let call = self.pool.with_transaction_once(&token, |transaction| {
            Box::pin(async {
                for (sql, params) in statements {
                    transaction.execute(sql, params).await?;
                }
                Ok(())
            })
        });
        self.runtime.block_on(call)
    }

    fn read(&mut self, (sql, params): &Statement) -> Result<i64> {
        let call = async { self.pool.query_linearizable(sql, params).await };
        self.runtime.block_on(call)?[0].get(0)
    }
}

struct AsynchronousClient {
    connection: Connection,
    runtime: Handle,
}

impl AsynchronousClient {
    /// Single statements do not open a lost session again.
    fn restore(&mut self) -> Result<()> {
        if self.connection.is_lost() {
            self.runtime.block_on(self.connection.reconnect())?;
        }
        Ok(())
    }
}

impl Client for AsynchronousClient {
    fn write(&mut self, (sql, params): &Statement) -> Result<()> {
        self.restore()?;
        let call = async { self.connection.execute(sql, params).await };
        self.runtime.block_on(call).map(drop)
    }

    fn write_once(&mut self, statements: &[Statement]) -> Result<()> {
        let token = Token::random();
        let call = self
            .connection
            .with_transaction_once(&token, |transaction| {
                Box::pin(async {
                    for (sql, params) in statements {
                        transaction.execute(sql, params).await?;
                    }
                    Ok(())
                })
            });
        self.runtime.block_on(call)
    }

    fn read(&mut self, (sql, params): &Statement) -> Result<i64> {
        self.restore()?;
        let call = async { self.connection.query_linearizable(sql, params).await };
        self.runtime.block_on(call)?[0].get(0)
    }
}

struct BlockingClient(blocking::Connection);

impl BlockingClient {
    fn restore(&mut self) -> Result<()> {
        if self.0.is_lost() {
            self.0.reconnect()?;
        }
        Ok(())
    }
}

impl Client for BlockingClient {
    fn write(&mut self, (sql, params): &Statement) -> Result<()> {
        self.restore()?;
        self.0.execute(sql, params).map(drop)
    }

    fn write_once(&mut self, statements: &[Statement]) -> Result<()> {
        self.0
            .with_transaction_once(&Token::random(), |transaction| {
                for (sql, params) in statements {
                    transaction.execute(sql, params)?;
                }
                Ok(())
            })
    }

    fn read(&mut self, (sql, params): &Statement) -> Result<i64> {
        self.restore()?;
        self.0.query_linearizable(sql, params)?[0].get(0)
    }
}

/// One of this many answers is lost for the client that repeats writes. Each write with an unknown
/// effect can hide one repetition, and a busy machine makes few writes.
const LOST_ANSWERS: u8 = 3;

/// A mistake that the checks must find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mistake {
    /// Writes whose effect is unknown are repeated.
    RepeatsUnknownWrites,
    /// Some reads return what the client read before.
    ReadsStaleValues,
    /// A deferred transaction ends after its reads, and another one writes.
    SplitsTransactions,
}

impl Mistake {
    /// All mistakes.
    pub const ALL: [Self; 3] = [
        Self::RepeatsUnknownWrites,
        Self::ReadsStaleValues,
        Self::SplitsTransactions,
    ];

    /// Whether this violation comes from the check that must find the mistake.
    pub fn explains(self, violation: &str) -> bool {
        violation.starts_with(match self {
            Self::RepeatsUnknownWrites => "counter: ",
            Self::ReadsStaleValues => "register: ",
            Self::SplitsTransactions => "cycle: ",
        })
    }
}

/// A client that makes a mistake.
pub struct WrongClient {
    /// The client that does the calls.
    pub client: Box<dyn Client>,
    /// What is wrong.
    pub mistake: Mistake,
    /// The last result of each read.
    pub known: HashMap<Statement, i64>,
}

impl Client for WrongClient {
    fn write(&mut self, statement: &Statement) -> Result<()> {
        self.client.write(statement)?;
        if self.mistake == Mistake::RepeatsUnknownWrites && fastrand::u8(..LOST_ANSWERS) == 0 {
            return self.client.write(statement);
        }
        Ok(())
    }

    fn write_once(&mut self, statements: &[Statement]) -> Result<()> {
        self.client.write_once(statements)
    }

    fn read(&mut self, statement: &Statement) -> Result<i64> {
        if self.mistake == Mistake::ReadsStaleValues
            && let Some(value) = self.known.remove(statement)
        {
            return Ok(value);
        }
        let value = self.client.read(statement)?;
        self.known.insert(statement.clone(), value);
        Ok(value)
    }
}
