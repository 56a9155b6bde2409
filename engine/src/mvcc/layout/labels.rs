//! Labels: numbers that keep long keys with the same prefix in order (`long_keys.rs`).
//!
//! A new key gets a label between those of its neighbors. At either end it gets one that leaves space for many more. If
//! two neighbors have no free label between them, the surrounding labels are spread out evenly: those in the smallest
//! aligned range of 2^n numbers that has fewer than 2^(n / 2) labels. A larger range takes more inserts to fill up
//! again, so an insert changes few labels on average, in any insertion order.

use base::mutants::fault;

use super::long_keys::{LabelPosition, MAX_SHORT_KEY_BYTES, labeled};
use crate::btree::Weight;
use crate::error::Error;
use crate::mvcc::inconsistencies::inconsistent;
use crate::mvcc::{Working, Write};
use crate::schema::{self, Bucket};

/// Bytes of a label in a tree key, big endian.
pub(crate) const LABEL_BYTES: usize = 8;
/// Below every label.
pub(in crate::mvcc) const NONE_BELOW: u64 = 0;
/// Above every label.
pub(in crate::mvcc) const NONE_ABOVE: u64 = u64::MAX;
/// The distance of a new first or last label from its neighbor.
const STEP: u64 = 1 << 32;
/// The search for a sparse range widens it by this many bits per step.
const GROWTH_BITS: usize = 4;

pub(in crate::mvcc) fn decode(bytes: &[u8]) -> Option<u64> {
    Some(u64::from_be_bytes(bytes.try_into().ok()?))
}

/// A free label between two neighbors; `None` if there is none.
pub(in crate::mvcc) fn between(below: u64, above: u64) -> Option<u64> {
    let half = above.checked_sub(below)? / 2;
    let step = half.min(STEP);
    fault!(EngineFault::DenseLabels, let step = half.min(4));
    let label = match (below, above) {
        (NONE_BELOW, NONE_ABOVE) => half,
        (_, NONE_ABOVE) => below + step,
        (NONE_BELOW, _) => above - step,
        _ => below + half,
    };
    (below < label && label < above).then_some(label)
}

/// An entry that is being relabeled.
struct Moved {
    label: u64,
    head: Vec<u8>,
    weight: Weight,
}

impl Write<'_> {
    /// The tree key of a long key. Assigns a label if the key has none.
    pub(in crate::mvcc) fn label(&mut self, key: &[u8]) -> Result<Vec<u8>, Error> {
        let LabelPosition { found, below, above } = self.store.contents().find_label(key)?;
        if let Some((label, _)) = found {
            return Ok(labeled(key, label));
        }
        fault!(EngineFault::LabelTooHigh, let above = NONE_ABOVE);
        let label = match between(below, above) {
            Some(label) => label,
            None => {
                // Relabeling changes several entries, so a failure in between must abandon the store.
                self.begin_change()?;
                self.store.working.relabel(schema::KEYS, &key[..MAX_SHORT_KEY_BYTES], below)?;
                let LabelPosition { below, above, .. } = self.store.contents().find_label(key)?;
                let no_gap = || inconsistent(format_args!("no free label between {below} and {above}"));
                between(below, above).ok_or_else(no_gap)?
            }
        };
        self.store.working.state.long_keys = true;
        Ok(labeled(key, label))
    }
}

impl Working {
    /// Spreads out the labels near `around`, among the keys with the prefix `start`.
    pub(in crate::mvcc) fn relabel(
        &mut self,
        bucket: Bucket,
        start: &[u8],
        around: u64,
    ) -> Result<(), Error> {
        for bits in (GROWTH_BITS..=64).step_by(GROWTH_BITS) {
            // The aligned range of 2^bits numbers that contains `around`.
            let low_bits = u64::MAX >> (64 - bits);
            let first = around & !low_bits;
            let last = first | low_bits;

            let max_labels = 1 << (bits / 2);
            let moved = self.labels(bucket, start, first, last, max_labels)?;
            if moved.len() < max_labels {
                let gap = (last - first) / (moved.len() as u64 + 1);
                return self.move_labels(bucket, start, first, gap, &moved);
            }
        }
        Err(inconsistent(format_args!("4 billion keys have the same first {MAX_SHORT_KEY_BYTES} bytes")))
    }

    /// Up to `max` entries with labels in `first..=last`.
    fn labels(
        &self,
        bucket: Bucket,
        start: &[u8],
        first: u64,
        last: u64,
        max: usize,
    ) -> Result<Vec<Moved>, Error> {
        let mut cursor = self.tree.cursor(bucket);
        let mut found = cursor.seek(&labeled(start, first))?;
        let mut entries = Vec::new();
        while found && entries.len() < max {
            let Some(label) = cursor.key().strip_prefix(start).and_then(decode) else { break };
            if label > last {
                break;
            }
            entries.push(Moved { label, head: cursor.value()?.to_vec(), weight: cursor.weight() });
            found = cursor.next()?;
        }
        Ok(entries)
    }

    fn move_labels(
        &mut self,
        bucket: Bucket,
        start: &[u8],
        first: u64,
        gap: u64,
        moved: &[Moved],
    ) -> Result<(), Error> {
        // All old entries are deleted first, because a new label may equal another key's old one.
        for Moved { label, .. } in moved {
            self.tree.delete(bucket, &labeled(start, *label))?;
        }
        for (Moved { head, weight, .. }, rank) in moved.iter().zip(1..) {
            self.tree.put(bucket, &labeled(start, first + gap * rank), head, *weight)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use rand::SeedableRng;
    use rand::seq::SliceRandom;
    use rand_chacha::ChaCha8Rng;

    use super::*;
    use crate::tests::memory_file;
    use crate::{KeyRange, Options, Store};

    const KEYS: u32 = 600;

    fn key(number: u32) -> Vec<u8> {
        [&[b'p'; MAX_SHORT_KEY_BYTES][..], &number.to_be_bytes()].concat()
    }

    /// Labels by the number of their key.
    fn labels(store: &Store) -> BTreeMap<u32, u64> {
        let entries = store
            .working
            .labels(schema::KEYS, &key(0)[..MAX_SHORT_KEY_BYTES], NONE_BELOW, NONE_ABOVE, usize::MAX)
            .unwrap();
        let contents = store.contents();
        let mut keys = contents.range(&KeyRange::all(), 0);
        let mut number = || {
            let key = keys.try_next().unwrap().unwrap().key;
            u32::from_be_bytes(key[MAX_SHORT_KEY_BYTES..].try_into().unwrap())
        };
        entries.iter().map(|entry| (number(), entry.label)).collect()
    }

    /// Puts keys in the given order and returns how often the label of an existing key changed.
    fn changed_by(order: &[u32]) -> usize {
        let mut store = Store::open(Arc::new(memory_file()), Options::default()).unwrap();
        let mut before = BTreeMap::new();
        let mut changed = 0;
        for number in order {
            let mut write = store.begin();
            write.put(&key(*number), b"", 0).unwrap();
            write.finish().unwrap();
            let now = labels(&store);
            changed += before.iter().filter(|(number, label)| now[*number] != **label).count();
            before = now;
        }
        assert!(before.len() == order.len() && before.values().is_sorted());
        assert_eq!(store.contents().audit().unwrap(), [""; 0]);
        changed
    }

    #[test]
    fn few_labels_change_in_any_insertion_order() {
        base::mutants::plant_fault(Some(base::mutants::EngineFault::DenseLabels.into()));
        let ascending: Vec<u32> = (0..KEYS).collect();
        let descending = ascending.iter().rev().copied().collect();
        let before_the_last = [&[KEYS][..], &ascending].concat();
        let behind_the_first: Vec<_> = std::iter::once(0).chain((1..KEYS).rev()).collect();
        let inwards = (0..KEYS / 2).flat_map(|number| [number, KEYS - number]).collect();
        let mut shuffled = ascending.clone();
        shuffled.shuffle(&mut ChaCha8Rng::seed_from_u64(1));
        for order in [ascending, descending, before_the_last, behind_the_first, inwards, shuffled] {
            let changed = changed_by(&order);
            println!("{:?}...: {changed} labels", &order[..4]);
            assert!(changed <= 20 * order.len(), "{changed} of {:?}...", &order[..4]);
        }
    }
}
