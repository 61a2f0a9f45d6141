//! The pages of a state that are in memory: an immutable map with a cheap clone. PURE.
//!
//! The map is a radix tree. Each child carries the version of its last change, so a search for
//! newer pages costs as much as it finds.

use std::iter;
use std::sync::Arc;

use super::Content;

/// A node has up to 16 children. A change copies the nodes above its page, and counts a reference
/// to each of their children. Most of those counters are not in the processor's cache, so wider
/// nodes make each commit slower.
const BITS: u32 = 4;
const MAX_DIGIT: u32 = (1 << BITS) - 1;

#[derive(Clone, Default)]
pub(super) struct Overlay {
    root: Node,
    /// The levels of nodes below the root.
    depth: u32,
}

/// A node has only the children that exist. With the mask `0b1010`, they have the digits 1 and 3.
///
/// The mask lies in the parent, so a search reads one block of memory for each level.
#[derive(Clone, Default)]
struct Node {
    mask: u16,
    children: Arc<[Entry]>,
}

#[derive(Clone)]
struct Entry {
    /// No page at or below this child is newer.
    version: u64,
    child: Child,
}

#[derive(Clone)]
enum Child {
    Page(Content),
    Node(Node),
}

impl Overlay {
    pub(super) fn get(&self, number: u32) -> Option<&Content> {
        self.get_with_version(number).map(|(page, _)| page)
    }

    /// A page, and the version that has written it.
    pub(super) fn get_with_version(&self, number: u32) -> Option<(&Content, u64)> {
        if !self.reaches(number) {
            return None;
        }

        let mut node = &self.root;
        let mut depth = self.depth;
        loop {
            let index = node.find(digit(number, depth)).ok()?;
            let entry = &node.children[index];
            match &entry.child {
                Child::Page(page) => return Some((page, entry.version)),
                Child::Node(child) => node = child,
            }
            depth -= 1;
        }
    }

    pub(super) fn insert(&mut self, number: u32, version: u64, content: Content) {
        // The tree grows at its top: the old root becomes the first child of a new one.
        while !self.reaches(number) {
            if let Some(newest) = self.root.children.iter().map(|entry| entry.version).max() {
                let old_root = Entry {
                    version: newest,
                    child: Child::Node(self.root.clone()),
                };
                self.root = Node {
                    mask: 1,
                    children: Arc::new([old_root]),
                };
            }
            self.depth += 1;
        }

        // `entry` copies each node of the path that another state shares.
        let mut node = &mut self.root;
        for depth in (1..=self.depth).rev() {
            let entry = node.entry(digit(number, depth), || Child::Node(Node::default()));
            entry.version = entry.version.max(version);
            let Child::Node(next) = &mut entry.child else {
                unreachable!("only the lowest nodes have pages");
            };
            node = next;
        }

        let entry = node.entry(digit(number, 0), || Child::Page(content.clone()));
        *entry = Entry {
            version,
            child: Child::Page(content),
        };
    }

    /// Removes the pages after this one.
    pub(super) fn truncate(&mut self, last: u32) {
        if !self.reaches(last) {
            return;
        }

        // Each node on the path to the last page loses the children to the right of the path.
        let mut node = &mut self.root;
        for depth in (0..=self.depth).rev() {
            let digit = digit(last, depth);
            node.mask &= u16::MAX >> (MAX_DIGIT - digit);
            node.children = node.children[..node.mask.count_ones() as usize].into();

            let Ok(index) = node.find(digit) else {
                return;
            };
            match &mut Arc::make_mut(&mut node.children)[index].child {
                Child::Node(next) => node = next,
                Child::Page(_) => return,
            }
        }
    }

    /// Visits the number, version and content of each page that is newer than `version`, in order.
    pub(super) fn visit_newer<'a>(
        &'a self,
        version: u64,
        mut visit: impl FnMut(u32, u64, &'a Content),
    ) {
        self.root.visit_newer(0, version, &mut visit);
    }

    /// Returns true if the tree is high enough for this page.
    const fn reaches(&self, number: u32) -> bool {
        number as u64 >> (BITS * (self.depth + 1)) == 0
    }
}

impl Node {
    /// The index of a child, or the index at which the child belongs.
    const fn find(&self, digit: u32) -> Result<usize, usize> {
        let bit = 1 << digit;
        let children_before = (self.mask & (bit - 1)).count_ones() as usize;
        if self.mask & bit == 0 {
            Err(children_before)
        } else {
            Ok(children_before)
        }
    }

    fn entry(&mut self, digit: u32, create: impl FnOnce() -> Child) -> &mut Entry {
        let index = match self.find(digit) {
            Ok(index) => index,
            Err(index) => {
                let added = iter::once(Entry {
                    version: 0,
                    child: create(),
                });
                let (before, after) = self.children.split_at(index);
                let children = before.iter().cloned().chain(added);

                self.children = children.chain(after.iter().cloned()).collect();
                self.mask |= 1 << digit;
                index
            }
        };
        &mut Arc::make_mut(&mut self.children)[index]
    }

    fn visit_newer<'a>(
        &'a self,
        prefix: u32,
        after: u64,
        visit: &mut impl FnMut(u32, u64, &'a Content),
    ) {
        let mut digits_left = self.mask;
        for entry in &*self.children {
            // The lowest bit that is left is the digit of this child.
            let number = prefix << BITS | digits_left.trailing_zeros();
            digits_left &= digits_left - 1;

            if entry.version <= after {
                continue;
            }
            match &entry.child {
                Child::Page(page) => visit(number, entry.version, page),
                Child::Node(node) => node.visit_newer(number, after, visit),
            }
        }
    }
}

/// The part of a page's number that chooses the child at this depth; 0 is the lowest node.
const fn digit(number: u32, depth: u32) -> u32 {
    number >> (BITS * depth) & MAX_DIGIT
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
                    overlay.insert(number, version, Content::Page(zero_page()));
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
