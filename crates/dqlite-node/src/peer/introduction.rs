//! The request with which a node turns a connection into a stream of raft, a link or a transfer of
//! a snapshot.
//!
//! ```text
//! u64 id of the sender, its address, u64 id of the recipient, u64 id of the cluster or 0,
//! u64 1 if the recipient has answered, the history of the sender's commits
//! ```
//!
//! The first two fields are those of CONNECT. Upstream nodes send only these, and
//! ignore the rest.

use dqlite_log::CommitHistory;
use dqlite_proto::encoding::Reader;
use dqlite_proto::encoding::{WORD, put_text, put_u64};
use dqlite_proto::{Header, RequestKind};
use dqlite_raft::Peer;

use super::cluster_id::ClusterId;

/// Who opens a stream, and whom it means.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Introduction {
    pub(crate) sender: Peer,
    pub(crate) recipient: Option<u64>,
    pub(crate) cluster: Option<ClusterId>,
    /// True if the sender has had a message of raft from the recipient.
    pub(crate) has_answered: bool,
    /// Only a stream of raft has one, and none of upstream or of version 0.4.0.
    pub(crate) history: CommitHistory,
}

impl Introduction {
    /// The whole message.
    pub(crate) fn encode(&self, kind: RequestKind, schema: u8) -> Vec<u8> {
        let mut body = Vec::new();
        put_u64(&mut body, self.sender.id);
        put_text(&mut body, self.sender.address.as_bytes());
        put_u64(&mut body, self.recipient.unwrap_or(0));
        put_u64(&mut body, self.cluster.map_or(0, ClusterId::number));
        put_u64(&mut body, self.has_answered.into());
        if self.history != CommitHistory::default() {
            body.extend(self.history.encode());
        }
        let header = Header {
            words: u32::try_from(body.len() / WORD).unwrap_or(u32::MAX),
            kind: kind.0,
            schema,
        };
        [&header.encode()[..], &body].concat()
    }

    /// Returns `None` if the body is no introduction.
    pub(crate) fn decode(body: &[u8]) -> Option<Self> {
        let mut reader = Reader::new(body);
        let id = reader.u64().ok()?;
        let address = str::from_utf8(reader.text().ok()?).ok()?.to_owned();
        (!address.is_empty()).then(|| Self {
            sender: Peer { id, address },
            recipient: reader.u64().ok().filter(|id| *id != 0),
            cluster: reader.u64().ok().and_then(ClusterId::from_number),
            has_answered: reader.u64().is_ok_and(|word| word == 1),
            history: CommitHistory::decode(reader.rest()).unwrap_or_default(),
        })
    }

    /// Fails if the stream is not meant for this node. Raft would take it for one that is: it could
    /// count a vote twice, or abort at the entries of another cluster.
    pub(crate) fn check(&self, own: u64, cluster: Option<ClusterId>) -> Result<(), String> {
        if let Some((ours, theirs)) = ClusterId::conflict(cluster, self.cluster) {
            return Err(format!("it is from cluster {theirs}, and this is {ours}"));
        }
        match self.recipient {
            Some(meant) if meant != own => {
                Err(format!("it is meant for node {meant}, and this is {own}"))
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use dqlite_log::{Position, Seen};
    use dqlite_proto::Request;

    use super::*;

    fn introduction() -> Introduction {
        let mut history = CommitHistory::default();
        history.push(Position { term: 1, index: 1 }, Seen::Write, || 9);
        Introduction {
            sender: Peer {
                id: 7,
                address: "10.0.0.7:9001".to_owned(),
            },
            recipient: Some(8),
            cluster: ClusterId::from_number(10),
            has_answered: true,
            history,
        }
    }

    #[test]
    fn introduction_extends_connect() {
        let message = introduction().encode(RequestKind::CONNECT, 0);
        let (header, body) = message.split_first_chunk().unwrap();
        assert_eq!(Header::decode(*header).body_bytes(), body.len() as u64);
        assert_eq!(Introduction::decode(body), Some(introduction()));

        let (mut connect, address) = (Vec::new(), "10.0.0.7:9001");
        let request = Request::Connect { id: 7, address };
        request.encode(0, &mut connect).unwrap();
        assert!(body.starts_with(&connect[WORD..]));
        let plain = Introduction::decode(&connect[WORD..]).unwrap();
        assert_eq!(plain.check(9, ClusterId::from_number(20)), Ok(()));
        assert_eq!(Introduction::decode(&[0; WORD]), None);
    }

    #[test]
    fn other_recipient_or_cluster_is_refused() {
        for (own, cluster, fits) in [(8, 10, true), (8, 0, true), (9, 10, false), (8, 20, false)] {
            let checked = introduction().check(own, ClusterId::from_number(cluster));
            assert_eq!(checked.is_ok(), fits, "{own} of {cluster}");
        }
    }
}
