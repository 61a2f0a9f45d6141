//! A program that copies the effects of jobs from the change feed of any node.
//!
//! The feed must have whole transactions in order, without gaps or doubles. After a wait for a
//! worker's position, it must have all that the worker has seen. Each job must have one effect.

use std::cell::RefCell;
use std::collections::BTreeSet;

use dqlite_client::changes::{ChangeSet, Cursor};
use dqlite_client::internal::changes::page::Page;
use dqlite_client::internal::changes::sql;
use dqlite_store::Access;
use dqlite_store::rusqlite::params;

use super::jobs::{DATABASE, Ledger, ROWS_OF_A_JOB};
use super::session::{Row, Session};
use super::{Environment, Lost, TTL, WORKERS};

const COMPLETED: &str = "SELECT id FROM _dqlite_jobs WHERE state = 'done'";

struct Reader<'a> {
    environment: &'a Environment,
    ledger: &'a RefCell<Ledger>,
    cursor: Option<Cursor>,
    /// The position of its last read, so that its next node is not behind the cursor.
    position: Option<String>,
    effects: i64,
    jobs: BTreeSet<i64>,
}

/// Reads until the workers have ended.
pub(super) async fn follow(environment: &Environment, ledger: &RefCell<Ledger>) {
    let mut reader = Reader {
        environment,
        ledger,
        cursor: None,
        position: None,
        effects: 0,
        jobs: BTreeSet::new(),
    };
    let run = async |session: &Session<'_>| reader.run(session).await;
    (environment.in_sessions(DATABASE, Access::ReadOnly, run)).await;
}

impl Reader<'_> {
    async fn run(&mut self, session: &Session<'_>) -> Result<(), Lost> {
        loop {
            let is_last = self.ledger.borrow().ended_workers == WORKERS;
            let (position, effects) = self.ledger.borrow().position.clone();
            for position in self.position.iter().chain([&position]) {
                session.wait_for_position(position).await?;
            }
            self.read(session).await?;
            let read = self.effects;
            assert!(
                read >= effects,
                "the feed has {read} of {effects} rows at position {position}"
            );
            if is_last {
                return self.check_jobs(session).await;
            }
            // It changes its node more often than failures would make it.
            if self.environment.one_in(3) {
                return Err(Lost);
            }
            session.wait_for_commit(TTL).await?;
        }
    }

    async fn read(&mut self, session: &Session<'_>) -> Result<(), Lost> {
        let params = params![self.cursor.map(Cursor::id), sql::PAGE_BYTES];
        let rows = session.query(sql::PAGE, params).await?;
        self.position = Some(session.position()?);
        let log_row = |row: &Row| (row.get(0), row.get(1), row.get(2), row.get(3));
        let rows: Vec<_> = rows.iter().map(log_row).collect();
        let page = Page::decode(self.cursor, &rows).expect("the cursor stays valid");
        page.sets.iter().for_each(|set| self.apply(set));
        self.cursor = page.end;
        Ok(())
    }

    fn apply(&mut self, set: &ChangeSet) {
        let new_rows = set.changes.iter().filter_map(|it| it.new.as_ref());
        let rows: Vec<(i64, i64)> = new_rows
            .map(|row| (row.get(0).expect("a number"), row.get(1).expect("a job")))
            .collect();
        let job = rows.first().map_or(0, |(_, job)| *job);
        let numbers = (self.effects + 1..).take(ROWS_OF_A_JOB);
        let expected: Vec<_> = numbers.map(|number| (number, job)).collect();
        assert_eq!(
            rows, expected,
            "the feed does not give the next transaction"
        );
        assert!(self.jobs.insert(job), "job {job} has taken effect twice");
        self.effects = rows[ROWS_OF_A_JOB - 1].0;
        self.environment.counts.borrow_mut().jobs += 1;
    }

    async fn check_jobs(&self, session: &Session<'_>) -> Result<(), Lost> {
        let rows = session.query(COMPLETED, &[]).await?;
        let completed: BTreeSet<i64> = rows.iter().map(|row| row.get(0)).collect();
        let odd: Vec<_> = completed.symmetric_difference(&self.jobs).collect();
        assert!(odd.is_empty(), "completions and effects differ: {odd:?}");
        let lost = self
            .ledger
            .borrow()
            .put
            .difference(&completed)
            .next()
            .copied();
        assert_eq!(lost, None, "a job was lost");
        Ok(())
    }
}
