//! Keeps the [`Lineage`] of the log in the internal database.

use std::sync::LazyLock;

use dqlite_archive::{Lineage, Mark};
use dqlite_raft::Status;
use dqlite_store::rusqlite::Row;
use dqlite_store::{Connection, Error, Store, rusqlite};

use crate::peer::cluster_id::INTERNAL_DATABASE;
use crate::replica::Replica;
use crate::replica::records::internal_database;

/// The number of leaderships whose marks the log keeps.
const MAX_MARKS: u32 = 1000;
const CREATE_MARKS: &str = "CREATE TABLE IF NOT EXISTS marks (leadership UNIQUE, position)";
/// Has the position of the last mark before `dqlite archive forget`.
const CREATE_ARCHIVE_END: &str = "CREATE TABLE IF NOT EXISTS archive_end (position)";

/// The last change of the address that no operator has confirmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Move {
    id: u64,
    /// The cluster was archived before the move, and not since.
    pub(crate) awaits_archive: bool,
}

/// Lets the log begin a new timeline in its archives.
pub(crate) fn record_recovery(store: &Store) -> Result<(), Error> {
    // A cluster without an id has no archive.
    if store.stored_state(INTERNAL_DATABASE).is_none() {
        return Ok(());
    }

    drop_if_damaged(store)?;
    let sql =
        "CREATE TABLE IF NOT EXISTS recoveries (id); INSERT INTO recoveries VALUES (random())";
    internal_database::commit(store, sql)
}

/// Keeps the log from the archives that it has written at its former address.
pub(crate) fn record_move(store: &Store) -> Result<(), Error> {
    if store.stored_state(INTERNAL_DATABASE).is_none() {
        return Ok(());
    }

    drop_if_damaged(store)?;
    let sql = format!(
        "{CREATE_MARKS}; {CREATE_ARCHIVE_END}; DROP TABLE IF EXISTS last_move;
         CREATE TABLE last_move AS SELECT random() AS id, EXISTS (
             SELECT 1 FROM marks WHERE position > ifnull((SELECT position FROM archive_end), -1)
         ) AS awaits_archive"
    );
    internal_database::commit(store, &sql)
}

/// Records that the marks so far ask for no archive after a move. They stay, because the log needs
/// them to continue that archive later.
pub(super) fn record_end_of_archive(store: &Store) -> Result<(), Error> {
    let sql = format!(
        "{CREATE_MARKS}; {CREATE_ARCHIVE_END}; DELETE FROM archive_end;
         INSERT INTO archive_end SELECT max(position) FROM marks"
    );
    internal_database::commit(store, &sql)
}

/// Lets the log continue the archives of its former address.
pub(super) fn confirm_move(store: &Store) -> Result<(), Error> {
    internal_database::commit(store, "DROP TABLE IF EXISTS last_move")
}

/// Records that the cluster has an archive again, or needs none.
pub(super) fn end_wait_for_archive(store: &Store) -> Result<(), Error> {
    if last_move(store)?.is_none() {
        return Ok(());
    }
    internal_database::commit(store, "UPDATE last_move SET awaits_archive = FALSE")
}

pub(super) fn last_move(store: &Store) -> Result<Option<Move>, Error> {
    if store.stored_state(INTERNAL_DATABASE).is_none() {
        return Ok(None);
    }
    Ok(read_move(&internal_database::reader(store)?)?)
}

/// No peer is left to repair the internal database, and no user can drop it. The cluster then
/// stores its id again.
fn drop_if_damaged(store: &Store) -> Result<(), Error> {
    if let Some(state) = store.stored_state(INTERNAL_DATABASE)
        && let Some(reason) = state.pages().find_map(Result::err)
    {
        tracing::warn!("{INTERNAL_DATABASE} is created anew, because {reason}");
        internal_database::target(store, INTERNAL_DATABASE).drop_database()?;
    }
    Ok(())
}

/// Marks the committed entries as captured. Returns the lineage, and the position of the capture.
///
/// The position does not count the entry of the last mark, so an idle cluster stays idle.
pub(super) fn mark(replica: &Replica, status: &Status) -> Result<(Lineage, u64), Error> {
    let new = Mark {
        leadership: leadership(status.term),
        position: status.committed,
    };
    let lineage = read(&replica.store)?;
    if let Some(&last) = lineage.marks.last()
        && last.leadership == new.leadership
        && new.position <= last.position + 1
    {
        return Ok((lineage, new.position.min(last.position)));
    }
    // A cluster that cannot commit is still archived, under its last mark.
    if replica.disk.recent_problem().is_none()
        && let Err(reason) = write(&replica.store, new)
    {
        tracing::debug!("mark the log for the archive: {reason}");
    }
    Ok((read(&replica.store)?, new.position))
}

/// A number that differs for each term and each process.
fn leadership(term: u64) -> u64 {
    static PROCESS: LazyLock<u64> = LazyLock::new(|| fastrand::u64(..));
    PROCESS.wrapping_add(term)
}

fn write(store: &Store, mark: Mark) -> Result<(), Error> {
    let (leadership, position) = (mark.leadership.cast_signed(), mark.position);
    let sql = format!(
        "{CREATE_MARKS};
         INSERT INTO marks VALUES ({leadership}, {position})
             ON CONFLICT DO UPDATE SET position = {position} WHERE position < {position};
         DELETE FROM marks WHERE rowid <= (SELECT max(rowid) FROM marks) - {MAX_MARKS}"
    );
    internal_database::commit(store, &sql)
}

fn read(store: &Store) -> Result<Lineage, Error> {
    let connection = internal_database::reader(store)?;
    let number = |row: &Row<'_>, column: &str| row.get(column).map(i64::cast_unsigned);
    Ok(Lineage {
        marks: rows(&connection, "marks", |row| {
            Ok(Mark {
                leadership: number(row, "leadership")?,
                position: number(row, "position")?,
            })
        })?,
        recoveries: rows(&connection, "recoveries", |row| number(row, "id"))?,
        last_move: read_move(&connection)?.map(|it| it.id),
    })
}

fn read_move(connection: &Connection) -> rusqlite::Result<Option<Move>> {
    let mut moves = rows(connection, "last_move", |row| {
        Ok(Move {
            id: row.get("id").map(i64::cast_unsigned)?,
            awaits_archive: row.get("awaits_archive")?,
        })
    })?;
    Ok(moves.pop())
}

/// The rows of a table, the oldest first. A missing table has none.
fn rows<T>(
    connection: &Connection,
    table: &str,
    convert: impl Fn(&Row<'_>) -> rusqlite::Result<T>,
) -> rusqlite::Result<Vec<T>> {
    let sqlite = connection.sqlite();
    let mut tables = sqlite.prepare("SELECT 1 FROM sqlite_schema WHERE name = ?")?;
    if !tables.exists([table])? {
        return Ok(Vec::new());
    }
    let mut query = sqlite.prepare(&format!("SELECT * FROM {table} ORDER BY rowid"))?;
    query.query_map([], convert)?.collect()
}
