//! The least that a replicated commit costs: no client, no SQL, no checksum, no elections.
//!
//! The leader sends a page to two peers over TCP, and all three write it to a preallocated file
//! with `O_DIRECT` and `O_DSYNC`. As in Raft, the page is committed once a majority has it on disk:
//! the leader and the faster peer.

use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::os::fd::AsFd as _;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::thread;

use nix::fcntl::OFlag;
use nix::poll::{PollFd, PollFlags, poll};

const PAGE_BYTES: usize = 4096;
/// The number of pages after which a log starts over.
const LOG_PAGES: usize = 1024;
const ACKNOWLEDGEMENT_TIMEOUT_MILLIS: u16 = 10_000;

/// `O_DIRECT` needs aligned memory.
#[repr(align(4096))]
struct Page([u8; PAGE_BYTES]);

struct Log {
    file: File,
    page: Box<Page>,
    /// The number of pages on disk.
    length: usize,
}

pub(crate) struct Leader {
    log: Log,
    peers: [TcpStream; 2],
    /// The number of pages that each peer has on disk.
    acknowledged: [usize; 2],
}

impl Leader {
    /// Creates three logs in the directory, and starts the peers.
    pub(crate) fn start(directory: &Path) -> io::Result<Self> {
        let log = |name| Log::create(&directory.join(name));
        Ok(Self {
            log: log("leader")?,
            peers: [start_peer(log("first")?)?, start_peer(log("second")?)?],
            acknowledged: [0; 2],
        })
    }

    /// Returns when a page with this value is committed.
    pub(crate) fn commit(&mut self, value: i64) -> io::Result<()> {
        self.log.page.0[..8].copy_from_slice(&value.to_le_bytes());
        for peer in &mut self.peers {
            peer.write_all(&self.log.page.0)?;
        }
        self.log.append()?;
        while !self.acknowledged.contains(&self.log.length) {
            self.receive()?;
        }
        Ok(())
    }

    /// Waits for acknowledgements; each is one byte.
    fn receive(&mut self) -> io::Result<()> {
        let peers = self.peers.each_ref();
        let mut sockets = peers.map(|peer| PollFd::new(peer.as_fd(), PollFlags::POLLIN));
        if poll(&mut sockets, ACKNOWLEDGEMENT_TIMEOUT_MILLIS)? == 0 {
            return Err(io::ErrorKind::TimedOut.into());
        }
        for (index, mut peer) in peers.into_iter().enumerate() {
            if sockets[index].any() == Some(true) {
                match peer.read(&mut [0; 64])? {
                    0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                    count => self.acknowledged[index] += count,
                }
            }
        }
        Ok(())
    }
}

/// Returns the connection to a thread that stores and acknowledges pages until that is closed.
fn start_peer(mut log: Log) -> io::Result<TcpStream> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let peer = TcpStream::connect(listener.local_addr()?)?;
    let (mut leader, _) = listener.accept()?;
    peer.set_nodelay(true)?;
    leader.set_nodelay(true)?;
    thread::spawn(move || -> io::Result<()> {
        loop {
            leader.read_exact(&mut log.page.0)?;
            log.append()?;
            leader.write_all(&[1])?;
        }
    });
    Ok(peer)
}

impl Log {
    /// Writes all blocks once, so that later writes change no metadata.
    fn create(path: &Path) -> io::Result<Self> {
        fs::write(path, vec![1; LOG_PAGES * PAGE_BYTES])?;
        let flags = (OFlag::O_DIRECT | OFlag::O_DSYNC).bits();
        let file = File::options().write(true).custom_flags(flags).open(path)?;
        file.sync_all()?;
        Ok(Self {
            file,
            page: Box::new(Page([1; PAGE_BYTES])),
            length: 0,
        })
    }

    fn append(&mut self) -> io::Result<()> {
        let offset = self.length % LOG_PAGES * PAGE_BYTES;
        self.file.write_all_at(&self.page.0, offset as u64)?;
        self.length += 1;
        Ok(())
    }
}
