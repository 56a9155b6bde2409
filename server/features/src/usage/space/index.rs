//! Summaries of disjoint key ranges. A range without a summary has not been read yet.
//!
//! Every change after the compact revision says how it moves the sizes of its key, and the history is the sum of these
//! changes alone. So after a compaction the summaries keep their live bytes, and count their history again.

use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow};

use bytes::Bytes;
use engine::{Error, KeyRange, KeySizes, View};

use super::add;
use crate::usage::grouping::{DEFAULT_SEPARATOR, Grouping, common_len};
use crate::usage::{between, earlier, end_of};

/// A summary covers at least this many keys, and more in a store that would get over `USUAL_SUMMARIES`.
const MIN_SUMMARY_KEYS: u64 = if cfg!(test) { 4 } else { 256 };
const USUAL_SUMMARIES: u64 = 16 << 10;
/// Requests for many small ranges could exceed this. All summaries are dropped then.
const MAX_SUMMARIES: usize = 48 << 10;
/// No summary starts or ends at a longer key.
const MAX_BOUND_BYTES: usize = 256;
const ITEMS_PER_PAUSE: u32 = if cfg!(test) { 8 } else { 64 };
/// Fewer revisions are always followed. For more, reading the keys again may be cheaper.
const CHEAP_REVISIONS: i64 = 10_000;
/// Estimates the number of records in a history.
const RECORD_BYTES: i64 = 64;

/// Called every few microseconds of work, which it may end.
pub(super) type Pause<'a> = &'a mut dyn FnMut() -> ControlFlow<()>;

/// Receives the keys of a range in order, singly or summed up.
pub(super) trait Visitor {
    /// Breaks without counting the key if the visitor is full.
    fn key(&mut self, key: &[u8], sizes: KeySizes) -> ControlFlow<()>;

    /// `None` if the visitor needs the single keys.
    fn summary(&mut self, summary: &Summary) -> Option<ControlFlow<()>>;
}

#[derive(Default)]
pub(super) struct Summary {
    pub(super) sizes: KeySizes,
    /// A prefix of all its keys.
    pub(super) shared: Vec<u8>,
    /// No key has the default separator at or after this position.
    separators_end: usize,
    /// How many keys it has had.
    entries: u64,
}

impl Summary {
    /// The length of the child that contains all keys, if there is one. It is a prefix of `shared`.
    pub(super) fn child_len(&self, grouping: &Grouping) -> Option<usize> {
        let (len, is_full) =
            (self.shared.len() >= grouping.prefix_len).then(|| grouping.child_len(&self.shared))?;
        let is_flat = grouping.separator == DEFAULT_SEPARATOR && self.separators_end <= self.shared.len();
        (is_full || is_flat).then_some(len)
    }

    #[inline]
    fn include(&mut self, key: &[u8]) {
        if self.entries == 0 {
            self.shared = key[..key.len().min(MAX_BOUND_BYTES)].to_vec();
            self.separators_end = directory_len(key);
        } else if !key.starts_with(&self.shared) {
            self.shared.truncate(common_len(&self.shared, key));
        }
        let rest = directory_len(&key[self.shared.len()..]);
        if rest > 0 {
            self.separators_end = self.separators_end.max(self.shared.len() + rest);
        }
        self.entries += 1;
    }
}

/// The length of `key` up to its last default separator.
#[inline]
fn directory_len(key: &[u8]) -> usize {
    key.iter().rposition(|byte| *byte == DEFAULT_SEPARATOR).map_or(0, |at| at + 1)
}

#[derive(Default)]
pub(super) struct SpaceIndex {
    /// By the start of their range, with its end.
    summaries: BTreeMap<Bytes, (Option<Bytes>, Summary)>,
    /// The revision of the keys and live bytes.
    live_at: i64,
    /// The history covers the changes after `compact` up to `history_at`, which is at most `live_at`.
    compact: i64,
    history_at: i64,
    /// Items since the last pause.
    work: u32,
}

impl SpaceIndex {
    pub(super) fn is_empty(&self) -> bool {
        self.summaries.is_empty()
    }

    /// Brings the summaries to the revision of `view`. After a break, the next call continues. After an error, the index
    /// must be dropped.
    pub(super) fn follow(&mut self, view: &View, pause: Pause<'_>) -> Result<ControlFlow<()>, Error> {
        let (revision, compact) = (view.revision(), view.compact_revision().max(0));
        let history_at = if compact == self.compact { self.history_at } else { compact };
        let can_follow = (compact..=revision).contains(&self.live_at) && compact >= self.compact;
        if !can_follow || !self.is_worth_following(revision - history_at) {
            *self = SpaceIndex { live_at: revision, compact, history_at: revision, ..SpaceIndex::default() };
        } else if compact != self.compact {
            self.summaries.values_mut().for_each(|(_, summary)| summary.sizes.history_bytes = 0);
            (self.compact, self.history_at) = (compact, compact);
        }
        let mut flow = ControlFlow::Continue(());
        if self.history_at < revision {
            view.contents().size_changes(self.history_at + 1, |at, key, effect| {
                if at > self.history_at + 1 {
                    self.reached(at - 1);
                    flow = self.pause_if_due(pause);
                    flow?;
                }
                self.work += 1;
                self.apply(key, effect, at);
                flow
            })?;
        }
        if flow.is_continue() {
            self.reached(revision);
        }
        Ok(flow)
    }

    /// Passes the keys of `range` to `visitor`. The index must have followed `view`.
    pub(super) fn walk(
        &mut self,
        view: &View,
        range: &KeyRange,
        visitor: &mut impl Visitor,
        pause: Pause<'_>,
    ) -> Result<ControlFlow<()>, Error> {
        assert_eq!(self.history_at, view.revision());
        if self.summaries.len() > MAX_SUMMARIES {
            self.summaries.clear();
        }
        let summary_keys = (view.count(&KeyRange::all(), 0)? / USUAL_SUMMARIES).max(MIN_SUMMARY_KEYS);
        let mut position = Some(range.start.clone());
        while let Some(start) = position.filter(|start| range.contains(start)) {
            let (flow, end) = match self.covering(&start) {
                Some((first, end, summary)) => {
                    let (first, is_large) = (first.clone(), summary.entries > 4 * summary_keys);
                    let part = between(start, earlier(end, end_of(range)));
                    let is_whole = first == part.start && end == end_of(&part);
                    let flow = match is_whole {
                        true if summary.sizes == KeySizes::default() => Some(ControlFlow::Continue(())),
                        true => visitor.summary(summary),
                        false => None,
                    };
                    let flow = match flow {
                        Some(flow) => flow,
                        None if is_large => {
                            self.summaries.remove(&first);
                            self.summarize(view, &part, summary_keys, visitor, pause)?
                        }
                        None => view.contents().key_sizes(&part, |key, sizes| {
                            self.work += 1;
                            self.pause_if_due(pause)?;
                            visitor.key(key, sizes)
                        })?,
                    };
                    (flow, end_of(&part).cloned())
                }
                None => {
                    let next = self.summaries.range(start.clone()..).next().map(|(first, _)| first);
                    let gap = between(start, earlier(next, end_of(range)));
                    (self.summarize(view, &gap, summary_keys, visitor, pause)?, end_of(&gap).cloned())
                }
            };
            self.work += 1;
            if flow.is_break() || self.pause_if_due(pause).is_break() {
                return Ok(ControlFlow::Break(()));
            }
            position = end;
        }
        Ok(ControlFlow::Continue(()))
    }

    /// Reads a range without summaries, and adds them.
    fn summarize(
        &mut self,
        view: &View,
        range: &KeyRange,
        summary_keys: u64,
        visitor: &mut impl Visitor,
        pause: Pause<'_>,
    ) -> Result<ControlFlow<()>, Error> {
        // The bounds are copied, so that they do not keep a request's buffer alive.
        let (mut start, mut summary) = (Bytes::copy_from_slice(&range.start), Summary::default());
        // A directory that has filled a summary gets one that ends with it, so that its sum needs no keys.
        let mut directory = Vec::new();
        let flow = view.contents().key_sizes(range, |key, sizes| {
            let is_full = summary.entries >= summary_keys;
            if (is_full || !key.starts_with(&directory)) && key.len() <= MAX_BOUND_BYTES {
                directory = summary.shared[..directory_len(&summary.shared)].to_vec();
                if !is_full || !key.starts_with(&directory) {
                    directory.clear();
                }
                let end = Bytes::copy_from_slice(key);
                self.insert(
                    std::mem::replace(&mut start, end.clone()),
                    Some(end),
                    std::mem::take(&mut summary),
                );
            }
            self.work += 1;
            self.pause_if_due(pause)?;
            summary.include(key);
            add(&mut summary.sizes, sizes);
            visitor.key(key, sizes)
        })?;
        if flow.is_continue() {
            self.insert(start, end_of(range).map(|end| Bytes::copy_from_slice(end)), summary);
        }
        Ok(flow)
    }

    fn insert(&mut self, start: Bytes, end: Option<Bytes>, summary: Summary) {
        let is_short = start.len().max(end.as_ref().map_or(0, Bytes::len)) <= MAX_BOUND_BYTES;
        if is_short && self.summaries.len() <= MAX_SUMMARIES {
            self.summaries.insert(start, (end, summary));
        }
    }

    fn covering(&self, key: &[u8]) -> Option<(&Bytes, Option<&Bytes>, &Summary)> {
        let (start, (end, summary)) =
            self.summaries.range::<[u8], _>((Bound::Unbounded, Bound::Included(key))).next_back()?;
        end.as_ref().is_none_or(|end| *key < end[..]).then_some((start, end.as_ref(), summary))
    }

    fn apply(&mut self, key: &[u8], effect: KeySizes, revision: i64) {
        let before =
            self.summaries.range_mut::<[u8], _>((Bound::Unbounded, Bound::Included(key))).next_back();
        let Some((_, (end, summary))) = before else { return };
        if end.as_ref().is_some_and(|end| end[..] <= *key) {
            return;
        }
        if revision <= self.live_at {
            summary.sizes.history_bytes += effect.history_bytes;
            return;
        }
        if effect.keys > 0 || summary.entries == 0 {
            summary.include(key);
        }
        add(&mut summary.sizes, effect);
    }

    fn reached(&mut self, revision: i64) {
        (self.history_at, self.live_at) = (revision, self.live_at.max(revision));
    }

    fn is_worth_following(&self, revisions: i64) -> bool {
        let records = |summary: &Summary| summary.sizes.keys + summary.sizes.history_bytes / RECORD_BYTES;
        let all_records = || self.summaries.values().map(|(_, summary)| records(summary)).sum::<i64>();
        !self.is_empty() && (revisions <= CHEAP_REVISIONS || revisions <= all_records())
    }

    #[inline]
    fn pause_if_due(&mut self, pause: Pause<'_>) -> ControlFlow<()> {
        if self.work < ITEMS_PER_PAUSE {
            return ControlFlow::Continue(());
        }
        self.work = 0;
        pause()
    }
}
