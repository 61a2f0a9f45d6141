//! Keeps the [`RevocationList`] in the internal database, so that raft replicates it.
//!
//! Upstream nodes replicate the table like any data, and enforce it after their upgrade.

use dqlite_store::{Error, Store};

use super::internal_database;
use crate::peer::cluster_id::INTERNAL_DATABASE;
use crate::revocation_list::RevocationList;

/// The committed list.
pub(crate) fn read(store: &Store) -> Result<RevocationList, Error> {
    if store.stored_state(INTERNAL_DATABASE).is_none() {
        return Ok(RevocationList::default());
    }

    let connection = internal_database::reader(store)?;
    let sqlite = connection.sqlite();
    let mut tables = sqlite.prepare("SELECT 1 FROM sqlite_schema WHERE name = 'revocations'")?;
    if !tables.exists([])? {
        return Ok(RevocationList::default());
    }

    let mut query = sqlite.prepare("SELECT name, changes FROM revocations")?;
    let entries = query.query_map([], |row| Ok((row.get(0)?, row.get(1)?)))?;
    Ok(entries.collect::<Result<_, _>>()?)
}

/// Merges the entries into the table, and commits. Only a leader can.
pub(crate) fn write(store: &Store, entries: &RevocationList) -> Result<(), Error> {
    let create = "CREATE TABLE IF NOT EXISTS revocations (name TEXT PRIMARY KEY, changes INTEGER)";
    let mut statements = vec![create.to_owned()];
    for (name, changes) in entries.entries() {
        let name = name.replace('\'', "''");
        statements.push(format!(
            "INSERT INTO revocations VALUES ('{name}', {changes})
                 ON CONFLICT DO UPDATE SET changes = {changes} WHERE changes < {changes}"
        ));
    }
    internal_database::commit(store, &statements.join(";"))
}
