//! The cases in which a put must not extend a leaf, or must not use the copy of a cached position.

use std::sync::Arc;

use mutants::ShortcutFault;

use super::{checkpoint, dump, memory_file, open};
use crate::btree::{Copies, Tree, Weight};
use crate::file::File;
use crate::schema::KEYS;

const KEY: u32 = 300;

fn put(tree: &mut Tree, key: u32, byte: u8) {
    tree.put(KEYS, &key.to_be_bytes(), &[byte; 100], Weight::Live).unwrap();
}

/// Descending keys leave the leaves half full.
fn half_full_leaves() -> Tree {
    let file: Arc<dyn File> = Arc::new(memory_file());
    let mut tree = open(&file).unwrap();
    (0..2 * KEY).rev().for_each(|key| put(&mut tree, key, 0));
    change_another_leaf(&mut tree);
    tree
}

/// Afterwards the leaf of [`KEY`] counts as seldom changed.
fn change_another_leaf(tree: &mut Tree) {
    for round in 0..20 {
        put(tree, 0, round);
        tree.publish();
        tree.after_publish();
    }
}

fn an_old_view_keeps_its_header() {
    let mut tree = half_full_leaves();
    let old = tree.publish();
    let expected = dump(&old).unwrap();
    for byte in [1, 2] {
        put(&mut tree, KEY, byte);
        change_another_leaf(&mut tree);
    }
    assert!(dump(&old).unwrap() == expected);
}

fn a_put_during_a_checkpoint_stays() {
    let mut tree = half_full_leaves();
    let begun = tree.begin_checkpoint().unwrap();
    put(&mut tree, KEY, 1);
    tree.end_checkpoint(begun.run(&mut |_| ()).unwrap()).unwrap();
    assert_eq!(tree.get(KEYS, &KEY.to_be_bytes()).unwrap(), Some(&[1; 100][..]));
}

fn the_copy_of_another_leaf_is_not_used() {
    let mut tree = half_full_leaves();
    checkpoint(&mut tree).unwrap();
    let key = KEY.to_be_bytes();
    let other = (KEY / 3).to_be_bytes();
    let txn = tree.publish();
    let find = || txn.find_positions(KEYS, &[&key[..], &other[..]], Copies::AllLeaves);
    // The writer lends slots only after a request.
    drop(find());
    tree.after_publish();
    let mut positions = find();
    positions.give_to_wrong_keys();
    tree.offer_positions(positions);
    assert_eq!(tree.find_for_put(KEYS, &key).unwrap().0, Some(&[0; 100][..]));
}

#[test]
fn each_case_passes_and_finds_its_planted_fault() {
    let cases: [(ShortcutFault, fn()); 3] = [
        (ShortcutFault::OverwritesUsedHeader, an_old_view_keeps_its_header),
        (ShortcutFault::ExtendsDuringCheckpoint, a_put_during_a_checkpoint_stays),
        (ShortcutFault::IgnoresSource, the_copy_of_another_leaf_is_not_used),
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
fn no_checkpoint_starts_while_an_extension_is_unpublished() {
    let mut tree = half_full_leaves();
    put(&mut tree, KEY, 1);
    assert!(tree.begin_checkpoint().is_none());
    tree.publish();
    assert!(tree.begin_checkpoint().is_some());
}
