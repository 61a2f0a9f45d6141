//! Clients whose transactions lock rows, beside all other writers of the bank and of the set.
//!
//! Each transaction transfers money and adds an item, with pauses in which others commit. So it is
//! replayed, waits for rows, and has deadlocks. The checks of those two workloads judge it.

use std::thread;
use std::time::Duration;

use dqlite::blocking::Connection;
use dqlite::{Config, Result};
use dqlite_proto::sql::BEGIN_READ_COMMITTED;

use super::clients::ClientKind;
use super::workloads::{ACCOUNTS, Journal, PAUSE, Shared};

/// The number of these clients.
pub(super) const CLIENTS: usize = 2;
const MAX_THOUGHT_MILLIS: u64 = 10;

/// Works until the run is over.
pub(super) fn run(config: &Config, shared: &Shared) -> Result<Journal> {
    let mut connection = Connection::open(config)?;
    let mut journal = Journal::new(ClientKind::Blocking);

    while !shared.is_over() {
        let item = shared.unique();
        let result = match write(&mut connection, item, &mut journal) {
            Ok(()) => {
                let committed = connection.execute("COMMIT", ()).map(drop);
                journal.note_item(item, &committed, shared.now());
                committed
            }
            Err(error) => {
                journal.note_uncommitted_item(item, &error);
                Err(error)
            }
        };

        // This fails if the transaction has not begun, or has ended with its session.
        if result.is_err() {
            let _ = connection.execute("ROLLBACK", ());
        }
        thread::sleep(PAUSE);
    }
    Ok(journal)
}

fn write(connection: &mut Connection, item: i64, journal: &mut Journal) -> Result<()> {
    if connection.is_lost() {
        connection.reconnect()?;
    }
    let think = || thread::sleep(Duration::from_millis(fastrand::u64(..MAX_THOUGHT_MILLIS)));
    let change = "UPDATE accounts SET balance = balance + ? WHERE id = ?";
    let amount = fastrand::i64(1..10);

    connection.execute(BEGIN_READ_COMMITTED, ())?;
    connection.execute(change, [-amount, fastrand::i64(0..ACCOUNTS)])?;
    connection.execute("INSERT INTO items VALUES (?)", [item])?;
    think();

    // The query sees the own half of a transfer, and only whole transfers of the others.
    let sum: i64 = connection.query_scalar("SELECT sum(balance) FROM accounts", ())?;
    journal.note_sum(sum + amount);

    connection.execute(change, [amount, fastrand::i64(0..ACCOUNTS)])?;
    think();
    Ok(())
}
