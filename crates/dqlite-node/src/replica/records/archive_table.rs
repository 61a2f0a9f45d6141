//! Keeps the place of the cluster's archive in the internal database, so that raft replicates it.

use std::collections::BTreeMap;

use dqlite_store::rusqlite::OptionalExtension as _;
use dqlite_store::{Connection, Error, Store};

use super::internal_database;
use crate::peer::cluster_id::INTERNAL_DATABASE;

/// Each place becomes a series of a metric.
const MAX_GIVEN_UP: usize = 16;
/// Stands for all archives, because the cluster does not know those of separate archivers.
const ALL_PLACES: &str = "";

/// Folders or URLs, without their options.
#[derive(Clone, Debug, Default)]
pub(crate) struct ArchivePlaces {
    /// That of this node's option `archive`.
    pub(crate) own: Option<String>,
    /// That of the table, when this node has last read it as the leader.
    pub(crate) recorded: Option<String>,
    /// When the cluster has left each former archive, in seconds since 1970. The empty place has
    /// the time of `dqlite archive forget`, or that of the first record.
    pub(crate) given_up: BTreeMap<String, i64>,
    /// At that time, the cluster had not been archived since it had left its former address.
    pub(crate) awaits_archive: bool,
}

/// The committed place.
pub(crate) fn read(store: &Store) -> Result<Option<String>, Error> {
    let Some(connection) = reader_of_table(store, "archive")? else {
        return Ok(None);
    };

    let sqlite = connection.sqlite();
    let place = sqlite.query_row("SELECT place FROM archive", [], |row| row.get(0));
    Ok(place.optional()?)
}

/// The committed value of [`ArchivePlaces::given_up`].
pub(crate) fn read_given_up(store: &Store) -> Result<BTreeMap<String, i64>, Error> {
    let Some(connection) = reader_of_table(store, "given_up_archives")? else {
        return Ok(BTreeMap::new());
    };

    let sqlite = connection.sqlite();
    let mut query = sqlite.prepare("SELECT place, time FROM given_up_archives")?;
    let rows = query.query_map([], |row| Ok((row.get(0)?, row.get(1)?)))?;
    Ok(rows.collect::<Result<_, _>>()?)
}

/// Commits the place, or that there is none, and gives up the former place. Only a leader can.
///
/// A cluster without a record gives up all other places. It may replace a separate archiver, or
/// come from a restore, which does not bring the record of the original.
pub(crate) fn write(store: &Store, place: Option<&str>, now_s: u64) -> Result<(), Error> {
    let replace = match place {
        Some(place) => {
            let place = place.replace('\'', "''");
            format!(
                "INSERT INTO archive VALUES ('{place}');
                 DELETE FROM given_up_archives WHERE place = '{place}'"
            )
        }
        None => format!("REPLACE INTO given_up_archives VALUES ('{ALL_PLACES}', {now_s})"),
    };

    let statements = format!(
        "CREATE TABLE IF NOT EXISTS archive (place);
         CREATE TABLE IF NOT EXISTS given_up_archives (place UNIQUE, time);
         REPLACE INTO given_up_archives SELECT place, {now_s} FROM archive;
         REPLACE INTO given_up_archives SELECT '{ALL_PLACES}', {now_s}
             WHERE NOT EXISTS (SELECT 1 FROM archive);
         DELETE FROM archive;
         {replace};
         DELETE FROM given_up_archives WHERE rowid NOT IN (
             SELECT rowid FROM given_up_archives ORDER BY rowid DESC LIMIT {MAX_GIVEN_UP}
         )"
    );
    internal_database::commit(store, &statements)
}

/// Returns `None` if no leader has created the table yet.
fn reader_of_table(store: &Store, table: &str) -> Result<Option<Connection>, Error> {
    if store.stored_state(INTERNAL_DATABASE).is_none() {
        return Ok(None);
    }

    let connection = internal_database::reader(store)?;
    let sql = "SELECT 1 FROM sqlite_schema WHERE name = ?";
    let exists = connection.sqlite().prepare(sql)?.exists([table])?;
    Ok(exists.then_some(connection))
}
