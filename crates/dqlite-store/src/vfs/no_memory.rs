//! Other systems than Linux run no node, and get no advice about memory.

pub(crate) const fn page_bytes() -> usize {
    4096
}

pub(crate) const fn use_huge_page(_: &mut [u8]) {}

pub(crate) const fn release<const N: usize>(_: &mut [&mut [u8; N]]) {}
