//! The messages of a link between two of our nodes.
//!
//! A link is a connection to another node. Its first request is a HEARTBEAT with an
//! [introduction](super::introduction); this makes it a link. After that each HEARTBEAT
//! with one word is answered by a WELCOME with one word. Raft is not involved. Upstream
//! clients do not send HEARTBEAT, and upstream nodes never get one, because WELCOME tells them
//! apart beforehand.

use dqlite_proto::{Header, RequestKind, ResponseKind};

/// The schema of the HEARTBEAT that begins a link.
pub(crate) const SCHEMA: u8 = 0;
/// Size of each question and answer.
pub(crate) const MESSAGE_BYTES: usize = 16;

/// Why raft on a node may send nothing to the asking node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Activity {
    /// Raft reads its messages.
    Regular,
    /// Raft is busy with one thing and reads no messages.
    Busy,
    /// The node has transferred leadership and closes its connections.
    Stopping,
    /// A large message is on its way, and other messages wait behind it.
    LargeMessage,
}

/// Asks for the activity of the other node.
pub(crate) fn question() -> [u8; MESSAGE_BYTES] {
    message(RequestKind::HEARTBEAT.0, 0)
}

/// The answer to a question. The last answer comes without one.
pub(crate) fn answer(activity: Activity) -> [u8; MESSAGE_BYTES] {
    message(ResponseKind::WELCOME.0, activity as u64)
}

const ACTIVITIES: [Activity; 4] = [
    Activity::Regular,
    Activity::Busy,
    Activity::Stopping,
    Activity::LargeMessage,
];

/// Reads an answer; `None` if this is none.
pub(crate) fn answered(bytes: [u8; MESSAGE_BYTES]) -> Option<Activity> {
    let mut activities = ACTIVITIES.into_iter();
    activities.find(|activity| answer(*activity) == bytes)
}

fn message(kind: u8, word: u64) -> [u8; MESSAGE_BYTES] {
    let header = Header {
        words: 1,
        kind,
        schema: 0,
    };
    let mut bytes = [0; MESSAGE_BYTES];
    bytes[..8].copy_from_slice(&header.encode());
    bytes[8..].copy_from_slice(&word.to_le_bytes());
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_are_read_back() {
        for activity in ACTIVITIES {
            assert_eq!(answered(answer(activity)), Some(activity));
        }
        assert_eq!(answered([0xff; MESSAGE_BYTES]), None);
    }
}
