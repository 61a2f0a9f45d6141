//! Runs raft and its driver without a thread, a network or a disk, one step at a time.

mod disk;
mod io;
mod message;

use std::mem::ManuallyDrop;
use std::rc::Rc;

use dqlite_raft_sys as sys;

pub use self::disk::Disk;
pub use self::io::Random;
pub use self::message::Message;

use self::disk::Write;
use self::io::Io;
use super::{Driver, Parts};
use crate::error::Error;

/// A node of raft that does nothing by itself. The same calls give the same results.
///
/// Each step only tells raft what has happened. Call [`Self::settle`] after it, and after each use
/// of the node's [`Raft`](crate::Raft) handle.
pub struct Simulation {
    /// Raft has the addresses of both. After a panic it may still run, so they then stay.
    driver: ManuallyDrop<Rc<Driver>>,
    io: ManuallyDrop<Rc<Io>>,
}

impl Simulation {
    pub(crate) fn start(parts: Parts, disk: Disk, random: Random) -> Result<Self, Error> {
        let driver = Rc::new(Driver::new(parts, None)?);
        let io = Rc::new(Io::new(disk, random));
        // SAFETY: the driver's own table. Both stay in place until `drop` has closed raft.
        unsafe {
            driver.library.io.as_ptr().write(io.table());
            driver.initialize()?;
        }
        let simulation = Self {
            driver: ManuallyDrop::new(driver),
            io: ManuallyDrop::new(io),
        };
        simulation.driver.start()?;
        Ok(simulation)
    }

    /// Lets raft look at its clock. A real node does this once in each heartbeat interval.
    pub fn tick(&self) {
        if let Some((tick, _)) = self.io.entries.get() {
            // SAFETY: raft's own function and table, outside of its callbacks.
            unsafe { tick(self.table()) };
        }
    }

    /// Gives raft a message of another node.
    pub fn receive(&self, message: Message) {
        if let Some((_, receive)) = self.io.entries.get() {
            // SAFETY: the driver's own function and table, and a message that it may take.
            message.deliver(|message| unsafe { receive(self.table(), message) });
        }
    }

    /// Does what is due, and hands the new messages to `send`. That returns false if there is no
    /// stream to the recipient.
    pub fn settle(&self, mut send: impl FnMut(Message) -> bool) {
        self.driver.settle();
        while let messages = self.io.outbox.take()
            && !messages.is_empty()
        {
            for (message, done) in messages {
                done(if send(message) {
                    0
                } else {
                    sys::RAFT_NOCONNECTION
                });
            }
            self.driver.settle();
        }
    }

    /// The number of writes that are not synchronized yet.
    pub fn pending_writes(&self) -> usize {
        self.io.writes.borrow().len()
    }

    /// Ends the oldest write. Unless `snapshot_is_done`, later writes pass a snapshot of this
    /// node, which libdqlite writes beside the log.
    pub fn finish_write(&self, snapshot_is_done: bool) {
        let is_own_snapshot = |(write, _): &_| matches!(write, Write::Snapshot(_, 1..));
        let passes =
            !snapshot_is_done && self.io.writes.borrow().front().is_some_and(is_own_snapshot);
        self.end_write(passes.into());
    }

    /// Ends the process. So many of the pending writes reach the disk, and the others are lost.
    pub fn crash(self, synchronized: usize) -> Disk {
        self.driver.close();
        for _ in 0..synchronized {
            self.end_write(0);
        }
        self.io.disk.take()
    }

    fn end_write(&self, position: usize) {
        let Some((write, done)) = self.io.writes.borrow_mut().remove(position) else {
            return;
        };
        self.io.disk.borrow_mut().write(write);
        done(0);
    }

    fn table(&self) -> *mut sys::raft_io {
        self.driver.library.io.as_ptr()
    }
}

impl Drop for Simulation {
    fn drop(&mut self) {
        if std::thread::panicking() {
            return;
        }
        self.driver.close();
        // A closed raft tells nobody that they have succeeded, and only frees its memory.
        for (_, done) in self.io.writes.take() {
            done(0);
        }
        for (_, done) in self.io.outbox.take() {
            done(sys::RAFT_CANCELED);
        }
        self.driver.run_deferred();
        // SAFETY: raft's own function and table; all its requests have ended. Nothing uses the
        // fields afterwards.
        unsafe {
            if let Some(closed) = self.io.closed.take() {
                closed(self.table());
            }
            ManuallyDrop::drop(&mut self.driver);
            ManuallyDrop::drop(&mut self.io);
        }
    }
}

impl std::fmt::Debug for Simulation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let own = &self.driver.config.own;
        f.debug_tuple("Simulation").field(own).finish()
    }
}
