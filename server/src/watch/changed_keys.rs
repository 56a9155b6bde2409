//! Tells the watchers of other keys that a batch which is too large to post has nothing for them.

use std::ops::RangeInclusive;

use engine::{Contents, KeyRange};

/// The most memory for the ranges of a batch.
const MAX_BYTES: usize = 1 << 20;
const RANGE_OVERHEAD: usize = 64;

/// Disjoint ranges in order, which contain all keys of a batch, and may contain others. The default stands for any key.
#[derive(Debug, Default)]
pub(crate) struct ChangedKeys(Option<Vec<RangeInclusive<Vec<u8>>>>);

impl ChangedKeys {
    /// Reads the changes from `revision` on, and calls `step` for each. A range has the ascending keys that one revision
    /// puts or deletes in a row, so a range deletion has one.
    pub(crate) fn read(
        contents: Contents<'_>,
        revision: i64,
        step: impl Fn(),
    ) -> Result<ChangedKeys, engine::Error> {
        let mut runs: Vec<(&[u8], &[u8])> = Vec::new();
        let (mut previous, mut bytes) = (None, 0);
        let mut changes = contents.changes(revision);
        while let Some(change) = changes.try_next()? {
            step();
            let operation = Some((change.revision.main, change.kind));
            let continues = std::mem::replace(&mut previous, operation) == operation;
            match runs.last_mut() {
                Some((_, last)) if continues && *last <= change.key => {
                    bytes = bytes - last.len() + change.key.len();
                    *last = change.key;
                }
                _ => {
                    bytes += RANGE_OVERHEAD + 2 * change.key.len();
                    runs.push((change.key, change.key));
                }
            }
            if bytes > MAX_BYTES {
                return Ok(ChangedKeys::default());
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
        Ok(ChangedKeys(Some(runs.into_iter().map(|(first, last)| first.to_vec()..=last.to_vec()).collect())))
    }

    pub(crate) fn may_overlap(&self, range: &KeyRange) -> bool {
        let Some(ranges) = &self.0 else { return true };
        let next = ranges.get(ranges.partition_point(|changed| changed.end()[..] < range.start[..]));
        next.is_some_and(|changed| range.contains(changed.start().as_slice().max(&range.start[..])))
    }
}
