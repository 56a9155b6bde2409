//! Tells the watchers of other keys that a batch which is too large to post has nothing for them.

use std::ops::RangeInclusive;

use engine::{ChangeKind, Contents, KeyRange};

use super::events::EventBatch;

/// The most memory for the ranges of a batch.
const MAX_RANGE_BYTES: usize = 1 << 20;
const RANGE_OVERHEAD: usize = 64;

/// Disjoint ranges in order, which contain all keys of a batch, and may contain others. The default stands for any key.
#[derive(Debug, Default)]
pub(crate) struct ChangedKeys(Option<Vec<RangeInclusive<Vec<u8>>>>);

impl ChangedKeys {
    /// Reads the changes from `revision` on, and calls `step` for each.
    pub(crate) fn read(
        contents: Contents<'_>,
        revision: i64,
        step: impl Fn(),
    ) -> Result<ChangedKeys, engine::Error> {
        let (mut changes, mut result) = (contents.changes(revision), Ok(()));
        let keys = ChangedKeys::of(std::iter::from_fn(|| {
            step();
            let change = changes.try_next().map_err(|error| result = Err(error)).ok()??;
            Some((change.revision.main, change.kind, change.key))
        }));
        result.map(|()| keys)
    }

    pub(super) fn of_batches<'b>(batches: impl IntoIterator<Item = &'b EventBatch>) -> ChangedKeys {
        let changes = batches.into_iter().flat_map(EventBatch::changes);
        ChangedKeys::of(changes.map(|change| (change.revision.main, change.kind, &change.key[..])))
    }

    /// A range has the ascending keys that one revision puts or deletes in a row, so a range deletion has one.
    fn of<'k>(changes: impl Iterator<Item = (i64, ChangeKind, &'k [u8])>) -> ChangedKeys {
        let mut runs: Vec<(&[u8], &[u8])> = Vec::new();
        let (mut previous, mut bytes) = (None, 0);
        for (revision, kind, key) in changes {
            let operation = Some((revision, kind));
            let continues = std::mem::replace(&mut previous, operation) == operation;
            match runs.last_mut() {
                Some((_, last)) if continues && *last <= key => {
                    bytes = bytes - last.len() + key.len();
                    *last = key;
                }
                _ => {
                    bytes += RANGE_OVERHEAD + 2 * key.len();
                    runs.push((key, key));
                }
            }
            if bytes > MAX_RANGE_BYTES {
                return ChangedKeys::default();
            }
        }

        runs.sort_unstable();
        runs.dedup_by(|(first, last), (_, earlier_last)| {
            let overlaps = first <= earlier_last;
            if overlaps {
                *earlier_last = (*earlier_last).max(*last);
            }
            overlaps
        });
        ChangedKeys(Some(runs.into_iter().map(|(first, last)| first.to_vec()..=last.to_vec()).collect()))
    }

    pub(crate) fn may_overlap(&self, range: &KeyRange) -> bool {
        let Some(ranges) = &self.0 else { return true };
        let next = ranges.get(ranges.partition_point(|changed| changed.end()[..] < range.start[..]));
        next.is_some_and(|changed| range.contains(changed.start().as_slice().max(&range.start[..])))
    }
}
