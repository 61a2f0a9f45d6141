//! Statements that would use stack, memory or time without end.

use std::time::Duration;

use rustix::process::{Pid, Resource, Rlimit, prlimit};

use super::{Cost, Fixture, Row, TestBed};
use crate::raw_client::RawClient;

pub(super) const ROWS: &[Row] = &[
    row("P70", "deeply nested statements", nesting),
    row("P71", "queries that need gigabytes", memory),
    row("P72", "one row that takes minutes", time),
];

/// A node without limits must not take the memory of the machine.
const MAX_DATA_BYTES: u64 = 3 << 30;
const TIMEOUT: Duration = Duration::from_secs(20);
const ENDLESS: &str = "WITH RECURSIVE c(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM c)";

const fn row(id: &'static str, input: &'static str, run: fn(&mut TestBed)) -> Row {
    let options = &[("memory_limit_bytes", 400 << 20), ("statement_timeout", 10)];
    Row::new(id, input, run)
        .on(Fixture {
            options,
            ..Fixture::ONE
        })
        .costs(Cost::Much)
}

fn open_capped(bed: &mut TestBed) -> RawClient {
    let cap = Rlimit {
        current: Some(MAX_DATA_BYTES),
        maximum: Some(MAX_DATA_BYTES),
    };
    let pid = bed
        .target
        .pid(0)
        .and_then(|it| Pid::from_raw(it.cast_signed()));
    if pid.is_none() || prlimit(pid, Resource::Data, cap).is_err() {
        return RawClient::unreachable();
    }
    bed.open().with_timeout(TIMEOUT)
}

/// Repeats a text, in which `#` is the level and `@` the level before.
fn chain(levels: usize, link: &str) -> Vec<String> {
    let level = |n: usize| {
        link.replace('#', &n.to_string())
            .replace('@', &(n - 1).to_string())
    };
    (1..=levels).map(level).collect()
}

fn nesting(bed: &mut TestBed) {
    let mut client = open_capped(bed);
    let views = chain(
        3000,
        "CREATE VIEW v# AS SELECT * FROM (SELECT * FROM (SELECT * FROM v@))",
    );
    let triggers = chain(
        2500,
        "CREATE TABLE t#(x); CREATE TRIGGER g# DELETE ON t# BEGIN DELETE FROM t@; END",
    );
    bed.prepare(
        &mut client,
        &["BEGIN", "CREATE VIEW v0 AS SELECT 1", "CREATE TABLE t0(x)"],
    );
    for sql in views.iter().chain(&triggers) {
        bed.check(
            "a view or trigger is created",
            client.exec(sql).is_success(),
        );
    }
    bed.prepare(&mut client, &["COMMIT"]);
    let tables = chain(12_000, ", a#(x) AS (SELECT x FROM a@)").concat();
    let nested = |open: &str, close: &str| open.repeat(100_000) + "1" + &close.repeat(100_000);
    for (what, sql) in [
        ("views", "SELECT * FROM v3000".to_owned()),
        ("triggers", "DELETE FROM t2500".to_owned()),
        ("subqueries", format!("SELECT {}", nested("(SELECT ", ")"))),
        ("JSON", format!("SELECT json('{}')", nested("[", "]"))),
        (
            "JSON path",
            format!("SELECT json_set('{{}}', '${}', 1)", ".a".repeat(500_000)),
        ),
        (
            "common tables",
            format!("WITH a0(x) AS (SELECT 1){tables} SELECT x FROM a12000"),
        ),
    ] {
        bed.fails(what, &client.query(&sql), 1);
    }
}

fn memory(bed: &mut TestBed) {
    let mut client = open_capped(bed);
    bed.prepare(&mut client, &["PRAGMA temp_store = MEMORY"]);
    let lists = chain(20, "group_concat(zeroblob(9999), #)").join(", ");
    for columns in [&lists, "count(DISTINCT i || zeroblob(9999))"] {
        bed.fails(
            "an aggregate",
            &client.query(&format!("{ENDLESS} SELECT {columns} FROM c")),
            13,
        );
    }
}

fn time(bed: &mut TestBed) {
    let calls = chain(1900, "length(randomblob(50000000))").join(", ");
    let answer = open_capped(bed).query(&format!("SELECT {calls}"));
    bed.refused("1,900 calls", &answer);
}
