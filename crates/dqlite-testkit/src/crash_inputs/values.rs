//! Values, results, statement ids and database names.

use std::fs;

use dqlite_proto::{RequestKind, Value};

use super::{Cost, Fixture, Row, TestBed};
use crate::raw_client::Answer;

pub(super) const ROWS: &[Row] = &[
    Row::new(
        "P1",
        "text, real, blob in a BOOLEAN column",
        boolean_misfits,
    ),
    Row::new("P2", "real, blob in a DATETIME column", date_misfits),
    Row::new("P3", "508 columns", many_columns),
    Row::new("P4", "column names that fill a page", long_names),
    Row::new("P5", "a row over 2 GiB", huge_row).costs(Cost::MuchOnStock),
    Row::new("P6", "DUMP of a database over 2 GiB", huge_dump).costs(Cost::MuchOnStock),
    Row::new("P7", "a statement id that was finalized", dead_statement),
    Row::new("P8", "OPEN of :memory: and a query", memory_name),
    Row::new("P9", "the same OPEN, then 1100 writes", memory_snapshot),
    Row::new("P10", "the same OPEN, then DUMP of it", memory_dump),
    Row::new("P11", "OPEN of a file through another VFS", foreign_file),
    Row::new("P12", "one database under two names", two_names),
    Row::new(
        "P13",
        "names that cannot be opened, then 3000 writes",
        bad_names,
    )
    .on(Fixture {
        snapshots: Some((1024, 8192)),
        ..Fixture::ONE
    }),
    Row::new("P14", "OPEN of 2000 names", many_names),
    Row::new(
        "P15",
        "140 connections with 200 descriptors",
        few_descriptors,
    ),
];

const MEMORY: [&str; 3] = ["", ":memory:", "file:x?mode=memory"];

fn list(last: usize) -> String {
    let numbers: Vec<_> = (0..=last).map(|number| number.to_string()).collect();
    numbers.join(",")
}

fn boolean_misfits(bed: &mut TestBed) {
    let mut client = bed.open();
    bed.prepare(
        &mut client,
        &[
            "CREATE TABLE b(b BOOLEAN, d DATETIME)",
            "CREATE VIEW w AS SELECT b AS z FROM b",
        ],
    );
    let misfits = [
        ("'yes'", Value::Text("yes".into())),
        ("0.5", Value::Float(0.5)),
        ("x'00'", Value::Blob(vec![0])),
    ];
    for (literal, value) in misfits {
        let insert = format!("INSERT INTO b(b) VALUES({literal})");
        bed.prepare(&mut client, &["DELETE FROM b", &insert]);
        for sql in ["SELECT b FROM b", "SELECT z FROM w"] {
            let answer = client.query(sql);
            bed.rows(sql, &answer, &[std::slice::from_ref(&value)]);
        }
    }
}

fn date_misfits(bed: &mut TestBed) {
    for declared in ["DATE", "DATETIME", "TIMESTAMP"] {
        let mut client = bed.open();
        let table = format!("CREATE TABLE d_{declared}(d {declared})");
        bed.prepare(&mut client, &[&table]);
        for (literal, value) in [("1.5", Value::Float(1.5)), ("x'00'", Value::Blob(vec![0]))] {
            let empty = format!("DELETE FROM d_{declared}");
            let insert = format!("INSERT INTO d_{declared} VALUES({literal})");
            bed.prepare(&mut client, &[&empty, &insert]);
            let answer = client.query(&format!("SELECT d FROM d_{declared}"));
            bed.rows(declared, &answer, &[&[value]]);
        }
    }
}

fn many_columns(bed: &mut TestBed) {
    let mut client = bed.open();
    let answer = client.query(&format!("SELECT {}", list(507)));
    let row: Vec<_> = (0..=507).map(Value::Integer).collect();
    bed.rows("508 columns", &answer, &[&row]);
    let columns: Vec<_> = (1..64).map(|number| format!("x+{number}")).collect();
    for k in 0..48 {
        let sql = format!(
            "WITH RECURSIVE s(x) AS (SELECT 1 UNION ALL SELECT x+1 FROM s WHERE x<200) \
             SELECT x AS {}, {} FROM s",
            "a".repeat(1 + 8 * k),
            columns.join(",")
        );
        let answer = bed.open().query(&sql);
        let whole = matches!(&answer, Answer::Rows(rows)
            if rows.len() == 200 && rows.iter().all(|row| row.len() == 64));
        bed.note("64 columns", &answer);
        bed.check("64 columns of 200 rows", whole);
    }
}

fn long_names(bed: &mut TestBed) {
    let answer = bed.open().query(&format!("SELECT {}", list(509)));
    bed.fine("510 columns", &answer);
    let alias = |length: usize| format!("SELECT 1 AS {}", "a".repeat(length));
    let answer = bed.open().query(&alias(4072));
    bed.rows("alias of 4072", &answer, &[&[Value::Integer(1)]]);
    let literal = format!("SELECT '{}'", "a".repeat(4072));
    let answer = bed.open().query(&literal);
    bed.fine("literal of 4072", &answer);
    let mut client = bed.open();
    let answer = client.query(&alias(70_000));
    bed.rows("alias of 70000", &answer, &[&[Value::Integer(1)]]);
    let answer = client.query("SELECT 1");
    bed.rows("afterwards", &answer, &[&[Value::Integer(1)]]);
}

fn huge_row(bed: &mut TestBed) {
    let blob = "zeroblob(900000000)";
    let answer = bed.open().query(&format!("SELECT {blob},{blob},{blob}"));
    bed.refused("2.7 GB", &answer);
}

fn huge_dump(bed: &mut TestBed) {
    let mut client = bed.open();
    bed.prepare(&mut client, &["CREATE TABLE b(x)"]);
    for _ in 0..3 {
        let answer = client.exec("INSERT INTO b VALUES(zeroblob(800000000))");
        bed.fails("800 MB", &answer, 18);
    }
    let answer = bed.dial().dump("test");
    bed.fine("DUMP", &answer);
}

fn dead_statement(bed: &mut TestBed) {
    for kind in [RequestKind::EXEC, RequestKind::QUERY, RequestKind::FINALIZE] {
        let mut client = bed.open();
        let (first, second) = (client.prepare("SELECT 1"), client.prepare("SELECT 2"));
        bed.fine("PREPARE", &first);
        bed.fine("PREPARE", &second);
        let finalized = client.run_prepared(RequestKind::FINALIZE, 0);
        bed.fine("FINALIZE 0", &finalized);
        let answer = client.run_prepared(kind, 0);
        bed.fails(&format!("{kind} 0"), &answer, 12);
    }
    let mut client = bed.open();
    for sql in ["SELECT 1", "SELECT 2"] {
        client.prepare(sql);
    }
    for id in [0, 1] {
        client.run_prepared(RequestKind::FINALIZE, id);
    }
    let answer = client.run_prepared(RequestKind::QUERY, 0);
    bed.fails("QUERY 0", &answer, 12);
}

fn memory_name(bed: &mut TestBed) {
    for name in MEMORY {
        let mut client = bed.dial();
        let answer = client.open_database(name);
        bed.refused(&format!("OPEN {name:?}"), &answer);
        let answer = client.query("SELECT 1");
        bed.refused("SELECT 1", &answer);
    }
}

fn memory_snapshot(bed: &mut TestBed) {
    for name in MEMORY {
        let answer = bed.dial().open_database(name);
        bed.refused(&format!("OPEN {name:?}"), &answer);
    }
    bed.writes(1100);
}

fn memory_dump(bed: &mut TestBed) {
    for name in MEMORY {
        bed.dial().open_database(name);
        let answer = bed.dial().dump(name);
        bed.refused(&format!("DUMP {name:?}"), &answer);
    }
}

fn foreign_file(bed: &mut TestBed) {
    let file = bed.target.scratch().join("x.db");
    // An empty file is an empty database.
    if let Err(error) = fs::write(&file, "") {
        bed.complain(error.to_string());
    }
    let name = format!("file:{}?vfs=unix", file.display());
    let mut client = bed.dial();
    let answer = client.open_database(&name);
    bed.refused("OPEN", &answer);
    let answer = client.query("SELECT 1");
    bed.refused("SELECT 1", &answer);
    let answer = client.exec("CREATE TABLE x(y)");
    bed.refused("CREATE", &answer);
    let answer = bed.dial().dump(&name);
    bed.refused("DUMP", &answer);
    let untouched = fs::read(&file).is_ok_and(|bytes| bytes.is_empty());
    bed.check("the file is as it was", untouched);
}

fn two_names(bed: &mut TestBed) {
    let mut client = bed.dial();
    let answer = client.open_database("file:test");
    bed.refused("OPEN file:test", &answer);
    let answer = client.exec("INSERT INTO t(v) VALUES(2)");
    bed.refused("write", &answer);
    bed.writes(1);
    bed.holds("SELECT count(*) FROM t", 2);
}

fn bad_names(bed: &mut TestBed) {
    let long = "n".repeat(505);
    for name in [long.as_str(), "file:x?vfs=nosuch", "file:x?mode=ro"] {
        let answer = bed.dial().open_database(name);
        bed.refused("OPEN", &answer);
    }
    bed.writes(3000);
    let directory = bed.target.data_dir(0);
    bed.wait_for("a snapshot", |_| {
        let entries = fs::read_dir(&directory).into_iter().flatten().flatten();
        let mut names = entries.map(|entry| entry.file_name());
        names.any(|name| name.as_encoded_bytes().starts_with(b"snapshot-"))
    });
}

fn many_names(bed: &mut TestBed) {
    let before = bed.target.descriptors(0);
    let mut refusals = 0;
    for number in 0..2000 {
        let answer = bed.dial().open_database(&format!("name{number}"));
        match answer.code() {
            Some(_) => refusals += 1,
            None if answer.is_success() => {}
            None => {
                bed.note("OPEN", &answer);
                bed.complain(format!("OPEN {number}: {answer}"));
                return;
            }
        }
    }
    let more = bed.target.descriptors(0).saturating_sub(before);
    // The limit is a part of the node's descriptors.
    bed.say(format!("{refusals} refused, {more} descriptors more"));
}

fn few_descriptors(bed: &mut TestBed) {
    bed.restart_with_descriptors(0, 200);
    let mut clients: Vec<_> = (0..140).map(|_| bed.open()).collect();
    for client in &mut clients {
        let answer = client.exec("INSERT INTO t(v) VALUES(8)");
        bed.fine("write", &answer);
    }
    drop(clients);
}
