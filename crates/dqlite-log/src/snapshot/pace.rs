//! Lets the writer of a snapshot rest between its steps. The caller decides for how long.

use std::io::{self, Write};
use std::ops::Range;

use super::Content;
use crate::block_writer::PIECE_BYTES;

/// The schedule of one snapshot. `done` is the finished part of its work, from 0 to 1.
pub trait Pace: Sync {
    /// Returns true if the writer has time for a rest.
    fn is_ahead(&self, done: f64) -> bool;
    /// Waits for a while if the writer is ahead.
    fn rest(&self, done: f64);
}

/// The pace of a snapshot for which somebody waits.
#[derive(Clone, Copy, Debug)]
pub struct FullSpeed;

impl Pace for FullSpeed {
    fn is_ahead(&self, _: f64) -> bool {
        false
    }

    fn rest(&self, _: f64) {}
}

/// The pace of one stage of a snapshot, whose own work counts from 0 to 1.
pub struct Stage<'a> {
    whole: &'a dyn Pace,
    part: Range<f64>,
}

impl<'a> Stage<'a> {
    /// The stage has this part of the `whole` schedule.
    pub const fn new(whole: &'a dyn Pace, part: Range<f64>) -> Self {
        Self { whole, part }
    }

    fn of_whole(&self, done: f64) -> f64 {
        self.part.start + done * (self.part.end - self.part.start)
    }
}

impl Pace for Stage<'_> {
    fn is_ahead(&self, done: f64) -> bool {
        self.whole.is_ahead(self.of_whole(done))
    }

    fn rest(&self, done: f64) {
        self.whole.rest(self.of_whole(done));
    }
}

/// Counts the work of one snapshot for its pace, in any unit.
pub struct Progress<'a> {
    pace: &'a dyn Pace,
    done: u64,
    total: u64,
}

impl<'a> Progress<'a> {
    /// Nothing of the `total` is done yet.
    pub const fn new(pace: &'a dyn Pace, total: u64) -> Self {
        Self {
            pace,
            done: 0,
            total,
        }
    }

    /// Counts finished work.
    pub const fn add(&mut self, units: u64) {
        self.done += units;
    }

    /// See [`Pace::is_ahead`].
    pub fn is_ahead(&self) -> bool {
        self.pace.is_ahead(self.part())
    }

    /// See [`Pace::rest`].
    pub fn rest(&self) {
        self.pace.rest(self.part());
    }

    #[expect(clippy::cast_precision_loss, reason = "an estimate")]
    fn part(&self) -> f64 {
        self.done.min(self.total) as f64 / self.total.max(1) as f64
    }
}

/// The same content, whose writer rests after each piece.
pub struct PacedContent<'a> {
    /// What is written.
    pub content: &'a dyn Content,
    /// When the writer rests.
    pub pace: &'a dyn Pace,
}

impl Content for PacedContent<'_> {
    fn size(&self) -> u64 {
        self.content.size()
    }

    fn write_to(&self, output: &mut dyn Write) -> io::Result<()> {
        self.content.write_to(&mut PacedWriter {
            output,
            progress: Progress::new(self.pace, self.size()),
            piece_bytes: 0,
        })
    }
}

struct PacedWriter<'a> {
    output: &'a mut dyn Write,
    progress: Progress<'a>,
    /// The bytes since the last rest.
    piece_bytes: usize,
}

impl Write for PacedWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.piece_bytes >= PIECE_BYTES {
            self.progress.rest();
            self.piece_bytes = 0;
        }

        let written = self.output.write(bytes)?;
        self.piece_bytes += written;
        self.progress.add(written as u64);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.output.flush()
    }
}
