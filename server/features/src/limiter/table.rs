//! All limits in force.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::{Duration, Instant};

use bytes::Bytes;
use server_base::admin_api::gravenpb::limit_bound::Measure;
use server_base::admin_api::gravenpb::limit_target::Scope;

use crate::limiter::limit::Limit;
use crate::limiter::prefix_index::PrefixIndex;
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
