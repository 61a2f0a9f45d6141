//! A disk of its own for each node, so that it can be filled and made to stall.
//!
//! A disk is a file system in a file. It is mounted in a mount namespace of this process, so the
//! kernel removes it when the process ends, however it ends.

use std::collections::HashSet;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::unix::fs::FileExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, fallocate};
use nix::sched::{CloneFlags, unshare};

/// The usual size of a disk. Only the written part takes space.
pub const DISK_BYTES: u32 = 2 << 30;
const BLOCK_BYTES: i64 = 4096;
const FLIPPED_BLOCKS: u64 = 200;
/// A frozen file system outlives its users, who cannot even be killed. So a process of its own
/// thaws it when its input ends, which also happens if this one is killed, or after a minute.
const FREEZER: &str = r#"
trap '' HUP INT PIPE TERM
fsfreeze --freeze "$1" && echo && timeout --foreground --signal KILL 60 cat
exec fsfreeze --unfreeze "$1"
"#;

/// The proof that this process can make disks.
#[derive(Debug)]
pub struct Disks(());

/// A mounted file system. It is unmounted when this is dropped.
#[derive(Debug)]
pub struct Disk {
    path: PathBuf,
}

/// The free space of a disk. It is free again when this is dropped.
#[derive(Debug)]
pub struct Filling {
    _file: File,
}

/// While this exists, all writes to a disk wait.
#[derive(Debug)]
pub struct Stall(Child);

impl Disks {
    /// Moves this thread, and those that it starts later, into a mount namespace, and tries a disk
    /// out. Needs root, loop devices, and the commands `mkfs.ext4` and `fsfreeze`.
    pub fn create() -> io::Result<Self> {
        unshare(CloneFlags::CLONE_NEWNS)?;
        run(Command::new("mount").args(["--make-rprivate", "/"]))?;
        let (disks, directory) = (Self(()), tempfile::tempdir()?);
        let disk = disks.mount(&directory.path().join("disk"), DISK_BYTES)?;
        drop(disk.fill()?);
        drop(disk.stall()?);
        Ok(disks)
    }

    /// Mounts an empty disk at a new directory.
    pub fn mount(&self, path: &Path, bytes: u32) -> io::Result<Disk> {
        fs::create_dir(path)?;
        let image = tempfile::NamedTempFile::new()?;
        image.as_file().set_len(bytes.into())?;
        let options = "-q -m 0 -N 4096 -J size=4 -E lazy_journal_init=1".split(' ');
        run(Command::new("mkfs.ext4").args(options).arg(image.path()))?;
        let mut mount = Command::new("mount");
        run(mount.args(["-o", "loop"]).args([image.path(), path]))?;
        let path = path.to_owned();
        Ok(Disk { path })
    }
}

impl Disk {
    /// Takes all free space.
    pub fn fill(&self) -> io::Result<Filling> {
        let file = tempfile::tempfile_in(&self.path)?;
        let (mut taken, mut piece) = (0, i64::from(DISK_BYTES));
        while piece >= BLOCK_BYTES {
            match fallocate(&file, FallocateFlags::empty(), taken, piece) {
                Ok(()) => taken += piece,
                Err(Errno::ENOSPC) => piece /= 2,
                Err(other) => return Err(other.into()),
            }
        }
        Ok(Filling { _file: file })
    }

    /// Freezes the file system.
    pub fn stall(&self) -> io::Result<Stall> {
        let mut freezer = Command::new("sh");
        freezer.args(["-c", FREEZER, "freezer"]).arg(&self.path);
        // Signals for the group of this process must not reach it.
        let freezer = freezer.process_group(0).stdin(Stdio::piped());
        let mut stall = Stall(freezer.stdout(Stdio::piped()).spawn()?);
        let output = stall.0.stdout.as_mut().ok_or(io::ErrorKind::BrokenPipe)?;
        let failed = |_| io::Error::other(format!("fsfreeze {} failed", self.path.display()));
        output.read_exact(&mut [0]).map_err(failed)?;
        Ok(stall)
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // Otherwise it ends with the namespace.
        drop(run(Command::new("umount").arg("--lazy").arg(&self.path)));
    }
}

impl Drop for Stall {
    fn drop(&mut self) {
        // Waiting ends its input first. It reports its own failure on standard error.
        drop(self.0.wait());
    }
}

/// Damages some blocks in the page file of a stopped node, but never both copies of one.
pub(super) fn flip_bits(directory: &Path) -> io::Result<()> {
    let file = match File::options()
        .read(true)
        .write(true)
        .open(directory.join("pages"))
    {
        Err(reason) if reason.kind() == io::ErrorKind::NotFound => return Ok(()),
        file => file?,
    };
    let (mut block, mut seen) = ([0; 4096], HashSet::new());
    // The lowest slots are used first.
    let slots = (file.metadata()?.len() / block.len() as u64).min(2000);
    for _ in 0..slots.min(FLIPPED_BLOCKS) {
        let offset = fastrand::u64(..slots) * block.len() as u64;
        file.read_exact_at(&mut block, offset)?;
        if seen.insert(block) {
            block[fastrand::usize(..block.len())] ^= 1;
            file.write_all_at(&block, offset)?;
        }
    }
    Ok(())
}

fn run(command: &mut Command) -> io::Result<()> {
    let name = command.get_program().to_string_lossy().into_owned();
    let failed = |reason: &str| io::Error::other(format!("{name}: {}", reason.trim()));
    let output = command.output().map_err(|it| failed(&it.to_string()))?;
    if output.status.success() {
        return Ok(());
    }
    Err(failed(&String::from_utf8_lossy(&output.stderr)))
}
