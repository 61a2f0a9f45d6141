//! Real clusters list, drop, copy and restore databases, also with upstream members.

#![expect(
    clippy::unwrap_used,
    reason = "helpers of tests fail by panicking, too"
)]

use std::collections::BTreeSet;
use std::error::Error;
use std::path::Path;

use dqlite::blocking::Connection;
use dqlite_client::admin::IfExists;
use dqlite_client::blocking::Admin;
use dqlite_log::{SystemDirectory, names, snapshot};
use dqlite_proto::Code;
use dqlite_store::{Snapshot, rusqlite};
use dqlite_testkit::cluster::await_that;

use crate::fixtures::trio::{Program, TIMEOUT, Trio};

fn admin(trio: &Trio) -> Admin {
    Admin::new(&trio.client_config().with_timeout(TIMEOUT))
}

fn restore(admin: &mut Admin, name: &str, file: &[u8]) -> dqlite::Result<()> {
    admin.restore_database(name, &mut &*file, file.len() as u64, IfExists::Replace)
}

fn await_names(trio: &Trio, index: usize, expected: &[&str]) {
    await_that("the databases of a node", || {
        let databases = admin(trio).databases_from(&trio.addresses[index]);
        let databases = databases.map_err(|error| error.to_string())?;
        let is_equal = databases.iter().map(|it| &it.name).eq(expected);
        is_equal.then_some(()).ok_or(format!("{databases:?}"))
    })
    .unwrap();
}

/// The size of a database in the newest snapshot of a node.
fn bytes_in_snapshot(directory: &Path, database: &str) -> Result<Option<u64>, Box<dyn Error>> {
    let newest = names::snapshots(&SystemDirectory::names(directory)?)
        .pop_last()
        .ok_or("no snapshot")?;
    let read = snapshot::read(&SystemDirectory::at(directory)?, newest, &|input, _| {
        Snapshot::read(input)
    });
    let (_, snapshot) = read?.map_err(|damage| damage.to_string())?;
    let found = (snapshot.databases()).find(|(name, _)| *name == database.as_bytes());
    Ok(found.map(|(_, state)| state.bytes()))
}

#[test]
fn upstream_member_follows_a_copy_a_drop_and_a_restore() {
    let mut trio = Trio::new(Program::Ours, 3);
    trio.stop(2);
    trio.start(2, Program::Unmodified);
    trio.make_leader(0);
    let mut admin = admin(&trio);
    admin.copy_database("app", "trial", IfExists::Fail).unwrap();
    await_names(&trio, 1, &["app", "trial"]);
    let refused = admin.copy_database("app", "trial", IfExists::Fail);
    assert_eq!(refused.unwrap_err().code(), Some(Code::CONSTRAINT));

    let mut client = trio.connect();
    client.execute("INSERT INTO ledger VALUES (1)", ()).unwrap();
    assert!(admin.drop_database("app").unwrap());
    assert!(!admin.drop_database("app").unwrap());
    admin.drop_database("dqlite-internal").unwrap_err();
    await_names(&trio, 1, &["trial"]);
    let error = client
        .execute("INSERT INTO ledger VALUES (2)", ())
        .unwrap_err();
    assert!(error.to_string().contains("was dropped"), "{error}");

    let file = admin.dump("trial").unwrap().remove(0).content;
    restore(&mut admin, "app", &file).unwrap();
    assert!(admin.drop_database("trial").unwrap());
    // The connection has reported the drop, and goes on with a new session.
    client.execute("INSERT INTO ledger VALUES (3)", ()).unwrap();
    trio.assert_has(2, 3, &BTreeSet::from([3]));
    let admin = self::admin(&trio);
    let error = admin.dump_from(&trio.addresses[2], "trial").unwrap_err();
    assert_eq!(error.code(), Some(Code::DQLITE_NOTFOUND));
    let error = admin.databases_from(&trio.addresses[2]).unwrap_err();
    assert_eq!(error.code(), Some(Code::NOTFOUND));
}

#[test]
fn long_tier_large_restore_leaves_directories_that_upstream_opens() {
    const ROWS: usize = 700;
    let mut trio = Trio::new(Program::Ours, 0);
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("large.db");
    let script = format!(
        "CREATE TABLE ledger (n INTEGER); CREATE TABLE ballast AS \
         WITH RECURSIVE c(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM c LIMIT {ROWS}) \
         SELECT zeroblob(100000) AS data FROM c"
    );
    let sqlite = rusqlite::Connection::open(&path).unwrap();
    sqlite.execute_batch(&script).unwrap();
    let (file, mut admin) = (std::fs::read(path).unwrap(), admin(&trio));

    let bytes = file.len() as u64;
    let cut = admin.restore_database("app", &mut &file[..3 << 20], bytes, IfExists::Replace);
    assert!(
        cut.unwrap_err()
            .to_string()
            .contains("cannot read the file")
    );
    // A busy machine may elect another leader, and the restore can be repeated.
    await_that("the restore", || restore(&mut admin, "app", &file)).unwrap();
    let mut client = Connection::open(&trio.client_config().with_timeout(TIMEOUT)).unwrap();
    let rows: i64 = client
        .query_scalar("SELECT count(*) FROM ballast", ())
        .unwrap();
    assert_eq!(usize::try_from(rows), Ok(ROWS));

    // Without any more writes, a snapshot replaces the entry that only our nodes know.
    let has_database = || match bytes_in_snapshot(&trio.directory(2), "app") {
        Ok(Some(found)) if found == bytes => Ok(()),
        other => Err(other),
    };
    await_that("snapshot with the restored database", has_database).unwrap();
    trio.stop(2);
    trio.start(2, Program::Unmodified);
    trio.assert_has(2, ROWS, &BTreeSet::new());
}
