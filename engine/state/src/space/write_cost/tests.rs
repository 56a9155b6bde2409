//! The estimate is compared with the pages that the engine changes.

use std::sync::Arc;

use engine::{OsFile, Store, Write};

use super::*;

const KEYS: usize = 20_000;
const LEASE: i64 = 7;
const UNLIMITED: WriteCost = WriteCost { memory_bytes: u64::MAX, disk_bytes: u64::MAX };

fn name(number: usize) -> Vec<u8> {
    format!("{number:06}{:60}", "").into_bytes()
}

/// Every 100th key has the lease.
fn checkpointed_store() -> Store {
    let file = OsFile::new(harness::fake_disk::memory_file());
    let mut store = Store::open(Arc::new(file), engine::Options::default()).unwrap();
    let mut write = store.begin();
    for number in 0..KEYS {
        write.put(&name(number), b"", if number % 100 == 0 { LEASE } else { 0 }).unwrap();
    }
    write.finish().unwrap();
    store.publish();
    store.checkpoint_now().unwrap();
    store
}

fn apply(write: &mut Write<'_>, change: KeyChange<'_>) {
    let deleted = match change {
        KeyChange::Put { key, value, lease } => {
            write.put(key, value, lease).unwrap();
            return;
        }
        KeyChange::Delete { key, range_end } => {
            let range = key_range(key, range_end);
            let mut found = write.view_current().range(&range, 0).heads_only();
            let mut keys = Vec::new();
            while let Some(item) = found.try_next().unwrap() {
                keys.push(Bytes::copy_from_slice(item.key));
            }
            keys
        }
        KeyChange::EndLease(id) => write.view_current().lease_keys(id).unwrap(),
    };
    for key in deleted {
        write.delete(&key).unwrap();
    }
}

#[test]
fn the_count_is_close_to_the_changed_pages() {
    let names: Vec<_> = (0..KEYS).map(name).collect();
    let put = |number: usize| KeyChange::Put { key: &names[number], value: &[1; 300], lease: 0 };
    let delete = |number: usize| KeyChange::Delete { key: &names[number], range_end: b"" };
    let range = KeyChange::Delete { key: &names[1000], range_end: &names[9000] };
    let writes: [(&str, Vec<_>); 6] = [
        ("neighbors", (0..2000).map(put).collect()),
        ("both ends", (0..1000).chain(KEYS - 1000..KEYS).map(put).collect()),
        ("scattered puts", (1..KEYS).step_by(100).map(put).collect()),
        ("scattered deletions", (1..KEYS).step_by(100).map(delete).collect()),
        ("the same range again and again", vec![range; 50]),
        ("a lease", vec![KeyChange::EndLease(LEASE)]),
    ];
    for (shape, changes) in writes {
        let mut store = checkpointed_store();
        let cost = WriteCost::count(store.contents(), changes.iter().copied(), UNLIMITED).unwrap();
        let at_most = WriteCost::at_most(store.contents(), changes.iter().copied()).unwrap();

        let mut write = store.begin();
        changes.iter().for_each(|change| apply(&mut write, *change));
        write.finish().unwrap();
        let changed = store.checkpoint_backlog().dirty_bytes as u64;
        assert!((changed * 3 / 4..changed * 2).contains(&cost.disk_bytes), "{shape}: {cost:?}, {changed}");
        assert!(at_most.disk_bytes >= changed * 3 / 4, "{shape}: {at_most:?}, {changed}");
    }
}

#[test]
fn counting_stops_at_the_bound() {
    let store = checkpointed_store();
    let bound = WriteCost::memory_bound(100_000);
    for change in [KeyChange::Delete { key: b"\0", range_end: b"\0" }, KeyChange::EndLease(LEASE)] {
        let cost = WriteCost::count(store.contents(), [change].into_iter(), bound).unwrap();
        assert!(cost.exceeds(bound) && cost.memory_bytes < 2 * bound.memory_bytes, "{change:?}: {cost:?}");
    }

    let first = WriteCost::first_keys_within(store.contents(), &[KeyRange::all()], bound, 10).unwrap();
    assert_eq!((first.count, first.next), (10, Some(name(10).into())));
}

#[test]
fn overlapping_ranges_count_once() {
    let range = |(start, end): (&str, &str)| key_range(start.as_bytes(), end.as_bytes());
    let given = [("x", "y"), ("b", "c"), ("a", "d"), ("c", "f"), ("h", "g"), ("m", "p"), ("n", "\0")];
    let mut ranges = given.map(range).to_vec();
    merge_ranges(&mut ranges);
    assert_eq!(ranges, [("a", "f"), ("m", "\0")].map(range));
}
