//! The table of inputs that crash or block an upstream node, prevent its restart, or bypass its
//! access rules.
//!
//! Each [`Row`] sends one of them over a plain socket and checks the answer of our nodes.
//! [`attempt`] runs a row on new nodes and reports the answers, the differences, and the state of
//! the nodes.
//!
//! ```no_run
//! use dqlite_testkit::crash_inputs::{Kind, TABLE, attempt};
//!
//! for row in TABLE.iter().copied().flatten() {
//!     println!("{}: {}", row.id, attempt(&Kind::Stock, row).state);
//! }
//! ```

mod long_running;
mod membership;
mod requests;
mod size_limits;
mod sql;
mod target;
mod test_bed;
mod unbounded;
mod values;

pub use target::{Fixture, Kind, Newcomer, Target};
pub use test_bed::TestBed;

/// One input.
#[derive(Clone, Copy, Debug)]
pub struct Row {
    /// Its number in the table.
    pub id: &'static str,
    /// A short description.
    pub input: &'static str,
    /// The nodes that it needs.
    pub fixture: Fixture,
    /// Its cost in memory and time.
    pub cost: Cost,
    /// Sends the input and reports differences to the test bed.
    pub run: fn(&mut TestBed),
}

/// The cost of an input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cost {
    /// Seconds.
    Little,
    /// Gigabytes or minutes, on an upstream node only.
    MuchOnStock,
    /// Gigabytes or minutes, on every node.
    Much,
}

impl Row {
    const fn new(id: &'static str, input: &'static str, run: fn(&mut TestBed)) -> Self {
        Self {
            id,
            input,
            fixture: Fixture::ONE,
            cost: Cost::Little,
            run,
        }
    }

    const fn on(self, fixture: Fixture) -> Self {
        Self { fixture, ..self }
    }

    const fn costs(self, cost: Cost) -> Self {
        Self { cost, ..self }
    }
}

/// All inputs by subject.
pub const TABLE: &[&[Row]] = &[
    values::ROWS,
    sql::ROWS,
    long_running::ROWS,
    size_limits::ROWS,
    unbounded::ROWS,
    requests::ROWS,
    membership::ROWS,
];

/// The result of an input.
#[derive(Clone, Debug)]
pub struct Report {
    /// The answers, in short.
    pub seen: Vec<String>,
    /// The differences from the expected answers.
    pub complaints: Vec<String>,
    /// The state of the nodes: `ok`, `dies ...`, `wedged ...` or `locked out ...`.
    pub state: String,
}

impl Report {
    /// Returns true if there were no differences and the nodes still work.
    pub fn is_remedied(&self) -> bool {
        self.complaints.is_empty() && self.state == "ok"
    }
}

/// Finds a row by its id.
pub fn row(id: &str) -> Option<&'static Row> {
    TABLE.iter().copied().flatten().find(|row| row.id == id)
}

/// Runs a row on new nodes.
pub fn attempt(kind: &Kind, row: &Row) -> Report {
    let mut bed = match TestBed::set(kind, &row.fixture) {
        Ok(bed) => bed,
        Err(reason) => {
            return Report {
                seen: Vec::new(),
                complaints: vec![reason],
                state: "no nodes to try it on".to_owned(),
            };
        }
    };
    (row.run)(&mut bed);
    bed.report()
}
