//! Removes the older snapshot early if three of them would need too much disk space.
//!
//! Raft keeps two snapshots, and removes the older one when a third is complete. With the
//! log, data that cannot be compressed would then need 3.5 times its size. The older snapshot is
//! only of use if the newest is damaged.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use dqlite_raft::file_names::{names, snapshots};

use super::file_sizes::content_bytes;

/// Smaller snapshots stay.
const MIN_BYTES: u64 = 256 << 20;

/// Call this before a snapshot is written.
pub(crate) fn remove_if_large(directory: &Path) -> io::Result<()> {
    let names = names(directory)?;
    let [.., (_, older), (_, newest)] = snapshots(&names)[..] else {
        return Ok(());
    };
    let file = File::open(directory.join(newest))?;
    let stored = file.metadata()?.len();
    let data = content_bytes(&file)?.unwrap_or(stored);
    if needs_room(data, stored) {
        // Without its description, raft no longer counts the snapshot.
        fs::remove_file(directory.join(format!("{older}.meta")))?;
        fs::remove_file(directory.join(older))?;
    }
    Ok(())
}

/// Returns true if three snapshots of `stored` bytes exceed twice the data.
const fn needs_room(data: u64, stored: u64) -> bool {
    stored >= MIN_BYTES && stored / 2 > data / 3
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    #[test]
    fn only_large_snapshots_with_little_compression_need_room() {
        assert!(needs_room(GIB, GIB));
        assert!(!needs_room(GIB, GIB / 2));
        assert!(!needs_room(GIB / 8, GIB / 8));
    }

    #[test]
    fn newest_complete_snapshot_is_never_removed() {
        let directory = tempfile::tempdir().unwrap();
        let at = directory.path();
        let create =
            |name: &str, bytes| File::create(at.join(name)).unwrap().set_len(bytes).unwrap();
        for name in ["snapshot-1-9-7", "snapshot-1-10-5"] {
            create(name, GIB);
            create(&format!("{name}.meta"), 72);
        }
        create("snapshot-1-11-6.meta", 72);
        create("tmp-snapshot-1-11-6", 0);
        let mut kept = names(at).unwrap();
        kept.retain(|name| !name.starts_with("snapshot-1-9-"));
        for _ in 0..2 {
            remove_if_large(at).unwrap();
            assert_eq!(names(at).unwrap(), kept);
        }
    }
}
