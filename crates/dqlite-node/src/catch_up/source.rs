//! Sends the files of this node's data to a member that catches up.
//!
//! The engine deletes a snapshot after two newer ones. So a snapshot that was offered stays open,
//! and can be read to its end, also after a broken connection.

use std::collections::{BTreeSet, HashMap};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::{Semaphore, watch};
use tokio::task::spawn_blocking;

use super::protocol::{
    Answer, FileList, FileSize, MAX_SEGMENTS, PART_BYTES, Question, SnapshotFile, receive_message,
    send, send_message,
};
use crate::gateway::Phase;
use crate::storage::integrity::{closed, snapshot_numbers};
use crate::storage::snapshot_file::{content_bytes, newest};

/// Maximum number of copies at the same time. Each reads the disk as fast as the receiver writes.
const MAX_COPIES: usize = 4;
/// An offered snapshot stays open for this long after its last use.
const HOLD: Duration = Duration::from_mins(2);
/// How often a snapshot is looked for that the engine deletes at the same moment.
const LOOKS: usize = 3;

/// The files that this node sends to others.
#[derive(Debug)]
pub(crate) struct FileSource {
    directory: PathBuf,
    /// Snapshots and their descriptions by name.
    held: Mutex<HashMap<String, HeldFile>>,
    copies: Semaphore,
}

#[derive(Debug)]
struct HeldFile {
    file: Arc<File>,
    used: Instant,
}

impl FileSource {
    pub(crate) fn new(directory: PathBuf) -> Self {
        Self {
            directory,
            held: Mutex::default(),
            copies: Semaphore::new(MAX_COPIES),
        }
    }

    /// Answers the questions of one receiver until it closes the connection or the node stops.
    /// `outdated` gets the id of a member that must copy files itself.
    pub(crate) async fn serve<S>(
        self: &Arc<Self>,
        mut stream: S,
        mut phase: watch::Receiver<Phase>,
        outdated: impl Fn(u64) + Sync,
    ) -> io::Result<()>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let Ok(_copy) = self.copies.try_acquire() else {
            let busy = Answer::Refused(format!("sends {MAX_COPIES} other copies"));
            return send_message(&mut stream, &busy).await;
        };
        let served = async {
            send_message(&mut stream, &Answer::Ready).await?;
            loop {
                match receive_message(&mut stream).await? {
                    Question::List { after } => {
                        let source = Arc::clone(self);
                        let listed = spawn_blocking(move || source.list(after)).await?;
                        let answer = match listed {
                            Ok(files) => Answer::Files(files),
                            Err(reason) => Answer::Refused(reason.to_string()),
                        };
                        send_message(&mut stream, &answer).await?;
                    }
                    Question::Read {
                        name,
                        offset,
                        bytes,
                    } => self.send_part(&mut stream, &name, offset, bytes).await?,
                    Question::Outdated { id } => {
                        outdated(id);
                        send_message(&mut stream, &Answer::Ready).await?;
                    }
                }
            }
        };
        let served = tokio::select! {
            served = served => served,
            _ = phase.wait_for(|phase| *phase >= Phase::Draining) => Ok(()),
        };
        let source = Arc::clone(self);
        tokio::spawn(async move {
            tokio::time::sleep(HOLD).await;
            source.release();
        });
        served
    }

    async fn send_part(
        &self,
        stream: &mut (impl AsyncWrite + Unpin),
        name: &str,
        offset: u64,
        bytes: u64,
    ) -> io::Result<()> {
        let opened = self.open(name).and_then(|file| {
            let end = offset.saturating_add(bytes).min(file.metadata()?.len());
            Ok((file, end))
        });
        let (file, end) = match opened {
            Ok(opened) => opened,
            Err(reason) => {
                let answer = Answer::Refused(format!("{name}: {reason}"));
                return send_message(stream, &answer).await;
            }
        };
        send_message(stream, &Answer::Data(end.saturating_sub(offset))).await?;
        let mut at = offset;
        while at < end {
            let length = usize::try_from(end - at).map_or(PART_BYTES, |left| left.min(PART_BYTES));
            let file = Arc::clone(&file);
            let read = spawn_blocking(move || {
                let mut part = vec![0; length];
                file.read_exact_at(&mut part, at).map(|()| part)
            });
            let part = read.await??;
            send(stream, &part).await?;
            at += length as u64;
        }
        stream.flush().await
    }

    /// Opens a snapshot, its description or a closed segment; nothing else can be read.
    fn open(&self, name: &str) -> io::Result<Arc<File>> {
        if let Some(held) = self.held().get_mut(name) {
            held.used = Instant::now();
            return Ok(Arc::clone(&held.file));
        }
        let data = name.strip_suffix(".meta").unwrap_or(name);
        if closed(name).is_none() && snapshot_numbers(data).is_none() {
            return Err(io::Error::other("not a file of the data"));
        }
        File::open(self.directory.join(name)).map(Arc::new)
    }

    fn list(&self, after: u64) -> io::Result<FileList> {
        self.release();
        let mut looks = 0;
        let snapshot = loop {
            looks += 1;
            match self.offer_snapshot() {
                Err(reason) if reason.kind() == io::ErrorKind::NotFound && looks < LOOKS => {}
                offered => break offered?,
            }
        };
        let mut log = Vec::new();
        for name in self.names()? {
            let is_new = closed(&name).is_some_and(|(_, last)| last > after);
            if is_new && log.len() < MAX_SEGMENTS {
                match fs::metadata(self.directory.join(&name)) {
                    Ok(found) => log.push(FileSize {
                        name,
                        bytes: found.len(),
                    }),
                    // Only the oldest segments are deleted.
                    Err(reason) if reason.kind() == io::ErrorKind::NotFound => log.clear(),
                    Err(reason) => return Err(reason),
                }
            }
        }
        Ok(FileList { snapshot, log })
    }

    /// Opens the newest snapshot, and keeps it open for the receiver.
    fn offer_snapshot(&self) -> io::Result<Option<SnapshotFile>> {
        let names = self.names()?;
        let Some(name) = newest(&names) else {
            return Ok(None);
        };
        let meta_name = format!("{name}.meta");
        let (data, meta) = (self.open(name)?, self.open(&meta_name)?);
        let bytes = data.metadata()?.len();
        let snapshot = SnapshotFile {
            name: name.to_owned(),
            bytes,
            meta_bytes: meta.metadata()?.len(),
            content_bytes: content_bytes(&data)?.unwrap_or(bytes),
        };
        let used = Instant::now();
        let mut held = self.held();
        held.insert(name.to_owned(), HeldFile { file: data, used });
        held.insert(meta_name, HeldFile { file: meta, used });
        Ok(Some(snapshot))
    }

    fn names(&self) -> io::Result<BTreeSet<String>> {
        let mut names = BTreeSet::new();
        for entry in fs::read_dir(&self.directory)? {
            names.extend(entry?.file_name().into_string());
        }
        Ok(names)
    }

    /// Closes snapshots that nobody reads any more.
    fn release(&self) {
        self.held().retain(|_, held| held.used.elapsed() < HOLD);
    }

    fn held(&self) -> std::sync::MutexGuard<'_, HashMap<String, HeldFile>> {
        self.held.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(directory: &std::path::Path, name: &str, bytes: &[u8]) {
        fs::write(directory.join(name), bytes).unwrap();
    }

    #[tokio::test]
    async fn newest_snapshot_stays_readable_after_its_deletion() {
        let directory = tempfile::tempdir().unwrap();
        let at = directory.path();
        for (name, bytes) in [
            ("snapshot-1-9-5", &b"old"[..]),
            ("snapshot-1-9-5.meta", b"m"),
            ("snapshot-1-10-7", b"new data"),
            ("snapshot-1-10-7.meta", b"mm"),
            // Its description is missing.
            ("snapshot-2-11-9", b"unfinished"),
            ("0000000000000001-0000000000000010", b"a"),
            ("0000000000000011-0000000000000012", b"bb"),
            ("open-3", b"ccc"),
            ("info.yaml", b"secret"),
        ] {
            write(at, name, bytes);
        }
        let source = Arc::new(FileSource::new(at.to_owned()));
        let list = source.list(10).unwrap();
        let snapshot = list.snapshot.unwrap();
        assert_eq!(
            (snapshot.name.as_str(), snapshot.bytes, snapshot.meta_bytes),
            ("snapshot-1-10-7", 8, 2)
        );
        let log: Vec<u64> = list.log.iter().map(|file| file.bytes).collect();
        assert_eq!(log, [2]);

        fs::remove_file(at.join(&snapshot.name)).unwrap();
        let mut wire = Vec::new();
        let sent = source.send_part(&mut wire, &snapshot.name, 4, 100).await;
        sent.unwrap();
        let mut wire = &wire[..];
        let answer: Answer = receive_message(&mut wire).await.unwrap();
        assert_eq!(answer, Answer::Data(4));
        let part = super::super::protocol::receive(&mut wire).await.unwrap();
        assert_eq!(part, b"data");
        for name in ["info.yaml", "../x", "snapshot-1-9-5/../info.yaml", "open-3"] {
            source.open(name).unwrap_err();
        }
    }
}
