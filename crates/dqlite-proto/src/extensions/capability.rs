//! Features of our nodes beyond the protocol. Other clients do not see them.
//!
//! A server answers CLIENT with WELCOME, whose only number is a heartbeat time that clients ignore.
//! Upstream servers send 15000. Our nodes send the same in the lower half, and a mark in the upper
//! half. A [`SIZED_TEXT_CLIENT`] also gets the list of the extensions that the node answers:
//!
//! ```text
//!  63           48 47           32 31                            0
//! +---------------+---------------+-------------------------------+
//! |    0x6471     |     bits      |   heartbeat time in ms        |
//! +---------------+---------------+-------------------------------+
//! :        a blob with the request number of each extension       :
//! +---------------------------------------------------------------+
//! ```
//!
//! The bits stand for INTERRUPT, for nothing, and for the requests 20 to 33. Clients of
//! version 0.4.0 read both the bits and the list. The number 255 in the list is no request: it
//! stands for [row locks](Capabilities::locks_rows).
//!
//! The flags of an OPEN and the id of a CLIENT, which upstream servers ignore, have the same mark.

use crate::encoding::{Reader, WORD, put_blob};
use crate::framing::Header;
use crate::message::{Request, RequestKind, ResponseKind};

/// The heartbeat time of every server.
pub const HEARTBEAT_MS: u32 = 15_000;

const MARK: u64 = 0x6471;
const FIRST_EXTENSION: u8 = RequestKind::BATCH.0;
/// No request has this number. Clients ignore the numbers that they do not know.
const ROW_LOCKS: RequestKind = RequestKind(u8::MAX);

/// The features of a server beyond the protocol. [`supports`](Self::supports) answers for any
/// request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Capabilities([u16; 16]);

/// The position of a feature in the set. The first 16 positions are the bits of a WELCOME.
#[derive(Clone, Copy)]
struct Feature(u8);

impl Feature {
    const INTERRUPT: Self = Self(0);

    /// The extensions follow INTERRUPT and an unused bit, in the order of their numbers.
    const fn of(extension: RequestKind) -> Self {
        Self(extension.0.saturating_sub(FIRST_EXTENSION - 2))
    }
}

impl Capabilities {
    /// The features of our nodes: they interrupt statements, answer all extensions, and lock rows.
    pub const NODE: Self = {
        let mut all = Self::of_bits(0).set(Feature::INTERRUPT, true);
        let mut number = u8::MAX;
        while number >= FIRST_EXTENSION {
            let kind = RequestKind(number);
            all = all.set(Feature::of(kind), kind.name().is_some());
            number -= 1;
        }
        all.with(ROW_LOCKS)
    };

    /// Decodes the number of a WELCOME, without the list. An upstream server has no features.
    ///
    /// ```
    /// use dqlite_proto::Capabilities;
    /// assert!(!Capabilities::from_welcome(15_000).interrupts());
    /// assert!(Capabilities::from_welcome(Capabilities::NODE.to_welcome()).interrupts());
    /// ```
    pub const fn from_welcome(heartbeat: u64) -> Self {
        let [_, _, _, _, low, high, ..] = heartbeat.to_le_bytes();
        let bits = u16::from_le_bytes([low, high]);
        Self::of_bits(if heartbeat >> 48 == MARK { bits } else { 0 })
    }

    /// Decodes the body of a WELCOME. Without a readable list, only the bits count.
    pub(crate) fn from_welcome_body(body: &[u8]) -> Self {
        let mut reader = Reader::new(body);
        let number = reader.u64().unwrap_or_default();
        let list = reader.blob().ok().filter(|_| number >> 48 == MARK);
        let listed = list.into_iter().flatten().copied().map(RequestKind);
        listed
            .filter(|kind| kind.0 >= FIRST_EXTENSION)
            .fold(Self::from_welcome(number), Self::with)
    }

    /// The number for a WELCOME.
    pub const fn to_welcome(self) -> u64 {
        mark(self.0[0], HEARTBEAT_MS)
    }

    /// The whole WELCOME for the CLIENT with this id.
    pub fn welcome_message(self, client: u64) -> Vec<u8> {
        let mut body = self.to_welcome().to_le_bytes().to_vec();
        // Other clients may refuse a reply that is longer than upstream's.
        if client == SIZED_TEXT_CLIENT {
            let mut list: Vec<u8> = (FIRST_EXTENSION..=u8::MAX).collect();
            list.retain(|number| self.supports(RequestKind(*number)));
            put_blob(&mut body, &list);
        }
        let header = Header {
            words: u32::try_from(body.len() / WORD).unwrap_or(u32::MAX),
            kind: ResponseKind::WELCOME.0,
            schema: 0,
        };
        [&header.encode()[..], &body].concat()
    }

    /// Returns true for a standard request, and for an extension that the server announces.
    pub const fn supports(self, kind: RequestKind) -> bool {
        kind.0 < FIRST_EXTENSION || self.has(Feature::of(kind))
    }

    /// Returns true if INTERRUPT ends the statements that were sent before it. The statements are
    /// answered in their order, and INTERRUPT after them.
    pub const fn interrupts(self) -> bool {
        self.has(Feature::INTERRUPT)
    }

    /// Returns true if the server runs BATCH requests.
    pub const fn runs_batches(self) -> bool {
        self.supports(RequestKind::BATCH)
    }

    /// Returns true if the server opens databases with [`LOCAL_SESSION`] and answers POSITION.
    pub const fn reads_locally(self) -> bool {
        self.supports(RequestKind::POSITION)
    }

    /// Returns true if the server answers BARRIER requests.
    pub const fn has_barriers(self) -> bool {
        self.supports(RequestKind::BARRIER)
    }

    /// Returns true if the server answers STATUS requests.
    pub const fn has_status(self) -> bool {
        self.supports(RequestKind::STATUS)
    }

    /// Returns true if the server has the functions of [`locking`](crate::sql::locking). Other
    /// servers run [`BEGIN_READ_COMMITTED`](crate::sql::BEGIN_READ_COMMITTED) with one writer.
    pub const fn locks_rows(self) -> bool {
        self.supports(ROW_LOCKS)
    }

    /// The same features, and local reads.
    #[must_use]
    pub const fn with_local_reads(self) -> Self {
        self.with(RequestKind::POSITION)
    }

    /// The same features, and BARRIER requests.
    #[must_use]
    pub const fn with_barriers(self) -> Self {
        self.with(RequestKind::BARRIER)
    }

    /// The same features, and STATUS requests.
    #[must_use]
    pub const fn with_status(self) -> Self {
        self.with(RequestKind::STATUS)
    }

    const fn of_bits(bits: u16) -> Self {
        let mut words = [0; 16];
        words[0] = bits;
        Self(words)
    }

    const fn with(self, extension: RequestKind) -> Self {
        self.set(Feature::of(extension), true)
    }
}

#[expect(clippy::indexing_slicing, reason = "a byte divided by 16 is below 16")]
impl Capabilities {
    const fn has(self, Feature(position): Feature) -> bool {
        self.0[position as usize / 16] & (1 << (position % 16)) != 0
    }

    const fn set(mut self, Feature(position): Feature, is_present: bool) -> Self {
        let (word, bit) = (&mut self.0[position as usize / 16], 1 << (position % 16));
        *word = if is_present {
            *word | bit
        } else {
            *word & !bit
        };
        self
    }
}

/// The flags of an OPEN whose connection reads the memory of the node that it leads to, whether or
/// not this node leads. It cannot write.
pub const LOCAL_SESSION: u64 = mark(8, 0);

/// The flags of an OPEN whose client accepts a description of the holder after
/// [`LOCKED`](crate::outcome::LOCKED). Programs on other clients may compare the whole message.
pub const NAME_LOCK_HOLDER: u64 = mark(8, 1);

/// The flags of an OPEN on the near node, for the level [`fresh`](crate::fresh). A node that does
/// not announce SCOPE takes them for an ordinary OPEN.
pub const FRESH_SESSION: u64 = mark(8, 2);

impl<'a> Request<'a> {
    /// OPEN for local reads.
    pub const fn open_locally(name: &'a str) -> Self {
        Self::Open {
            name,
            flags: LOCAL_SESSION,
            vfs: "",
        }
    }
}

/// The id of a CLIENT that understands text with a length, and the list in a WELCOME. Other
/// clients get text up to its first NUL.
pub const SIZED_TEXT_CLIENT: u64 = mark(1, 0);

const fn mark(features: u16, number: u32) -> u64 {
    MARK << 48 | (features as u64) << 32 | number as u64
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Limits, Session};

    /// The features that a session knows after this reply to its CLIENT.
    fn learnt(welcome: &[u8]) -> Capabilities {
        let mut session = Session::new(Limits::default());
        session.queue(&Request::Client { id: 0 }).unwrap();
        session.input().extend_from_slice(welcome);
        session.event().unwrap().unwrap();
        session.capabilities()
    }

    #[test]
    fn list_announces_any_request_number() {
        for kind in (FIRST_EXTENSION..=u8::MAX).map(RequestKind) {
            let announced = Capabilities::default().with(kind);
            let found = learnt(&announced.welcome_message(SIZED_TEXT_CLIENT));
            let all = (FIRST_EXTENSION..=u8::MAX).map(RequestKind);
            assert!(all.filter(|kind| found.supports(*kind)).eq([kind]));
            assert!(!found.interrupts());
        }
    }

    #[test]
    fn extensions_keep_their_released_bits() {
        let released = *b"\x01\0\0\0\x02\0\0\0\x98\x3a\0\0\xfd\xffqd";
        assert_eq!(Capabilities::NODE.welcome_message(0), released);
        for number in 0..=u8::MAX {
            assert_eq!(learnt(&released).supports(RequestKind(number)), number < 34);
        }
        for number in 20..34 {
            let one = Capabilities::default().with(RequestKind(number));
            assert_eq!(one.to_welcome(), mark(4 << (number - 20), HEARTBEAT_MS));
        }
    }

    #[test]
    fn row_locks_are_no_request() {
        assert!(Capabilities::NODE.locks_rows() && ROW_LOCKS.name().is_none());
        assert!(!Capabilities::from_welcome(Capabilities::NODE.to_welcome()).locks_rows());
    }

    #[test]
    fn capabilities_need_the_mark() {
        let mut welcome = Capabilities::NODE.welcome_message(SIZED_TEXT_CLIENT);
        assert_eq!(learnt(&welcome), Capabilities::NODE);
        welcome[15] = 0xff;
        assert_eq!(learnt(&welcome), Capabilities::default());
    }

    #[test]
    fn unreadable_list_leaves_the_bits() {
        let announced = Capabilities::default().with_barriers();
        let mut welcome = announced
            .with(RequestKind(99))
            .welcome_message(SIZED_TEXT_CLIENT);
        welcome[16..24].fill(0xff);
        assert_eq!(learnt(&welcome), announced);
    }
}
