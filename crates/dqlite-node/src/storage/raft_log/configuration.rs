//! The members in a log, as raft stores them.

use dqlite_proto::{NodeInfo, Role};
use dqlite_raft::file_formats::word;

/// More members than any cluster has.
const MAX_MEMBERS: u64 = 10_000;
const FORMAT: u8 = 1;

/// The members from an entry on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Configuration {
    /// The index of the entry; 0 if there is none.
    pub index: u64,
    /// The members.
    pub members: Vec<NodeInfo>,
}

impl Configuration {
    /// Reads the description of a snapshot.
    pub(super) fn of_snapshot(meta: &[u8]) -> Option<Self> {
        let length = usize::try_from(word(meta, 24)?).ok()?;
        Some(Self {
            index: word(meta, 16)?,
            members: decode(meta.get(32..)?.get(..length)?)?,
        })
    }

    /// The number of voters.
    pub fn voters(&self) -> usize {
        let is_voter = |member: &&NodeInfo| member.role == Role::Voter;
        self.members.iter().filter(is_voter).count()
    }
}

/// Decodes a list of members; `None` if it is not valid.
pub fn decode(bytes: &[u8]) -> Option<Vec<NodeInfo>> {
    let (&FORMAT, mut rest) = bytes.split_first()? else {
        return None;
    };
    let count = word(rest, 0).filter(|count| *count <= MAX_MEMBERS)?;
    rest = rest.get(8..)?;
    let mut members = Vec::new();
    for _ in 0..count {
        let id = word(rest, 0)?;
        let text = rest.get(8..)?;
        let end = text.iter().position(|byte| *byte == 0)?;
        let role = match text.get(end + 1)? {
            0 => Role::StandBy,
            1 => Role::Voter,
            2 => Role::Spare,
            _ => return None,
        };
        members.push(NodeInfo {
            id,
            address: String::from_utf8(text.get(..end)?.to_vec()).ok()?,
            role,
        });
        rest = text.get(end + 2..)?;
    }
    Some(members)
}

/// Encodes a list of members.
pub(crate) fn encode(members: &[NodeInfo]) -> Vec<u8> {
    let mut bytes = vec![FORMAT];
    bytes.extend((members.len() as u64).to_le_bytes());
    for member in members {
        bytes.extend(member.id.to_le_bytes());
        bytes.extend(member.address.as_bytes());
        bytes.push(0);
        bytes.push(match member.role {
            Role::StandBy => 0,
            Role::Voter => 1,
            Role::Spare => 2,
        });
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_are_decoded() {
        let mut bytes = vec![1, 2, 0, 0, 0, 0, 0, 0, 0];
        for (id, address, role) in [(7_u64, "a:1", 1), (8, "[::1]:2", 0)] {
            bytes.extend(id.to_le_bytes());
            bytes.extend(address.as_bytes());
            bytes.extend([0, role]);
        }
        let members = decode(&bytes).unwrap();
        assert_eq!((members[0].id, members[0].role), (7, Role::Voter));
        assert_eq!(members[1].address, "[::1]:2");
        assert_eq!(members[1].role, Role::StandBy);
        assert_eq!(encode(&members), bytes);
        for length in 0..bytes.len() {
            assert_eq!(decode(&bytes[..length]), None, "{length}");
        }
        bytes[1..9].fill(0xff);
        assert_eq!(decode(&bytes), None);
    }
}
