//! The list of members in an entry, a snapshot or a message. PURE.
//!
//! ```text
//! u8 format 1, u64 n, n × (u64 id, address, NUL, u8 role), padding to a multiple of 8
//! ```

use std::collections::BTreeSet;
use std::ffi::CStr;

use crate::encoding::{WORD, put_words, take_word};

const FORMAT: u8 = 1;
/// More members than any cluster has.
const MAX_MEMBERS: u64 = 10_000;

/// What a member does. The numbers are raft's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// It receives the log and votes.
    Voter = 1,
    /// It receives the log.
    StandBy = 0,
    /// It receives nothing.
    Spare = 2,
}

/// A node with its role.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// Its id.
    pub id: u64,
    /// Its address.
    pub address: String,
    /// Its role.
    pub role: Role,
}

impl Role {
    /// Returns `None` for an unknown number.
    pub fn from_number(number: i32) -> Option<Self> {
        let all = [Self::Voter, Self::StandBy, Self::Spare];
        all.into_iter().find(|role| *role as i32 == number)
    }
}

/// Encodes a list of members.
pub fn encode(members: &[Member]) -> Vec<u8> {
    let mut bytes = vec![FORMAT];
    put_words(&mut bytes, &[members.len() as u64]);

    for Member { id, address, role } in members {
        put_words(&mut bytes, &[*id]);
        bytes.extend_from_slice(address.as_bytes());
        bytes.extend([0, *role as u8]);
    }

    bytes.resize(bytes.len().next_multiple_of(WORD), 0);
    bytes
}

/// Returns `None` for a list that raft would refuse, or on which it would abort.
pub fn decode(bytes: &[u8]) -> Option<Vec<Member>> {
    let mut rest = bytes.strip_prefix(&[FORMAT])?;
    let count = take_word(&mut rest)?;
    if !(1..=MAX_MEMBERS).contains(&count) {
        return None;
    }

    let mut members = Vec::new();
    let mut ids = BTreeSet::new();
    let mut addresses = BTreeSet::new();

    for _ in 0..count {
        let id = take_word(&mut rest)?;
        let address = take_address(&mut rest)?;
        let role_number = *rest.split_off_first()?;
        let role = Role::from_number(role_number.into())?;

        let is_unique = ids.insert(id) && addresses.insert(address);
        if id == 0 || !is_unique {
            return None;
        }

        let address = address.to_owned();
        members.push(Member { id, address, role });
    }

    Some(members)
}

/// Removes an address and its NUL from the input. Returns `None` unless the address is UTF-8.
fn take_address<'a>(input: &mut &'a [u8]) -> Option<&'a str> {
    let with_nul = CStr::from_bytes_until_nul(input).ok()?;
    let address = with_nul.to_str().ok()?;

    *input = &input[address.len() + 1..];
    Some(address)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: u64, address: &str, role: Role) -> Member {
        let address = address.to_owned();
        Member { id, address, role }
    }

    #[test]
    fn list_is_decoded_only_if_it_is_whole() {
        let members = [
            member(7, "a:1", Role::Voter),
            member(8, "[::1]:22", Role::StandBy),
        ];
        let bytes = encode(&members);
        assert_eq!(
            bytes[..22],
            *b"\x01\x02\0\0\0\0\0\0\0\x07\0\0\0\0\0\0\0a:1\0\x01"
        );
        assert_eq!(decode(&bytes).unwrap(), members);
        assert!((0..bytes.len()).all(|length| decode(&bytes[..length]).is_none()));
    }

    #[test]
    fn empty_list_and_repeated_or_missing_ids_are_refused() {
        assert_eq!(decode(&encode(&[])), None);
        for (id, address) in [(0, "b:1"), (7, "b:1"), (8, "a:1")] {
            let members = [
                member(7, "a:1", Role::Voter),
                member(id, address, Role::Spare),
            ];
            assert_eq!(decode(&encode(&members)), None);
        }
    }
}
