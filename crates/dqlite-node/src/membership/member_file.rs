//! Orders the background writes of `cluster.yaml`.
//!
//! The members can change faster than the disk syncs. Two writes at once would share one temporary
//! file, and the older list could be renamed last.

use std::sync::Arc;

use dqlite_proto::NodeInfo;
use parking_lot::Mutex;
use tokio::task::JoinHandle;

/// Lets one write run at a time, and skips lists that are outdated before their turn.
#[derive(Debug, Default)]
pub(super) struct MemberFile {
    /// The newest list, until a write takes it.
    unwritten: Mutex<Option<Vec<NodeInfo>>>,
    writing: Mutex<()>,
}

impl MemberFile {
    /// Calls `write` in another thread, so that a slow disk does not delay the caller.
    pub(super) fn store(
        self: &Arc<Self>,
        members: Vec<NodeInfo>,
        write: impl FnOnce(&[NodeInfo]) + Send + 'static,
    ) -> JoinHandle<()> {
        *self.unwritten.lock() = Some(members);

        let file = Arc::clone(self);
        tokio::task::spawn_blocking(move || {
            // The threads get their turn in any order. So each takes the newest list, not its own.
            let _writing = file.writing.lock();
            let newest = file.unwritten.lock().take();
            if let Some(members) = newest {
                write(&members);
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use dqlite_proto::Role;

    use super::*;

    fn list(id: u64) -> Vec<NodeInfo> {
        let (address, role) = ("h:1".to_owned(), Role::Voter);
        vec![NodeInfo { id, address, role }]
    }

    #[tokio::test]
    async fn newest_list_follows_a_slow_write() {
        let file = Arc::new(MemberFile::default());
        let (written, writes) = mpsc::channel();
        let (begin, begun) = mpsc::channel();
        let (release, released) = mpsc::channel();

        let first = written.clone();
        let mut tasks = vec![file.store(list(1), move |members| {
            begin.send(()).unwrap();
            released.recv().unwrap();
            first.send(members[0].id).unwrap();
        })];
        begun.recv().unwrap();
        for id in [2, 3] {
            let later = written.clone();
            tasks.push(file.store(list(id), move |members| later.send(members[0].id).unwrap()));
        }

        release.send(()).unwrap();
        for task in tasks {
            task.await.unwrap();
        }
        assert_eq!(writes.try_iter().collect::<Vec<_>>(), [1, 3]);
    }
}
