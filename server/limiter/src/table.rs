//! All limits in force, and the search for those of a key or a client.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use admin_api::gravenpb::limit_bound::Measure;
use admin_api::gravenpb::limit_target::Scope;
use bytes::Bytes;

use crate::role::StoredLimit;
use crate::rule::Rule;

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
}

impl Table {
    /// `roles` are sorted. A limit that has not changed keeps its counters.
    pub(crate) fn new<'r>(
        roles: impl Iterator<Item = &'r Arc<str>>,
        previous: &Table,
        now: Instant,
    ) -> Table {
        let load =
            |role: &Arc<str>| Some(Arc::new(Rule::new(Arc::clone(role), StoredLimit::parse(role)?, now)));
        let mut all: Vec<_> =
            roles.filter_map(|role| previous.by_role.get(role).cloned().or_else(|| load(role))).collect();
        all.sort_by(|one, other| (&one.limit.target, one.version).cmp(&(&other.limit.target, other.version)));
        let versions = all.chunk_by(|one, other| one.limit.target == other.limit.target);
        let rules: Vec<_> = versions.filter_map(|versions| versions.last().cloned()).collect();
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
            rules,
        }
    }
}

/// Rules sorted by prefix. Each prefix of a key is also a prefix of the last entry that does not sort after the key. So
/// one binary search and that entry's parents find them all.
#[derive(Default)]
pub(crate) struct PrefixIndex(Vec<Entry>);

struct Entry {
    prefix: Box<[u8]>,
    /// The nearest earlier entry that is a prefix of this one.
    parent: Option<usize>,
    rule: Arc<Rule>,
}

impl PrefixIndex {
    fn new(rules: impl Iterator<Item = Arc<Rule>>) -> PrefixIndex {
        let mut index = PrefixIndex::default();
        for rule in rules {
            let prefix = Box::<[u8]>::from(&rule.limit.target.name[..]);
            let parent = index.prefixes_of(&prefix).next();
            index.0.push(Entry { prefix, parent, rule });
        }
        index
    }

    pub(crate) fn rules(&self) -> impl Iterator<Item = &Rule> {
        self.0.iter().map(|entry| &*entry.rule)
    }

    /// The rules of a key, longest prefix first.
    pub(crate) fn find<'t>(&'t self, key: &[u8]) -> impl Iterator<Item = &'t Rule> {
        let rules = self.prefixes_of(key).map(|at| &*self.0[at].rule);
        rules
            .filter(|rule| rule.limit.target.scope != Scope::Key || rule.limit.target.name.len() == key.len())
    }

    fn prefixes_of(&self, key: &[u8]) -> impl Iterator<Item = usize> {
        let last = self.0.partition_point(|entry| *entry.prefix <= *key).checked_sub(1);
        std::iter::successors(last, |at| self.0[*at].parent)
            .skip_while(|at| !key.starts_with(&self.0[*at].prefix))
    }
}
