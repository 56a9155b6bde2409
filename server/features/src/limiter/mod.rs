//! The limits of `gravenctl limit`. The member that receives a request checks it before it proposes it, so limits are no
//! input of apply.
//!
//! ```text
//!   stored   as the names of roles without permissions, which etcd replicates and hashes like Graven     role.rs
//!   expiry   part of the name; each member compares it with its clock, and proposes nothing              table.rs
//!   rates    each member has the whole allowance, and subtracts what its peers report                    rate.rs, report.rs
//!   reads    wait for their turn, and a list that has begun can end                                      read.rs, lists.rs
//!   sizes    each member measures its own store, and reserves space for its writes in flight             space.rs, measure.rs
//! ```
//!
//! This crate has no clock, thread or connection.

mod admit;
mod dry_run;
mod limit;
mod lists;
mod measure;
mod rate;
mod read;
mod read_queue;
mod read_rates;
mod report;
mod role;
mod rule;
mod space;
mod table;
mod target;

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

pub use admit::{Put, Write};
use arc_swap::ArcSwap;
use base::threads::lock;
pub use dry_run::{Affected, dry_run, largest_sizes};
use engine::Revision;
pub use limit::{Limit, measure_name};
use lists::Lists;
pub use read::{LimitedRead, Read, Turn, max_small_read_bytes};
pub use role::{StoredLimit, limit_roles};
use rule::Rule;
pub use rule::is_rate_rejection;
use server_base::admin_api::gravenpb::{LimitExpiry, LimitStatus};
pub use space::RESERVATION_TIME;
use table::Table;
pub use target::Target;

/// The limits in force, and their counters. A member's threads share them.
#[derive(Default)]
pub struct Limiter {
    is_active: AtomicBool,
    pub(crate) table: ArcSwap<Table>,
    /// The first change that has not been added to the sizes; 0 before the first scan. Measured sizes and
    /// reservations grow only under this lock. Take it before the locks of a rule.
    pub(crate) next_change: Mutex<Revision>,
    pub(crate) lists: Mutex<Lists>,
    /// The number of the newest waiting read.
    pub(crate) last_waiter: AtomicU64,
    /// The memory of the waiting reads.
    pub(crate) waiting_bytes: AtomicUsize,
}

/// The limit of a request's client, if it has one.
#[derive(Clone, Default)]
pub struct ClientLimit(pub(crate) Option<Arc<Rule>>);

impl Limiter {
    /// Whether there is any limit. If not, a request needs no other call.
    #[inline]
    pub fn is_active(&self) -> bool {
        self.is_active.load(Ordering::Relaxed)
    }

    /// Puts the limits of these sorted roles in force, unless they have expired. Call it on one thread only.
    pub fn load<'r>(&self, roles: impl Iterator<Item = &'r Arc<str>>, now: Instant, unix_time: Duration) {
        let table = Arc::new(Table::new(roles, &self.table.load(), now, unix_time));
        self.is_active.store(!table.rules.is_empty(), Ordering::Relaxed);
        let previous = self.table.swap(Arc::clone(&table));
        previous
            .rules
            .iter()
            .filter(|rule| !table.by_role.contains_key(&rule.role))
            .for_each(|rule| rule.retire());
    }

    /// Whether a bound has expired, so that the limits must be loaded again.
    pub fn has_expired_bound(&self, unix_time: Duration) -> bool {
        self.time_to_expiry(unix_time).is_zero()
    }

    /// Until the first bound expires; `Duration::MAX` if none does.
    pub fn time_to_expiry(&self, unix_time: Duration) -> Duration {
        let first = self.table.load().first_expiry;
        first.map_or(Duration::MAX, |end| Duration::from_secs(end).saturating_sub(unix_time))
    }

    /// The temporary bounds in force.
    pub fn expiries(&self, unix_time: Duration) -> Vec<LimitExpiry> {
        self.table.load().rules.iter().flat_map(|rule| rule.expiries(unix_time)).collect()
    }

    /// The requests that this member has rejected, also under limits that are gone.
    pub fn rejections(&self) -> u64 {
        self.table.load().rejected.load(Ordering::Relaxed)
    }

    /// Finds the limit of a user or certificate name.
    pub fn client(&self, name: &str) -> ClientLimit {
        match name {
            "" => ClientLimit(None),
            name => ClientLimit(self.table.load().clients.get(name.as_bytes()).cloned()),
        }
    }

    /// Frees the counters and reservations that have expired. Call it about once a second.
    pub fn sweep(&self, now: Instant) {
        self.table.load().rules.iter().for_each(|rule| rule.sweep(now));
        lock(&self.lists).expire(now);
    }

    /// All limits, by the names of their targets. This visits every child.
    pub fn list(&self, now: Instant) -> Vec<LimitStatus> {
        self.table.load().rules.iter().map(|rule| rule.status(now)).collect()
    }

    /// The limit of one target.
    pub fn status(&self, target: &Target, now: Instant) -> Option<LimitStatus> {
        self.table.load().rules.iter().find(|rule| rule.limit.target == *target).map(|rule| rule.status(now))
    }
}

#[cfg(test)]
mod tests;
