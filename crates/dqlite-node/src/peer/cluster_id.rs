//! The identity of a cluster: a random number that its first leader draws, and that never changes.

use std::fmt;
use std::num::NonZeroU64;

pub(crate) use dqlite_store::INTERNAL_DATABASE;

/// Its text is 16 hexadecimal digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ClusterId(NonZeroU64);

impl ClusterId {
    /// 0 stands for an id that is not known.
    pub(crate) fn from_number(number: u64) -> Option<Self> {
        NonZeroU64::new(number).map(Self)
    }

    pub(crate) const fn number(self) -> u64 {
        self.0.get()
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        let number = u64::from_str_radix(text, 16).ok()?;
        Self::from_number(number).filter(|id| id.to_string() == text)
    }

    /// Returns both ids if they are known and differ.
    pub(crate) fn conflict(one: Option<Self>, other: Option<Self>) -> Option<(Self, Self)> {
        one.zip(other).filter(|(one, other)| one != other)
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_complete_text_is_an_id() {
        let id = ClusterId::parse("00000000000000fe");
        assert_eq!(id.map(ClusterId::number), Some(254));
        for text in ["", "fe", "0000000000000000", "+0000000000000fe"] {
            assert_eq!(ClusterId::parse(text), None, "{text}");
        }
    }
}
