//! The releases of libdqlite.

use std::fmt;

/// A release of the engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version(pub(crate) u32);

impl Version {
    /// The oldest release with the interface that a node needs.
    pub const OLDEST: Self = Self::new(1, 18, 0);
    /// The oldest release that is accepted by default. It queues writers fairly, RETURNING works,
    /// and long queries do not block the node.
    pub const FLOOR: Self = Self::new(1, 18, 2);

    /// The release `major.minor.release`.
    pub const fn new(major: u32, minor: u32, release: u32) -> Self {
        Self(major * 10_000 + minor * 100 + release)
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}.{}.{}",
            self.0 / 10_000,
            self.0 / 100 % 100,
            self.0 % 100
        )
    }
}
