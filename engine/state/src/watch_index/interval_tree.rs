//! A map from key ranges to values that finds all ranges containing a key.
//!
//! It is a treap: a search tree by range, and a heap by random priority, so its depth is logarithmic whatever ranges
//! clients choose. Each node knows the highest end in its subtree, so a search skips subtrees that end before the key.

use std::cmp::Ordering;
use std::hash::{BuildHasher, RandomState};
use std::ops::ControlFlow;

use bytes::Bytes;

/// The exclusive end of a range.
#[derive(Clone, Debug, Hash, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Limit {
    Before(Bytes),
    Unbounded,
}

impl Limit {
    fn is_above(&self, key: &[u8]) -> bool {
        match self {
            Limit::Before(end) => key < &end[..],
            Limit::Unbounded => true,
        }
    }
}

/// A range of keys. Intervals are ordered by their start, and then by their end.
#[derive(Debug, Hash, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Interval {
    pub(super) start: Bytes,
    pub(super) end: Limit,
}

type Link<V> = Option<Box<Node<V>>>;

#[derive(Debug)]
struct Node<V> {
    interval: Interval,
    value: V,
    priority: u64,
    /// The highest end in this subtree.
    max_end: Limit,
    left: Link<V>,
    right: Link<V>,
}

impl<V> Node<V> {
    fn update_max_end(&mut self) {
        let mut max_end = &self.interval.end;
        if let Some(left) = &self.left {
            max_end = max_end.max(&left.max_end);
        }
        if let Some(right) = &self.right {
            max_end = max_end.max(&right.max_end);
        }
        self.max_end = max_end.clone();
    }
}

#[derive(Debug)]
pub(super) struct IntervalTree<V> {
    root: Link<V>,
    priorities: RandomState,
}

impl<V> IntervalTree<V> {
    pub(super) fn new() -> Self {
        Self { root: None, priorities: RandomState::new() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.root.is_none()
    }

    pub(super) fn get_mut(&mut self, interval: &Interval) -> Option<&mut V> {
        let mut link = &mut self.root;
        while let Some(node) = link {
            link = match interval.cmp(&node.interval) {
                Ordering::Less => &mut node.left,
                Ordering::Equal => return Some(&mut node.value),
                Ordering::Greater => &mut node.right,
            };
        }
        None
    }

    /// The interval must not be in the tree.
    pub(super) fn insert(&mut self, interval: Interval, value: V) {
        let (below, above) = split(self.root.take(), &|other| *other < interval);
        let priority = self.priorities.hash_one(&interval);
        let max_end = interval.end.clone();
        let node = Node { interval, value, priority, max_end, left: None, right: None };
        let below_with_node = merge(below, Some(Box::new(node)));
        self.root = merge(below_with_node, above);
    }

    pub(super) fn remove(&mut self, interval: &Interval) {
        let (below, rest) = split(self.root.take(), &|other| other < interval);
        let (_removed, above) = split(rest, &|other| other == interval);
        self.root = merge(below, above);
    }

    /// Calls `found` for each interval that contains `key`, in their order, until it breaks.
    pub(super) fn stab(&self, key: &[u8], found: &mut impl FnMut(&V) -> ControlFlow<()>) -> ControlFlow<()> {
        stab(&self.root, key, found)
    }

    #[cfg(test)]
    pub(super) fn depth(&self) -> usize {
        fn depth<V>(link: &Link<V>) -> usize {
            link.as_ref().map_or(0, |node| 1 + depth(&node.left).max(depth(&node.right)))
        }
        depth(&self.root)
    }
}

fn stab<V>(mut link: &Link<V>, key: &[u8], found: &mut impl FnMut(&V) -> ControlFlow<()>) -> ControlFlow<()> {
    while let Some(node) = link
        && node.max_end.is_above(key)
    {
        // This interval and all to its right start after the key.
        if key < &node.interval.start[..] {
            link = &node.left;
            continue;
        }
        stab(&node.left, key, found)?;
        if node.interval.end.is_above(key) {
            found(&node.value)?;
        }
        link = &node.right;
    }
    ControlFlow::Continue(())
}

/// Separates the lowest intervals, for which `is_low` holds, from the others.
fn split<V>(link: Link<V>, is_low: &impl Fn(&Interval) -> bool) -> (Link<V>, Link<V>) {
    let Some(mut node) = link else { return (None, None) };
    if is_low(&node.interval) {
        let (low, high) = split(node.right.take(), is_low);
        node.right = low;
        node.update_max_end();
        (Some(node), high)
    } else {
        let (low, high) = split(node.left.take(), is_low);
        node.left = high;
        node.update_max_end();
        (low, Some(node))
    }
}

/// All intervals of `low` must precede those of `high`.
fn merge<V>(low: Link<V>, high: Link<V>) -> Link<V> {
    let mut root = match (low, high) {
        (None, only) | (only, None) => return only,
        (Some(mut low), Some(high)) if low.priority > high.priority => {
            low.right = merge(low.right.take(), Some(high));
            low
        }
        (low, Some(mut high)) => {
            high.left = merge(low, high.left.take());
            high
        }
    };
    root.update_max_end();
    Some(root)
}
