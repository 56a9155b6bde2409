//! Keeps the sizes of limited prefixes up to date: one scan of the index, and then the store's changes. A change of
//! another key is skipped, and only a bound on bytes looks at the length of a value.

use std::collections::HashMap;
use std::ops::ControlFlow;
use std::sync::atomic::Ordering;

use base::threads::lock;
use engine::{Error, Reader, Revision, View};

use crate::limiter::Limiter;
use crate::limiter::limit::Limit;
use crate::limiter::rule::Rule;
use crate::limiter::space::Size;
use crate::limiter::table::Table;

/// The changes that are added under one lock, up to the end of a revision.
const SLICE_CHANGES: usize = 256;
/// A larger revision would hold the lock for too long, so it takes several slices.
const MAX_SLICE_CHANGES: usize = 4096;
/// A scan reads about this many keys for the cost of one value.
const HEADS_PER_EXTENT: u64 = 256;
const DELETIONS_PER_CHECK: u64 = 64;

impl Limiter {
    /// Whether the keys of some limit are yet to be read.
    pub fn needs_scan(&self) -> bool {
        self.table.load().sizes.rules().any(|rule| rule.needs_scan.load(Ordering::Relaxed))
    }

    /// Whether [`Limiter::measure`] has work to do.
    pub fn is_behind(&self, revision: i64) -> bool {
        self.needs_scan()
            || (self.table.load().sizes.rules().next().is_some() && lock(&self.next_change).main <= revision)
    }

    /// Brings all sizes up to the current revision. It may read many keys, and calls `pause` between them. Call it on one
    /// thread at a time.
    pub fn measure(&self, reader: &Reader, mut pause: impl FnMut() -> ControlFlow<()>) -> Result<(), Error> {
        let table = self.table.load_full();
        let view = reader.view();
        if table.sizes.rules().all(|rule| rule.needs_scan.load(Ordering::Relaxed)) {
            let mut next = lock(&self.next_change);
            *next = end_of(&view).max(*next);
        }
        while follow(&table, &mut lock(&self.next_change), &view)? {
            if pause().is_break() {
                return Ok(());
            }
        }
        let mut scans = Vec::new();
        for rule in table.sizes.rules().filter(|rule| rule.needs_scan.load(Ordering::Relaxed)) {
            let Some(sums) = scan(&rule.limit, &view, &mut pause)? else { return Ok(()) };
            scans.push((rule, sums));
        }
        if scans.is_empty() {
            return Ok(());
        }
        // Requests may have followed changes meanwhile. Those must be added again, but only to the scanned rules.
        let mut next = lock(&self.next_change);
        for mut measured_before in table.sizes.rules().map(|rule| lock(&rule.measured_before)) {
            *measured_before = (*next).max(*measured_before);
        }
        *next = end_of(&view);
        for (rule, mut sums) in scans {
            rule.retain(|child, counters| {
                counters.space.used = sums.remove(child).unwrap_or_default();
                // The scan has counted these writes. After an error, the reservation expires by itself.
                counters.space.end_reservations(|key, revision| {
                    matches!(view.get(key, 0), Ok(Some(item)) if item.head.modified > revision)
                });
                true
            });
            for (child, used) in sums {
                rule.with(&child, |counters| counters.space.used = used);
            }
            *lock(&rule.measured_before) = end_of(&view);
            rule.needs_scan.store(false, Ordering::Relaxed);
        }
        Ok(())
    }
}

/// The size of each child. `None` if `pause` has ended the scan.
pub(crate) fn scan(
    limit: &Limit,
    view: &View,
    mut pause: impl FnMut() -> ControlFlow<()>,
) -> Result<Option<HashMap<Vec<u8>, Size>>, Error> {
    let (target, mut sums) = (&limit.target, Vec::<(Vec<u8>, Size)>::new());
    let mut add = |key: &[u8], bytes: i64| {
        if let Some(child) = target.group(key) {
            let size = Size { bytes, keys: 1 };
            match sums.last_mut() {
                Some((last, sum)) if last == child => *sum += size,
                _ => sums.push((child.to_vec(), size)),
            }
        }
        if view.is_expired() { ControlFlow::Break(()) } else { pause() }
    };
    if limit.bounds_bytes() {
        if view.contents().live_sizes(&target.keys(), add)?.is_break() {
            return Ok(None);
        }
    } else if target.has_children() {
        let mut items = view.range(&target.keys(), 0).heads_only();
        while let Some(item) = items.try_next()? {
            if add(item.key, 0).is_break() {
                return Ok(None);
            }
        }
    } else {
        sums.push((Vec::new(), Size { bytes: 0, keys: view.count(&target.keys(), 0)?.cast_signed() }));
    }
    Ok(Some(sums.into_iter().collect()))
}

/// The first change that `view` does not have.
fn end_of(view: &View) -> Revision {
    Revision::new(view.revision() + 1, 0)
}

/// Adds one slice of the changes from `next` on to the sizes. Returns whether more remain.
pub(crate) fn follow(table: &Table, next: &mut Revision, view: &View) -> Result<bool, Error> {
    let (from, end) = (*next, end_of(view));
    if from >= end {
        return Ok(false);
    }
    if from.main <= view.compact_revision().max(0) {
        table.sizes.rules().for_each(|rule| rule.needs_scan.store(true, Ordering::Relaxed));
        *next = end;
        return Ok(false);
    }
    let (mut reached, mut changes) = (end, 0);
    view.contents().live_changes(from, |revision, key, keys, bytes| {
        if changes >= MAX_SLICE_CHANGES || (changes >= SLICE_CHANGES && revision.sub == 0) {
            reached = revision;
            return Ok(ControlFlow::Break(()));
        }
        changes += 1;
        for rule in table.sizes.find(key).filter(|rule| *lock(&rule.measured_before) <= revision) {
            let Some(child) = rule.limit.target.group(key) else { continue };
            let needs_bytes =
                rule.limit.bounds_bytes() && !(keys < 0 && leave_to_scan(rule, revision, view)?);
            let change = Size { bytes: if needs_bytes { bytes()? } else { 0 }, keys };
            rule.with(child, |counters| counters.space.record_change(key, change));
        }
        Ok(ControlFlow::Continue(()))
    })?;
    *next = reached;
    Ok(reached < end)
}

/// The bytes of a deleted key are only in its last record. Once a deletion in a store that exceeds its memory has read
/// more of those than a scan of the index would, this requests a scan. Returns whether one is due.
fn leave_to_scan(rule: &Rule, deletion: Revision, view: &View) -> Result<bool, Error> {
    let deleted = deletion.sub.unsigned_abs();
    if deleted > 0
        && deleted.is_multiple_of(DELETIONS_PER_CHECK)
        && view.contents().exceeds_memory()
        && view.count(&rule.limit.target.keys(), 0)? <= deleted * HEADS_PER_EXTENT
    {
        rule.needs_scan.store(true, Ordering::Relaxed);
    }
    Ok(rule.needs_scan.load(Ordering::Relaxed))
}
