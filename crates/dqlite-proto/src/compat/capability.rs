//! The features of the former gateway.

use crate::extensions::capability::{Capabilities, Feature};

impl Capabilities {
    /// INTERRUPT, the copying of files, and BATCH.
    #[deprecated(note = "nodes announce `Capabilities::NODE`")]
    #[doc(hidden)]
    pub const OURS: Self = Self::of_bits(0b111);

    /// The same features without the copying of files.
    #[deprecated(note = "nodes no longer copy files")]
    #[doc(hidden)]
    #[must_use]
    pub const fn without_files(self) -> Self {
        self.set(Feature::FILES, false)
    }

    /// Returns true if the server sends the files of its data to other nodes.
    #[deprecated(note = "nodes no longer copy files")]
    #[doc(hidden)]
    pub const fn sends_files(self) -> bool {
        self.has(Feature::FILES)
    }
}
