//! What the near node tells the leader about the reads of a transaction. PURE.
//!
//! The client passes these bytes on, and does not read them:
//!
//! ```text
//! four blobs   the times, random bytes, and UUIDs of both versions, that the queries have got
//! a number     0: the pages are unknown. 1: no page was read. 2: a blob with their fingerprint
//! ```

use dqlite_proto::encoding::{Reader, put_blob, put_u64};
use dqlite_store::{Fingerprint, Inputs};

const UNKNOWN_PAGES: u64 = 0;
const NO_PAGES: u64 = 1;
const KNOWN_PAGES: u64 = 2;

/// The default proves nothing.
#[derive(Default)]
pub(super) struct Evidence {
    pub(super) inputs: Inputs,
    pub(super) pages: ReadPages,
}

#[derive(Default)]
pub(super) enum ReadPages {
    #[default]
    Unknown,
    /// The transaction has no state yet, as after `SELECT random()`.
    None,
    Known(Fingerprint),
}

impl Evidence {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        for source in self.inputs.to_sources() {
            put_blob(&mut bytes, &source);
        }

        match &self.pages {
            ReadPages::Unknown => put_u64(&mut bytes, UNKNOWN_PAGES),
            ReadPages::None => put_u64(&mut bytes, NO_PAGES),
            ReadPages::Known(fingerprint) => {
                put_u64(&mut bytes, KNOWN_PAGES);
                put_blob(&mut bytes, &fingerprint.encode());
            }
        }
        bytes
    }

    /// Returns `None` if the bytes are malformed.
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = Reader::new(bytes);
        let mut source = || reader.blob().ok().map(<[u8]>::to_vec);
        let inputs = Inputs::from_sources([source()?, source()?, source()?, source()?]);

        let pages = match reader.u64().ok()? {
            NO_PAGES => ReadPages::None,
            KNOWN_PAGES => ReadPages::Known(Fingerprint::decode(reader.blob().ok()?)?),
            // A later version may describe its pages in another way.
            _ => ReadPages::Unknown,
        };
        Some(Self { inputs, pages })
    }
}
