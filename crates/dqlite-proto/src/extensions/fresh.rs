//! The consistency level `fresh`: the *near node*, on the client's machine, answers its reads.
//!
//! A read sees every write that was acknowledged before the call. The client has two sessions: one
//! with the leader, and one that it opens on the near node with
//! [`FRESH_SESSION`](crate::FRESH_SESSION).
//!
//! | request | to | purpose |
//! |---|---|---|
//! | EVIDENCE | the near node | Asks what the open transaction has read. |
//! | MOVE | the leader | Continues a transaction that has begun on the near node. |
//! | REPEAT | the leader | The same without evidence, if a node is older or the near one is lost. |
//!
//! # Invariants
//!
//! 1. The near node confirms each read: by its read permit, or by a question to the leader.
//! 2. The near node never answers unconfirmed. It [refuses](Refusal), and the leader answers.
//! 3. Both sessions mean the same. The near node refuses queries about the session itself. After a
//!    temporary object, or a setting that changes results, the client reads on the leader.
//!
//! # Transactions
//!
//! A transaction without the write lock begins on the near node, and reads one snapshot there. The
//! client records its statements, each with the [`Digest`] of its reply. Before the first write, it
//! asks the near node for *evidence*: the times and random values that the queries have got, and a
//! hash of the pages that they have read. It sends both to the leader:
//!
//! ```text
//! the evidence
//! for each statement: its digest, its text, the number of its parameters, the parameters
//! ```
//!
//! The transaction could have begun on the leader's state, and goes on there, in two cases:
//!
//! 1. The statements have the same digests when the leader runs them with those values. The leader
//!    then has an ordinary transaction with all its reads.
//! 2. The pages are the same. They then count as read on the leader, and must still be the same at
//!    the first write. This needs no queries, so it also serves those that cannot be compared.
//!
//! Otherwise the leader rolls back. The write is on its way by then, so the move always succeeds,
//! and the next statement gets the conflict.

use std::hash::{BuildHasher as _, Hasher as _, RandomState};

use siphasher::sip::SipHasher13;

use crate::error::{Failure, Violation};
use crate::membership::File;
use crate::message::{Request, Response};
use crate::outcome::FailureKind;
use crate::params::{Params, ParamsRef};
use crate::result_code::Code;
use crate::value::ValueRef;

/// Why the leader must run a statement that has failed on the near node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// Only the leader runs this statement, or the leader's confirmation has come late for it.
    Statement,
    /// The near node lags, stops, has no leader, or has a fault of its own.
    Node,
}

impl Refusal {
    /// Returns `None` for a failure that the program gets: the leader would report the same, or
    /// somebody has ended the statement on purpose.
    pub fn of(failure: &Failure) -> Option<Self> {
        match failure.kind() {
            FailureKind::Sql if failure.code == Code::ERROR && !failure.has_ended_session() => None,
            FailureKind::Interrupted
            | FailureKind::Killed
            | FailureKind::Mismatch
            | FailureKind::TooBig => None,
            FailureKind::ReadOnly | FailureKind::Denied => Some(Self::Statement),
            _ => Some(Self::Node),
        }
    }
}

/// The key of digests. It is secret, so nobody can choose two results with the same digest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DigestKey(pub [u64; 2]);

impl DigestKey {
    /// Draws a key.
    pub fn random() -> Self {
        let source = RandomState::new();
        Self([source.hash_one(0), source.hash_one(1)])
    }
}

/// Hashes the messages of a result, with their headers.
#[derive(Clone, Debug)]
pub struct Digest(SipHasher13);

impl Digest {
    /// The digest of a statement that has succeeded without a result.
    pub const NO_ROWS: u64 = 0;

    /// Begins a digest.
    pub fn new(DigestKey([first, second]): DigestKey) -> Self {
        Self(SipHasher13::new_with_keys(first, second))
    }

    /// The digest of a statement that has failed.
    pub fn of_failure(key: DigestKey, failure: &Failure) -> u64 {
        let mut digest = Self::new(key);
        digest.add(&failure.code.0.to_le_bytes());
        digest.add(failure.message.as_bytes());
        digest.finish()
    }

    /// Adds bytes. It does not matter how they are divided.
    pub fn add(&mut self, bytes: &[u8]) {
        self.0.write(bytes);
    }

    /// The digest of all bytes so far.
    pub fn finish(&self) -> u64 {
        self.0.finish()
    }
}

/// The reply to EVIDENCE. Only nodes know the meaning of its bytes, which fill whole words.
pub fn evidence_reply(evidence: Vec<u8>) -> Response {
    Response::Files(vec![File {
        name: "evidence".to_owned(),
        content: evidence.into(),
    }])
}

/// The transaction of a MOVE or a REPEAT.
#[derive(Debug)]
#[non_exhaustive]
pub struct Moved<'a> {
    /// The key of the digests.
    pub key: DigestKey,
    /// Its statements, from its BEGIN on.
    pub steps: Vec<Step<'a>>,
    /// False if the steps lack the queries.
    pub has_queries: bool,
    /// The reply of the near node.
    pub evidence: Option<&'a [u8]>,
}

impl<'a> Moved<'a> {
    /// Returns `None` if the request is malformed, or of another kind.
    pub fn of(request: &Request<'a>) -> Option<Self> {
        match *request {
            Request::Repeat {
                first_key,
                second_key,
                steps,
            } => Some(Self {
                key: DigestKey([first_key, second_key]),
                steps: Step::decode_all(steps)?,
                has_queries: true,
                evidence: None,
            }),
            Request::Move {
                first_key,
                second_key,
                has_queries,
                steps,
            } => {
                let (first, steps) = steps.split_at(1)?;
                let ValueRef::Blob(evidence) = first.values().next()? else {
                    return None;
                };
                Some(Self {
                    key: DigestKey([first_key, second_key]),
                    steps: Step::decode_all(steps)?,
                    has_queries: has_queries == 1,
                    evidence: Some(evidence),
                })
            }
            _ => None,
        }
    }
}

/// A statement of a MOVE or a REPEAT.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Step<'a> {
    /// The digest of its reply on the near node.
    pub digest: u64,
    /// Its text.
    pub sql: &'a str,
    /// Its parameters.
    pub params: ParamsRef<'a>,
}

impl<'a> Step<'a> {
    /// Appends the step to the tuple of a request.
    pub fn push_to(&self, out: &mut Params) -> Result<(), Violation> {
        let count = i64::try_from(self.params.len()).unwrap_or(i64::MAX);
        out.push(ValueRef::Integer(self.digest.cast_signed()))?;
        out.push(ValueRef::Text(self.sql.as_bytes()))?;
        out.push(ValueRef::Integer(count))?;

        for value in self.params.values() {
            out.push_any(value)?;
        }
        Ok(())
    }

    /// Returns the steps of a request; `None` if it is malformed.
    pub fn decode_all(mut tuple: ParamsRef<'a>) -> Option<Vec<Self>> {
        use ValueRef::{Integer, Text};

        let mut steps = Vec::new();
        while !tuple.is_empty() {
            let (head, rest) = tuple.split_at(3)?;
            let mut head = head.values();
            let (Some(Integer(digest)), Some(Text(sql)), Some(Integer(count))) =
                (head.next(), head.next(), head.next())
            else {
                return None;
            };

            let (params, rest) = rest.split_at(usize::try_from(count).ok()?)?;
            steps.push(Self {
                digest: digest.cast_unsigned(),
                sql: str::from_utf8(sql).ok()?,
                params,
            });
            tuple = rest;
        }
        Some(steps)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_are_decoded_whole_or_not_at_all() {
        let mut params = Params::new();
        params.push_any(ValueRef::Integer(7)).unwrap();
        params.push_any(ValueRef::Text(b"a\0b")).unwrap();
        let steps = [
            (Digest::NO_ROWS, "BEGIN", ParamsRef::NONE),
            (u64::MAX, "SELECT ?, ?", params.as_ref()),
        ];

        let mut tuple = Params::new();
        for (digest, sql, params) in steps {
            let step = Step {
                digest,
                sql,
                params,
            };
            step.push_to(&mut tuple).unwrap();
        }

        let decoded = Step::decode_all(tuple.as_ref()).unwrap();
        assert_eq!(decoded.len(), steps.len());
        for (step, (digest, sql, params)) in decoded.iter().zip(steps) {
            assert_eq!((step.digest, step.sql), (digest, sql));
            assert!(step.params.values().eq(params.values()));
        }

        let (cut, _) = tuple.as_ref().split_at(tuple.len() - 1).unwrap();
        assert_eq!(Step::decode_all(cut), None);
    }

    /// Clients and nodes of different versions compare their digests.
    #[test]
    fn digest_is_siphash_1_3_however_the_bytes_are_divided() {
        let key = DigestKey([0x0706_0504_0302_0100, 0x0f0e_0d0c_0b0a_0908]);
        assert_eq!(Digest::new(key).finish(), 0xabac_0158_050f_c4dc);

        let (mut whole, mut parts) = (Digest::new(key), Digest::new(key));
        whole.add(b"a message of rows");
        parts.add(b"a mes");
        parts.add(b"sage of rows");
        assert_eq!(whole.finish(), parts.finish());
    }
}
