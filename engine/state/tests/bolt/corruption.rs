//! The reader rejects corrupt files with the page and the reason, and never panics or loops.

use std::borrow::Cow;
use std::cell::Cell;
use std::path::Path;
use std::{fs, io};

use harness::test_size;
use harness::test_size::sized;
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use state::bolt::{Error, Reader, Source};

use crate::support::listing::listing;
use crate::support::{Buckets, random_buckets, write_file};

const PAGE: usize = 4096;

/// An offset, and the bytes to put there.
type Edit = (usize, &'static [u8]);

fn read(file: &[u8]) -> Result<String, Error> {
    let reader = Reader::open(file)?;
    reader.check()?;
    listing(&reader)
}

/// Pages 3 to 5 are leaves of the bucket `b` with values of 3,000 bytes, 6 is the branch above them, and 7 the root.
fn three_leaves() -> Vec<u8> {
    let records = ["k1", "k2", "k3"].map(|key| (key.into(), vec![1; 3000]));
    write_file(&Buckets::from([(b"b".to_vec(), records.into())])).expect("it can be written")
}

/// Recomputes the meta pages' checksums, so that the reader examines their fields.
fn fix_checksums(file: &mut [u8]) {
    for meta in [16, PAGE + 16] {
        let sum = file[meta..meta + 56].iter().fold(0xcbf2_9ce4_8422_2325_u64, |sum, byte| {
            (sum ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
        });
        file[meta + 56..meta + 64].copy_from_slice(&sum.to_le_bytes());
    }
}

#[test]
fn rejects_corruption_with_page_and_reason() {
    // Offsets within a page: number 0, kind 8, count 10, overflow 12. In a branch's first element: position 16, length
    // 20, child 24. In a meta page: page size 24, root 32, freelist 48, page count 56.
    let cases: &[(&str, &[Edit], &str)] = &[
        ("a leaf is another page", &[(3 * PAGE, &[9])], "page 3 is corrupt: its header has page number 9"),
        (
            "a leaf is of no kind",
            &[(3 * PAGE + 8, &[8])],
            "page 3 is corrupt: its kind is 0x8, neither a branch nor a leaf",
        ),
        (
            "too many elements",
            &[(3 * PAGE + 10, &[0xff, 0xff])],
            "page 3 is corrupt: 65535 elements do not fit into 4096 bytes",
        ),
        (
            "pages past the end",
            &[(3 * PAGE + 12, &[9])],
            "page 3 is corrupt: the 9 pages after it go past the end",
        ),
        (
            "pages that no element needs",
            &[(3 * PAGE + 12, &[2])],
            "page 3 is corrupt: its elements take 3034 bytes, but 3 pages are allocated",
        ),
        (
            "a value longer than its page",
            &[(3 * PAGE + 28, &[0xff, 0xff])],
            "page 3 is corrupt: element 0 is out of bounds",
        ),
        ("an empty key", &[(3 * PAGE + 24, &[0])], "page 3 is corrupt: element 0 has no key"),
        (
            "a branch above itself",
            &[(6 * PAGE + 24, &[6])],
            "page 6 is corrupt: more than one page refers to it",
        ),
        ("two parents", &[(6 * PAGE + 40, &[3])], "page 3 is corrupt: more than one page refers to it"),
        (
            "a child that is not there",
            &[(6 * PAGE + 24, &[99])],
            "page 99 is corrupt: it is referenced, but outside the range 2 to 7",
        ),
        (
            "keys of another leaf",
            &[(6 * PAGE + 24, &[4]), (6 * PAGE + 40, &[3])],
            "page 4 is corrupt: its keys are outside its parent's range",
        ),
        (
            "a free page that is used",
            &[(2 * PAGE + 10, &[1]), (2 * PAGE + 16, &[4])],
            "page 4 is corrupt: more than one page refers to it",
        ),
        (
            "too many free pages",
            &[(2 * PAGE + 10, &[0xfe, 0xff])],
            "page 2 is corrupt: 65534 free pages do not fit into the freelist",
        ),
    ];
    for (name, edits, expected) in cases {
        let mut file = three_leaves();
        read(&file).expect("the file is intact");
        for (at, bytes) in *edits {
            file[*at..at + bytes.len()].copy_from_slice(bytes);
        }
        let error = read(&file).err().map(|error| error.to_string());
        assert_eq!(error.as_deref(), Some(*expected), "{name}");
    }
}

#[test]
fn reports_why_meta_pages_are_invalid() {
    let intact = three_leaves();
    let listed = read(&intact).expect("the file is intact");
    let with = |at: usize, bytes: &[u8], fix: bool| {
        let mut file = intact.clone();
        for at in [at, PAGE + at] {
            file[at..at + bytes.len()].copy_from_slice(bytes);
        }
        if fix {
            fix_checksums(&mut file);
        }
        read(&file).expect_err("the file is corrupt").to_string()
    };
    assert_eq!(
        with(16, b"SQL", false),
        "not a bbolt database: of its first page, it has no bbolt magic number; and there is no valid second one"
    );
    assert_eq!(
        with(32, &[4], false),
        "not a bbolt database: of its first page, its checksum does not match; and there is no valid second one"
    );
    assert_eq!(with(24, &[1, 0], true), "not a bbolt database: its meta page declares pages of 1 bytes");
    assert_eq!(
        with(56, &[0xff; 8], true),
        "page 8 is corrupt: the file ends after 32768 bytes, before the last of 18446744073709551615 pages"
    );
    assert_eq!(with(32, &[0], true), "page 0 is corrupt: it is referenced, but outside the range 2 to 7");
    // One valid meta page is enough.
    for at in [40, PAGE + 40] {
        let mut file = intact.clone();
        file[at] ^= 1;
        assert_eq!(read(&file).expect("the other meta page is valid"), listed);
    }
    for length in [0, 1, 79, 80, PAGE, 3 * PAGE, intact.len() - 1] {
        read(&intact[..length]).expect_err("the file is truncated");
    }
}

/// Changes random bytes and numbers. Reading a file that passes the check must terminate.
#[test]
fn random_corruption_never_panics() {
    let fixtures = ["1-1024", "2-4096", "5-8192"].map(|name| {
        let path =
            Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures").join(name).with_extension("db");
        fs::read(path).expect("a fixture")
    });
    let mut rejected = 0;
    let seeds = sized(60, 600);
    for seed in test_size::seeds(0..seeds) {
        let random = &mut ChaCha8Rng::seed_from_u64(seed);
        let mut file = match random.random_range(0..5) {
            0 if seed % 10 == 0 => write_file(&random_buckets(random)).expect("it can be written"),
            0 | 1 => three_leaves(),
            fixture => fixtures[fixture - 2].clone(),
        };
        let page_bytes = u32::from_le_bytes(*file[24..].first_chunk().expect("a meta page")) as usize;
        for _ in 0..random.random_range(1..6) {
            // The headers and elements at the start of a page matter most.
            let page = random.random_range(0..file.len() / page_bytes) * page_bytes;
            let at = (page + random.random_range(0..100)).min(file.len() - 9);
            match random.random_range(0..4) {
                0 => file[at] ^= 1 << random.random_range(0..8),
                1 => file[at] = random.random(),
                2 => file[at..at + 4].copy_from_slice(&random.random::<u32>().to_le_bytes()),
                _ => file[at / 8 * 8..][..8].copy_from_slice(&random.random_range(0..50_u64).to_le_bytes()),
            }
        }
        if page_bytes == PAGE {
            fix_checksums(&mut file);
        }
        let outcome = std::panic::catch_unwind(|| read(&file).is_err());
        rejected += u32::from(outcome.unwrap_or_else(|_| panic!("seed {seed} made the reader panic")));
    }
    if test_size::has_usual_seeds() {
        assert!(u64::from(rejected) > seeds / 3, "only {rejected} of {seeds} corrupt files were rejected");
    }
}

/// A file of 1 TiB with zeros after its first bytes. Records the largest read.
struct Sparse<'t> {
    start: &'t [u8],
    largest_read: &'t Cell<usize>,
}

impl Source for Sparse<'_> {
    fn length(&self) -> io::Result<u64> {
        Ok(1 << 40)
    }

    fn read(&self, offset: u64, length: usize) -> io::Result<Cow<'_, [u8]>> {
        self.largest_read.set(self.largest_read.get().max(length));
        let rest = self.start.get(offset as usize..).unwrap_or_default();
        let mut bytes = rest[..length.min(rest.len())].to_vec();
        bytes.resize(length, 0);
        Ok(bytes.into())
    }
}

#[test]
fn s27_rejects_absurd_sizes_before_allocating() {
    // Offsets: overflow 12; a leaf's first key length 24 and value length 28; a branch's third key length 52.
    for (page, location, bytes, expected) in [
        (3, 28, 1000_u32 << 20, "page 3 is corrupt: element 0 has 1048576000 bytes"),
        (3, 28, 4000 << 20, "page 3 is corrupt: it has 4194308096 bytes"),
        (3, 24, 1000 << 20, "page 3 is corrupt: its keys take"),
        (6, 52, 60 << 20, "page 6 is corrupt: its keys take"),
        (7, 28, 60 << 20, "page 7 is corrupt: the entry of a bucket has 62914560 bytes"),
        (2, 28, 4000 << 20, "page 2 is corrupt: no freelist needs"),
    ] {
        let mut file = three_leaves();
        let overflow = page * PAGE + 12;
        let length = page * PAGE + location;
        for (at, number) in [(56, 1 << 28), (PAGE + 56, 1 << 28), (overflow, bytes >> 12), (length, bytes)] {
            file[at..at + 4].copy_from_slice(&u32::to_le_bytes(number));
        }
        fix_checksums(&mut file);
        let largest_read = Cell::new(0);
        let reader = Reader::open(Sparse { start: &file, largest_read: &largest_read })
            .expect("the meta pages are valid");
        let error = reader.check().expect_err("it is forged").to_string();
        assert!(error.starts_with(expected), "{error}");
        assert_eq!(largest_read.get(), PAGE, "{error}");
    }
}

#[test]
fn long_values_are_read_one_at_a_time() {
    let records = [1, 2, 3].map(|key| (vec![key], vec![key; 300_000]));
    let file =
        write_file(&Buckets::from([(b"b".to_vec(), records.clone().into())])).expect("it can be written");
    let largest_read = Cell::new(0);
    let reader =
        Reader::open(Sparse { start: &file, largest_read: &largest_read }).expect("the file is intact");
    let bucket = reader.bucket(b"b").expect("the file is intact").expect("it was written");
    let mut cursor = reader.cursor(bucket).expect("the file is intact");
    for written in records {
        let entry = cursor.next().expect("the file is intact");
        assert!(
            matches!(entry, Some(state::bolt::Entry::Record { key, value }) if key == written.0 && value == written.1)
        );
    }
    assert_eq!(largest_read.get(), 300_000);
}
