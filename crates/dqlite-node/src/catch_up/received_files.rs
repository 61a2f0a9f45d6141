//! The files that this node has received so far.
//!
//! ```text
//! copy.part/   grows while files arrive; deleted at the next start
//! copy/        complete and checked; its files replace those of the engine
//! ```
//!
//! The engine only sees the files after the rename of the directory, and the rest of the
//! replacement is repeated until it is complete. So no incomplete copy is ever started.
//!
//! A copy has no votes: its metadata has the term of the last entry and no vote. The node that
//! starts with it must have an id that has never voted.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use tokio::task::spawn_blocking;

use super::progress::Progress;
use super::protocol::{FileList, FileSize, SnapshotFile};
use super::source_client::{CopyError, SourceClient};
use crate::storage::integrity::{self, closed, snapshot_numbers};

const PARTIAL: &str = "copy.part";
const COMPLETE: &str = "copy";
/// Exists while the engine's files are too old to start with.
const OUTDATED: &str = "outdated";
/// Bytes of the snapshot between two looks at the log.
const RANGE_BYTES: u64 = 16 << 20;
/// While a snapshot arrives, new log segments are fetched this often, before the source deletes
/// them.
const FOLLOW_INTERVAL: Duration = Duration::from_secs(1);
/// A description holds the list of members.
const MAX_META_BYTES: u64 = 1 << 20;
/// The engine puts a transaction into one segment, and its size has 32 bits.
const MAX_SEGMENT_BYTES: u64 = 4 << 30;

/// A copy in progress.
#[derive(Debug)]
pub(super) struct ReceivedFiles {
    data_dir: PathBuf,
    snapshot: Option<ReceivedSnapshot>,
    /// The index of the next log entry that is needed.
    next: u64,
    /// The segments, and the address of their source. Other nodes divide the log differently.
    log: (String, Vec<FileSize>),
    /// The term of the last entry.
    term: u64,
}

#[derive(Clone, Debug)]
struct ReceivedSnapshot {
    file: SnapshotFile,
    index: u64,
    received: u64,
    /// The checksum of the content, if the file ends with one.
    content_sum: Option<[u8; 4]>,
}

impl ReceivedFiles {
    /// Begins with an empty directory.
    pub(super) fn begin(data_dir: &Path) -> io::Result<Self> {
        remove_directory(&data_dir.join(PARTIAL))?;
        DirBuilder::new()
            .mode(0o700)
            .create(data_dir.join(PARTIAL))?;
        Ok(Self {
            data_dir: data_dir.to_owned(),
            snapshot: None,
            next: 1,
            log: Default::default(),
            term: 0,
        })
    }

    /// Copies everything that is missing from the node at `address`. After an error, another call
    /// continues, also with another source.
    pub(super) async fn fetch(
        &mut self,
        address: &str,
        source: &mut SourceClient,
        progress: &mut Progress<'_>,
    ) -> Result<(), CopyError> {
        let list = source.list(0).await?;
        self.continue_with(address, source, &list).await?;
        self.fetch_description(source, progress).await?;
        progress.begin(address, self.received(), self.expected(&list));
        let mut followed = Instant::now();
        while let Some((name, at, left)) = self.missing_range() {
            let length = self.receive(source, &name, at, left, progress).await?;
            if let Some(snapshot) = &mut self.snapshot {
                snapshot.received += length;
            }
            if followed.elapsed() >= FOLLOW_INTERVAL {
                self.fetch_log(source, progress).await?;
                followed = Instant::now();
            }
        }
        self.check_snapshot()?;
        while self.fetch_log(source, progress).await? > 0 {}
        Ok(())
    }

    /// Keeps what is useful together with the files of this source.
    async fn continue_with(
        &mut self,
        address: &str,
        source: &mut SourceClient,
        list: &FileList,
    ) -> Result<(), CopyError> {
        let continues = match &self.snapshot {
            None => false,
            Some(had) if had.received == had.file.bytes => true,
            Some(had) if source.read(&had.file.name, had.received, 0).await.is_ok() => true,
            Some(_) => self.continue_with_equal(source, list).await?,
        };
        if continues && self.log.0 == address {
            return Ok(());
        }
        if !continues {
            self.snapshot = match list.snapshot.clone().map(received_nothing).transpose()? {
                Some(new) => Some(ReceivedSnapshot {
                    content_sum: content_sum(source, &new.file).await?,
                    ..new
                }),
                None => None,
            };
        }
        self.next = self.snapshot.as_ref().map_or(1, |had| had.index + 1);
        self.term = 0;
        self.log = (address.to_owned(), Vec::new());
        self.remove_others().map_err(CopyError::Disk)
    }

    /// Continues with the newest snapshot of another source, if it is the same one. Returns false
    /// if it is not.
    ///
    /// Members often take snapshots at the same log entry. The files are equal if they also have
    /// the databases in the same order, which the checksum of the content tells.
    async fn continue_with_equal(
        &mut self,
        source: &mut SourceClient,
        list: &FileList,
    ) -> Result<bool, CopyError> {
        let (Some(had), Some(new)) = (&mut self.snapshot, &list.snapshot) else {
            return Ok(false);
        };
        let entry = |file: &SnapshotFile| {
            snapshot_numbers(&file.name).map(|(term, index, _)| (term, index, file.bytes))
        };
        if had.received == 0
            || had.content_sum.is_none()
            || entry(&had.file) != entry(new)
            || had.content_sum != content_sum(source, new).await?
        {
            return Ok(false);
        }
        let (from, to) = (had.file.name.clone(), new.name.clone());
        had.file = new.clone();
        // The description has another name, too.
        self.log.0.clear();
        let path = self.path();
        let renamed = fs::rename(path.join(from), path.join(to));
        renamed.map(|()| true).map_err(CopyError::Disk)
    }

    /// Removes files that do not belong to this copy any more.
    fn remove_others(&self) -> io::Result<()> {
        let kept = self.snapshot.as_ref().map(|had| had.file.name.as_str());
        for entry in fs::read_dir(self.path())? {
            let entry = entry?;
            let name = entry.file_name();
            let name = name.to_str();
            if name.map(|name| name.strip_suffix(".meta").unwrap_or(name)) != kept {
                fs::remove_file(entry.path())?;
            }
        }
        Ok(())
    }

    /// The next part of the snapshot: name, offset and length.
    fn missing_range(&self) -> Option<(String, u64, u64)> {
        let snapshot = self.snapshot.as_ref()?;
        let left = snapshot.file.bytes - snapshot.received;
        let range = (
            snapshot.file.name.clone(),
            snapshot.received,
            left.min(RANGE_BYTES),
        );
        (left > 0).then_some(range)
    }

    async fn fetch_description(
        &self,
        source: &mut SourceClient,
        progress: &mut Progress<'_>,
    ) -> Result<(), CopyError> {
        let Some(snapshot) = &self.snapshot else {
            return Ok(());
        };
        let meta = format!("{}.meta", snapshot.file.name);
        let bytes = snapshot.file.meta_bytes;
        // Only the source of the snapshot has it.
        if !self.path().join(&meta).exists() {
            self.receive(source, &meta, 0, bytes, progress).await?;
        }
        let described = fs::read(self.path().join(&meta)).map_err(CopyError::Disk)?;
        integrity::snapshot_meta(&described)
            .map_err(|what| CopyError::Damaged(format!("{meta}: {what}")))
    }

    /// Checks that the snapshot is complete.
    fn check_snapshot(&self) -> Result<(), CopyError> {
        let Some(snapshot) = &self.snapshot else {
            return Ok(());
        };
        let data = &snapshot.file.name;
        let damaged = |what: String| CopyError::Damaged(format!("{data}: {what}"));
        let ends = ends(&self.path().join(data)).map_err(CopyError::Disk)?;
        integrity::snapshot(&ends).map_err(damaged)
    }

    /// Fetches the new log segments, and returns their number.
    async fn fetch_log(
        &mut self,
        source: &mut SourceClient,
        progress: &mut Progress<'_>,
    ) -> Result<usize, CopyError> {
        let list = source.list(self.next - 1).await?;
        let mut fetched = 0;
        for FileSize { name, bytes } in list.log {
            let Some((first, last)) = closed(&name).filter(|(first, last)| first <= last) else {
                return Err(CopyError::Refused(format!("offers {name}")));
            };
            let follows = first == self.next || self.log.1.is_empty() && first < self.next;
            if !follows || last < self.next || bytes > MAX_SEGMENT_BYTES {
                return Err(CopyError::Outpaced);
            }
            let received = self.receive(source, &name, 0, bytes, progress).await?;
            if received < bytes {
                return Err(CopyError::Outpaced);
            }
            let path = self.path().join(&name);
            let checked = spawn_blocking(move || {
                let segment = fs::read(path).map_err(CopyError::Disk)?;
                integrity::segment(&segment, last - first + 1).map_err(CopyError::Damaged)?;
                integrity::last_term(&segment)
                    .ok_or_else(|| CopyError::Damaged("no last entry".to_owned()))
            });
            self.term = checked.await.map_err(io::Error::other)??;
            self.next = last + 1;
            self.log.1.push(FileSize { name, bytes });
            fetched += 1;
        }
        Ok(fetched)
    }

    /// Writes a part of a file at its place. Returns its length, which is less at the end.
    async fn receive(
        &self,
        source: &mut SourceClient,
        name: &str,
        offset: u64,
        bytes: u64,
        progress: &mut Progress<'_>,
    ) -> Result<u64, CopyError> {
        let length = source.read(name, offset, bytes).await?;
        if length == 0 && bytes > 0 {
            return Err(CopyError::Damaged(format!("{name} ends at byte {offset}")));
        }
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(false).mode(0o600);
        let opened = options.open(self.path().join(name));
        let mut file = opened.map_err(CopyError::Disk)?;
        let (mut at, end) = (offset, offset + length);
        while at < end {
            let part = source.part().await?;
            let size = part.len() as u64;
            if size > end - at {
                return Err(CopyError::Refused(format!("sent too much of {name}")));
            }
            let written = spawn_blocking(move || {
                file.seek(SeekFrom::Start(at))?;
                file.write_all(&part).map(|()| file)
            });
            file = written
                .await
                .map_err(io::Error::other)?
                .map_err(CopyError::Disk)?;
            at += size;
            progress.add(size).await;
        }
        let synced = spawn_blocking(move || file.sync_data()).await;
        synced.map_err(io::Error::other)?.map_err(CopyError::Disk)?;
        Ok(length)
    }

    fn received(&self) -> u64 {
        let log: u64 = self.log.1.iter().map(|file| file.bytes).sum();
        self.snapshot.as_ref().map_or(0, |had| had.received) + log
    }

    /// The size of the whole copy, as far as it is known now.
    fn expected(&self, list: &FileList) -> u64 {
        let snapshot = self.snapshot.as_ref();
        let begin = snapshot.map_or(0, |had| had.index);
        let bytes = snapshot.map_or(0, |had| had.file.bytes + had.file.meta_bytes);
        bytes + log_bytes(list, begin)
    }

    fn path(&self) -> PathBuf {
        self.data_dir.join(PARTIAL)
    }

    /// Replaces the engine's files by this copy.
    pub(super) fn install(self) -> io::Result<()> {
        let snapshot = self.snapshot.as_ref();
        let snapshot = snapshot.and_then(|had| snapshot_numbers(&had.file.name));
        let term = snapshot.map_or(0, |(term, ..)| term).max(self.term);
        // Format, version, term, and no vote.
        let metadata = [1, 1, term, 0].map(u64::to_le_bytes).concat();
        let mut options = OpenOptions::new();
        options.write(true).create_new(true).mode(0o600);
        let mut file = options.open(self.path().join("metadata1"))?;
        file.write_all(&metadata)?;
        file.sync_all()?;
        sync(&self.path())?;
        fs::rename(self.path(), self.data_dir.join(COMPLETE))?;
        sync(&self.data_dir)?;
        finish(&self.data_dir)
    }
}

/// The size of the log segments with entries after this index.
pub(super) fn log_bytes(list: &FileList, after: u64) -> u64 {
    let needed = |file: &&FileSize| closed(&file.name).is_some_and(|(_, last)| last > after);
    let needed = list.log.iter().filter(needed);
    needed.fold(0, |sum, file| sum.saturating_add(file.bytes))
}

fn received_nothing(file: SnapshotFile) -> Result<ReceivedSnapshot, CopyError> {
    match snapshot_numbers(&file.name) {
        Some((_, index, _)) if file.meta_bytes <= MAX_META_BYTES => Ok(ReceivedSnapshot {
            file,
            index,
            received: 0,
            content_sum: None,
        }),
        _ => Err(CopyError::Refused(format!("offers {}", file.name))),
    }
}

/// The checksum at the end of a compressed snapshot of this source.
async fn content_sum(
    source: &mut SourceClient,
    file: &SnapshotFile,
) -> Result<Option<[u8; 4]>, CopyError> {
    let mut ends = Vec::new();
    for offset in [0, file.bytes.saturating_sub(8)] {
        if source.read(&file.name, offset, 8).await? > 0 {
            ends.extend(source.part().await?);
        }
    }
    Ok(integrity::content_sum(&ends))
}

/// Deletes the engine's files and whatever is left of an incomplete copy.
pub(super) fn remove_outdated(data_dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(data_dir)? {
        let entry = entry?;
        if is_of_engine(&entry.file_name().to_string_lossy()) {
            fs::remove_file(entry.path())?;
        }
    }
    sync(data_dir)?;
    remove_if_present(&data_dir.join(OUTDATED))?;
    sync(data_dir)
}

fn remove_if_present(file: &Path) -> io::Result<()> {
    match fs::remove_file(file) {
        Err(reason) if reason.kind() != io::ErrorKind::NotFound => Err(reason),
        _ => Ok(()),
    }
}

/// Completes the replacement of the engine's files by a complete copy, if there is one, and deletes
/// an incomplete copy.
pub(crate) fn finish(data_dir: &Path) -> io::Result<()> {
    remove_directory(&data_dir.join(PARTIAL))?;
    let copy = data_dir.join(COMPLETE);
    if !copy.exists() {
        return Ok(());
    }
    if data_dir.join(OUTDATED).exists() {
        remove_outdated(data_dir)?;
    }
    for entry in fs::read_dir(&copy)? {
        let entry = entry?;
        fs::rename(entry.path(), data_dir.join(entry.file_name()))?;
    }
    sync(data_dir)?;
    fs::remove_dir(&copy)?;
    sync(data_dir)
}

fn is_of_engine(name: &str) -> bool {
    let data = name.strip_suffix(".meta").unwrap_or(name);
    closed(name).is_some()
        || snapshot_numbers(data).is_some()
        || name.starts_with("open-")
        || matches!(name, "metadata1" | "metadata2")
}

/// The first and the last bytes of a file, which show whether it is complete.
fn ends(path: &Path) -> io::Result<Vec<u8>> {
    let mut file = File::open(path)?;
    let mut ends = vec![0; 16];
    file.read_exact(&mut ends[..8])?;
    file.seek(SeekFrom::End(-8))?;
    file.read_exact(&mut ends[8..])?;
    Ok(ends)
}

fn remove_directory(path: &Path) -> io::Result<()> {
    match fs::remove_dir_all(path) {
        Err(reason) if reason.kind() != io::ErrorKind::NotFound => Err(reason),
        _ => Ok(()),
    }
}

fn sync(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}

/// Marks the data as too old to start with, or removes the mark.
pub(crate) fn mark_outdated(data_dir: &Path, outdated: bool) -> io::Result<()> {
    let mark = data_dir.join(OUTDATED);
    if outdated {
        File::create(mark)?.sync_all()?;
    } else {
        remove_if_present(&mark)?;
    }
    sync(data_dir)
}

/// Returns true if the data is marked as too old to start with.
pub(crate) fn is_outdated(data_dir: &Path) -> bool {
    data_dir.join(OUTDATED).exists()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::io::{AsyncReadExt as _, duplex};
    use tokio::sync::{mpsc, watch};
    use tokio::task::JoinHandle;

    use super::*;
    use crate::catch_up::FileSource;
    use crate::catch_up::protocol::{Answer, receive_message};
    use crate::gateway::Phase;
    use crate::node_state::NodeState;

    const SNAPSHOT: &str = "snapshot-3-20-5";
    const SNAPSHOT_BYTES: usize = 20 << 20;

    /// A closed segment with one entry of term 4 for each index.
    fn segment(first: u64, last: u64) -> Vec<u8> {
        let mut segment = 1_u64.to_le_bytes().to_vec();
        for index in first..=last {
            let header: Vec<u8> = [1, 4, 1 | 8 << 32]
                .into_iter()
                .flat_map(u64::to_le_bytes)
                .collect();
            let data = index.to_le_bytes();
            segment.extend(integrity::sum(&header).to_le_bytes());
            segment.extend(integrity::sum(&data).to_le_bytes());
            segment.extend([&header[..], &data].concat());
        }
        segment
    }

    fn source_directory() -> tempfile::TempDir {
        let directory = tempfile::tempdir().unwrap();
        let write =
            |name: &str, bytes: &[u8]| fs::write(directory.path().join(name), bytes).unwrap();
        let mut data = 1_u64.to_le_bytes().to_vec();
        data.resize(SNAPSHOT_BYTES, 7);
        write(SNAPSHOT, &data);
        let members = [5_u64, 0].map(u64::to_le_bytes).concat();
        let sum = u64::from(integrity::sum(&members)).to_le_bytes();
        write(
            &format!("{SNAPSHOT}.meta"),
            &[&1_u64.to_le_bytes()[..], &sum, &members].concat(),
        );
        write("0000000000000018-0000000000000022", &segment(18, 22));
        write("0000000000000023-0000000000000023", &segment(23, 23));
        directory
    }

    /// Connects to a source whose connection breaks after so many bytes.
    async fn connect(source: &Arc<FileSource>, limit: u64) -> (SourceClient, JoinHandle<()>) {
        let (near, far) = duplex(1 << 20);
        let (mut ready, sending) = duplex(1 << 20);
        let source = Arc::clone(source);
        let served = tokio::spawn(async move {
            let (_running, phase) = watch::channel(Phase::Serving);
            let _ = source.serve(sending, phase, |_| ()).await;
        });
        assert_eq!(
            receive_message::<Answer>(&mut ready).await.unwrap(),
            Answer::Ready
        );
        tokio::spawn(async move {
            let (from, mut to) = tokio::io::split(ready);
            let (mut questions, mut answers) = tokio::io::split(far);
            let forward = async { tokio::io::copy(&mut from.take(limit), &mut answers).await };
            tokio::select! {
                _ = forward => {}
                _ = tokio::io::copy(&mut questions, &mut to) => {}
            }
        });
        (SourceClient::over(Box::new(near)), served)
    }

    #[tokio::test]
    async fn broken_copy_continues_and_replaces_old_data() {
        let (from, to) = (source_directory(), tempfile::tempdir().unwrap());
        let source = Arc::new(FileSource::new(from.path().to_owned()));
        let (events, _events) = mpsc::channel(1);
        let state = NodeState::new(events, "a:1", Instant::now());
        let mut progress = Progress::new(&state, 0);
        for old in [
            "metadata1",
            "metadata2",
            "open-1",
            "0000000000000001-0000000000000009",
        ] {
            fs::write(to.path().join(old), "old").unwrap();
        }
        mark_outdated(to.path(), true).unwrap();

        let mut files = ReceivedFiles::begin(to.path()).unwrap();
        let (mut broken, _served) = connect(&source, 17 << 20).await;
        files
            .fetch("b:1", &mut broken, &mut progress)
            .await
            .unwrap_err();
        assert_eq!(files.received(), RANGE_BYTES);
        // The engine of the source has deleted the snapshot meanwhile.
        fs::remove_file(from.path().join(SNAPSHOT)).unwrap();
        let (mut whole, _served) = connect(&source, 5 << 20).await;
        files.fetch("b:1", &mut whole, &mut progress).await.unwrap();

        files.install().unwrap();
        finish(to.path()).unwrap();
        let names = fs::read_dir(to.path()).unwrap();
        let mut names: Vec<_> = names.map(|entry| entry.unwrap().file_name()).collect();
        names.sort();
        let meta = format!("{SNAPSHOT}.meta");
        let segments = [
            "0000000000000018-0000000000000022",
            "0000000000000023-0000000000000023",
        ];
        assert_eq!(
            names,
            [segments[0], segments[1], "metadata1", SNAPSHOT, &meta]
        );
        assert_eq!(
            fs::read(to.path().join(SNAPSHOT)).unwrap().len(),
            SNAPSHOT_BYTES
        );
        let metadata = fs::read(to.path().join("metadata1")).unwrap();
        assert_eq!(metadata, [1_u64, 1, 4, 0].map(u64::to_le_bytes).concat());
        assert_eq!(integrity::examine(to.path()).unwrap(), []);
    }

    #[tokio::test]
    async fn equal_snapshot_of_another_member_continues_the_copy() {
        let to = tempfile::tempdir().unwrap();
        let (events, _events) = mpsc::channel(1);
        let state = NodeState::new(events, "a:1", Instant::now());
        let mut progress = Progress::new(&state, 0);
        let mut files = ReceivedFiles::begin(to.path()).unwrap();
        // The same entry at other times; the last one has other content.
        let sources = [
            ("snapshot-3-20-5", 1),
            ("snapshot-3-20-6", 1),
            ("snapshot-3-20-7", 2),
        ];
        let sources = sources.map(|(name, sum)| {
            let from = source_directory();
            let at = |name: &str| from.path().join(name);
            let mut data = vec![sum; SNAPSHOT_BYTES];
            data[..8].copy_from_slice(&[0x04, 0x22, 0x4d, 0x18, 0b100_0100, 0, 0, 0]);
            data[SNAPSHOT_BYTES - 8..].copy_from_slice(&[0, 0, 0, 0, sum, 0, 0, 0]);
            fs::write(at("data"), data).unwrap();
            fs::remove_file(at(SNAPSHOT)).unwrap();
            fs::rename(at("data"), at(name)).unwrap();
            let meta = (format!("{SNAPSHOT}.meta"), format!("{name}.meta"));
            fs::rename(at(&meta.0), at(&meta.1)).unwrap();
            (Arc::new(FileSource::new(from.path().to_owned())), from)
        });
        for (address, (source, _), received) in [
            ("b:1", &sources[0], RANGE_BYTES),
            // Breaks at once, and has kept what the first one sent.
            ("c:1", &sources[1], RANGE_BYTES),
            ("d:1", &sources[2], 0),
        ] {
            let limit = if address == "b:1" { 17 << 20 } else { 2 << 10 };
            let (mut broken, _served) = connect(source, limit).await;
            let fetched = files.fetch(address, &mut broken, &mut progress).await;
            fetched.unwrap_err();
            assert_eq!(files.received(), received, "{address}");
        }
        let (mut whole, _served) = connect(&sources[1].0, 30 << 20).await;
        files.fetch("c:1", &mut whole, &mut progress).await.unwrap();
        files.install().unwrap();
        assert_eq!(integrity::examine(to.path()).unwrap(), []);
    }

    #[test]
    fn replacement_is_completed_after_a_crash() {
        let directory = tempfile::tempdir().unwrap();
        let at = |name: &str| directory.path().join(name);
        fs::create_dir(at(COMPLETE)).unwrap();
        fs::write(at(COMPLETE).join("metadata1"), "new").unwrap();
        // This file was moved before the crash, after the old ones were deleted.
        fs::write(at("snapshot-1-2-3"), "new").unwrap();
        finish(directory.path()).unwrap();
        assert!(at("snapshot-1-2-3").exists() && at("metadata1").exists());
        assert!(!at(COMPLETE).exists());
    }
}
