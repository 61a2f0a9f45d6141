//! A directory of the operating system.

use std::collections::BTreeSet;
use std::fs::{self, OpenOptions};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{
    FallocateFlags, FcntlArg, OFlag, PosixFadviseAdvice, fallocate, fcntl, posix_fadvise,
    posix_fallocate,
};
use nix::sys::statvfs::fstatvfs;

use super::{Directory, File, SECTOR_BYTES, context};

/// Smaller direct writes make most file systems and disks read the rest of their block.
const BLOCK_BYTES: usize = 4096;

/// A directory of the operating system.
#[derive(Debug)]
pub struct SystemDirectory {
    path: PathBuf,
    /// The directory stays open, so a process without a free descriptor can still sync it.
    handle: fs::File,
}

#[derive(Debug)]
struct SystemFile {
    file: fs::File,
    /// The name with which the file was opened.
    name: String,
    /// True for a file of [`Directory::open_uncached`].
    is_uncached: bool,
}

impl SystemDirectory {
    /// Opens a directory that exists.
    pub fn at(path: &Path) -> io::Result<Self> {
        let flags = OFlag::O_DIRECTORY.bits();
        let opened = OpenOptions::new().read(true).custom_flags(flags).open(path);
        let handle = opened.map_err(|it| context(format_args!("open {}", path.display()), &it))?;

        Ok(Self {
            handle,
            path: path.to_owned(),
        })
    }

    /// The names of the files in the directory at `path`.
    pub fn names(path: &Path) -> io::Result<BTreeSet<String>> {
        let mut names = BTreeSet::new();
        for entry in fs::read_dir(path)? {
            // A name that is not UTF-8 belongs to no file of a node.
            if let Ok(name) = entry?.file_name().into_string() {
                names.insert(name);
            }
        }
        Ok(names)
    }

    /// [`Directory::create_unnamed`] for the directory at `path`, which need not be readable.
    pub fn create_unnamed_in(path: &Path) -> io::Result<Box<dyn File>> {
        let name = format!("a temporary file in {}", path.display());
        match tempfile::tempfile_in(path) {
            Ok(file) => Ok(Box::new(SystemFile {
                file,
                name,
                is_uncached: false,
            })),
            Err(reason) => Err(context(format_args!("create {name}"), &reason)),
        }
    }

    fn open_file(&self, name: &str, options: &mut OpenOptions) -> io::Result<Box<SystemFile>> {
        match open_regular_file(&self.path.join(name), options) {
            Ok(file) => Ok(Box::new(SystemFile {
                file,
                name: name.to_owned(),
                is_uncached: false,
            })),
            Err(reason) => Err(context(format_args!("open {name}"), &reason)),
        }
    }
}

fn open_regular_file(path: &Path, options: &mut OpenOptions) -> io::Result<fs::File> {
    // Without this flag, opening a named pipe would wait for its other end.
    options.mode(0o600).custom_flags(OFlag::O_NONBLOCK.bits());
    let file = options.open(path)?;

    if !file.metadata()?.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    Ok(file)
}

impl Directory for SystemDirectory {
    fn list(&self) -> io::Result<BTreeSet<String>> {
        Self::names(&self.path).map_err(|it| context("list the directory", &it))
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn File>> {
        let opened = self.open_file(name, OpenOptions::new().read(true))?;

        // The lock tells `take` of this reader. Where locks fail, `take` returns no file either.
        let _ = opened.file.try_lock_shared();

        // `take` locks only after the removal. So if the name still exists, this lock was first.
        match fs::symlink_metadata(self.path.join(name)) {
            Ok(_) => Ok(opened),
            Err(reason) => Err(context(format_args!("open {name}"), &reason)),
        }
    }

    fn open_uncached(&self, name: &str) -> io::Result<Box<dyn File>> {
        let mut opened = self.open_file(name, OpenOptions::new().read(true))?;
        opened.is_uncached = true;

        // A file system without direct I/O refuses the flag, and uses the page cache.
        let _ = fcntl(&opened.file, FcntlArg::F_SETFL(OFlag::O_DIRECT));
        Ok(opened)
    }

    fn edit(&self, name: &str) -> io::Result<Box<dyn File>> {
        Ok(self.open_file(name, OpenOptions::new().write(true))?)
    }

    fn create(&self, name: &str) -> io::Result<Box<dyn File>> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(true);
        let created = self.open_file(name, &mut options)?;

        // A file system without direct I/O refuses the flag, and uses the page cache.
        let _ = fcntl(&created.file, FcntlArg::F_SETFL(OFlag::O_DIRECT));
        Ok(created)
    }

    fn create_unnamed(&self) -> io::Result<Box<dyn File>> {
        Self::create_unnamed_in(&self.path)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.path.join(from), self.path.join(to))
            .map_err(|it| context(format_args!("rename {from} to {to}"), &it))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        match fs::remove_file(self.path.join(name)) {
            Ok(()) => Ok(()),
            Err(reason) if reason.kind() == ErrorKind::NotFound => Ok(()),
            Err(reason) => Err(context(format_args!("remove {name}"), &reason)),
        }
    }

    fn take(&self, name: &str) -> io::Result<Option<Box<dyn File>>> {
        let opened = self.open_file(name, OpenOptions::new().write(true));
        self.remove(name)?;
        let Ok(opened) = opened else {
            return Ok(None);
        };

        // A copy by `cp --link` has another name for the file, and so has a symbolic link's target.
        let has_no_name = opened.file.metadata().is_ok_and(|it| it.nlink() == 0);
        if has_no_name && opened.file.try_lock().is_ok() {
            return Ok(Some(opened));
        }
        Ok(None)
    }

    fn sync(&self) -> io::Result<()> {
        self.handle
            .sync_all()
            .map_err(|it| context("sync the directory", &it))
    }

    fn block_bytes(&self) -> usize {
        BLOCK_BYTES
    }

    fn free_bytes(&self) -> Option<u64> {
        free_bytes(&self.handle)
    }
}

fn free_bytes(file: &fs::File) -> Option<u64> {
    let disk = fstatvfs(file).ok()?;
    let has_size = disk.blocks() > 0;
    has_size.then(|| disk.blocks_available().saturating_mul(disk.fragment_size()))
}

impl SystemFile {
    /// Adds the action and the name of the file to an error.
    fn named<T>(&self, action: &str, result: io::Result<T>) -> io::Result<T> {
        result.map_err(|reason| context(format_args!("{action} {}", self.name), &reason))
    }

    /// Turns direct I/O off for this file.
    fn use_page_cache(&self) -> io::Result<()> {
        fcntl(&self.file, FcntlArg::F_SETFL(OFlag::empty()))?;
        Ok(())
    }

    /// Direct I/O needs memory that is aligned to a block, so the bytes pass through a buffer.
    fn read_uncached_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let mut memory = vec![0; buffer.len() + BLOCK_BYTES];
        let start = memory.as_ptr().addr().wrapping_neg() % BLOCK_BYTES;
        let aligned = &mut memory[start..start + buffer.len()];

        match self.file.read_exact_at(aligned, offset) {
            // Direct I/O needs larger blocks on this disk.
            Err(reason) if reason.kind() == ErrorKind::InvalidInput => {
                self.use_page_cache()?;
                self.file.read_exact_at(aligned, offset)?;
            }
            read => read?,
        }

        buffer.copy_from_slice(aligned);
        Ok(())
    }

    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        match self.file.write_all_at(bytes, offset) {
            // Direct I/O needs larger blocks on this disk.
            Err(reason) if reason.kind() == ErrorKind::InvalidInput => {
                self.use_page_cache()?;
                self.file.write_all_at(bytes, offset)
            }
            written => written,
        }
    }
}

impl File for SystemFile {
    fn size(&self) -> io::Result<u64> {
        let metadata = self.named("read the size of", self.file.metadata())?;
        Ok(metadata.len())
    }

    fn used_bytes(&self) -> io::Result<u64> {
        let metadata = self.named("read the size of", self.file.metadata())?;
        Ok(metadata.len().min(metadata.blocks() * SECTOR_BYTES as u64))
    }

    fn free_bytes(&self) -> Option<u64> {
        free_bytes(&self.file)
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let read = if self.is_uncached {
            self.read_uncached_at(buffer, offset)
        } else {
            self.file.read_exact_at(buffer, offset)
        };
        read.map_err(|it| context(format_args!("read {} at byte {offset}", self.name), &it))
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.named("write", self.write_all_at(bytes, offset))
    }

    fn allocate(&self, size: u64) -> io::Result<()> {
        let is_unsupported = |result| matches!(result, Err(Errno::EOPNOTSUPP | Errno::ENOSYS));
        let length = size.cast_signed();

        let mut allocated = loop {
            match fallocate(&self.file, FallocateFlags::empty(), 0, length) {
                Err(Errno::EINTR) => {}
                allocated => break allocated,
            }
        };

        // Without that system call, glibc writes one byte to each block, which direct I/O refuses.
        if is_unsupported(allocated) {
            self.use_page_cache()?;
            allocated = posix_fallocate(&self.file, 0, length);
        }

        // The file system cannot reserve space, so a full disk fails a later write.
        if is_unsupported(allocated) {
            return self.named("allocate", self.file.set_len(size));
        }

        self.named("allocate", allocated.map_err(io::Error::from))
    }

    fn truncate(&self, size: u64) -> io::Result<()> {
        self.named("truncate", self.file.set_len(size))
    }

    fn punch_hole(&self, bytes: Range<u64>) -> io::Result<()> {
        let flags = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE;
        let start = bytes.start.cast_signed();
        let length = (bytes.end - bytes.start).cast_signed();

        let punched = fallocate(&self.file, flags, start, length);
        self.named("punch a hole in", punched.map_err(io::Error::from))
    }

    fn start_writeback(&self, bytes: Range<u64>) {
        let start = bytes.start.cast_signed();
        let length = (bytes.end - bytes.start).cast_signed();

        // At this advice, Linux begins to write the dirty pages and does not wait for them. It
        // drops only the pages that are clean already.
        let advice = PosixFadviseAdvice::POSIX_FADV_DONTNEED;
        let _ = posix_fadvise(&self.file, start, length, advice);
    }

    fn sync(&self) -> io::Result<()> {
        let synced = self.file.sync_data();
        if synced.is_err() {
            // Linux keeps the pages of a failed write in its cache, as if the disk had them. The
            // next start must read the disk. The first error is reported.
            let _ = posix_fadvise(&self.file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED);
        }
        self.named("sync", synced)
    }
}
