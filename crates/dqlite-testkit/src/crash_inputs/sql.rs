//! SQL that blocks or crashes a node, or prevents its restart.

use dqlite_proto::{RequestKind, Value};

use super::{Fixture, Row, TestBed};

pub(super) const ROWS: &[Row] = &[
    Row::new("P16", "INSERT ... RETURNING through EXEC", returning),
    Row::new("P17", "the same in a transaction", returning_in_transaction),
    Row::new("P18", "PRAGMA optimize", pragma_optimize),
    Row::new("P19", "optimize() of FTS4", fts_optimize),
    Row::new("P20", "PRAGMA hard_heap_limit=1000", heap_limit),
    Row::new("P21", "ATTACH of an expression", attach_expression),
    Row::new("P22", "ATTACH of any file", attach_file),
    Row::new("P23", "PRAGMA delete_database twice", delete_twice),
    Row::new("P24", "PRAGMA delete_database through QUERY", delete_query),
    Row::new("P25", "ignored CHECK, snapshot, restart", ignored_check),
    Row::new(
        "P26",
        "case-sensitive LIKE in a CHECK, snapshot, restart",
        like_check,
    ),
    Row::new(
        "P27",
        "FTS4 out of step with its content, snapshot, restart",
        fts_content,
    ),
    Row::new(
        "P28",
        "shadow tables written to, snapshot, restart",
        shadow_tables,
    ),
    Row::new("P29", "pages written to, snapshot, restart", pages),
    Row::new("P64", "OR FAIL outside a transaction", or_fail),
    Row::new("P30", "a schema of garbage", schema),
    Row::new("P30-3", "the same on three nodes", schema_of_three).on(Fixture::THREE),
    Row::new("P31", "PRAGMA journal_mode=DELETE", journal_mode),
];

const RETURNING: &str = "INSERT INTO t(v) VALUES(6) RETURNING id";
const SIX: &str = "SELECT count(*) FROM t WHERE v=6";

fn returning(bed: &mut TestBed) {
    let mut client = bed.open();
    let answer = client.exec(RETURNING);
    bed.fine("EXEC_SQL", &answer);
    bed.holds(SIX, 1);
    let answer = client.prepare(RETURNING);
    bed.fine("PREPARE", &answer);
    let answer = client.run_prepared(RequestKind::EXEC, 0);
    bed.fine("EXEC", &answer);
    bed.holds(SIX, 2);
    let answer = client.query(RETURNING);
    bed.fine("QUERY_SQL", &answer);
    bed.holds(SIX, 3);
    let answer = client.exec("UPDATE t SET v=6 WHERE id<3 RETURNING id, v");
    bed.fine("two rows", &answer);
    bed.holds(SIX, 4);
}

fn returning_in_transaction(bed: &mut TestBed) {
    let mut client = bed.open();
    for sql in ["BEGIN", RETURNING, "COMMIT"] {
        let answer = client.exec(sql);
        bed.fine(sql, &answer);
    }
    bed.holds(SIX, 1);
}

fn or_fail(bed: &mut TestBed) {
    let mut client = bed.open();
    bed.prepare(
        &mut client,
        &[
            "CREATE TABLE u(v UNIQUE)",
            "CREATE TABLE w(v UNIQUE ON CONFLICT FAIL)",
            "CREATE TABLE x(v)",
            "CREATE TRIGGER no AFTER INSERT ON x WHEN new.v = 3 \
             BEGIN SELECT RAISE(FAIL, 'no three'); END",
        ],
    );
    for sql in [
        "INSERT OR FAIL INTO u VALUES (1), (2), (1)",
        "INSERT INTO w VALUES (1), (2), (1)",
        "INSERT INTO x VALUES (1), (2), (3)",
    ] {
        let answer = client.exec(sql);
        bed.refused(sql, &answer);
        let answer = client.query(&format!("{sql} RETURNING v"));
        bed.refused("with RETURNING", &answer);
        let answer = client.query("SELECT 1");
        bed.fine("a read", &answer);
        let answer = client.exec("INSERT INTO t(v) VALUES (64)");
        bed.fine("a write", &answer);
    }
    // As in SQLite, the rows before the conflict stay, and so does the row of a trigger that fails.
    bed.holds("SELECT count(*) FROM u", 2);
    for sql in ["BEGIN", "DELETE FROM u", "INSERT INTO u VALUES (1)"] {
        let answer = client.exec(sql);
        bed.fine(sql, &answer);
    }
    let answer = client.exec("INSERT OR FAIL INTO u VALUES (2), (1), (3)");
    bed.refused("in a transaction", &answer);
    let answer = client.exec("COMMIT");
    bed.fine("COMMIT", &answer);
    bed.holds("SELECT count(*) FROM t WHERE v = 64", 3);
    bed.holds("SELECT count(*) FROM u", 2);
    bed.holds(
        "SELECT (SELECT count(*) FROM w) + (SELECT count(*) FROM x)",
        8,
    );
}

fn pragma_optimize(bed: &mut TestBed) {
    let mut client = bed.open();
    bed.prepare(
        &mut client,
        &[
            "CREATE INDEX tv ON t(v)",
            "INSERT INTO t(v) WITH RECURSIVE s(x) AS \
             (SELECT 1 UNION ALL SELECT x+1 FROM s WHERE x<5000) SELECT x FROM s",
        ],
    );
    let answer = client.query("SELECT * FROM t WHERE v=7");
    bed.fine("SELECT", &answer);
    let answer = client.query("PRAGMA optimize");
    bed.fine("through QUERY_SQL", &answer);
    let answer = client.exec("PRAGMA optimize");
    bed.fine("through EXEC_SQL", &answer);
    bed.holds("SELECT count(*)>0 FROM sqlite_stat1", 1);
}

fn fts_optimize(bed: &mut TestBed) {
    let mut client = bed.open();
    bed.prepare(
        &mut client,
        &[
            "CREATE VIRTUAL TABLE ft USING fts4(x)",
            "INSERT INTO ft VALUES('one')",
            "INSERT INTO ft VALUES('two')",
            "CREATE VIEW hidden AS SELECT optimize(ft) FROM ft LIMIT 1",
        ],
    );
    let answer = client.query("SELECT optimize(ft) FROM ft LIMIT 1");
    bed.fine("SELECT optimize", &answer);
    let answer = client.query("SELECT * FROM hidden");
    bed.refused("behind a view", &answer);
}

fn heap_limit(bed: &mut TestBed) {
    let answer = bed.open().query("PRAGMA hard_heap_limit=1000");
    bed.fails("hard_heap_limit", &answer, 23);
    let answer = bed.open().query("PRAGMA soft_heap_limit=1000");
    bed.fails("soft_heap_limit", &answer, 23);
}

fn attach_expression(bed: &mut TestBed) {
    let mut client = bed.open();
    let answer = client.exec("ATTACH 'y' || '' AS y");
    bed.fails("ATTACH", &answer, 23);
    for sql in [
        "BEGIN",
        "CREATE TABLE y.z(a)",
        "INSERT INTO t(v) VALUES(5)",
        "COMMIT",
    ] {
        let answer = client.exec(sql);
        bed.note(sql, &answer);
    }
    drop(client);
    bed.holds("SELECT count(*) FROM t WHERE v=5", 1);
    let mut client = bed.open();
    let answer = client.exec("ATTACH '' AS z");
    bed.fine("ATTACH of nothing", &answer);
    let answer = client.exec("VACUUM");
    bed.fine("VACUUM", &answer);
}

fn attach_file(bed: &mut TestBed) {
    let file = bed.target.scratch().join("evil.db");
    let mut client = bed.open();
    let attach = format!("ATTACH 'file:{}?vfs=unix' || '' AS y", file.display());
    let answer = client.exec(&attach);
    bed.fails("ATTACH", &answer, 23);
    for sql in ["CREATE TABLE y.z(a)", "INSERT INTO y.z VALUES('x')"] {
        let answer = client.exec(sql);
        bed.refused(sql, &answer);
    }
    bed.check("there is no such file", !file.exists());
}

fn delete_twice(bed: &mut TestBed) {
    let mut client = bed.open();
    let answer = client.exec("BEGIN IMMEDIATE");
    bed.fine("BEGIN", &answer);
    for _ in 0..2 {
        let answer = client.exec("PRAGMA delete_database");
        bed.fails("delete_database", &answer, 23);
    }
    drop(client);
    bed.holds("SELECT count(*) FROM t", 1);
}

fn delete_query(bed: &mut TestBed) {
    let mut client = bed.open();
    let answer = client.exec("BEGIN IMMEDIATE");
    bed.fine("BEGIN", &answer);
    let answer = client.query("PRAGMA delete_database");
    bed.fails("delete_database", &answer, 23);
}

/// Writes enough for a snapshot, and restarts the node, which must load it.
fn snapshot_and_restart(bed: &mut TestBed) {
    bed.writes(1100);
    bed.restart(0);
    bed.holds("SELECT count(*)>=1101 FROM t", 1);
}

fn ignored_check(bed: &mut TestBed) {
    let mut client = bed.open();
    bed.prepare(&mut client, &["CREATE TABLE ck(a CHECK(a>0))"]);
    let answer = client.exec("PRAGMA ignore_check_constraints=ON");
    bed.fails("the pragma", &answer, 23);
    let answer = client.exec("INSERT INTO ck VALUES(-1)");
    bed.refused("the row", &answer);
    drop(client);
    snapshot_and_restart(bed);
}

fn like_check(bed: &mut TestBed) {
    let mut client = bed.open();
    bed.prepare(&mut client, &["CREATE TABLE ck(a CHECK(a NOT LIKE 'A%'))"]);
    let answer = client.query("PRAGMA case_sensitive_like=ON");
    bed.fails("the pragma", &answer, 23);
    let answer = client.exec("INSERT INTO ck VALUES('abc')");
    bed.refused("the row", &answer);
    drop(client);
    snapshot_and_restart(bed);
}

fn fts_content(bed: &mut TestBed) {
    let mut client = bed.open();
    bed.prepare(
        &mut client,
        &[
            "CREATE TABLE c(x)",
            "CREATE VIRTUAL TABLE ft USING fts4(content='c', x)",
            "INSERT INTO c VALUES('hello world')",
            "INSERT INTO ft(docid,x) VALUES(1,'something else')",
        ],
    );
    drop(client);
    snapshot_and_restart(bed);
    bed.holds("SELECT count(*) FROM c", 1);
}

fn shadow_tables(bed: &mut TestBed) {
    let mut client = bed.open();
    bed.prepare(
        &mut client,
        &[
            "CREATE VIRTUAL TABLE ft USING fts5(x)",
            "INSERT INTO ft VALUES('hello world')",
            "CREATE VIRTUAL TABLE r USING rtree(id, a, b)",
            "INSERT INTO r VALUES(1, 2, 3)",
        ],
    );
    for sql in ["DELETE FROM ft_content", "DELETE FROM r_rowid"] {
        let answer = client.exec(sql);
        bed.fails(sql, &answer, 1);
    }
    drop(client);
    snapshot_and_restart(bed);
    bed.holds("SELECT count(*) FROM ft WHERE ft MATCH 'hello'", 1);
}

fn pages(bed: &mut TestBed) {
    let mut client = bed.open();
    bed.prepare(&mut client, &["CREATE TABLE more(x)"]);
    for sql in [
        "UPDATE sqlite_dbpage SET data=randomblob(4096) WHERE pgno=3",
        "UPDATE sqlite_dbpage SET data=zeroblob(4096) WHERE pgno=1",
    ] {
        let answer = client.exec(sql);
        bed.fails(sql, &answer, 1);
    }
    drop(client);
    snapshot_and_restart(bed);
}

const GARBAGE: &str = "UPDATE sqlite_schema SET sql='garbage' WHERE name='t'";

fn schema(bed: &mut TestBed) {
    let mut client = bed.open();
    let answer = client.query("PRAGMA writable_schema=ON");
    bed.fails("the pragma", &answer, 23);
    let answer = client.exec(GARBAGE);
    bed.fails("the update", &answer, 1);
}

fn schema_of_three(bed: &mut TestBed) {
    let mut client = bed.open();
    let answer = client.query("PRAGMA writable_schema=ON");
    bed.fails("the pragma", &answer, 23);
    let answer = client.exec(GARBAGE);
    bed.fails("the update", &answer, 1);
    let answer = client.exec("INSERT INTO t(v) VALUES(2)");
    bed.note("write", &answer);
    let mut other = bed.dial();
    other.open_database("other");
    let answer = other.exec("CREATE TABLE o(x)");
    bed.fine("write elsewhere", &answer);
    let answer = bed.open().query("SELECT v FROM t WHERE id=1");
    bed.rows("the data", &answer, &[&[Value::Integer(1)]]);
}

fn journal_mode(bed: &mut TestBed) {
    let answer = bed.open().query("PRAGMA journal_mode=DELETE");
    bed.fails("the pragma", &answer, 23);
}
