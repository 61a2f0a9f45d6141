//! Keeps the place of the cluster's archive in the internal database, so that raft replicates it.

use dqlite_store::rusqlite::OptionalExtension as _;
use dqlite_store::{Error, Store};

use super::internal_database;
use crate::peer::cluster_id::INTERNAL_DATABASE;

/// Folders or URLs, without their options.
#[derive(Clone, Debug, Default, serde::Serialize)]
pub(crate) struct ArchivePlaces {
    /// That of this node's option `archive`.
    pub(crate) own: Option<String>,
    /// That of the table, when this node has last read it as the leader.
    pub(crate) recorded: Option<String>,
    /// At that time, the cluster had not been archived since it had left its former address.
    #[serde(skip)]
    pub(crate) awaits_archive: bool,
}

/// The committed place.
pub(crate) fn read(store: &Store) -> Result<Option<String>, Error> {
    if store.stored_state(INTERNAL_DATABASE).is_none() {
        return Ok(None);
    }

    let connection = internal_database::reader(store)?;
    let sqlite = connection.sqlite();
    let mut tables = sqlite.prepare("SELECT 1 FROM sqlite_schema WHERE name = 'archive'")?;
    if !tables.exists([])? {
        return Ok(None);
    }

    let place = sqlite.query_row("SELECT place FROM archive", [], |row| row.get(0));
    Ok(place.optional()?)
}

/// Commits the place, or that there is none. Only a leader can.
pub(crate) fn write(store: &Store, place: Option<&str>) -> Result<(), Error> {
    let mut statements =
        vec!["CREATE TABLE IF NOT EXISTS archive (place); DELETE FROM archive".to_owned()];
    if let Some(place) = place {
        let place = place.replace('\'', "''");
        statements.push(format!("INSERT INTO archive VALUES ('{place}')"));
    }
    internal_database::commit(store, &statements.join(";"))
}
