//! What the fuzz targets of dqlite-log do with their bytes.
//!
//! Each function takes any bytes, and panics only if a promise of the crate is broken.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::sync::{Arc, LazyLock};

use dqlite_log::message::{Decoder, Frame};
use dqlite_log::names::{SegmentName, SnapshotName};
use dqlite_log::snapshot::{self, Description};
use dqlite_log::{Entry, EntryKind, Loaded, Member, Position, Role, SimulatedDirectory, Writer};

type Files = BTreeMap<String, Vec<u8>>;

/// Changes of a valid directory, five bytes each. Random files would not pass any checksum.
/// A repair must leave the log that the loader has reported, without any damage.
pub(crate) fn loader(data: &[u8]) {
    static VALID: LazyLock<Files> = LazyLock::new(|| valid_files().expect("a disk without faults"));
    let mut files = VALID.clone();
    for operation in data.as_chunks().0.iter().take(40) {
        change(&mut files, *operation);
    }
    let directory = SimulatedDirectory::new(0);
    for (name, bytes) in &files {
        directory.put(name, bytes);
    }
    let loaded = load(&directory);
    let covered = loaded.snapshot.as_ref().map_or(0, |it| it.name.last.index);
    let (first, end) = (loaded.first_index(), loaded.end());
    assert!((1..=covered + 1).contains(&first) && covered <= end.index);
    assert_eq!(first + loaded.entries().count() as u64, end.index + 1);

    loaded.repair(&directory).expect("a disk without faults");
    let mut repaired = load(&directory);
    // Only a recovery replaces lost metadata.
    repaired
        .damage
        .retain(|it| !it.file.starts_with("metadata"));
    assert_eq!(
        [&repaired.damage[..], &repaired.harmless_damage].concat(),
        []
    );
    assert_eq!(repaired.end(), end);
    assert!(repaired.entries().eq(loaded.entries()));
}

/// The size of the reads, and a stream. What decodes must encode and decode to the same again.
pub(crate) fn messages(data: &[u8]) {
    let Some((piece, stream)) = data.split_first() else {
        return;
    };
    for frame in frames(stream, u64::from(*piece) + 1) {
        if let Ok(message) = frame.message() {
            let bytes = [message.encode_header(), message.data().concat()].concat();
            let again = frames(&bytes, u64::MAX);
            assert_eq!(again[0].message().expect("our own bytes"), message);
        }
    }
}

fn frames(mut stream: &[u8], piece: u64) -> Vec<Frame> {
    // No input fills a larger buffer, and a sanitizer would touch all of it.
    let mut decoder = Decoder::new(|bytes| vec![0; bytes.min(1 << 20)]);
    let reads = std::iter::from_fn(|| decoder.read(&mut stream.by_ref().take(piece)).ok());
    reads.flatten().collect()
}

fn load(directory: &SimulatedDirectory) -> Loaded<u64> {
    let decode = |input: &mut dyn Read, _| io::copy(input, &mut io::sink());
    dqlite_log::load(directory, &decode).expect("a disk without faults")
}

/// Closed segments, an open one, and a snapshot of each format.
fn valid_files() -> io::Result<Files> {
    let (directory, address) = (SimulatedDirectory::new(0), "h1:1".to_owned());
    let members = vec![Member {
        id: 1,
        address,
        role: Role::Voter,
    }];
    load(&directory).force_members(&directory, &members)?;
    load(&directory).metadata.store(&directory, 3, 1)?;
    let mut writer = Writer::new(Arc::new(directory.clone()), 2, 1024);
    for number in 2..=13 {
        let (index, data) = (u64::from(number), vec![number; 256]);
        let (term, kind) = (1 + index / 5, EntryKind::Command);
        writer.append(
            index,
            &[Entry {
                term,
                kind,
                data: &data,
            }],
        )?;
        if [4, 6].contains(&index) {
            let description = Description {
                last: Position { term, index },
                members: members.clone(),
                members_index: 1,
            };
            snapshot::write(&directory, &description, 0, |name| {
                snapshot::write_data(&directory, name, &data, index == 6)
            })?;
        }
    }
    Ok(directory.files())
}

fn change(files: &mut Files, [operation, file, high, low, value]: [u8; 5]) {
    let Some(name) = files.keys().cycle().nth(file.into()).cloned() else {
        return;
    };
    let mut bytes = files.remove(&name).expect("the name is listed");
    let at = usize::from(u16::from_le_bytes([low, high])) % (bytes.len() + 1);
    let end = bytes.len().min(at + 8 * usize::from(value));
    match operation % 7 {
        0 => return,
        1 if at < bytes.len() => bytes[at] ^= value,
        2 => bytes[at..end].fill(0),
        3 => bytes.truncate(at),
        4 => bytes.extend_from_within(at..end),
        5 => drop(bytes.drain(at..end)),
        _ => drop(files.insert(other_name(value, [high, low]), bytes.clone())),
    }
    files.insert(name, bytes);
}

fn other_name(kind: u8, numbers: [u8; 2]) -> String {
    let [first, second] = numbers.map(|it| {
        if it < 252 {
            u64::from(it % 18)
        } else {
            u64::MAX >> (it - 252)
        }
    });
    let snapshot = SnapshotName {
        last: Position {
            term: first,
            index: second,
        },
        time_ms: 0,
    };
    match kind % 6 {
        0 => SegmentName::Closed(first, second).to_string(),
        1 => SegmentName::Open(first).to_string(),
        2 => SegmentName::UpstreamOpen(first).to_string(),
        3 => snapshot.data(),
        4 => snapshot.meta(),
        _ => format!("metadata{first}"),
    }
}
