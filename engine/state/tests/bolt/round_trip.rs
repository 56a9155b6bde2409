//! Reads files that this crate and bbolt wrote.

use std::fs::{self, File};
use std::path::Path;

use harness::test_size::sized;
use rand::SeedableRng as _;
use rand_chacha::ChaCha8Rng;
use state::bolt::{Contents, Entry, Error, Reader, Sizes, Source, Writer};

use crate::support::listing::listing;
use crate::support::{Buckets, random_buckets, write_file};

fn read<S: Source>(reader: &Reader<S>) -> Result<Buckets, Error> {
    let mut buckets = Buckets::new();
    let mut names = reader.cursor(reader.root())?;
    while let Some(entry) = names.next()? {
        let Entry::Bucket { name, bucket } = entry else { panic!("the root has buckets only") };
        let records = buckets.entry(name.to_owned()).or_default();
        let mut cursor = reader.cursor(bucket)?;
        while let Some(entry) = cursor.next()? {
            let Entry::Record { key, value } = entry else { panic!("nothing else was written") };
            records.insert(key.to_owned(), value.to_owned());
        }
    }
    Ok(buckets)
}

#[test]
fn reads_back_written_files() {
    for seed in harness::test_size::seeds(0..sized(6, 60)) {
        let buckets = random_buckets(&mut ChaCha8Rng::seed_from_u64(seed));
        let file = write_file(&buckets).unwrap_or_else(|e| panic!("seed {seed}: {e}"));
        let reader = Reader::open(file.as_slice()).unwrap_or_else(|e| panic!("seed {seed}: {e}"));
        let contents = reader.check().unwrap_or_else(|e| panic!("seed {seed}: {e}"));
        let records: usize = buckets.values().map(|records| records.len()).sum();
        let expected = Contents { buckets: buckets.len() as u64, records: records as u64, lost_pages: 0 };
        assert_eq!(contents, expected, "seed {seed}");
        assert!(read(&reader).expect("it was checked") == buckets, "seed {seed}: other records");
    }
}

/// `tests/compat/go/bolt` wrote these files and their listings. Their pages have 1, 4 and 8 KiB.
#[test]
fn reads_files_written_by_bbolt() {
    for name in ["1-1024", "2-4096", "5-8192"] {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures").join(name);
        let expected = fs::read_to_string(path.with_extension("txt")).expect("a listing");
        let path = path.with_extension("db");
        let reader = Reader::open(File::open(&path).expect("a fixture")).expect("bbolt wrote it");
        reader.check().expect("bbolt wrote it");
        assert_eq!(listing(&reader).expect("it was checked"), expected, "{name}, read");
        let bytes = fs::read(&path).expect("a fixture");
        let reader = Reader::open(bytes.as_slice()).expect("bbolt wrote it");
        assert_eq!(listing(&reader).expect("it was checked"), expected, "{name}, from memory");
    }
}

#[test]
fn rejects_records_that_bbolt_would_reject() {
    let rejected = |name: &[u8], records: &[(&[u8], &[u8])]| {
        let buckets = [(name, records)];
        let mut sizes = Sizes::new();
        let layout = buckets.iter().try_for_each(|(name, records)| {
            sizes.bucket(name.len())?;
            records.iter().try_for_each(|(key, value)| sizes.record(key.len(), value.len()))
        });
        if let Err(error) = layout {
            return error.to_string();
        }
        let mut writer =
            Writer::begin(Vec::new(), sizes.finish().expect("lengths are right")).expect("memory");
        let mut all = || {
            writer.bucket(name)?;
            records.iter().try_for_each(|(key, value)| writer.record(key, value))
        };
        all().expect_err("the records are invalid").to_string()
    };
    assert_eq!(rejected(b"", &[]), "a key of 0 bytes; between 1 and 32768 are possible");
    assert_eq!(
        rejected(b"b", &[(&[7; 32_769], b"")]),
        "a key of 32769 bytes; between 1 and 32768 are possible"
    );
    let order = "records to be written have keys that do not ascend";
    assert_eq!(rejected(b"b", &[(b"b", b""), (b"a", b"")]), order);
    assert_eq!(rejected(b"b", &[(b"a", b"1"), (b"a", b"2")]), order);
}

#[test]
fn detects_passes_that_differ() {
    let mut sizes = Sizes::new();
    sizes.bucket(1).and_then(|()| sizes.record(1, 5000)).expect("lengths are right");
    let layout = sizes.finish().expect("lengths are right");
    for value in [10, 20_000] {
        let mut writer = Writer::begin(Vec::new(), layout).expect("memory");
        writer.bucket(b"b").and_then(|()| writer.record(b"k", &vec![0; value])).expect("not known yet");
        let error = writer.finish().expect_err("another length");
        assert_eq!(error.to_string(), "records to be written differ from those of the first pass");
    }
}
