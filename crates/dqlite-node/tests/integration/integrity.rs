//! The checks of raft's files find every flipped bit and every cut.

#![expect(clippy::unwrap_used, reason = "test helpers may panic")]

use dqlite_node::storage::integrity::{
    SnapshotCheck, examine, half_snapshot, metadata, of_open_segments, open_segment, report,
    segment, snapshot,
};
use dqlite_raft::file_formats::check_snapshot_meta;

/// The first segment of a new cluster: one entry, the configuration with one voter.
const SEGMENT: &str = "\
    01000000000000002d99f986bb61896f01000000000000000100000000000000030000002800000001010000\
    0000000000be5531 8c8571c12d3132372e302e302e313a31383433320001000000000000";

fn golden() -> Vec<u8> {
    let digits: Vec<u8> = SEGMENT.bytes().filter(|byte| *byte != b' ').collect();
    let byte = |pair: &[u8]| u8::from_str_radix(std::str::from_utf8(pair).unwrap(), 16).unwrap();
    digits.chunks(2).map(byte).collect()
}

#[test]
fn corrupt_or_truncated_segment_is_detected() {
    let good = golden();
    assert_eq!(good.len(), 80);
    assert_eq!(segment(&good, 1), Ok(()));
    assert_eq!(segment(&good, 2), Err("1 of 2 entries".to_owned()));
    for at in 0..good.len() {
        assert!(segment(&good[..at], 1).is_err(), "cut at {at}");
        for bit in 0..8 {
            let mut bad = good.clone();
            bad[at] ^= 1 << bit;
            assert!(segment(&bad, 1).is_err(), "bit {bit} of byte {at}");
        }
    }
}

#[expect(
    clippy::unnecessary_wraps,
    reason = "metadata() takes an optional file"
)]
fn meta(format: u64, version: u64) -> Option<Vec<u8>> {
    let words = [format, version, 1, 0];
    Some(words.iter().flat_map(|word| word.to_le_bytes()).collect())
}

#[test]
fn metadata_files_are_checked_together() {
    let cut = || Some(vec![1, 0, 0]);
    let findings = |one, other, has_log| {
        let found = metadata(&[one, other], has_log);
        found.iter().map(ToString::to_string).collect::<Vec<_>>()
    };
    let none: [&str; 0] = [];
    assert_eq!(findings(None, None, false), none);
    assert_eq!(findings(meta(1, 1), None, true), none);
    assert_eq!(findings(meta(1, 3), meta(1, 2), true), none);
    assert_eq!(findings(meta(1, 3), cut(), true), none);
    assert_eq!(
        findings(None, None, true),
        ["metadata1 and metadata2: missing, although there is a log"]
    );
    assert_eq!(
        findings(cut(), cut(), true),
        ["metadata1 and metadata2: cut off, although there is a log"]
    );
    assert_eq!(
        findings(meta(1, 2), meta(1, 2), true),
        ["metadata2: both are version 2"]
    );
    assert_eq!(
        findings(meta(9, 1), None, true),
        ["metadata1: format 9, not 1"]
    );
}

#[test]
fn invalid_snapshots_are_rejected() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let check = |bytes: &[u8]| {
        std::fs::write(&file, bytes).unwrap();
        snapshot(file.path()).unwrap()
    };
    let no_databases = [1, 0].map(u64::to_le_bytes).concat();
    assert_eq!(check(&no_databases), SnapshotCheck::Unchecked);
    for invalid in [
        &[][..],
        &no_databases[..8],
        &[7; 64],
        &[0x04, 0x22, 0x4d, 0x18, 0x64, 1, 2, 3, 4],
    ] {
        let found = check(invalid);
        assert!(matches!(found, SnapshotCheck::Damaged(_)), "{invalid:?}");
    }
    assert!(check_snapshot_meta(&[0; 32]).is_err());
    assert!(check_snapshot_meta(&1_u64.to_le_bytes()).is_err());
}

#[test]
fn examine_reports_gap_in_log() {
    let folder = tempfile::tempdir().unwrap();
    let findings = || {
        let found = examine(folder.path()).unwrap().damage;
        found.iter().map(ToString::to_string).collect::<Vec<_>>()
    };
    let write = |name: &str, bytes: &[u8]| std::fs::write(folder.path().join(name), bytes).unwrap();
    assert_eq!(findings(), Vec::<String>::new());
    write("metadata1", &meta(1, 1).unwrap());
    write("0000000000000001-0000000000000001", &golden());
    assert_eq!(findings(), Vec::<String>::new());
    write("0000000000000003-0000000000000003", &golden());
    let gap =
        "0000000000000003-0000000000000003: begins with entry 3, the one before ends before 2";
    assert_eq!(findings(), [gap]);
}

#[test]
fn put_aside_segments_are_reported() {
    let names = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
    assert_eq!(report(&names(&[])), None);
    let text = report(&names(&[
        "corrupt-17-0000000000000002-0000000000000007",
        "corrupt-18-open-1",
    ]));
    let text = text.unwrap();
    assert!(
        text.contains("0000000000000007 (up to 6 entries)"),
        "{text}"
    );
    assert!(text.contains("open-1 (the latest entries)"), "{text}");
}

/// An open segment of three batches, followed by unused space.
fn open() -> Vec<u8> {
    let good = golden();
    let batches = [&good[..], &good[8..], &good[8..], &[0; 4096]];
    batches.concat()
}

#[test]
fn open_segment_with_data_after_damage_is_rejected() {
    let good = open();
    assert_eq!(open_segment(&good), Ok(None));
    assert_eq!(open_segment(&[0; 4096]), Ok(None));
    assert_eq!(open_segment(&[]), Ok(None));
    let last = good.len() - 4096 - 72;
    for at in 8..good.len() - 4096 {
        for bit in 0..8 {
            let mut bad = good.clone();
            bad[at] ^= 1 << bit;
            let verdict = open_segment(&bad);
            if at < last {
                let verdict = verdict.unwrap_err();
                assert!(
                    verdict.contains("whole entries follow at byte"),
                    "{at}: {verdict}"
                );
            } else {
                assert!(matches!(verdict, Ok(Some(_))), "{at}: {verdict:?}");
            }
        }
    }
    // After a power failure the end of a batch may be missing.
    for at in 8..good.len() - 4096 {
        let mut cut = good.clone();
        cut[at..].fill(0);
        assert!(open_segment(&cut).is_ok(), "{at}");
    }
    let mut without = good;
    without[..8].fill(0);
    assert!(open_segment(&without).is_err());
}

#[test]
fn damage_before_next_open_segment_is_found() {
    let folder = tempfile::tempdir().unwrap();
    let write = |name: &str, bytes: &[u8]| std::fs::write(folder.path().join(name), bytes).unwrap();
    let findings = || of_open_segments(folder.path()).unwrap();
    let mut bad = open();
    let last = bad.len() - 4096 - 1;
    bad[last] ^= 1;
    write("open-9", &open());
    write("open-10", &bad);
    assert_eq!(findings(), []);
    write("open-11", &[0; 4096]);
    assert_eq!(findings(), []);
    write("open-12", &open());
    let found = findings();
    assert_eq!((found.len(), found[0].file.as_str()), (1, "open-10"));
    assert!(found[0].what.ends_with("open-12 goes on"), "{found:?}");
}

#[test]
fn incomplete_snapshot_matters_if_log_needs_it() {
    let needed = |names: &[&str]| {
        let names = names.iter().map(|name| (*name).to_owned()).collect();
        half_snapshot(&names).map(|found| found.file)
    };
    let (old, new) = ("snapshot-1-32-7", "snapshot-1-40-9");
    let (old_meta, new_meta) = ("snapshot-1-32-7.meta", "snapshot-1-40-9.meta");
    let from = |first: u64| format!("{first:016}-0000000000000050");
    assert_eq!(needed(&[]), None);
    assert_eq!(needed(&[new, new_meta, old, &from(33)]), None);
    assert_eq!(needed(&[new, old, old_meta, &from(33)]), None);
    assert_eq!(
        needed(&[new, old, old_meta, &from(34)]),
        Some(new.to_owned())
    );
    assert_eq!(
        needed(&[new_meta, old_meta, &from(34)]),
        Some(new_meta.to_owned())
    );
    assert_eq!(needed(&[new, old, &from(1)]), None);
    assert_eq!(needed(&[new, "open-1"]), Some(new.to_owned()));
    assert_eq!(needed(&[new_meta, "open-1"]), None);
}
