//! All limits in force.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Instant;

use admin_api::gravenpb::limit_bound::Measure;
use admin_api::gravenpb::limit_target::Scope;
use bytes::Bytes;

use crate::prefix_index::PrefixIndex;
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
    /// Whether any rule has something to tell the peers. All rules and later tables share it.
    pub(crate) has_reports: Arc<AtomicBool>,
}

impl Table {
    /// `roles` are sorted. A limit that has not changed keeps its counters.
    pub(crate) fn new<'r>(
        roles: impl Iterator<Item = &'r Arc<str>>,
        previous: &Table,
        now: Instant,
    ) -> Table {
        let has_reports = Arc::clone(&previous.has_reports);
        let load = |role: &Arc<str>| {
            let limit = StoredLimit::parse(role)?;
            Some(Arc::new(Rule::new(Arc::clone(role), limit, Arc::clone(&has_reports), now)))
        };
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
            has_reports,
        }
    }
}
