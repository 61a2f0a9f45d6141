//! The pages of a state that are in memory: an immutable map with a cheap clone. PURE.
//!
//! The map is a radix tree. Each child carries the version of its last change, so a search for
//! newer pages costs as much as it finds.

use std::sync::Arc;

use crate::page::pool::Page;

/// A node has up to 64 children, one for each bit of its mask.
const BITS: u32 = 6;

#[derive(Clone, Default)]
pub(crate) struct Overlay {
    root: Arc<Node>,
    /// The levels of nodes below the root.
    depth: u32,
}

#[derive(Clone, Default)]
struct Node {
    mask: u64,
    children: Vec<(u64, Child)>,
}

#[derive(Clone)]
enum Child {
    Page(Page),
    Node(Arc<Node>),
}

impl Overlay {
    pub(crate) fn get(&self, number: u32) -> Option<&Page> {
        let (mut node, mut depth) = (&*self.root, self.depth);
        if !self.reaches(number) {
            return None;
        }
        loop {
            match &node.children[node.find(digit(number, depth)).ok()?].1 {
                Child::Page(page) => return Some(page),
                Child::Node(child) => (node, depth) = (child, depth - 1),
            }
        }
    }

    pub(crate) fn insert(&mut self, number: u32, version: u64, page: Page) {
        while !self.reaches(number) {
            if let Some(newest) = self.root.children.iter().map(|child| child.0).max() {
                let children = vec![(newest, Child::Node(Arc::clone(&self.root)))];
                self.root = Arc::new(Node { mask: 1, children });
            }
            self.depth += 1;
        }
        let mut node = Arc::make_mut(&mut self.root);
        for depth in (1..=self.depth).rev() {
            let child = node.entry(digit(number, depth), || Child::Node(Arc::default()));
            child.0 = child.0.max(version);
            let Child::Node(next) = &mut child.1 else {
                unreachable!("only the lowest nodes have pages");
            };
            node = Arc::make_mut(next);
        }
        let child = node.entry(digit(number, 0), || Child::Page(Page::clone(&page)));
        *child = (version, Child::Page(page));
    }

    /// Removes the pages behind this one.
    pub(crate) fn truncate(&mut self, last: u32) {
        if !self.reaches(last) {
            return;
        }
        let mut node = Arc::make_mut(&mut self.root);
        for depth in (0..=self.depth).rev() {
            let digit = digit(last, depth);
            node.mask &= u64::MAX >> (63 - digit);
            node.children.truncate(node.mask.count_ones() as usize);
            match node.find(digit).map(|index| &mut node.children[index].1) {
                Ok(Child::Node(next)) => node = Arc::make_mut(next),
                _ => return,
            }
        }
    }

    /// Visits the number, version and content of each page that is newer than `version`, in order.
    pub(crate) fn visit_newer<'a>(
        &'a self,
        version: u64,
        mut visit: impl FnMut(u32, u64, &'a Page),
    ) {
        self.root.visit_newer(0, version, &mut visit);
    }

    const fn reaches(&self, number: u32) -> bool {
        number as u64 >> (BITS * (self.depth + 1)) == 0
    }
}

impl Node {
    /// The index of a child, or the index at which the child belongs.
    const fn find(&self, digit: u32) -> Result<usize, usize> {
        let index = (self.mask & ((1 << digit) - 1)).count_ones() as usize;
        if self.mask >> digit & 1 == 1 {
            Ok(index)
        } else {
            Err(index)
        }
    }

    fn entry(&mut self, digit: u32, create: impl FnOnce() -> Child) -> &mut (u64, Child) {
        let index = self.find(digit).unwrap_or_else(|index| {
            self.mask |= 1 << digit;
            self.children.insert(index, (0, create()));
            index
        });
        &mut self.children[index]
    }

    fn visit_newer<'a>(
        &'a self,
        prefix: u32,
        after: u64,
        visit: &mut impl FnMut(u32, u64, &'a Page),
    ) {
        let mut mask = self.mask;
        for (version, child) in &self.children {
            let number = prefix << BITS | mask.trailing_zeros();
            mask &= mask - 1;
            match child {
                _ if *version <= after => {}
                Child::Page(page) => visit(number, *version, page),
                Child::Node(node) => node.visit_newer(number, after, visit),
            }
        }
    }
}

const fn digit(number: u32, depth: u32) -> u32 {
    number >> (BITS * depth) & 63
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::page::pool::zero_page;

    proptest! {
        #[test]
        fn overlay_equals_a_map(
            steps in vec((any::<u32>(), 0..32_u32, 0..8_u8), 1..200),
            since in 0..200_u64,
        ) {
            let (mut overlay, mut model) = (Overlay::default(), BTreeMap::new());
            for (version, (bits, shift, kind)) in (1..).zip(steps) {
                let number = bits >> shift;
                prop_assert_eq!(overlay.get(number).is_some(), model.contains_key(&number));
                if kind == 0 {
                    overlay.truncate(number);
                    model.retain(|other, _| *other <= number);
                } else {
                    overlay.insert(number, version, zero_page());
                    model.insert(number, version);
                }
            }
            let mut newer = Vec::new();
            overlay.visit_newer(since, |number, version, _| newer.push((number, version)));
            model.retain(|_, version| *version > since);
            prop_assert_eq!(newer, Vec::from_iter(model));
        }
    }
}
