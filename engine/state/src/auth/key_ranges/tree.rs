//! Authorizes a range whose end is not after its start.
//!
//! Such a range has no keys, but a txn that contains it succeeds or fails as a whole, and all members must agree. etcd
//! allows it if a search of its red-black tree of permissions finds one that contains the start key. The search stops
//! at permissions between the range's end and its start, so the result depends on the tree's shape. This tree has the
//! same shape as in etcd 3.7.

use super::KeyInterval;

// The indices of `Node::sides`.
const LEFT: usize = 0;
const RIGHT: usize = 1;

fn opposite(side: usize) -> usize {
    if side == LEFT { RIGHT } else { LEFT }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Tree(Option<Box<Node>>);

#[derive(Clone, Debug)]
struct Node {
    span: KeyInterval,
    is_red: bool,
    sides: [Tree; 2],
}

impl Tree {
    /// Inserts the intervals in this order.
    pub(super) fn of(ranges: &[KeyInterval]) -> Tree {
        let mut tree = Tree::default();
        for span in ranges {
            tree.insert(span);
            tree.root().is_red = false;
        }
        tree
    }

    /// `end` is not after `key`.
    pub(super) fn finds(&self, key: &[u8], end: &[u8]) -> bool {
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
