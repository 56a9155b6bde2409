//! Builds test files.

pub(crate) mod listing;

use std::collections::BTreeMap;

use rand::{Rng as _, RngExt as _};
use rand_chacha::ChaCha8Rng;
use state::bolt::{Error, Sizes, Writer};

pub(crate) type Buckets = BTreeMap<Vec<u8>, BTreeMap<Vec<u8>, Vec<u8>>>;

/// Runs both passes.
pub(crate) fn write_file(buckets: &Buckets) -> Result<Vec<u8>, Error> {
    let mut sizes = Sizes::new();
    for (name, records) in buckets {
        sizes.bucket(name.len())?;
        records.iter().try_for_each(|(key, value)| sizes.record(key.len(), value.len()))?;
    }
    let layout = sizes.finish()?;
    let mut writer = Writer::begin(Vec::new(), layout)?;
    for (name, records) in buckets {
        writer.bucket(name)?;
        records.iter().try_for_each(|(key, value)| writer.record(key, value))?;
    }
    let file = writer.finish()?;
    assert_eq!(file.len() as u64, layout.file_bytes());
    Ok(file)
}

/// A few random buckets: empty, small or of many pages, some with large keys and values.
pub(crate) fn random_buckets(random: &mut ChaCha8Rng) -> Buckets {
    let names = if random.random_ratio(1, 20) { 400 } else { random.random_range(0..12) };
    (0..names).map(|_| (bytes(random, 1, 40), random_records(random, names))).collect()
}

fn random_records(random: &mut ChaCha8Rng, names: usize) -> BTreeMap<Vec<u8>, Vec<u8>> {
    let max = *[0, 3, 30, 3000].get(random.random_range(0..4)).expect("one of four");
    let records = if names > 20 { 3 } else { random.random_range(0..=max) };
    let (max_key, max_value) = *[(20, 50), (20, 3000), (2000, 10), (32_768, 20_000)]
        .get(if records > 40 { random.random_range(0..3) } else { random.random_range(0..4) })
        .expect("one of four");
    (0..records).map(|_| (bytes(random, 1, max_key), bytes(random, 0, max_value))).collect()
}

fn bytes(random: &mut ChaCha8Rng, min: usize, max: usize) -> Vec<u8> {
    let mut bytes = vec![0; random.random_range(min..=max)];
    random.fill_bytes(&mut bytes);
    bytes
}
