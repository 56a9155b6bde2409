//! Finds the rules whose prefix a key has.
//!
//! A Patricia trie reads only the bytes of the key in which prefixes differ, and leads to one entry. Each prefix of the
//! key is also a prefix of that entry, so the entry's parents include them all.

use std::collections::VecDeque;
use std::sync::Arc;

use server_base::admin_api::gravenpb::limit_target::Scope;

use crate::limiter::rule::Rule;

#[derive(Default)]
pub(crate) struct PrefixIndex {
    /// Sorted by prefix.
    entries: Vec<Entry>,
    /// The root is first.
    nodes: Vec<Node>,
}

struct Entry {
    prefix: Box<[u8]>,
    /// The nearest earlier entry that is a prefix of this one.
    parent: Option<usize>,
    rule: Arc<Rule>,
}

/// Consecutive entries that share their first `depth` bytes.
struct Node {
    depth: usize,
    /// The last entry of exactly that length, or else the first one.
    entry: usize,
    /// The node for each next byte from `first_byte` on, or 0.
    children: Vec<u32>,
    first_byte: u8,
}

impl Node {
    fn child(&self, key: &[u8]) -> Option<usize> {
        let offset = key.get(self.depth)?.checked_sub(self.first_byte)?;
        self.children.get(usize::from(offset)).filter(|child| **child > 0).map(|child| *child as usize)
    }
}

impl PrefixIndex {
    /// `rules` are sorted by name.
    pub(crate) fn new(rules: impl Iterator<Item = Arc<Rule>>) -> PrefixIndex {
        let mut index = PrefixIndex::default();
        for rule in rules {
            let prefix = Box::<[u8]>::from(&rule.limit.target.name[..]);
            let parent = index.prefixes_from(index.entries.len().checked_sub(1), &prefix).next();
            index.entries.push(Entry { prefix, parent, rule });
        }
        index.nodes = build_trie(&index.entries);
        index
    }

    pub(crate) fn rules(&self) -> impl Iterator<Item = &Rule> {
        self.entries.iter().map(|entry| &*entry.rule)
    }

    /// The rules of a key, longest prefix first.
    pub(crate) fn find<'t>(&'t self, key: &[u8]) -> impl Iterator<Item = &'t Arc<Rule>> {
        let path = std::iter::successors(self.nodes.first(), |node| self.nodes.get(node.child(key)?));
        self.prefixes_from(path.last().map(|node| node.entry), key)
            .map(|at| &self.entries[at].rule)
            .filter(|rule| rule.limit.target.scope != Scope::Key || rule.limit.target.name.len() == key.len())
    }

    /// The prefixes of `key` among this entry and its parents.
    fn prefixes_from(&self, entry: Option<usize>, key: &[u8]) -> impl Iterator<Item = usize> {
        std::iter::successors(entry, |at| self.entries[*at].parent)
            .skip_while(|at| !key.starts_with(&self.entries[*at].prefix))
    }
}

/// Breadth first, so a node's number follows from its place in the queue.
fn build_trie(entries: &[Entry]) -> Vec<Node> {
    let mut nodes = Vec::new();
    let mut queue = VecDeque::from([(0, entries)]);
    while let Some((start, group)) = queue.pop_front()
        && let Some((first, last)) = group.first().zip(group.last())
    {
        let depth = first.prefix.iter().zip(&last.prefix).take_while(|(one, other)| one == other).count();
        let (exact, longer) = group.split_at(group.partition_point(|entry| entry.prefix.len() == depth));
        let first_byte = longer.first().map_or(0, |entry| entry.prefix[depth]);
        let (mut children, mut next) = (Vec::new(), start + exact.len());
        for child in longer.chunk_by(|one, other| one.prefix[depth] == other.prefix[depth]) {
            queue.push_back((next, child));
            next += child.len();
            children.resize(usize::from(child[0].prefix[depth] - first_byte), 0);
            children.push((nodes.len() + queue.len()) as u32);
        }
        nodes.push(Node { depth, entry: start + exact.len().saturating_sub(1), children, first_byte });
    }
    nodes
}
