//! The seeds of pauses.

use std::hash::{BuildHasher, RandomState};
use std::time::Instant;

/// A random number. It depends on the clock, because forked workers inherit the same generator.
pub(crate) fn random() -> u64 {
    RandomState::new().hash_one(Instant::now())
}
