//! Costs in machine-independent units: pages read, and bytes per write.

use std::cell::Cell;
use std::sync::Arc;

use engine::{Defragment, File, KeyRange, Options, Store, count_pages};
use harness::fake_disk::{Disk, Image, Op};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::memory_file;
use super::read_ahead::verifying;
use crate::limits::{PAGE_BYTES, WRITE_BYTES};
use crate::maintenance::Defragmentation;
use crate::schema;

const KEYS: u64 = 100_000;
const OPTIONS: Options = Options { reserve_bytes: 1 << 30, grow_bytes: 1 << 20 };

fn key(number: u64) -> Vec<u8> {
    format!("/registry/pods/{number:08}").into_bytes()
}

fn put(store: &mut Store, numbers: impl Iterator<Item = u64>, value: &[u8]) {
    for number in numbers {
        let mut write = store.begin();
        write.put(&key(number), value, 0).unwrap();
        write.finish().unwrap();
    }
    store.publish();
}

thread_local! {
    static COPIED_BYTES: Cell<usize> = const { Cell::new(0) };
    static DESCENTS: Cell<u64> = const { Cell::new(0) };
}

/// The writer copies bytes of a page in memory.
pub(crate) fn on_copy(bytes: usize) {
    COPIED_BYTES.set(COPIED_BYTES.get() + bytes);
}

fn copied_bytes(action: impl FnOnce()) -> usize {
    COPIED_BYTES.set(0);
    action();
    COPIED_BYTES.get()
}

/// The writer descends from a root for a change.
pub(crate) fn on_descent() {
    DESCENTS.set(DESCENTS.get() + 1);
}

fn descents(action: impl FnOnce()) -> u64 {
    DESCENTS.set(0);
    action();
    DESCENTS.get()
}

/// Descending keys leave the leaves half full.
fn half_full_leaves(numbers: impl DoubleEndedIterator<Item = u64>) -> Store {
    let mut store = Store::open(Arc::new(memory_file()), OPTIONS).unwrap();
    put(&mut store, numbers.rev(), b"value");
    store
}

#[test]
fn an_update_copies_nothing_and_descends_at_most_once() {
    let mut store = half_full_leaves(0..2_000);
    // A full extent would be put into another bucket.
    while store.revision() % 1024 != 10 {
        put(&mut store, 0..1, b"value");
    }
    let numbers = || (400..2_000).step_by(200);
    let mut count = 0;
    let bytes = copied_bytes(|| count = descents(|| put(&mut store, numbers(), b"again")));
    assert_eq!((bytes, count), (0, 8));

    let keys: Vec<_> = numbers().map(key).collect();
    store.prepare_writes(keys.iter().map(Vec::as_slice));
    let bytes = copied_bytes(|| count = descents(|| put(&mut store, numbers(), b"with hints")));
    assert_eq!((bytes, count), (0, 0));
}

#[test]
fn an_insert_copies_only_parts_of_its_leaf_and_branch() {
    let mut store = half_full_leaves((0..4_000).filter(|number| number % 2 == 0));
    put(&mut store, 1..2, b"the root gets a previous copy");
    put(&mut store, 1_001..1_002, b"value");
    let bytes = copied_bytes(|| put(&mut store, 2_001..2_002, b"value"));
    assert!(bytes < PAGE_BYTES / 2, "{bytes} bytes");
}

#[test]
fn neighboring_changes_share_a_descent() {
    const COUNT: u64 = 5_000;
    let mut store = half_full_leaves(2 * COUNT..2 * COUNT + 500);
    let inserts = descents(|| put(&mut store, 0..COUNT, b"value"));
    store.checkpoint_now().unwrap();
    let deletions = descents(|| {
        let mut write = store.begin();
        (0..COUNT).step_by(2).for_each(|number| assert!(write.delete(&key(number)).unwrap()));
        write.finish().unwrap();
    });
    let removals = descents(|| {
        (0..COUNT).for_each(|number| assert!(store.working.tree.delete(schema::KEYS, &key(number)).unwrap()));
    });
    let counts = [inserts, deletions, removals];
    assert!(counts.iter().all(|count| *count < COUNT / 10), "{counts:?}");
}

fn assert_random_puts_copy_little() {
    const SCATTERED: u64 = 40_000;
    let scattered = |numbers: std::ops::Range<u64>| {
        numbers.map(|n| ChaCha8Rng::seed_from_u64(n).random_range(0..1 << 26))
    };
    let mut store = Store::open(Arc::new(memory_file()), OPTIONS).unwrap();
    put(&mut store, scattered(0..SCATTERED), b"");
    let mut batches = |from: u64| {
        (from..from + 2_000).step_by(20).for_each(|at| put(&mut store, scattered(at..at + 20), b""))
    };
    batches(SCATTERED);
    for (name, from) in [("new keys", SCATTERED + 2_000), ("existing keys", 0)] {
        let bytes = copied_bytes(|| batches(from)) / 2_000;
        assert!(bytes < PAGE_BYTES / 2, "{name}: {bytes} bytes for a put");
    }
    assert_eq!(store.contents().audit().unwrap(), [""; 0]);
}

/// A count needs one descent per bound, and a page of results needs only its own keys. The cost is the number of pages
/// verified in a newly opened file.
#[test]
fn counts_and_pages_do_not_cost_more_in_a_larger_store() {
    const BACK: u64 = 200;
    let cost = |keys: u64| {
        let file: Arc<dyn File> = Arc::new(memory_file());
        let mut store = Store::open(Arc::clone(&file), OPTIONS).unwrap();
        put(&mut store, 0..keys, b"value");
        put(&mut store, keys / 2..keys / 2 + BACK, b"again");
        let done = store.begin_checkpoint().unwrap().run(&mut |_| ()).unwrap();
        store.end_checkpoint(done).unwrap();
        let all = KeyRange::prefix(b"/registry/");
        let rest = KeyRange { start: key(keys / 3).into(), ..all.clone() };
        let fresh = |action: &dyn Fn(&engine::View)| {
            let view = Store::open(Arc::clone(&file), OPTIONS).unwrap().reader().view();
            verifying(|| action(&view))
        };
        let then = store.revision() - BACK as i64;
        let page = |view: &engine::View, at| {
            let mut range = view.range(&rest, at);
            for _ in 0..500 {
                range.try_next().unwrap().unwrap().value().unwrap();
            }
            assert_eq!(view.count(&rest, at).unwrap(), keys - keys / 3);
        };
        [
            fresh(&|view| assert_eq!(view.count(&all, 0).unwrap(), keys)),
            fresh(&|view| page(view, 0)),
            fresh(&|view| assert_eq!(view.count(&all, then).unwrap(), keys)),
            fresh(&|view| page(view, then)),
            fresh(&|view| {
                let mut range = view.range(&all, 0);
                while range.try_next().unwrap().is_some() {}
            }),
        ]
    };
    let small = cost(KEYS / 10);
    let large = cost(KEYS);
    println!("pages verified: {small:?} of {} keys, {large:?} of {KEYS}", KEYS / 10);
    let [count, page, older_count, older_page, walk] = large;
    assert!(walk > 500 && walk > 8 * small[4], "a walk sees every leaf: {walk}");
    assert!(count <= 8 && page <= 60 && older_count <= 60 && older_page <= 100, "{large:?}");
    // Allow one more tree level at each bound.
    for (small, large) in small.iter().zip(large).take(4) {
        assert!(large <= small + 8, "{small} {large}");
    }
}

/// A name, whether a key exists at the revision that is read, and its later changes.
type Later = (&'static str, bool, &'static [Option<usize>]);

/// Every tenth key has a later history: puts of these lengths, and deletions. Large values go to other keys meanwhile.
#[test]
fn a_count_at_an_older_revision_reads_no_later_values() {
    const LARGE: Option<usize> = Some(20_000);
    const RANGE_KEYS: u64 = 400;
    let cases: [Later; 7] = [
        ("unchanged", true, &[]),
        ("overwritten", true, &[LARGE, LARGE]),
        ("overwritten often", true, &[Some(500); 40]),
        ("created", false, &[LARGE, LARGE]),
        ("deleted", true, &[None]),
        ("created and deleted", false, &[LARGE, None]),
        ("deleted and created", true, &[None, Some(1)]),
    ];
    for (name, existed, changes) in cases {
        let mut store = Store::open(Arc::new(memory_file()), OPTIONS).unwrap();
        put(&mut store, (0..RANGE_KEYS).filter(|number| existed || number % 10 != 0), b"value");
        let at = store.revision();
        let range = KeyRange::from_etcd(key(0).into(), key(RANGE_KEYS).into());
        let expected = store.contents().count(&range, 0).unwrap();
        for change in changes {
            let mut write = store.begin();
            for key in (0..RANGE_KEYS).step_by(10).map(key) {
                match change {
                    Some(bytes) => drop(write.put(&key, &vec![7; *bytes], 0).unwrap()),
                    None => assert!(write.delete(&key).unwrap()),
                }
            }
            write.finish().unwrap();
        }
        put(&mut store, RANGE_KEYS..RANGE_KEYS + 50, &[7; 20_000]);
        store.checkpoint_now().unwrap();
        let view = store.reader().view();
        store.expire_verifications();
        let pages = count_pages(|| assert_eq!(view.count(&range, at).unwrap(), expected, "{name}"));
        // The tombstones are in one or two extents.
        let max_values = if changes.contains(&None) { 32 } else { 0 };
        assert!(pages.index <= 12 && pages.values <= max_values, "{name}: {pages:?}");
        if !existed {
            store.expire_verifications();
            let pages = count_pages(|| {
                let found = view.range(&range, at).key_values().map(Result::unwrap);
                assert_eq!(found.count() as u64, expected, "{name}");
            });
            assert!(
                pages.values <= max_values + 16,
                "a list does not read the later values; {name}: {pages:?}"
            );
        }
    }
}

/// The current count says nothing about the heads of deleted keys, so only the leaves themselves show their number.
#[test]
fn a_count_switches_to_a_short_history_if_the_range_has_many_deleted_keys() {
    let mut store = Store::open(Arc::new(memory_file()), OPTIONS).unwrap();
    put(&mut store, 0..10_000, b"");
    let mut write = store.begin();
    (5..10_000).for_each(|number| assert!(write.delete(&key(number)).unwrap()));
    let at = write.finish().unwrap().revision;
    put(&mut store, 9_000..9_100, b"value");
    store.checkpoint_now().unwrap();
    store.expire_verifications();
    let pages = count_pages(|| assert_eq!(store.reader().view().count(&KeyRange::all(), at).unwrap(), 5));
    assert!(pages.index + pages.values <= 36, "{pages:?}");
}

/// Checks the size of every write and of every truncation step.
#[test]
fn writes_and_truncates_in_small_paced_chunks() {
    let disk = Disk::recording(Image::default());
    let mut store = Store::open(Arc::new(disk.database()), OPTIONS).unwrap();
    let mut paced = 0;
    let mut checkpoint = |store: &mut Store| {
        store.publish();
        let Some(checkpoint) = store.begin_checkpoint() else { return };
        let done = checkpoint.run(&mut |bytes| paced += bytes).unwrap();
        store.end_checkpoint(done).unwrap();
        store.publish();
    };
    put(&mut store, 0..10_000, &[7; 4000]);
    checkpoint(&mut store);
    put(&mut store, 0..9_000, b"short");
    store.compact(store.revision()).unwrap();
    while !store.compact_slice(1000).unwrap().done {}
    checkpoint(&mut store);
    let mut run = Defragmentation::default();
    while !matches!(run.slice(&mut store, 1000).unwrap(), Defragment::Done) {
        if run.wants_checkpoint() {
            checkpoint(&mut store);
            run.checkpoint_completed();
        }
    }
    let mut written = 0;
    let mut length = 0;
    let mut truncations = 0;
    for op in disk.journal() {
        match op {
            Op::Write { bytes, .. } => {
                assert!(bytes.len() <= WRITE_BYTES, "{} bytes at once", bytes.len());
                written += bytes.len() as u64;
            }
            Op::SetLen { len, .. } => {
                assert!(len + (1 << 20) >= length, "truncated from {length} to {len}");
                truncations += u64::from(len < length);
                length = len;
            }
            _ => {}
        }
    }
    assert!(written > 40 << 20 && truncations >= 3, "{written} bytes, {truncations} truncations");
    // Creating the file is not paced.
    assert!(paced + 64 * 1024 >= written, "{paced} of {written} bytes");
}

#[test]
fn ascending_keys_leave_room_for_longer_heads() {
    let mut store = Store::open(Arc::new(memory_file()), OPTIONS).unwrap();
    let mut leaves_after_puts = || {
        for number in 0..10_000 {
            let mut write = store.begin();
            write.put(format!("{number:08}/{number:015}").as_bytes(), &[7; 150], 0).unwrap();
            write.finish().unwrap();
        }
        store.checkpoint_now().unwrap();
        store.expire_verifications();
        let view = store.reader().view();
        let mut heads = view.range(&crate::KeyRange::all(), 0).heads_only();
        crate::count_pages(|| while heads.try_next().unwrap().is_some() {}).index
    };
    let loaded = leaves_after_puts();
    let updated = leaves_after_puts();
    assert!(loaded > 20 && updated <= loaded + loaded / 20, "{loaded} leaves became {updated}");
}

mod long {
    use super::*;

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn a_random_put_copies_less_than_half_a_leaf_on_average() {
        assert_random_puts_copy_little();
    }
}
