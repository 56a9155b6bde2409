//! Decides whether a write or a read is within all of its limits. A request that one limit rejects uses up no other.

use std::time::Instant;

use admin_api::gravenpb::limit_bound::Measure;
use admin_api::gravenpb::limit_target::Scope;
use engine::{Reader, View};
use grpc::Status;
use kubernetes::deletion_timestamp;
use state::kv::Failure;

use crate::limiter::{ClientLimit, Limiter};
use crate::lock::lock;
use crate::measure::follow;
use crate::rule::Rule;
use crate::space::{Size, size_bounds};

const WRITE_RATES: &[Measure] = &[Measure::Writes, Measure::WriteBytes];
/// `endpoint health` and kube-apiserver read these keys to probe a member.
const PROBE_KEYS: [&[u8]; 2] = [b"health", b"/registry/health"];
/// A response without a value is shorter.
const MAX_PROBE_BYTES: usize = 256;

/// A key and its new value.
pub type Put<'r> = (&'r [u8], &'r [u8]);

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
    size: Size,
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
    /// Counts a write, or returns the error that names the limit.
    pub fn admit_write(&self, write: &Write<'_>) -> Result<(), Failure> {
        let table = self.table.load();
        let mut charges = Vec::new();
        for &(key, value) in write.puts {
            let size = Size { bytes: (key.len() + value.len()) as i64, keys: 1 };
            for rule in table.writes.find(key).chain(write.client.0.as_deref()) {
                charges.push(Charge { rule, child: rule.limit.target.child(key), key, size });
            }
        }
        if write.puts.len() > 1 {
            charges.sort_by(|one, other| one.counters().cmp(&other.counters()));
        }
        let mut is_far_from_sizes = !write.is_dry_run;
        for Charge { rule, child, key, size } in &charges {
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
                    rule.take_write(child, counters, *size);
                    is_counted = true;
                }
                exhausted
            });
            match exhausted {
                Some(_) if advances_deletion(write)? => return Ok(()),
                Some(measure) => return Err(rule.reject(child, measure).into()),
                None if is_counted => return Ok(()),
                None => {}
            }
        }
        if !is_far_from_sizes && charges.iter().any(|charge| charge.rule.limit.bounds_size()) {
            self.reserve(write, &charges)?;
        }
        for Charge { rule, child, size, .. } in charges.iter().filter(|_| !write.is_dry_run) {
            rule.with(child, |counters| rule.take_write(child, counters, *size));
        }
        Ok(())
    }

    /// Compares the growth of the keys with the free space, and reserves it.
    fn reserve(&self, write: &Write<'_>, charges: &[Charge<'_>]) -> Result<(), Failure> {
        let mut next_change = lock(&self.next_change);
        let view = write.reader.view();
        follow(&self.table.load(), &mut next_change, &view)?;
        let mut reservations = Vec::new();
        for charges in by_child(charges).filter(|charges| charges[0].rule.limit.bounds_size()) {
            let mut total = Size::default();
            for charge @ Charge { rule, child, key, size } in charges {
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
                    Some(_) if growth.keys == 0 && deleted_object(write).is_some() => return Ok(()),
                    Some(measure) => return Err(rule.reject(child, measure).into()),
                    None => {}
                }
            }
        }
        for (Charge { rule, child, key, .. }, growth) in reservations {
            rule.with(child, |counters| counters.space.reserve(key, growth, rule.seconds(write.now)));
        }
        Ok(())
    }

    /// Counts a response of `bytes` to a read of these keys and range ends, or returns the error that names the limit.
    /// With 0 bytes it only checks.
    pub fn admit_read<'r>(
        &self,
        ranges: impl Iterator<Item = (&'r [u8], &'r [u8])>,
        client: &ClientLimit,
        bytes: usize,
        now: Instant,
    ) -> Result<(), Status> {
        self.with_read_rules(ranges, client, bytes, |rules| {
            let admit = |&(rule, child): &(&Rule, &[u8]), bytes: usize| {
                rule.with(child, |counters| {
                    if let Some(measure) = rule.exhausted(counters, &[Measure::ReadBytes], rule.seconds(now))
                    {
                        return Err(rule.reject(child, measure));
                    }
                    rule.take(child, counters, Measure::ReadBytes, bytes as u64);
                    Ok(())
                })
            };
            rules.iter().skip(1).try_for_each(|rule| admit(rule, 0))?;
            rules.iter().try_for_each(|rule| admit(rule, bytes))
        })
    }

    /// Counts a later part of a response that was admitted.
    pub fn count_read(&self, range: (&[u8], &[u8]), client: &ClientLimit, bytes: usize, now: Instant) {
        self.with_read_rules([range].into_iter(), client, bytes, |rules| {
            for (rule, child) in rules {
                rule.with(child, |counters| {
                    rule.exhausted(counters, &[Measure::ReadBytes], rule.seconds(now));
                    rule.take(child, counters, Measure::ReadBytes, bytes as u64);
                });
            }
        });
    }

    /// A range counts only under the limits that cover all of it, so that a limit never rejects the reads of other keys.
    fn with_read_rules<'r, T>(
        &self,
        ranges: impl Iterator<Item = (&'r [u8], &'r [u8])>,
        client: &ClientLimit,
        bytes: usize,
        work: impl FnOnce(&[(&Rule, &[u8])]) -> T,
    ) -> T {
        let table = self.table.load();
        let mut rules = Vec::new();
        for (key, end) in ranges {
            if end.is_empty() && bytes <= MAX_PROBE_BYTES && PROBE_KEYS.contains(&key) {
                continue;
            }
            let prefix = common_prefix(key, end);
            for rule in table.reads.find(prefix).chain(client.0.as_deref()) {
                if end.is_empty() || rule.limit.target.scope != Scope::Key {
                    rules.push((rule, rule.limit.target.child(prefix)));
                }
            }
        }
        rules.sort_by_key(|&(rule, child)| (&rule.role, child));
        rules.dedup_by_key(|&mut (rule, child)| (&rule.role, child));
        work(&rules)
    }
}

/// Only a bound on bytes reads the value.
fn stored_size(view: &View, Charge { rule, key, size, .. }: &Charge<'_>) -> Result<Size, engine::Error> {
    let Some(item) = view.get(key, 0)? else { return Ok(Size::default()) };
    let bytes = if rule.limit.bounds_bytes() { (key.len() + item.value_len()?) as i64 } else { size.bytes };
    Ok(Size { bytes, keys: 1 })
}

/// The put of a write that updates an object which Kubernetes is deleting.
fn deleted_object<'r>(write: &Write<'r>) -> Option<Put<'r>> {
    let &[(key, value)] = write.puts else { return None };
    (key.starts_with(b"/registry/") && deletion_timestamp(value).is_some()).then_some((key, value))
}

/// Kubernetes deletes some objects by puts that set the time of deletion, bring it forward, and remove finalizers.
fn advances_deletion(write: &Write<'_>) -> Result<bool, engine::Error> {
    let Some((key, value)) = deleted_object(write) else { return Ok(false) };
    let view = write.reader.view();
    let Some(item) = view.get(key, 0)? else { return Ok(false) };
    Ok(value.len() < item.value_len()? || deletion_timestamp(item.value()?) != deletion_timestamp(value))
}

/// The longest prefix of all keys from `key` to etcd's range end.
fn common_prefix<'k>(key: &'k [u8], end: &[u8]) -> &'k [u8] {
    let Some((last, start)) = end.split_last() else { return key };
    let equal = key.iter().zip(start).take_while(|(own, other)| own == other).count();
    // The end of a prefix lacks the prefix's trailing bytes 0xff, and has the byte before them incremented.
    let length = match key.get(equal) {
        _ if end == [0] => 0,
        Some(byte) if equal == start.len() && byte.checked_add(1) == Some(*last) => equal + 1,
        _ => return &key[..equal],
    };
    &key[..length + key[length..].iter().take_while(|byte| **byte == 0xff).count()]
}
