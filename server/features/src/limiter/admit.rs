//! Decides whether a write is within all of its limits. A request that one limit rejects uses up no other.

use std::time::Instant;

use base::threads::lock;
use engine::{Reader, View};
use server_base::admin_api::gravenpb::limit_bound::Measure;
use server_base::grpc::Status;
use server_base::kubernetes::deletion_timestamp;

use crate::limiter::measure::follow;
use crate::limiter::rule::Rule;
use crate::limiter::space::{Size, size_bounds};
use crate::limiter::{ClientLimit, Limiter};

const WRITE_RATES: &[Measure] = &[Measure::Writes, Measure::WriteBytes];

/// A key and its new value.
#[derive(Clone, Copy)]
pub struct Put<'r> {
    /// The key.
    pub key: &'r [u8],
    /// Its largest value in any branch.
    pub value: &'r [u8],
    /// Some branch has `ignore_value`, which stores the current value again.
    pub keeps_value: bool,
}

/// A request that may put keys.
pub struct Write<'r> {
    /// The puts of all branches, each key once.
    pub puts: &'r [Put<'r>],
    /// The limit of its client.
    pub client: &'r ClientLimit,
    /// The member's store.
    pub reader: &'r Reader,
    /// Returns the number of members that accept writes.
    pub members: &'r dyn Fn() -> usize,
    /// When it arrived.
    pub now: Instant,
    /// It is only checked, and uses up nothing.
    pub is_dry_run: bool,
}

/// One put under one rule.
struct Charge<'r> {
    rule: &'r Rule,
    child: &'r [u8],
    key: &'r [u8],
    /// Of the key and the value in the request. A value that is kept makes no prefix grow.
    size: Size,
    written_bytes: u64,
}

impl Charge<'_> {
    /// Equal for the charges that share their counters.
    fn counters(&self) -> (&str, &[u8]) {
        (&self.rule.role, self.child)
    }
}

/// The charges of each child. `charges` are sorted.
fn by_child<'c, 'r>(charges: &'c [Charge<'r>]) -> impl Iterator<Item = &'c [Charge<'r>]> {
    charges.chunk_by(|one, other| one.counters() == other.counters())
}

impl Limiter {
    /// Counts a write, or returns the status that names the limit.
    pub fn admit_write(&self, write: &Write<'_>) -> Result<Option<Status>, engine::Error> {
        let table = self.table.load();
        let mut charges = Vec::new();
        for &Put { key, value, keeps_value } in write.puts {
            let size = Size { bytes: (key.len() + value.len()) as i64, keys: 1 };
            for rule in table.writes.find(key).chain(write.client.0.as_ref()) {
                let kept = match keeps_value && rule.limit.max(Measure::WriteBytes).is_some() {
                    true => write.reader.view().for_random_reads().contents().live_bytes(key)?,
                    false => None,
                };
                let written_bytes = size.bytes.max(kept.unwrap_or(0)).unsigned_abs();
                charges.push(Charge { rule, child: rule.limit.target.child(key), key, size, written_bytes });
            }
        }
        if let [Charge { rule, written_bytes, .. }] = charges[..]
            && !write.is_dry_run
            && !rule.limit.bounds_size()
            && rule.spend_credit(&[(Measure::Writes, 1), (Measure::WriteBytes, written_bytes)])
        {
            return Ok(None);
        }
        if write.puts.len() > 1 {
            charges.sort_by(|one, other| one.counters().cmp(&other.counters()));
        }
        let mut is_far_from_sizes = !write.is_dry_run;
        for Charge { rule, child, key, size, written_bytes } in &charges {
            let now = rule.seconds(write.now);
            let mut is_counted = false;
            let exhausted = rule.with(child, |counters| {
                let exhausted = rule.exhausted(counters, WRITE_RATES, now);
                if exhausted.is_none() && is_far_from_sizes && rule.limit.bounds_size() {
                    is_far_from_sizes = match rule.limit.target.group(key) {
                        Some(_) => counters.space.admit_unreserved(&rule.limit, *size),
                        None => size_bounds(&rule.limit).all(|(measure, max)| size.get(measure) <= max),
                    };
                }
                // Most writes have one limit, and need only this lock.
                if exhausted.is_none() && is_far_from_sizes && charges.len() == 1 {
                    rule.take_write(child, counters, *written_bytes);
                    is_counted = true;
                }
                exhausted
            });
            match exhausted {
                Some(_) if advances_deletion(write)? => return Ok(None),
                Some(measure) => return Ok(Some(rule.reject(child, measure, ""))),
                None if is_counted => return Ok(None),
                None => {}
            }
        }
        if !is_far_from_sizes
            && charges.iter().any(|charge| charge.rule.limit.bounds_size())
            && let Some(exceeded) = self.reserve(write, &charges)?
        {
            return Ok(Some(exceeded));
        }
        for Charge { rule, child, written_bytes, .. } in charges.iter().filter(|_| !write.is_dry_run) {
            rule.with(child, |counters| rule.take_write(child, counters, *written_bytes));
        }
        Ok(None)
    }

    /// Compares the growth of the keys with the free space, and reserves it.
    fn reserve(&self, write: &Write<'_>, charges: &[Charge<'_>]) -> Result<Option<Status>, engine::Error> {
        let mut next_change = lock(&self.next_change);
        let view = write.reader.view();
        follow(&self.table.load(), &mut next_change, &view)?;
        let mut reservations = Vec::new();
        for charges in by_child(charges).filter(|charges| charges[0].rule.limit.bounds_size()) {
            let mut total = Size::default();
            for charge @ Charge { rule, child, key, size, .. } in charges {
                let growth = size.beyond(stored_size(&view, charge)?);
                let exceeded = match rule.limit.target.group(key) {
                    _ if growth == Size::default() => None,
                    Some(_) => rule.with(child, |counters| {
                        reservations.extend((!write.is_dry_run).then_some((charge, growth)));
                        total += counters.space.missing(key, growth);
                        counters.space.exceeded(&rule.limit, total, (write.members)())
                    }),
                    None => size_bounds(&rule.limit)
                        .find(|(measure, max)| growth.get(*measure) > 0 && size.get(*measure) > *max)
                        .map(|(measure, _)| measure),
                };
                match exceeded {
                    Some(_) if growth.keys == 0 && deleted_object(write).is_some() => return Ok(None),
                    Some(measure) => return Ok(Some(rule.reject(child, measure, ""))),
                    None => {}
                }
            }
        }
        for (Charge { rule, child, key, .. }, growth) in reservations {
            let now = rule.seconds(write.now);
            rule.with(child, |counters| counters.space.reserve(key, growth, view.revision(), now));
        }
        Ok(None)
    }
}

/// Only a bound on bytes reads the value.
fn stored_size(view: &View, Charge { rule, key, size, .. }: &Charge<'_>) -> Result<Size, engine::Error> {
    let Some(item) = view.get(key, 0)? else { return Ok(Size::default()) };
    let bytes = if rule.limit.bounds_bytes() { (key.len() + item.value_len()?) as i64 } else { size.bytes };
    Ok(Size { bytes, keys: 1 })
}

/// The put of a write that updates an object which Kubernetes is deleting.
fn deleted_object<'r>(write: &Write<'r>) -> Option<(&'r [u8], &'r [u8])> {
    let &[Put { key, value, keeps_value: false }] = write.puts else { return None };
    (key.starts_with(b"/registry/") && deletion_timestamp(value).is_some()).then_some((key, value))
}

/// Kubernetes deletes some objects by puts that set the time of deletion, bring it forward, and remove finalizers.
fn advances_deletion(write: &Write<'_>) -> Result<bool, engine::Error> {
    let Some((key, value)) = deleted_object(write) else { return Ok(false) };
    let view = write.reader.view();
    let Some(item) = view.get(key, 0)? else { return Ok(false) };
    Ok(value.len() < item.value_len()? || deletion_timestamp(item.value()?) != deletion_timestamp(value))
}
