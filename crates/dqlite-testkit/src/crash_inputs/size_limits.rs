//! Data that is too large for messages between nodes.

use std::time::{Duration, Instant};

use super::{Cost, Fixture, Newcomer, Row, TestBed};
use crate::raw_client::{text, word};

pub(super) const ROWS: &[Row] = &[
    Row::new(
        "P5-sum",
        "a row over 2 GiB of values that are not too large",
        large_row,
    )
    .costs(Cost::Much),
    Row::new("P40", "600 MB in one value, three nodes", value_of_600_mb)
        .on(Fixture {
            latency_ms: Some(100),
            ..Fixture::THREE
        })
        .costs(Cost::MuchOnStock),
    Row::new(
        "P41",
        "100 MB in one transaction, three nodes, latency 20 ms",
        value_of_100_mb,
    )
    .on(Fixture {
        latency_ms: Some(20),
        ..Fixture::THREE
    })
    .costs(Cost::Much),
    Row::new("P42", "a newcomer to 600 MB", newcomer_to_600_mb).costs(Cost::Much),
    Row::new(
        "P43",
        "more entries kept than a message can name",
        too_many_entries,
    ),
];

fn large_row(bed: &mut TestBed) {
    let blobs = ["zeroblob(450000000)"; 5].join(",");
    let mut client = bed.open().with_timeout(Duration::from_mins(2));
    let answer = client.query(&format!("SELECT {blobs}"));
    bed.refused("2.25 GB", &answer);
}

fn value_of_600_mb(bed: &mut TestBed) {
    let mut client = bed.open().with_timeout(Duration::from_mins(2));
    bed.prepare(&mut client, &["CREATE TABLE b(x)"]);
    let answer = client.exec("INSERT INTO b VALUES(zeroblob(600000000))");
    bed.fails("600 MB", &answer, 18);
}

/// libdqlite cancels a promotion after 50 s.
const PROMOTION: Duration = Duration::from_secs(90);

fn newcomer_to_600_mb(bed: &mut TestBed) {
    let mut client = bed.open().with_timeout(Duration::from_mins(2));
    bed.prepare(&mut client, &["CREATE TABLE b(x)"]);
    for _ in 0..6 {
        let answer = client.exec("INSERT INTO b VALUES(zeroblob(100000000))");
        bed.fine("100 MB", &answer);
    }
    let newcomer = match Newcomer::start(&bed.target) {
        Ok(newcomer) => newcomer,
        Err(reason) => return bed.complain(reason),
    };
    let is_member = |bed: &TestBed| {
        let members = crate::raw_client::members(&bed.target.address(0)).unwrap_or_default();
        members.iter().any(|member| member.id == newcomer.id())
    };
    if let Newcomer::Stock(_) = newcomer {
        let body = [word(newcomer.id()), text(newcomer.address())].concat();
        let answer = bed.dial().ask_message(12, 0, &body);
        bed.fine("ADD", &answer);
    }
    bed.wait_for("the newcomer is a member", is_member);
    let mut promoting = bed.dial().with_timeout(PROMOTION);
    let deadline = Instant::now() + PROMOTION;
    let answer = loop {
        promoting.send_message(13, 0, &[word(newcomer.id()), word(0)].concat());
        promoting.wait_until_settled();
        bed.writes(3);
        let answer = promoting.answer();
        // Our nodes also change roles on their own.
        if answer.code() != Some(5) || Instant::now() > deadline {
            break answer;
        }
    };
    // Raft promotes only a member that has caught up. Upstream sends all data in one message, which
    // the newcomer drops. Our nodes send the pages in parts.
    bed.fine("ASSIGN", &answer);

    bed.writes(3);
    let answer = bed.dial().ask_message(14, 0, &word(newcomer.id()));
    bed.fine("REMOVE", &answer);
    bed.holds("SELECT count(*) FROM b", 6);
    bed.check("the newcomer lives", newcomer.is_alive());
}

fn too_many_entries(bed: &mut TestBed) {
    match bed.target.start_with_trailing(300_000) {
        Err(reason) => {
            bed.check("the option is named", reason.contains("snapshot_trailing"));
            let line = reason.lines().next().unwrap_or_default().to_owned();
            bed.say(line);
        }
        Ok(()) => {
            bed.complain("300000 entries are kept, and no message can name as many");
        }
    }
}

fn value_of_100_mb(bed: &mut TestBed) {
    let mut client = bed.open().with_timeout(Duration::from_mins(2));
    bed.prepare(&mut client, &["CREATE TABLE b(x)"]);
    // A documented limit: the leader may lose leadership meanwhile, but the cluster must survive.
    let answer = client.exec("INSERT INTO b VALUES(zeroblob(100000000))");
    bed.note("100 MB", &answer);
    let known = answer.is_success() || answer.code() == Some(10506);
    bed.check("an answer, or leadership lost", known);
}
