//! The clock and the random values that a statement has read.
//!
//! SQLite does not tell its clock which connection asks. But each client has its own thread, so the
//! thread knows whether its statement is recorded or repeated.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io::Read as _;

/// A statement that reads more cannot be repeated.
const MAX_BYTES: usize = 256 << 10;

thread_local! {
    static MODE: RefCell<Option<Mode>> = const { RefCell::new(None) };
}

/// The values that one statement has read, in their order for each source.
#[derive(Clone, Debug, Default)]
pub struct Inputs([VecDeque<u8>; 4]);

/// Each source has its own values, so that a second run with other calls gets only valid ones.
#[derive(Clone, Copy)]
pub(crate) enum Source {
    Clock,
    Random,
    Uuid4,
    Uuid7,
}

enum Mode {
    Recording(Inputs),
    Repeating(Inputs),
}

impl Inputs {
    /// Also returns the values that the statement of `work` has read; `None` if there are too many.
    pub fn record<T>(work: impl FnOnce() -> T) -> (T, Option<Self>) {
        MODE.set(Some(Mode::Recording(Self::default())));
        let result = work();
        match MODE.take() {
            Some(Mode::Recording(inputs)) => (result, Some(inputs)),
            _ => (result, None),
        }
    }

    /// Gives these values to the statement of `work`. It gets new values after the last one.
    pub fn repeat<T>(&self, work: impl FnOnce() -> T) -> T {
        MODE.set(Some(Mode::Repeating(self.clone())));
        let result = work();
        MODE.set(None);
        result
    }

    /// The size of the values.
    pub fn bytes(&self) -> usize {
        self.0.iter().map(VecDeque::len).sum()
    }
}

/// Records a new value, or replaces it with the value of the first run.
pub(crate) fn exchange(source: Source, value: &mut [u8]) {
    MODE.with_borrow_mut(|mode| match mode {
        Some(Mode::Recording(inputs)) => {
            if inputs.bytes() + value.len() > MAX_BYTES {
                // The recording ends, and `record` returns no values.
                *mode = None;
            } else {
                inputs.0[source as usize].extend(&*value);
            }
        }
        Some(Mode::Repeating(inputs)) => {
            // A second run that reads more than the first one keeps the new value.
            let recorded = &mut inputs.0[source as usize];
            if recorded.len() >= value.len() {
                recorded
                    .read_exact(value)
                    .expect("the queue has enough bytes");
            }
        }
        None => {}
    });
}

/// Like [`exchange`], for a value of a fixed size.
pub(crate) fn exchanged<const N: usize>(source: Source, mut value: [u8; N]) -> [u8; N] {
    exchange(source, &mut value);
    value
}
