//! The cases in which a put must not change a published leaf or skip its descent.

use std::sync::Arc;

use base::mutants::ShortcutFault;

use super::{assert_intact, checkpoint, dump, memory_file, open};
use crate::btree::{Tree, Weight};
use crate::file::File;
use crate::schema::KEYS;

const KEY: u32 = 300;

fn put(tree: &mut Tree, key: u32, byte: u8) {
    tree.put(KEYS, &key.to_be_bytes(), &[byte; 100], Weight::Live).unwrap();
}

fn get(tree: &Tree, key: u32) -> Option<u8> {
    tree.bucket(KEYS).get(&key.to_be_bytes()).unwrap().map(|value| value[0])
}

fn publish(tree: &mut Tree) {
    tree.publish();
    tree.after_publish();
}

/// It has the even keys. Descending keys leave the leaves half full.
fn half_full_leaves() -> Tree {
    let file: Arc<dyn File> = Arc::new(memory_file());
    let mut tree = open(&file).unwrap();
    (0..KEY).rev().for_each(|half| put(&mut tree, 2 * half, 0));
    publish(&mut tree);
    tree
}

/// A view is taken after the first `before` of the puts, each of which is published.
fn assert_old_view_stays(keys: &[u32], before: usize) {
    let mut tree = half_full_leaves();
    let mut old = None;
    for (index, key) in keys.iter().enumerate() {
        if index == before {
            let view = tree.publish();
            old = Some((dump(&view).unwrap(), view));
        }
        put(&mut tree, *key, index as u8 + 1);
        publish(&mut tree);
    }
    let (expected, view) = old.unwrap();
    assert!(dump(&view).unwrap() == expected);
}

fn an_extension_keeps_the_header_of_an_old_view() {
    assert_old_view_stays(&[KEY + 1, KEY + 3], 0);
}

fn a_patch_keeps_the_header_of_an_old_view() {
    // Whether the table of the patches reaches the second header depends on the number of keys.
    for inserts in 2..10 {
        let keys: Vec<_> = (0..inserts).map(|number| KEY + 1 + 2 * number).chain([KEY]).collect();
        assert_old_view_stays(&keys, keys.len() - 2);
    }
}

fn an_old_view_ignores_later_patches() {
    assert_old_view_stays(&[KEY, KEY, KEY + 2, KEY], 1);
}

fn assert_put_during_checkpoint_stays(key: u32) {
    let mut tree = half_full_leaves();
    let done = tree.begin_checkpoint().unwrap().run(&mut |_| ()).unwrap();
    put(&mut tree, key, 1);
    tree.end_checkpoint(done).unwrap();
    assert_eq!(get(&tree, key), Some(1));
}

fn an_update_during_a_checkpoint_stays() {
    assert_put_during_checkpoint_stays(KEY);
}

fn an_insert_during_a_checkpoint_stays() {
    assert_put_during_checkpoint_stays(KEY + 1);
}

/// `between` runs after the position of [`KEY`] was found, and sets the value 1.
fn assert_outdated_position_is_ignored(between: fn(&mut Tree)) {
    let mut tree = half_full_leaves();
    let key = KEY.to_be_bytes();
    // The view keeps the slot of the leaf from being reused.
    let view = tree.publish();
    let positions = view.find_positions(KEYS, &[&key[..]], crate::btree::MissingLeaves::Skip);
    between(&mut tree);
    tree.offer_positions(positions);
    assert_eq!(tree.find_for_put(KEYS, &key).unwrap().0, Some(&[1; 100][..]));
}

fn a_leaf_that_was_copied_is_not_used() {
    assert_outdated_position_is_ignored(|tree| {
        assert!(tree.delete(KEYS, &KEY.to_be_bytes()).unwrap());
        put(tree, KEY, 1);
    });
}

fn a_leaf_that_was_swapped_is_not_used() {
    assert_outdated_position_is_ignored(|tree| {
        let done = tree.begin_checkpoint().unwrap().run(&mut |_| ()).unwrap();
        tree.swap_begin(done);
        while tree.working.root(KEYS).page.unwrap().slot().is_some() {
            assert!(tree.swap_slice(1).unwrap());
        }
        put(tree, KEY, 1);
    });
}

fn a_key_of_a_later_leaf_is_not_appended() {
    let mut tree = half_full_leaves();
    for key in [0, 2, 4, KEY + 1] {
        put(&mut tree, key, 1);
    }
    assert_eq!(get(&tree, KEY + 1), Some(1));
}

#[test]
fn each_case_passes_and_finds_its_planted_fault() {
    let cases: [(ShortcutFault, fn()); 8] = [
        (ShortcutFault::OverwritesUsedHeader, an_extension_keeps_the_header_of_an_old_view),
        (ShortcutFault::OverwritesUsedHeader, a_patch_keeps_the_header_of_an_old_view),
        (ShortcutFault::IgnoresPatchEpoch, an_old_view_ignores_later_patches),
        (ShortcutFault::ChangesDuringCheckpoint, an_update_during_a_checkpoint_stays),
        (ShortcutFault::ChangesDuringCheckpoint, an_insert_during_a_checkpoint_stays),
        (ShortcutFault::UsesRetiredLeaf, a_leaf_that_was_copied_is_not_used),
        (ShortcutFault::UsesSwappedLeaf, a_leaf_that_was_swapped_is_not_used),
        (ShortcutFault::IgnoresSeparator, a_key_of_a_later_leaf_is_not_appended),
    ];
    for (fault, case) in cases {
        case();
        let planted = std::thread::spawn(move || {
            fault.plant();
            case();
        });
        assert!(planted.join().is_err(), "{fault:?}");
    }
}

#[test]
fn no_checkpoint_starts_while_a_patch_or_an_extension_is_unpublished() {
    for key in [KEY, KEY + 1] {
        let mut tree = half_full_leaves();
        let bytes = key.to_be_bytes();
        let (_, descent) = tree.find_for_put(KEYS, &bytes).unwrap();
        tree.put_at(&descent, &[1; 100], Weight::Live).unwrap();
        assert!(!tree.is_published() && tree.begin_checkpoint().is_none());
        assert_eq!(tree.publish().get(KEYS, &bytes).unwrap(), Some(&[1; 100][..]));
        assert!(tree.begin_checkpoint().is_some());
    }
}

#[test]
fn the_file_gets_only_the_newest_value_of_a_patched_entry() {
    let mut tree = half_full_leaves();
    for byte in [0xa1, 0xa2] {
        put(&mut tree, KEY, byte);
        publish(&mut tree);
    }
    checkpoint(&mut tree).unwrap();
    assert_intact(&*tree.file);
    let bytes = tree.pager.map.bytes(0, tree.file_bytes() as usize);
    let has_value = |byte: u8| bytes.windows(100).any(|window| window == [byte; 100]);
    assert!(has_value(0xa2) && !has_value(0xa1));
}
