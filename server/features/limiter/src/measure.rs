//! Keeps the sizes of limited prefixes up to date: one scan of their keys, and then the store's changes.

use std::collections::HashMap;
use std::ops::ControlFlow;
use std::sync::atomic::Ordering;

use engine::{Error, Reader, View};

use crate::limiter::Limiter;
use crate::lock::lock;
use crate::rule::Rule;
use crate::space::Size;
use crate::table::Table;

/// The changes that are added under one lock, up to the end of a revision.
const SLICE_CHANGES: usize = 256;
/// A larger revision would hold the lock for too long, so the keys are scanned again instead.
const MAX_SLICE_CHANGES: usize = 4096;

impl Limiter {
    /// Whether the keys of some limit are yet to be read.
    pub fn needs_scan(&self) -> bool {
        self.table.load().sizes.rules().any(|rule| rule.needs_scan.load(Ordering::Relaxed))
    }

    /// Whether [`Limiter::measure`] has work to do.
    pub fn is_behind(&self, revision: i64) -> bool {
        self.needs_scan()
            || (self.table.load().sizes.rules().next().is_some() && *lock(&self.followed) < revision)
    }

    /// Brings all sizes up to the current revision. It may read many keys, and calls `pause` between them. Call it on one
    /// thread at a time.
    pub fn measure(&self, reader: &Reader, mut pause: impl FnMut() -> ControlFlow<()>) -> Result<(), Error> {
        let table = self.table.load_full();
        let view = reader.view();
        if table.sizes.rules().all(|rule| rule.needs_scan.load(Ordering::Relaxed)) {
            let mut followed = lock(&self.followed);
            *followed = view.revision().max(*followed);
        }
        while follow(&table, &mut lock(&self.followed), &view)? {}
        let mut scans = Vec::new();
        for rule in table.sizes.rules().filter(|rule| rule.needs_scan.load(Ordering::Relaxed)) {
            let Some(sums) = scan(rule, &view, &mut pause)? else { return Ok(()) };
            scans.push((rule, sums));
        }
        if scans.is_empty() {
            return Ok(());
        }
        // Requests may have followed changes meanwhile. Those must be added again, but only to the scanned rules.
        let mut followed = lock(&self.followed);
        for rule in table.sizes.rules() {
            rule.measured_at.fetch_max(*followed, Ordering::Relaxed);
        }
        *followed = view.revision();
        for (rule, mut sums) in scans {
            rule.retain(|child, counters| {
                counters.space.used = sums.remove(child).unwrap_or_default();
                true
            });
            for (child, used) in sums {
                rule.with(&child, |counters| counters.space.used = used);
            }
            rule.measured_at.store(view.revision(), Ordering::Relaxed);
            rule.needs_scan.store(false, Ordering::Relaxed);
        }
        Ok(())
    }
}

/// The size of each child. `None` if `pause` has ended the scan.
fn scan(
    rule: &Rule,
    view: &View,
    mut pause: impl FnMut() -> ControlFlow<()>,
) -> Result<Option<HashMap<Vec<u8>, Size>>, Error> {
    let mut sums = Vec::<(Vec<u8>, Size)>::new();
    let mut items = view.range(&rule.limit.target.keys(), 0);
    while let Some(item) = items.try_next()? {
        if let Some(child) = rule.limit.target.group(item.key) {
            let size = Size { bytes: (item.key.len() + item.value_len()?) as i64, keys: 1 };
            match sums.last_mut() {
                Some((last, sum)) if last == child => *sum += size,
                _ => sums.push((child.to_vec(), size)),
            }
        }
        if pause().is_break() || view.is_expired() {
            return Ok(None);
        }
    }
    Ok(Some(sums.into_iter().collect()))
}

/// Adds one slice of the changes after `followed` to the sizes. Returns whether more remain.
pub(crate) fn follow(table: &Table, followed: &mut i64, view: &View) -> Result<bool, Error> {
    if *followed >= view.revision() {
        return Ok(false);
    }
    let mut has_gap = *followed == 0 || *followed < view.compact_revision();
    let mut reached = view.revision();
    let mut last = *followed;
    let mut changes = 0;
    if !has_gap {
        view.contents().size_changes(*followed + 1, |revision, key, change| {
            if changes >= SLICE_CHANGES && revision > last {
                reached = last;
                return ControlFlow::Break(());
            }
            last = revision;
            changes += 1;
            let change = Size { bytes: change.live_bytes, keys: change.keys };
            for rule in
                table.sizes.find(key).filter(|rule| rule.measured_at.load(Ordering::Relaxed) < revision)
            {
                if let Some(child) = rule.limit.target.group(key) {
                    rule.with(child, |counters| counters.space.record_change(key, change));
                }
            }
            has_gap = changes > MAX_SLICE_CHANGES;
            if has_gap { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
    }
    if has_gap {
        table.sizes.rules().for_each(|rule| rule.needs_scan.store(true, Ordering::Relaxed));
    }
    *followed = reached;
    Ok(reached < view.revision())
}
