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
    /// The values of another node. They take the place of the sources, so a recording gets them.
    static SUPPLIED: RefCell<Option<Inputs>> = const { RefCell::new(None) };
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

    /// Gives these values to the statements of `work`, which may [record](Self::record) them.
    pub fn supply<T>(self, work: impl FnOnce() -> T) -> T {
        SUPPLIED.set(Some(self));
        let result = work();
        SUPPLIED.set(None);
        result
    }

    /// Adds the values of a later statement, unless they are too many.
    pub fn append(&mut self, later: Self) {
        if self.bytes() + later.bytes() <= MAX_BYTES {
            for (values, later) in self.0.iter_mut().zip(later.0) {
                values.extend(later);
            }
        }
    }

    /// The values of each source. Nodes of different versions exchange them.
    pub fn to_sources(&self) -> [Vec<u8>; 4] {
        self.0.clone().map(Vec::from)
    }

    /// The reverse of [`Self::to_sources`].
    pub fn from_sources(sources: [Vec<u8>; 4]) -> Self {
        Self(sources.map(VecDeque::from))
    }

    /// The size of the values.
    pub fn bytes(&self) -> usize {
        self.0.iter().map(VecDeque::len).sum()
    }

    fn take_next(&mut self, source: Source, value: &mut [u8]) {
        // A second run that reads more than the first one keeps the new value.
        let recorded = &mut self.0[source as usize];
        if recorded.len() >= value.len() {
            recorded
                .read_exact(value)
                .expect("the queue has enough bytes");
        }
    }
}

/// Records a new value, or replaces it with the value of the first run.
pub(crate) fn exchange(source: Source, value: &mut [u8]) {
    SUPPLIED.with_borrow_mut(|supplied| {
        if let Some(inputs) = supplied {
            inputs.take_next(source, value);
        }
    });

    MODE.with_borrow_mut(|mode| match mode {
        Some(Mode::Recording(inputs)) => {
            if inputs.bytes() + value.len() > MAX_BYTES {
                // The recording ends, and `record` returns no values.
                *mode = None;
            } else {
                inputs.0[source as usize].extend(&*value);
            }
        }
        Some(Mode::Repeating(inputs)) => inputs.take_next(source, value),
        None => {}
    });
}

/// Like [`exchange`], for a value of a fixed size.
pub(crate) fn exchanged<const N: usize>(source: Source, mut value: [u8; N]) -> [u8; N] {
    exchange(source, &mut value);
    value
}
