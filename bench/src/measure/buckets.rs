//! A compact histogram for closed intervals: value deltas and counts, both encoded as LEB128. Size matters, because one
//! second on a busy disk has about 1,000 distinct values and a run may last a day.

use prost::encoding::{decode_varint, encode_varint};

/// (value, count) pairs in ascending order of value.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Buckets(Box<[u8]>);

impl Buckets {
    /// The values must be strictly ascending.
    pub(crate) fn of(pairs: impl IntoIterator<Item = (u64, u64)>) -> Buckets {
        let (mut bytes, mut last) = (Vec::new(), 0);
        for (value, count) in pairs {
            debug_assert!(value > last || bytes.is_empty(), "{value} after {last}");
            encode_varint(value - last, &mut bytes);
            encode_varint(count, &mut bytes);
            last = value;
        }
        Buckets(bytes.into())
    }

    /// Yields (value, count).
    pub(crate) fn iter(&self) -> impl Iterator<Item = (u64, u64)> + '_ {
        let (mut rest, mut last) = (&*self.0, 0);
        std::iter::from_fn(move || {
            if rest.is_empty() {
                return None;
            }
            let mut take = || decode_varint(&mut rest).expect("the encoding is complete");
            last += take();
            Some((last, take()))
        })
    }

    /// Adds pairs, which must also be in ascending order.
    pub(crate) fn merge(&mut self, more: impl IntoIterator<Item = (u64, u64)>) {
        let (own, mut more) = (self.iter().collect::<Vec<_>>(), more.into_iter().peekable());
        let mut merged = Vec::with_capacity(own.len());
        for (value, count) in own {
            while let Some(pair) = more.next_if(|(other, _)| *other < value) {
                merged.push(pair);
            }
            let same = more.next_if(|(other, _)| *other == value).map_or(0, |(_, count)| count);
            merged.push((value, count + same));
        }
        merged.extend(more);
        *self = Buckets::of(merged);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use rand::{RngExt, SeedableRng};
    use rand_chacha::ChaCha8Rng;

    use super::*;

    #[test]
    fn round_trips_in_a_compact_encoding() {
        let pairs = [(1, 1), (127, u64::MAX), (128, 3), (3_600_000_000_000, 128), (u64::MAX, 1)];
        assert_eq!(Buckets::of(pairs).iter().collect::<Vec<_>>(), pairs);
        assert_eq!(Buckets::default().iter().count(), 0);
        // At 100 us, three significant digits mean steps of 64 ns.
        let usual = Buckets::of((0..1_000).map(|step| (100_000 + step * 64, step % 40 + 1)));
        assert!(usual.0.len() < 2_100, "{}", usual.0.len());
    }

    #[test]
    fn merge_matches_a_map_model() {
        const SEED: u64 = 3;
        let mut random = ChaCha8Rng::seed_from_u64(SEED);
        let (mut buckets, mut model) = (Buckets::default(), BTreeMap::new());
        for _ in 0..200 {
            let count = random.random_range(0..20);
            let more: BTreeMap<u64, u64> =
                (0..count).map(|_| (random.random_range(1..300), random.random_range(1..9))).collect();
            for (value, count) in &more {
                *model.entry(*value).or_insert(0) += count;
            }
            buckets.merge(more);
            assert!(buckets.iter().eq(model.iter().map(|(value, count)| (*value, *count))), "seed {SEED}");
        }
    }
}
