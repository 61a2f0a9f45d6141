//! Keeps a command under `sudo` from leaving files that the server of a data directory cannot open.

use std::io::ErrorKind;
use std::os::unix::fs::{MetadataExt as _, lchown};
use std::path::{Path, PathBuf};
use std::{env, fs};

use nix::unistd::{Uid, User, geteuid};

/// Gives the files that root creates in another user's data directory to that user, when it is
/// dropped.
#[derive(Debug)]
pub struct BorrowedDirectory {
    path: PathBuf,
    /// The user and the group. `None` if there is nothing to give back.
    owner: Option<(u32, u32)>,
}

impl BorrowedDirectory {
    /// Call this before the first write.
    #[must_use]
    pub fn new(data_dir: &Path) -> Self {
        let of_node = fs::metadata(data_dir.join("info.yaml")).ok();
        let found = of_node.or_else(|| fs::metadata(data_dir).ok().filter(is_of_known_user));
        let foreign = found.filter(|it| geteuid().is_root() && it.uid() != 0);
        Self {
            path: data_dir.to_owned(),
            owner: foreign.map(|it| (it.uid(), it.gid())),
        }
    }
}

impl Drop for BorrowedDirectory {
    fn drop(&mut self) {
        let (Some((user, group)), Ok(entries)) = (self.owner, fs::read_dir(&self.path)) else {
            return;
        };

        // The owner can put links here, so none is followed.
        for entry in entries.flatten() {
            let is_own =
                |found: fs::Metadata| found.uid() == 0 && (found.is_dir() || found.nlink() == 1);
            if entry.metadata().is_ok_and(is_own)
                && let Err(error) = lchown(entry.path(), Some(user), Some(group))
            {
                let path = entry.path().display().to_string();
                tracing::warn!(target: "dqlite::node", "give {path} to user {user}: {error}");
            }
        }
    }
}

/// Returns true if the node of this directory is, or will be, that of another user.
pub(crate) fn is_of_another_user(data_dir: &Path, is_command: bool) -> bool {
    let is_under_sudo = env::var_os("SUDO_UID").is_some();
    let is_server_of_root = geteuid().is_root() && !is_command && !is_under_sudo;
    match fs::metadata(data_dir.join("info.yaml")) {
        Ok(of_node) if is_server_of_root && !is_of_known_user(&of_node) => return false,
        Ok(of_node) => return of_node.uid() != geteuid().as_raw(),
        Err(error) if error.kind() == ErrorKind::PermissionDenied => return true,
        Err(_) => {}
    }

    // Only root can take a new directory away from the user for whom it was prepared. Under `sudo`,
    // the same holds for a directory that this user's server would create.
    let levels = if is_under_sudo { usize::MAX } else { 1 };
    let nearest = data_dir
        .ancestors()
        .take(levels)
        .find_map(|path| fs::metadata(path).ok());
    geteuid().is_root() && nearest.is_some_and(|it| it.uid() != 0 && is_of_known_user(&it))
}

/// A container's volume may belong to any user of the host, who runs no server in the container.
fn is_of_known_user(file: &fs::Metadata) -> bool {
    matches!(User::from_uid(Uid::from_raw(file.uid())), Ok(Some(_)))
}
