//! The messages about read permits. PURE.

use dqlite_log::message::AppendResult;

const KIND_SHIFT: u32 = 60;
const NUMBER_SHIFT: u32 = 32;
/// The numbers of requests repeat after this one, which takes three months.
pub(crate) const MAX_NUMBER: u32 = (1 << (KIND_SHIFT - NUMBER_SHIFT)) - 1;

const REQUEST: u64 = 1;
const REPORT: u64 = 2;
const RETURN: u64 = 3;
const GRANT: u64 = 4;
const COMMIT: u64 = 5;
const NO_GRANTS: u64 = 6;

/// A message within one term.
///
/// A *tenure* lasts from a holder's first request until it drops its permit. Its id is random, so a
/// late message of an earlier tenure, or of an earlier process, counts for nothing.
///
/// Libdqlite has no such messages. So they travel in the fields of an answer:
///
/// | field | content |
/// |---|---|
/// | `term` | 0, which every raft ignores |
/// | `rejected` | the term |
/// | `last_index` | the index, if the message has one |
/// | `features` | four bits for the kind, 28 for the number of a request, and 32 for the tenure |
///
/// Read as a [`LeaseRequest`](crate::stamp::LeaseRequest), it has neither a stamp nor a length, and
/// so can only lengthen a promise.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PermitMessage {
    /// A follower asks for a permit. The request is also a report.
    Request {
        tenure: u32,
        number: u32,
        received: u64,
    },
    /// The follower has received the leader's log up to this index.
    Report { tenure: u32, received: u64 },
    /// The follower has dropped its permit.
    Return { tenure: u32 },
    /// The leader answers a request.
    Grant {
        tenure: u32,
        number: u32,
        log_end: u64,
    },
    /// The leader has committed its log up to this index.
    Commit { index: u64 },
    /// The leader hands over, and has no grant in force. It grants none while its log ends here.
    NoGrants { log_end: u64 },
}

impl PermitMessage {
    pub(crate) fn encode(self, term: u64) -> AppendResult {
        let (kind, tenure, number, index) = match self {
            Self::Request {
                tenure,
                number,
                received,
            } => (REQUEST, tenure, number, received),
            Self::Report { tenure, received } => (REPORT, tenure, 0, received),
            Self::Return { tenure } => (RETURN, tenure, 0, 0),
            Self::Grant {
                tenure,
                number,
                log_end,
            } => (GRANT, tenure, number, log_end),
            Self::Commit { index } => (COMMIT, 0, 0, index),
            Self::NoGrants { log_end } => (NO_GRANTS, 0, 0, log_end),
        };
        assert!(number <= MAX_NUMBER, "the number would change the kind");

        AppendResult {
            term: 0,
            rejected: term,
            last_index: index,
            features: kind << KIND_SHIFT | u64::from(number) << NUMBER_SHIFT | u64::from(tenure),
        }
    }

    /// The term and the message. `None` for a real answer, and for the driver's other messages.
    pub(crate) fn decode(message: &AppendResult) -> Option<(u64, Self)> {
        if message.term != 0 || message.rejected == 0 {
            return None;
        }

        let tenure = u32::try_from(message.features & u64::from(u32::MAX)).ok()?;
        let number = u32::try_from(message.features >> NUMBER_SHIFT).ok()? & MAX_NUMBER;
        let index = message.last_index;
        let decoded = match message.features >> KIND_SHIFT {
            REQUEST => Self::Request {
                tenure,
                number,
                received: index,
            },
            REPORT => Self::Report {
                tenure,
                received: index,
            },
            RETURN => Self::Return { tenure },
            GRANT => Self::Grant {
                tenure,
                number,
                log_end: index,
            },
            COMMIT => Self::Commit { index },
            NO_GRANTS => Self::NoGrants { log_end: index },
            _ => return None,
        };
        Some((message.rejected, decoded))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::read_index::ReadMessage;
    use crate::stamp::LeaseRequest;

    #[test]
    fn messages_differ_from_all_others_and_promise_an_earlier_version_nothing() {
        let (tenure, number) = (u32::MAX, MAX_NUMBER);
        for message in [
            PermitMessage::Request {
                tenure,
                number,
                received: 9,
            },
            PermitMessage::Report {
                tenure,
                received: 9,
            },
            PermitMessage::Return { tenure },
            PermitMessage::Grant {
                tenure,
                number,
                log_end: 9,
            },
            PermitMessage::Commit { index: 9 },
            PermitMessage::NoGrants { log_end: 9 },
        ] {
            let encoded = message.encode(5);
            assert_eq!(PermitMessage::decode(&encoded), Some((5, message)));
            assert_eq!(ReadMessage::decode(&encoded), None);

            let answer = AppendResult { term: 5, ..encoded };
            assert_eq!(PermitMessage::decode(&answer), None);

            let (_, misread) = LeaseRequest::decode(&encoded).unwrap();
            assert_eq!((misread.stamp, misread.promise), (0, None));
        }

        let request = LeaseRequest {
            stamp: 0,
            promise: Some(Duration::MAX),
            answers_questions: true,
            grants_permits: true,
        };
        assert_eq!(PermitMessage::decode(&request.encode(5)), None);
    }
}
