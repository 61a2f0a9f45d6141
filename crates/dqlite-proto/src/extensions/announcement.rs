//! How a server announces the rows under `extensions`: each has the capability bit of its number.

use crate::extensions::capability::Capabilities;
use crate::message::RequestKind;

/// The number of the first extension, and its bit.
const FIRST: u8 = RequestKind::BATCH.0;
const FIRST_BIT: u16 = 4;

impl Capabilities {
    /// The features of our nodes: they interrupt statements, and answer all extensions.
    pub const NODE: Self = {
        let (mut all, mut number) = (Self::OURS.without_files(), FIRST);
        while RequestKind(number).name().is_some() {
            let bit = bit(number).expect("the capabilities have no free bit");
            all = Self(all.0 | bit);
            number = number.saturating_add(1);
        }
        all
    };

    /// Returns true for a standard request, and for an extension that the server announces.
    pub const fn supports(self, kind: RequestKind) -> bool {
        match bit(kind.0) {
            Some(bit) => self.0 & bit != 0,
            None => kind.0 < FIRST,
        }
    }
}

const fn bit(number: u8) -> Option<u16> {
    match number.checked_sub(FIRST) {
        Some(index) if index as u32 <= FIRST_BIT.leading_zeros() => Some(FIRST_BIT << index),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extensions_have_their_released_bits() {
        let none = Capabilities::default();
        let released = [
            (RequestKind::BATCH, Capabilities::OURS),
            (RequestKind::POSITION, none.with_local_reads()),
            (RequestKind::BARRIER, none.with_barriers()),
            (RequestKind::STATUS, none.with_status()),
        ];
        for (kind, _) in released {
            assert!(Capabilities::NODE.supports(kind) && !none.supports(kind));
            for (announced, capabilities) in released {
                assert_eq!(capabilities.supports(kind), announced == kind);
            }
        }
        assert!(none.supports(RequestKind::WEIGHT));
        assert!(!Capabilities::NODE.supports(RequestKind(u8::MAX)));
    }
}
