//! A read costs what it returns, whatever the store has been through. The cost is the number of pages that it verifies.

use super::*;
use crate::count_work;

const KEYS: u32 = 20_000;
const SHAPE: BaseShape = BaseShape {
    partition_bytes: 256 << 10,
    partition_entries: 4096,
    max_deltas: 6,
    min_delta_base_bytes: 0,
    window_bytes: u64::MAX,
};

fn fill(store: &mut Store) {
    change(store, (0..KEYS).map(|number| (key(number), Some(100))));
}

fn pages_of(store: &mut Store, read: impl FnOnce(&crate::View)) -> u64 {
    store.checkpoint_now().unwrap();
    store.expire_verifications();
    let view = store.reader().view();
    let pages = crate::count_pages(|| read(&view));
    pages.index + pages.values + pages.base
}

/// Enough gets for each partition to get its tables.
fn get_all(view: &crate::View) {
    (0..KEYS).for_each(|number| assert!(view.get(&key(number), 0).unwrap().is_some()));
}

#[test]
fn gets_earn_tables_and_then_verify_no_page_of_a_run() {
    let mut store = open(SHAPE);
    fill(&mut store);
    sweep_all(&mut store);
    store.checkpoint_now().unwrap();
    store.reader().view().get(&key(7), 0).unwrap();
    assert_eq!(store.table_bytes(), 0, "one get does not pay for a table");
    get_all(&store.reader().view());
    assert_eq!(store.table_bytes() / KEYS as usize, 12);

    // The steps build the tables of their deltas.
    change(&mut store, (0..KEYS).step_by(10).map(|number| (key(number), Some(100))));
    sweep_all(&mut store);
    assert!(store.has_deltas().unwrap());
    assert_eq!(store.table_bytes() / KEYS as usize, 13);
    get_all(&store.reader().view());
    let pages = pages_of(&mut store, get_all);
    assert!(pages <= 16, "{pages} pages of the trees, for 600 of the runs");
}

#[test]
fn the_tables_stay_within_their_limit_and_end_beyond_the_memory() {
    let mut store = open(SHAPE);
    fill(&mut store);
    sweep_all(&mut store);
    store.checkpoint_now().unwrap();
    for max_bytes in [1 << 20, 100_000, 0, 200_000] {
        store.set_max_table_bytes(max_bytes);
        store.publish();
        get_all(&store.reader().view());
        let fitting = max_bytes.min(12 * KEYS as usize);
        assert!((fitting / 2..=max_bytes).contains(&store.table_bytes()), "{}", store.table_bytes());
    }
    store.set_process_memory(1 << 20);
    store.publish();
    get_all(&store.reader().view());
    assert_eq!(store.table_bytes(), 0);
}

#[test]
fn a_get_with_tables_finds_each_flipped_bit_of_its_entry_at_once() {
    let file = harness::fake_disk::memory_file();
    let opened = OsFile::new(file.try_clone().unwrap());
    let mut store = Store::open(Arc::new(opened), Options::default()).unwrap();
    fill(&mut store);
    sweep_all(&mut store);
    store.checkpoint_now().unwrap();
    let view = store.reader().view();
    get_all(&view);

    let wanted = key(12_345);
    let record = view.get(&wanted, 0).unwrap().unwrap().record().unwrap().to_vec();
    let mut stored = vec![0; file.metadata().unwrap().len() as usize];
    file.read_exact_at(&mut stored, 0).unwrap();
    let start = stored.windows(record.len()).position(|bytes| bytes == record).unwrap();
    // The flags, the length and the sub revision precede the record.
    for (at, bit) in (start - 4..start + record.len()).flat_map(|at| (0..8).map(move |bit| (at, bit))) {
        file.write_all_at(&[stored[at] ^ 1 << bit], at as u64).unwrap();
        let found = view.get(&wanted, 0).map(|item| item.is_some());
        assert!(matches!(found, Err(Error::Damaged { .. })), "bit {bit} of byte {at}: {found:?}");
        file.write_all_at(&[stored[at]], at as u64).unwrap();
        assert_eq!(view.get(&wanted, 0).unwrap().unwrap().record().unwrap(), record);
    }
}

#[test]
fn a_count_reads_only_the_unresolved_puts() {
    let mut store = open(SHAPE);
    fill(&mut store);
    sweep_all(&mut store);
    let all = KeyRange::between(b"0", Some(b"9"));
    let count_pages = |store: &mut Store, at, keys| {
        pages_of(store, |view| assert_eq!(view.count(&all, at).unwrap(), u64::from(keys)))
    };
    let at_first = count_pages(&mut store, 0, KEYS);

    store.set_blind_puts(true);
    change(&mut store, [(key(5000), Some(1)), (key(KEYS), Some(1))]);
    let revision = store.revision();
    assert!(count_pages(&mut store, 0, KEYS + 1) <= at_first + 8);
    change(&mut store, [(key(9000), None)]);
    assert!(count_pages(&mut store, revision, KEYS + 1) <= at_first + 12);

    store.set_blind_puts(false);
    sweep_all(&mut store);
    store.working.take_delta_read_bytes();
    assert!(count_pages(&mut store, 0, KEYS) <= at_first + 8);
    assert!(store.working.take_delta_read_bytes() > 0, "the counts ask for a fold");
}

/// What has happened to a queue before its first key is read.
#[derive(Clone, Copy, Debug, PartialEq)]
enum History {
    Unswept,
    DeletedAfterSweep,
    DeletionsSwept,
    UpdatedBlindly,
    /// Some keys in the middle are deleted too.
    WithHoles,
}

#[test]
fn the_first_key_costs_the_same_after_any_deletions() {
    use History::*;
    for history in [Unswept, DeletedAfterSweep, DeletionsSwept, UpdatedBlindly, WithHoles] {
        for is_descending in [false, true] {
            let nth = |index| key(if is_descending { KEYS - 1 - index } else { index });
            // One partition, which its tombstones do not fold.
            let mut store = open(if history == DeletionsSwept { BaseShape::default() } else { SHAPE });
            change(
                &mut store,
                (0..160)
                    .map(|number| ([b"z", &key(number)[..]].concat(), Some(1 << 20)))
                    .filter(|_| history == DeletionsSwept),
            );
            fill(&mut store);
            if history != Unswept {
                sweep_all(&mut store);
            }
            if history == UpdatedBlindly {
                store.set_blind_puts(true);
                change(&mut store, (0..KEYS).step_by(3000).map(|index| (nth(index), Some(1))));
                sweep_all(&mut store);
            }
            let deleted = if history == DeletionsSwept { KEYS / 5 } else { KEYS - 1000 };
            change(&mut store, (0..deleted).map(|index| (nth(index), None)));
            match history {
                DeletionsSwept => sweep_all(&mut store),
                WithHoles => change(&mut store, [(nth(deleted + 500), None)]),
                _ => {}
            }
            store.checkpoint_now().unwrap();
            let before = store.revision();
            change(&mut store, [(nth(deleted), None)]);

            for (at, first) in [(0, deleted + 1), (before, deleted)] {
                let pages = pages_of(&mut store, |view| {
                    let range = view.range(&KeyRange::between(b"0", Some(b"9")), at).heads_only();
                    let mut range = if is_descending { range.descending() } else { range };
                    assert_eq!(range.try_next().unwrap().unwrap().key, nth(first));
                });
                // It reads the heads at the edges of a dozen partitions. The deleted keys have over 600 pages.
                assert!(pages <= 100, "{history:?}, descending: {is_descending}, at {at}: {pages} pages");
            }
        }
    }
}

/// Each search visits dozens of pages. The scan itself visits 3,000 rows of the runs.
#[test]
fn a_scan_over_many_short_gaps_makes_few_searches() {
    for is_blind in [false, true] {
        let mut store = open(SHAPE);
        fill(&mut store);
        sweep_all(&mut store);
        store.set_blind_puts(is_blind);
        change(&mut store, (0..KEYS).step_by(5).map(|number| (key(number), Some(1))));
        sweep_all(&mut store);
        change(&mut store, (0..KEYS).filter(|number| number % 20 != 0).map(|number| (key(number), None)));

        let view = store.reader().view();
        let range = KeyRange::between(b"0", Some(b"9"));
        let (keys, work) = count_work(|| view.range(&range, 0).key_values().flatten().count());
        assert_eq!(keys, KEYS as usize / 20);
        assert!(work.pages < 4000, "{work:?}");
    }
}
