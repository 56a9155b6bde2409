//! Views and their iterators, over more keys than the model test has.

use graven::{Batch, Store};

use crate::setup::{new_store, small};

const KEYS: u32 = 5000;

fn fill(store: &Store, value: u8) {
    for first in (0..KEYS).step_by(1000) {
        let mut batch = Batch::new();
        for key in first..first + 1000 {
            batch.put(key.to_be_bytes(), [value; 100]);
        }
        store.write(&batch).unwrap();
    }
}

#[test]
fn borrowed_values_survive_overwrites_compaction_defragmentation_and_closing() {
    let (dir, store) = new_store(&small());
    fill(&store, 1);
    store.member().checkpoint().unwrap();
    let view = store.view().unwrap();
    let borrowed: Vec<_> = view.range(..).map(|entry| entry.unwrap().value).collect();
    for value in 2..5 {
        fill(&store, value);
        store.compact(store.revision().unwrap()).unwrap();
        store.defragment().unwrap();
    }
    store.close().unwrap();
    drop(dir);
    assert_eq!(borrowed, [&[1; 100][..]; KEYS as usize]);
    assert!(view.range(..).rev().map(|entry| entry.unwrap().value).eq(borrowed));
}

#[test]
fn a_view_keeps_no_value_that_it_has_decompressed() {
    let (_dir, store) = new_store(&small());
    let value = |key: u32| format!("{key} is shipped; ").repeat(100);
    let mut batch = Batch::new();
    (0..KEYS).for_each(|key| _ = batch.put(key.to_be_bytes(), value(key)));
    store.write(&batch).and(store.put("last", "")).and(store.defragment()).unwrap();

    let view = store.view().unwrap();
    for (key, entry) in (0..KEYS).zip(view.range(..)) {
        let found = view.get(key.to_be_bytes()).unwrap().unwrap();
        for found in [entry.unwrap().value, found] {
            assert_eq!(found, value(key).as_bytes());
            let address = found.as_ptr();
            let owned = found.into_owned();
            assert_eq!(owned.as_ptr(), address, "the value of {key} owns its bytes");
        }
    }
}

#[test]
fn the_two_ends_of_an_iterator_meet_exactly() {
    let (_dir, store) = new_store(&small());
    fill(&store, 1);
    let view = store.view().unwrap();
    let number = |entry: graven::Result<graven::ViewEntry<'_>>| {
        u32::from_be_bytes(entry.unwrap().key.try_into().unwrap())
    };
    for from_front in [0, 1, 33, 2000, 3999, 4000] {
        let mut entries = view.range(500_u32.to_be_bytes()..4500_u32.to_be_bytes());
        assert!(entries.by_ref().take(from_front as usize).map(number).eq(500..500 + from_front));
        assert!(entries.by_ref().rev().map(number).eq((500 + from_front..4500).rev()));
        assert!(entries.next().is_none() && entries.next_back().is_none());
    }
    assert_eq!(view.range(..).last().map(number), Some(KEYS - 1));
}
