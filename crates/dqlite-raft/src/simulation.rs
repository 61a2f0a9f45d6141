//! Runs the driver and the log without threads, sockets or a real disk, one step at a time.

use std::fmt;
use std::io::{self, Read as _, Write};
use std::sync::Arc;
use std::time::{Duration, Instant};

use dqlite_log::message::{Decoder, Frame, Message};
use dqlite_log::{SimulatedDirectory, Writer};
use fastrand::Rng;

use crate::driver::{Call, Driver, LogWrite, Parts, SendQueue, SnapshotJob};
use crate::error::Error;
use crate::status::Peer;

/// A node of raft that does nothing by itself. The same calls give the same results.
///
/// Each step only tells raft what has happened. Call [`Self::settle`] after it, and after each use
/// of the node's [`Raft`](crate::Raft) handle.
pub struct Simulation {
    /// The running write borrows entries of raft, so it is dropped before the driver.
    write: Option<LogWrite>,
    snapshot: Option<SnapshotJob>,
    driver: Driver,
    writer: Writer,
    random: Rng,
}

/// A message between simulated nodes, which has passed through the encoder and the decoder.
pub struct Packet {
    /// Who has sent the message.
    pub sender: Peer,
    /// For whom the message is meant.
    pub recipient: Peer,
    frame: Frame,
}

/// A stream that takes a random part of each write.
struct ShortWrites<'a> {
    bytes: Vec<u8>,
    random: &'a mut Rng,
}

impl Simulation {
    pub(crate) fn start(
        parts: Parts,
        disk: SimulatedDirectory,
        mut random: Rng,
    ) -> Result<Self, Error> {
        let (driver, writer) = Driver::start(parts, Arc::new(disk), random.fork())?;
        Ok(Self {
            write: None,
            snapshot: None,
            driver,
            writer,
            random,
        })
    }

    /// Lets raft look at its clock. A real node does this once in each heartbeat interval.
    pub fn tick(&self) {
        self.driver.tick();
    }

    /// Tells raft that its thread has had no CPU for this time. Call this before a late tick.
    pub fn note_lateness(&self, lateness: Duration) {
        self.driver.note_lateness(lateness);
    }

    /// When [`Self::settle`] has work even without an event, by the clock of the host.
    pub fn wake_time(&self) -> Option<Instant> {
        self.driver.wake_time()
    }

    /// Gives raft a message of another node.
    pub fn receive(&self, packet: Packet) {
        packet.frame.message().expect("a node sends valid messages");
        self.driver.receive(&packet.sender, packet.frame);
    }

    /// Ends the stream to another node, whose process has ended.
    pub fn end_stream(&self, id: u64) {
        self.driver.stream_ended(id);
    }

    /// Does what is due, and hands the new messages to `send`, which returns false if there is no
    /// stream to the recipient.
    pub fn settle(&mut self, mut send: impl FnMut(Packet) -> bool) {
        self.driver.settle();

        for (recipient, message) in self.driver.take_messages() {
            let (mut queue, id) = (SendQueue::default(), recipient.id);
            queue.push(message);
            let frame = self.transport(queue).expect("the stream is in memory");
            let packet = Packet {
                sender: self.driver.config.own.clone(),
                recipient,
                frame,
            };
            if !send(packet) {
                self.driver.stream_ended(id);
            }
        }

        if self.write.is_none() {
            self.write = self.driver.begin_write();
        }
        if self.snapshot.is_none() {
            self.snapshot = self.driver.take_snapshot_job();
        }
    }

    /// Returns true if the node waits for its disk.
    pub const fn is_writing(&self) -> bool {
        self.write.is_some() || self.snapshot.is_some()
    }

    /// Ends the write to the log. The work of the other threads may end too, or take longer.
    pub fn finish_write(&mut self) {
        if self.random.bool() {
            self.writer.spares().prepare();
        }

        // A snapshot takes as long as four writes, on average.
        if let Some(job) = self.snapshot.take_if(|_| self.random.u8(..4) == 0) {
            self.driver.shared.post(Call::SnapshotWritten(job.write()));
        }

        if let Some(write) = self.write.take() {
            self.driver.end_write(write.run(&mut self.writer));
        }
    }

    /// Ends the process at a random call of its running writes.
    pub fn crash(mut self, disk: &SimulatedDirectory) {
        // Lets at most this many calls succeed. Two draws make an early end more likely.
        let mut cut = |most: u64| {
            let limit = self.random.u64(..=most);
            disk.fail_changes(self.random.u64(..=limit), u64::MAX);
        };

        if let Some(write) = self.write.take() {
            cut(if write.is_large() { 32 } else { 10 });
            write.run(&mut self.writer);
        }
        if let Some(job) = self.snapshot.take() {
            cut(48);
            // Nobody learns the result.
            let _ = job.write();
        }
        disk.heal();
    }

    /// Writes one message to a stream, and reads it, both in pieces of random size.
    fn transport(&mut self, mut queue: SendQueue) -> io::Result<Frame> {
        let mut stream = ShortWrites {
            bytes: Vec::new(),
            random: &mut self.random,
        };
        while !queue.is_empty() {
            queue.write(&self.driver, &mut stream)?;
        }

        let (mut bytes, mut decoder) = (&stream.bytes[..], Decoder::new(|size| vec![0; size]));
        loop {
            let piece = stream.random.u64(1..=2 * bytes.len() as u64);
            if let Some(frame) = decoder.read(&mut bytes.by_ref().take(piece))? {
                assert!(bytes.is_empty(), "bytes follow the message");
                return Ok(frame);
            }
        }
    }
}

impl Packet {
    /// The term and the candidate, if this message asks for a binding vote or gives one. The sender
    /// must then have that vote on its disk.
    pub fn vote(&self) -> Option<(u64, u64)> {
        match self.frame.message().ok()? {
            Message::RequestVote(it) if !it.is_pre_vote => Some((it.term, it.candidate)),
            Message::VoteResult(it) if it.is_granted && it.is_pre_vote == Some(false) => {
                Some((it.term, self.recipient.id))
            }
            _ => None,
        }
    }
}

impl Write for ShortWrites<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        // About three of four writes are complete.
        let count = self.random.usize(1..=4 * bytes.len()).min(bytes.len());
        self.bytes.write(&bytes[..count])
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl fmt::Debug for Packet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} to {}: ", self.sender.id, self.recipient.id)?;
        match self.frame.message().or(Err(fmt::Error))? {
            Message::AppendEntries(it) => {
                let (term, count, after) = (it.term, it.entries.len(), it.previous.index);
                write!(f, "term {term}, {count} entries after {after}")
            }
            Message::InstallSnapshot(it, _) => write!(f, "offers {:?}", it.snapshot.last),
            other => other.fmt(f),
        }
    }
}

impl fmt::Debug for Simulation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Simulation")
            .field(&self.driver.config.own)
            .finish()
    }
}
