//! The schema and the random statements. All values are integers.

use fastrand::Rng;

/// `used` has each id that `serial` has ever had.
pub(super) const SCHEMA: &str = "
    CREATE TABLE commits (position INTEGER PRIMARY KEY, txn);
    CREATE TABLE accounts (id INTEGER PRIMARY KEY, n CHECK (n >= 0));
    INSERT INTO accounts VALUES (0, 9), (1, 9), (2, 9), (3, 9), (4, 9), (5, 9), (6, 9), (7, 9);
    CREATE TABLE items (id INTEGER PRIMARY KEY, tag, name UNIQUE, n DEFAULT 0);
    CREATE TABLE lenient (id INTEGER PRIMARY KEY ON CONFLICT REPLACE, tag, name UNIQUE,
        n DEFAULT 0);
    CREATE TABLE keyless (tag, name UNIQUE, n DEFAULT 0);
    CREATE TABLE serial (id INTEGER PRIMARY KEY AUTOINCREMENT, tag, name UNIQUE, n DEFAULT 0);
    CREATE TABLE used (id INTEGER PRIMARY KEY);
    CREATE TRIGGER remember AFTER INSERT ON serial BEGIN
        INSERT INTO used SELECT new.id WHERE NOT EXISTS (SELECT 1 FROM used WHERE id = new.id);
    END;
    CREATE TABLE scratch (id INTEGER PRIMARY KEY, tag)";

const INSERTED: [&str; 4] = ["items", "lenient", "keyless", "serial"];
/// The tables whose rows are compared.
pub(super) const TABLES: [&str; 8] = [
    "commits", "accounts", "items", "lenient", "keyless", "serial", "used", "scratch",
];
const NAMES: i64 = 60;

/// One statement of a client.
#[derive(Clone, Debug)]
pub(super) struct Statement {
    pub(super) sql: String,
    pub(super) insert: Option<Insert>,
}

/// An INSERT whose ids the node chooses. It returns rowid and tag of each row.
#[derive(Clone, Debug)]
pub(super) struct Insert {
    pub(super) table: &'static str,
    /// The same statement with a parameter for the id of each row.
    pub(super) with_ids: String,
    pub(super) tags: Vec<i64>,
}

/// The statements of a transaction with its BEGIN and its COMMIT.
pub(super) fn transaction(rng: &mut Rng, id: i64) -> Vec<Statement> {
    let mode = match rng.u8(..10) {
        0 => "IMMEDIATE",
        1 => "DEFERRED",
        _ => "CONCURRENT",
    };
    let mut all = vec![plain(format!("BEGIN {mode}"))];
    let mut has_savepoint = false;
    for number in 0..rng.i64(1..5) {
        let tag = id * 100 + number * 10;
        match rng.u8(..100) {
            0..45 => all.push(insert(rng, tag)),
            45..50 => all.push(insert_into_scratch(tag)),
            50..88 => all.push(plain(other(rng, tag))),
            88..90 => all.extend(schema_change(rng).into_iter().map(plain)),
            _ if has_savepoint => all.push(plain("ROLLBACK TO part")),
            _ => {
                has_savepoint = true;
                all.push(plain("SAVEPOINT part"));
            }
        }
    }
    // The client does not see the position, so the position causes no conflict.
    let position = "(SELECT coalesce(max(position), 0) + 1 FROM commits)";
    all.push(plain(format!(
        "INSERT INTO commits VALUES ({position}, {id}) RETURNING txn"
    )));
    all.push(plain("COMMIT"));
    all
}

fn plain(sql: impl Into<String>) -> Statement {
    Statement {
        sql: sql.into(),
        insert: None,
    }
}

fn insert(rng: &mut Rng, first_tag: i64) -> Statement {
    let table = INSERTED[rng.usize(..INSERTED.len())];
    let (verb, upsert) = match rng.u8(..5) {
        0 => ("INSERT OR REPLACE", ""),
        1 => ("INSERT OR IGNORE", ""),
        2 => ("INSERT", " ON CONFLICT DO UPDATE SET n = n + 1"),
        _ => ("INSERT", ""),
    };
    let tags: Vec<_> = (first_tag..first_tag + rng.i64(1..3)).collect();
    let mut name = |tag: i64| {
        if rng.u8(..3) == 0 {
            rng.i64(..).rem_euclid(NAMES)
        } else {
            -tag
        }
    };
    let rows: Vec<_> = tags
        .iter()
        .map(|tag| format!("{tag}, {}", name(*tag)))
        .collect();
    let values = |column: &str, id: &str| {
        let rows: Vec<_> = rows.iter().map(|row| format!("({id}{row})")).collect();
        format!("({column}tag, name) VALUES {}", rows.join(", "))
    };
    let source = match rng.u8(..4) {
        0 => values("rowid, ", "NULL, "),
        1 if rows.len() == 1 => format!("(tag, name) SELECT {} WHERE true", rows[0]),
        _ => values("", ""),
    };
    let text = |source| format!("{verb} INTO {table} {source}{upsert} RETURNING rowid, tag");
    Statement {
        sql: text(source),
        insert: Some(Insert {
            table,
            with_ids: text(values("rowid, ", "?, ")),
            tags,
        }),
    }
}

/// The first column of `scratch` is its rowid only in some versions of the schema.
fn insert_into_scratch(tag: i64) -> Statement {
    Statement {
        sql: format!("INSERT INTO scratch VALUES (NULL, {tag}) RETURNING rowid, tag, id"),
        insert: Some(Insert {
            table: "scratch",
            with_ids: format!(
                "INSERT INTO scratch (rowid, tag) VALUES (?, {tag}) RETURNING rowid, tag, id"
            ),
            tags: vec![tag],
        }),
    }
}

fn other(rng: &mut Rng, tag: i64) -> String {
    let (account, name) = (rng.u8(..8), rng.i64(0..NAMES));
    let table = INSERTED[rng.usize(..INSERTED.len())];
    // This is often an id that another transaction has reserved.
    let next = format!(
        "(SELECT coalesce(max(rowid), 0) + {} FROM {table})",
        rng.u8(1..3)
    );
    match rng.u8(..10) {
        0 => format!("SELECT n FROM accounts WHERE id = {account}"),
        1 => format!("SELECT rowid, tag, n FROM {table} WHERE name = {name}"),
        2 | 3 => format!(
            "UPDATE accounts SET n = n + {} WHERE id = {account}",
            rng.i8(-9..9)
        ),
        4 => format!("UPDATE accounts SET n = n + 1 WHERE id = {account} RETURNING n"),
        5 => format!("DELETE FROM {table} WHERE name = {name}"),
        6 => format!("DELETE FROM {table} WHERE rowid = (SELECT max(rowid) FROM {table})"),
        7 => format!("INSERT INTO {table} (rowid, tag) VALUES ({next}, {tag})"),
        8 => format!("UPDATE {table} SET rowid = {next} WHERE name = {name}"),
        _ => format!("INSERT INTO accounts VALUES ({account}, 0)"),
    }
}

fn schema_change(rng: &mut Rng) -> Vec<&'static str> {
    let drop = "DROP TABLE scratch";
    match rng.u8(..4) {
        0 => vec![drop, "CREATE TABLE scratch (id INTEGER PRIMARY KEY, tag)"],
        1 => vec![drop, "CREATE TABLE scratch (id, tag)"],
        2 => vec!["DROP TRIGGER IF EXISTS audit"],
        _ => vec![
            "CREATE TRIGGER IF NOT EXISTS audit AFTER UPDATE ON accounts \
             BEGIN INSERT INTO items (tag) VALUES (new.n); END",
        ],
    }
}
