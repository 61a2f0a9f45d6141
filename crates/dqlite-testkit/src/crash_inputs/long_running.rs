//! Long statements, unread results, and clients that disconnect during them.

use std::time::{Duration, Instant};

use super::{Cost, Fixture, Row, TestBed};
use crate::raw_client::{Answer, RawClient, text, word};

pub(super) const ROWS: &[Row] = &[
    Row::new("P32", "four endless queries", endless_queries),
    Row::new(
        "P33",
        "an endless query of a client that leaves, then stop",
        endless_and_gone,
    ),
    Row::new("P34", "a long query beside a short one", long_beside_short),
    Row::new(
        "P35",
        "a log of more than 8158 frames and a new reader",
        long_log,
    ),
    Row::new(
        "P36",
        "the same while a snapshot is written",
        long_log_at_snapshot,
    )
    .on(OFTEN)
    .costs(Cost::Much),
    Row::new("P37", "a held reader and 3000 rewrites", held_reader).costs(Cost::Much),
    Row::new("P38", "BEGIN IMMEDIATE, then silence", silent_writer),
    Row::new("P39", "statements of 5, 20 and 50 MB", long_texts),
    Row::new(
        "P44",
        "results left after one message, 20 times; stop",
        results_left,
    ),
    Row::new(
        "P45",
        "a client that does not read, then stop",
        unread_result,
    ),
    Row::new(
        "P46",
        "a voter that does not exist; disconnect; stop",
        missing_voter_and_stop,
    ),
    Row::new(
        "P47",
        "the same, and another change",
        missing_voter_and_change,
    ),
    Row::new("P48", "stop in the middle of a result", stop_in_result),
];

const OFTEN: Fixture = Fixture {
    snapshots: Some((64, 64)),
    ..Fixture::ONE
};

const ENDLESS: &str = "WITH RECURSIVE s(x) AS (SELECT 1 UNION ALL SELECT x+1 FROM s) \
                       SELECT count(*) FROM s";
const SOON: Duration = Duration::from_secs(3);

/// Runs `SELECT 1` of another client, and returns answer and time.
fn short(bed: &TestBed, timeout: Duration) -> (Answer, Duration) {
    let mut client = bed.open().with_timeout(timeout);
    let begun = Instant::now();
    let answer = client.query("SELECT 1");
    (answer, begun.elapsed())
}

fn endless_queries(bed: &mut TestBed) {
    let mut clients: Vec<_> = (0..4).map(|_| bed.open()).collect();
    for client in &mut clients {
        client.start_query(ENDLESS);
    }
    let (answer, _) = short(bed, SOON);
    bed.fine("SELECT 1 beside four", &answer);
    drop(clients);
    // More than libdqlite has threads.
    for _ in 0..20 {
        bed.open().start_query(ENDLESS);
    }
    bed.wait_for("SELECT 1 after twenty vanished", |bed| {
        short(bed, SOON).0.is_success()
    });
}

fn endless_and_gone(bed: &mut TestBed) {
    bed.open().start_query(ENDLESS);
    let (answer, _) = short(bed, SOON);
    bed.fine("SELECT 1", &answer);
    bed.restart(0);
}

fn long_beside_short(bed: &mut TestBed) {
    let mut client = bed.open().with_timeout(Duration::from_mins(2));
    client.start_query(
        "WITH RECURSIVE s(x) AS (SELECT 1 UNION ALL SELECT x+1 FROM s WHERE x<5000000) \
         SELECT count(*) FROM s",
    );
    let (answer, _) = short(bed, SOON);
    bed.fine("SELECT 1", &answer);
    let answer = client.answer();
    bed.fine("the long one", &answer);
}

fn long_log(bed: &mut TestBed) {
    let mut reader = bed.open();
    for sql in ["BEGIN", "SELECT * FROM t"] {
        let answer = reader.query(sql);
        bed.fine(sql, &answer);
    }
    let mut writer = bed.open();
    bed.prepare(&mut writer, &["CREATE TABLE b(x)"]);
    // The second one takes the log beyond the regions of an index of larger pages.
    for _ in 0..2 {
        let answer = writer.exec("INSERT INTO b VALUES(zeroblob(33500000))");
        bed.fine("33 MB", &answer);
        let answer = bed.open().query("SELECT count(*) FROM b");
        bed.fine("a new reader", &answer);
    }
    let answer = reader.query("SELECT count(*) FROM t");
    bed.fine("the old reader", &answer);
    let answer = bed.dial().dump("test");
    bed.fine("DUMP", &answer);
    drop(reader);
    bed.holds("SELECT sum(length(x)) FROM b", 67_000_000);
}

fn long_log_at_snapshot(bed: &mut TestBed) {
    let mut writer = bed.open();
    bed.prepare(&mut writer, &["CREATE TABLE b(x)"]);
    for number in 0..150 {
        let answer = writer.exec("INSERT INTO b VALUES(randomblob(1000000))");
        bed.fine("1 MB", &answer);
        if number % 10 == 9 {
            let answer = bed.open().query("SELECT count(*) FROM b");
            bed.fine("a new reader", &answer);
        }
        if !answer.is_success() {
            return;
        }
    }
}

fn held_reader(bed: &mut TestBed) {
    let mut writer = bed.open();
    bed.prepare(
        &mut writer,
        &[
            "CREATE TABLE b(id INTEGER PRIMARY KEY, x)",
            "INSERT INTO b(x) WITH RECURSIVE s(n) AS \
             (SELECT 1 UNION ALL SELECT n+1 FROM s WHERE n<10) SELECT randomblob(20000) FROM s",
        ],
    );
    let mut reader = bed.open();
    for sql in ["BEGIN", "SELECT count(*) FROM b"] {
        let answer = reader.query(sql);
        bed.fine(sql, &answer);
    }
    for _ in 0..3000 {
        let answer = writer.exec("UPDATE b SET x=randomblob(20000)");
        if !answer.is_success() {
            bed.fine("a rewrite", &answer);
            break;
        }
    }
    let answer = bed.open().query("SELECT count(*) FROM b");
    bed.fine("a new reader", &answer);
}

fn silent_writer(bed: &mut TestBed) {
    let mut silent = bed.open();
    let answer = silent.exec("BEGIN IMMEDIATE");
    bed.fine("BEGIN IMMEDIATE", &answer);
    let mut other = bed.open();
    let answer = other.exec("INSERT INTO t(v) VALUES(3)");
    bed.fails("another writer", &answer, 5);
    drop(silent);
    bed.writes(1);
}

fn long_texts(bed: &mut TestBed) {
    for megabytes in [5, 20, 50] {
        let row = "(1),";
        let sql = format!(
            "INSERT INTO t(v) VALUES{}(1)",
            row.repeat(megabytes * 1_000_000 / row.len())
        );
        let answer = bed.open().with_timeout(Duration::from_mins(1)).exec(&sql);
        bed.refused(&format!("{megabytes} MB"), &answer);
    }
    bed.holds("SELECT count(*) FROM t", 1);
}

const FILL: &str = "INSERT INTO t(v) WITH RECURSIVE s(x) AS \
                    (SELECT 1 UNION ALL SELECT x+1 FROM s WHERE x<300000) SELECT x FROM s";

fn results_left(bed: &mut TestBed) {
    let mut client = bed.open();
    bed.prepare(&mut client, &[FILL]);
    let before = bed.target.descriptors(0);
    for _ in 0..20 {
        let mut client = bed.open();
        client.start_query("SELECT * FROM t");
        if client.message().is_err() {
            bed.complain("no first message");
        }
    }
    bed.wait_for("as many descriptors as before", |bed| {
        bed.target.descriptors(0) <= before
    });
    drop(client);
    bed.restart(0);
}

fn unread_result(bed: &mut TestBed) {
    let mut client = bed.open();
    bed.prepare(&mut client, &[FILL, FILL]);
    client.start_query("SELECT a.*, b.* FROM t a, t b");
    client.wait_until_settled();
    let (answer, _) = short(bed, SOON);
    bed.fine("SELECT 1", &answer);
    bed.restart(0);
    drop(client);
}

const MISSING_NODE: (u8, u64, &str) = (12, 2, "127.0.0.1:20999");

fn add_missing_voter(bed: &mut TestBed, client: &mut RawClient) {
    let (kind, id, address) = MISSING_NODE;
    let body = [word(id), text(address)].concat();
    let answer = client.ask_message(kind, 0, &body);
    bed.note("ADD", &answer);
    client.send_message(13, 0, &[word(id), word(0)].concat());
}

fn missing_voter_and_stop(bed: &mut TestBed) {
    let mut client = bed.open();
    add_missing_voter(bed, &mut client);
    let (answer, _) = short(bed, SOON);
    bed.fine("SELECT 1", &answer);
    drop(client);
    bed.restart(0);
}

fn missing_voter_and_change(bed: &mut TestBed) {
    let mut client = bed.open().with_timeout(SOON);
    add_missing_voter(bed, &mut client);
    let assigned = client.answer();
    bed.refused("ASSIGN", &assigned);
    let answer = bed.dial().ask_message(14, 0, &word(2));
    bed.fine("REMOVE", &answer);
}

fn stop_in_result(bed: &mut TestBed) {
    let mut client = bed.open();
    bed.prepare(&mut client, &[FILL]);
    client.start_query("SELECT * FROM t");
    if client.message().is_err() {
        bed.complain("no first message");
    }
    let reader = std::thread::spawn(move || {
        while client.message().is_ok() {}
        client
    });
    bed.restart(0);
    drop(reader.join());
}
