//! All limits in force.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::{Duration, Instant};

use bytes::Bytes;
use server_base::admin_api::gravenpb::limit_bound::Measure;
use server_base::admin_api::gravenpb::limit_target::Scope;

use crate::limiter::limit::Limit;
use crate::limiter::role::StoredLimit;
use crate::limiter::rule::Rule;

#[derive(Default)]
pub(crate) struct Table {
    /// Sorted by target.
    pub(crate) rules: Vec<Arc<Rule>>,
    pub(crate) by_role: HashMap<Arc<str>, Arc<Rule>>,
    pub(crate) clients: HashMap<Bytes, Arc<Rule>>,
    pub(crate) writes: PrefixIndex,
    pub(crate) reads: PrefixIndex,
    /// The rules that need sums of sizes.
    pub(crate) sizes: PrefixIndex,
    /// Whether any rule has something to tell the peers. All rules and later tables share it.
    pub(crate) has_reports: Arc<AtomicBool>,
    /// The requests that this member has rejected. It is shared in the same way.
    pub(crate) rejected: Arc<AtomicU64>,
    /// Seconds since 1970.
    pub(crate) first_expiry: Option<u64>,
}

impl Table {
    /// `roles` are sorted. A limit that has not changed keeps its counters.
    pub(crate) fn new<'r>(
        roles: impl Iterator<Item = &'r Arc<str>>,
        previous: &Table,
        now: Instant,
        unix_time: Duration,
    ) -> Table {
        let parse = |role: &Arc<str>| {
            let known = previous.by_role.get(role).filter(|rule| !rule.limit.is_temporary());
            let known = known.map(|rule| StoredLimit { limit: rule.limit.clone(), version: rule.version });
            Some((Arc::clone(role), known.or_else(|| StoredLimit::parse(role))?))
        };
        let mut all: Vec<_> = roles.filter_map(parse).collect();
        all.sort_by(|(_, one), (_, other)| one.order().cmp(&other.order()));
        let load = |versions: &[(Arc<str>, StoredLimit)]| {
            let (role, stored, permanent) = in_force(versions, unix_time)?;
            let known = previous.by_role.get(&role).cloned();
            Some(known.unwrap_or_else(|| {
                Arc::new(Rule::new(
                    role,
                    stored,
                    permanent,
                    Arc::clone(&previous.has_reports),
                    Arc::clone(&previous.rejected),
                    now,
                ))
            }))
        };
        let versions = all.chunk_by(|(_, one), (_, other)| one.limit.target == other.limit.target);
        let rules: Vec<_> = versions.filter_map(load).collect();
        let (clients, of_keys): (Vec<_>, Vec<_>) =
            rules.iter().cloned().partition(|rule| rule.limit.target.scope == Scope::Client);
        let index =
            |has: fn(&Rule) -> bool| PrefixIndex::new(of_keys.iter().filter(|rule| has(rule)).cloned());
        Table {
            by_role: rules.iter().map(|rule| (Arc::clone(&rule.role), Arc::clone(rule))).collect(),
            clients: clients.into_iter().map(|rule| (rule.limit.target.name.clone(), rule)).collect(),
            writes: index(|rule| rule.limit.bounds().any(|(measure, _)| measure != Measure::ReadBytes)),
            reads: index(|rule| rule.limit.max(Measure::ReadBytes).is_some()),
            sizes: index(|rule| rule.limit.bounds_size() && rule.limit.target.scope != Scope::EachKey),
            first_expiry: rules.iter().filter_map(|rule| rule.limit.first_expiry()).min(),
            rules,
            has_reports: Arc::clone(&previous.has_reports),
            rejected: Arc::clone(&previous.rejected),
        }
    }
}

/// The bounds of one target at `unix_time`, their name in reports, and the permanent limit below any temporary bounds.
fn in_force(
    versions: &[(Arc<str>, StoredLimit)],
    unix_time: Duration,
) -> Option<(Arc<str>, StoredLimit, Option<Limit>)> {
    let permanent = versions.iter().rfind(|(_, stored)| !stored.limit.is_temporary());
    let temporary =
        versions.iter().rfind(|(_, stored)| stored.limit.is_temporary()).and_then(|(_, stored)| {
            Some(StoredLimit { limit: stored.limit.in_force(unix_time)?, version: stored.version })
        });
    match (temporary, permanent) {
        (None, permanent) => permanent.map(|(role, stored)| (Arc::clone(role), stored.clone(), None)),
        (Some(temporary), None) => Some((temporary.role().into(), temporary, None)),
        (Some(temporary), Some((role, permanent))) => {
            let name = format!("{role} {}", temporary.role());
            let both =
                StoredLimit { limit: temporary.limit.or(&permanent.limit), version: temporary.version };
            Some((name.into(), both, Some(permanent.limit.clone())))
        }
    }
}

/// Finds the rules whose prefix a key has.
///
/// A Patricia trie reads only the bytes of the key in which prefixes differ, and leads to one entry. Each prefix of the
/// key is also a prefix of that entry, so the entry's parents include them all.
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
