//! Gets of many keys, whose waits for the memory or for the device overlap.

use base::thresholds::crossed;

use super::key_state::{FromHead, KeyState, Stored};
use super::prefetch::prefetch_record;
use super::records::RecordFinder;
use crate::error::Error;
use crate::mvcc::base::Numbers;
use crate::mvcc::{Contents, KeyValueRef};
use crate::schema;
use crate::thresholds::PARALLEL_GETS;

type Found<'v> = Option<KeyValueRef<'v>>;

impl<'v> Contents<'v> {
    /// [`Contents::get_key_value`] for each key, in their order. Their misses of the CPU's cache overlap, and pages that are
    /// missing are read together.
    pub fn get_many(&self, keys: &[&[u8]], at: i64) -> Result<Vec<Found<'v>>, Error> {
        let mut results = Vec::with_capacity(keys.len());
        for keys in keys.chunks(PARALLEL_GETS.get()) {
            if !results.is_empty() {
                crossed!(PARALLEL_GETS, results.clear());
            }
            if self.bucket(schema::KEYS).pager.checks_cache() {
                self.get_from_device(keys, at, &mut results)?;
            } else {
                self.get_from_memory(keys, at, &mut results)?;
            }
        }
        Ok(results)
    }

    fn get_from_device(&self, keys: &[&[u8]], at: i64, results: &mut Vec<Found<'v>>) -> Result<(), Error> {
        let mut found = vec![None; keys.len()];
        self.fetch_each((0..keys.len()).collect(), |contents, index| {
            found[*index] = Some(contents.get_key_value(keys[*index], at)?);
            Ok(())
        });
        for (key, found) in keys.iter().zip(found) {
            // A lookup that has failed is repeated alone, and then reports its error.
            results.push(found.map_or_else(|| self.get_key_value(key, at), Ok)?);
        }
        Ok(())
    }

    /// Each loop prefetches what the next one reads. The misses of the TLB overlap only in a short loop.
    fn get_from_memory(&self, keys: &[&[u8]], at: i64, results: &mut Vec<Found<'v>>) -> Result<(), Error> {
        let probes = Vec::from_iter(keys.iter().map(|key| (*key, self.probe(key))));
        self.prefetch_probed(&probes);
        let young = probes.iter().filter(|(key, probe)| self.is_head_likely(*probe, key));
        let young_keys = Vec::from_iter(young.map(|(key, _)| *key));
        let (heads, finder) = (self.bucket(schema::KEYS), RecordFinder::new(self));
        young_keys.iter().for_each(|key| heads.prefetch_leaf(key));
        let records =
            Vec::from_iter(young_keys.iter().filter_map(|key| self.likely_record_of(&finder, key, at)));
        records.into_iter().for_each(prefetch_record);

        for (key, probe) in probes {
            self.count_read();
            let found = self.probed_state_for_value(probe, key, at, Numbers::Exact)?;
            results.push(found.map(|found| found.item(key, *self).key_value()).transpose()?);
        }
        Ok(())
    }

    fn likely_record_of(&self, finder: &RecordFinder<'_, 'v>, key: &[u8], at: i64) -> Option<&'v [u8]> {
        match KeyState::from_head(self.trusting().head(key).ok()??, at) {
            FromHead::Exists(KeyState { head, stored: Stored::At(location), .. }) => {
                finder.unverified_record(head.revision(), location).ok()?
            }
            _ => None,
        }
    }
}
