//! The records that a range fetches, compared with those that its caller takes.

use std::cell::Cell;
use std::sync::Arc;

use engine::{KeyRange, Options, Store};

use super::memory_file;

thread_local! {
    static PREFETCHED_RECORDS: Cell<usize> = const { Cell::new(0) };
}

pub(crate) fn on_prefetched_record() {
    PREFETCHED_RECORDS.set(PREFETCHED_RECORDS.get() + 1);
}

#[test]
fn a_range_fetches_little_more_than_its_caller_takes() {
    let mut store = Store::open(Arc::new(memory_file()), Options::default()).unwrap();
    let mut write = store.begin();
    for number in 0..12_000_u32 {
        write.put(&number.to_be_bytes(), b"value", 0).unwrap();
    }
    write.finish().unwrap();
    store.publish();
    let view = store.reader().view();

    for is_descending in [false, true] {
        PREFETCHED_RECORDS.set(0);
        let range = view.range(&KeyRange::all(), 0);
        let range = if is_descending { range.descending() } else { range };
        for (taken, found) in (1..=10_000).zip(range.key_values()) {
            assert_eq!(&*found.unwrap().value, b"value");
            let max_fetched = match taken {
                1 | 10 => taken,
                ..100 => 2 * taken + 2,
                _ => taken + (taken / 2).min(140),
            };
            let fetched = PREFETCHED_RECORDS.get();
            assert!((taken..=max_fetched).contains(&fetched), "{fetched} records for {taken}");
        }
    }
}
