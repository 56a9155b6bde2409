//! Sets of keys, merged from the ranges of permissions.

use bytes::Bytes;
use engine::{End, KeyRange};

/// The range end that means "all keys from the start key".
const FROM_KEY: &[u8] = b"\0";

/// The keys from `first` up to but excluding `end`; unbounded if `end` is `None`.
#[derive(Clone, Debug, PartialEq, Eq)]
struct KeyInterval {
    first: Bytes,
    end: Option<Bytes>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct KeyRanges {
    /// Sorted, and neither overlapping nor adjacent, so that a request may span several permissions.
    merged: Vec<KeyInterval>,
    /// The same permissions without merging, for ranges that have no keys.
    as_granted: Tree,
}

impl KeyRanges {
    /// Merges etcd's (key, range end) pairs, given in the order of the roles and their permissions.
    pub(super) fn merge(granted: impl Iterator<Item = (Bytes, Bytes)>) -> KeyRanges {
        let mut all: Vec<KeyInterval> =
            granted.map(|(key, range_end)| KeyInterval::new(key, &range_end)).collect();
        // The tree's shape depends on the order of insertion, so it is built before the sort.
        let as_granted = Tree::of(&all);

        all.sort_by(|a, b| a.first.cmp(&b.first));
        let mut merged: Vec<KeyInterval> = Vec::new();
        for span in all {
            match merged.last_mut() {
                Some(last) if last.end.as_ref().is_none_or(|end| *end >= span.first) => {
                    last.end = match (last.end.take(), span.end) {
                        (Some(one), Some(other)) => Some(one.max(other)),
                        _ => None,
                    };
                }
                _ => merged.push(span),
            }
        }
        KeyRanges { merged, as_granted }
    }

    /// The set as disjoint ranges, in order.
    pub(super) fn to_vec(&self) -> Vec<KeyRange> {
        let range = |span: &KeyInterval| KeyRange {
            start: span.first.clone(),
            end: span.end.clone().map_or(End::Unbounded, End::Before),
        };
        self.merged.iter().map(range).filter(|range| !range.is_empty()).collect()
    }

    /// Whether the set contains the whole range.
    pub(super) fn cover(&self, key: &[u8], range_end: &[u8]) -> bool {
        // Only the last interval that starts at or before the key can contain the range.
        let after = self.merged.partition_point(|span| span.first[..] <= *key);
        let Some(span) = self.merged[..after].last() else { return false };
        match range_end {
            [] => span.ends_after(key),
            FROM_KEY => span.end.is_none(),
            end if end <= key => self.as_granted.finds(key, end),
            end => span.end.as_ref().is_none_or(|last| *end <= last[..]),
        }
    }
}

impl KeyInterval {
    fn ends_after(&self, key: &[u8]) -> bool {
        self.end.as_ref().is_none_or(|end| *key < end[..])
    }

    /// Orders intervals by their start and then by their end, with unbounded ones last.
    fn sort_key(&self) -> impl Ord {
        (&self.first, self.end.is_none(), &self.end)
    }

    fn new(key: Bytes, range_end: &Bytes) -> KeyInterval {
        let end = match &range_end[..] {
            [] => Some([&key[..], b"\0"].concat().into()),
            FROM_KEY => None,
            _ => Some(range_end.clone()),
        };
        KeyInterval { first: key, end }
    }
}

// The indices of `Node::sides`.
const LEFT: usize = 0;
const RIGHT: usize = 1;

fn opposite(side: usize) -> usize {
    if side == LEFT { RIGHT } else { LEFT }
}

/// Authorizes a range whose end is not after its start.
///
/// Such a range has no keys, but a txn that contains it succeeds or fails as a whole, and all members must agree. etcd
/// allows it if a search of its red-black tree of permissions finds one that contains the start key. The search stops
/// at permissions between the range's end and its start, so the result depends on the tree's shape. This tree has the
/// same shape as in etcd 3.7.
#[derive(Clone, Debug, Default)]
struct Tree(Option<Box<Node>>);

#[derive(Clone, Debug)]
struct Node {
    span: KeyInterval,
    is_red: bool,
    sides: [Tree; 2],
}

impl Tree {
    /// Inserts the intervals in this order.
    fn of(ranges: &[KeyInterval]) -> Tree {
        let mut tree = Tree::default();
        for span in ranges {
            tree.insert(span);
            tree.root().is_red = false;
        }
        tree
    }

    /// `end` is not after `key`.
    fn finds(&self, key: &[u8], end: &[u8]) -> bool {
        let Some(node) = &self.0 else { return false };
        if *key < node.span.first[..] {
            return node.sides[LEFT].finds(key, end);
        }
        if node.span.ends_after(key) {
            return true;
        }
        // The search stops at a permission that starts between the range's end and its start.
        node.span.first[..] < *end && node.sides.iter().any(|side| side.finds(key, end))
    }

    fn insert(&mut self, span: &KeyInterval) {
        let Some(node) = &mut self.0 else {
            self.0 = Some(Box::new(Node { span: span.clone(), is_red: true, sides: Default::default() }));
            return;
        };
        let side = if span.sort_key() < node.span.sort_key() { LEFT } else { RIGHT };
        node.sides[side].insert(span);
        self.balance(side);
    }

    /// Fixes two consecutive red nodes on this side of the root.
    fn balance(&mut self, side: usize) {
        let node = self.root();
        let other = opposite(side);
        let child = node.sides[side].root();
        let is_zigzag = child.sides[other].is_red();
        let has_two_reds = child.is_red && child.sides.iter().any(Tree::is_red);
        if !has_two_reds {
            return;
        }

        // If both children are red, new colors are enough.
        node.is_red = true;
        if node.sides[other].is_red() {
            for child in &mut node.sides {
                child.root().is_red = false;
            }
            return;
        }

        if is_zigzag {
            node.sides[side].rotate(other);
        }
        self.rotate(side);
        self.root().is_red = false;
    }

    /// A rotation: the child on this side becomes the root.
    fn rotate(&mut self, side: usize) {
        let mut child = std::mem::take(&mut self.root().sides[side]);
        let other = opposite(side);
        self.root().sides[side] = std::mem::take(&mut child.root().sides[other]);
        child.root().sides[other] = std::mem::take(self);
        *self = child;
    }

    fn is_red(&self) -> bool {
        self.0.as_ref().is_some_and(|node| node.is_red)
    }

    fn root(&mut self) -> &mut Node {
        self.0.as_deref_mut().expect("only trees that have a node are balanced")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ranges(granted: &[(&'static str, &'static str)]) -> KeyRanges {
        KeyRanges::merge(granted.iter().map(|(key, end)| (Bytes::from(*key), Bytes::from(*end))))
    }

    #[test]
    fn adjacent_ranges_merge() {
        let granted = ranges(&[("m", "p"), ("a", "c"), ("c", "f"), ("x", ""), ("x\0", ""), ("d", "e")]);
        for (key, end, covered) in [
            ("a", "f", true),
            ("a", "f\0", false),
            ("b", "e", true),
            ("f", "", false),
            ("e\u{7f}", "", true),
            ("m", "p", true),
            ("e", "n", false),
            ("x", "x\0\0", true),
            ("x", "y", false),
            ("x\0\0", "", false),
            ("m", "\0", false),
            ("", "a", false),
            // Empty ranges, inside and outside the granted ones.
            ("o", "n", true),
            ("o", "b", false),
            ("g", "f", false),
        ] {
            assert_eq!(granted.cover(key.as_bytes(), end.as_bytes()), covered, "{key:?} to {end:?}");
        }
    }

    #[test]
    fn a_backward_range_is_allowed_if_the_search_gets_to_its_key() {
        let low = ("a", "c");
        let middle = ("c", "m");
        let high = ("m", "p");
        for (granted, covered) in [
            (&[high][..], true),
            (&[low, high][..], true),
            (&[high, middle][..], true),
            (&[middle, high][..], false),
            // One and two rotations make `middle` the root.
            (&[low, middle, high][..], false),
            (&[high, low, middle][..], false),
        ] {
            assert_eq!(ranges(granted).cover(b"n", b"b"), covered, "{granted:?}");
        }
    }

    #[test]
    fn an_unbounded_range_absorbs_later_ones() {
        let granted = ranges(&[("q", "\0"), ("z", "zz"), ("b", "c")]);
        assert_eq!(granted.merged, ranges(&[("b", "c"), ("q", "\0")]).merged);
        assert!(granted.cover(b"q", b"\0") && granted.cover(b"zzz", b"\0") && granted.cover(b"r", b"s"));
        assert!(!granted.cover(b"p", b"\0") && !granted.cover(b"b", b"\0"));
        assert!(ranges(&[("\0", "\0")]).cover(b"\0", b"\0"));
        assert!(!ranges(&[]).cover(b"a", b""));
    }
}
