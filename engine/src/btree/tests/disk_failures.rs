//! The first disk failure stops all writing, and the disk holds a complete checkpoint.

use std::sync::Arc;

use base::mutants::EngineFault;
use harness::fake_disk::{Disk, Fault, Op};
use harness::test_size;
use harness::test_size::sized;
use rand_chacha::ChaCha8Rng;

use super::{
    Model, assert_intact, change, checkpoint, dump, file_with, open, plant, random, small_options, user_meta,
};
use crate::btree::locked_file::LockedFile;
use crate::btree::{Tree, Weight};
use crate::error::Error;
use crate::limits::PAGE_BYTES;
use crate::mmap::PageBuffer;
use crate::schema;

/// Runs a fixed workload until the first failure, and collects the published states.
fn script(random: &mut ChaCha8Rng, disk: &Disk, states: &mut Vec<Model>) -> Result<(), Error> {
    states.push(Model::new());
    let mut tree = Tree::open(Arc::new(disk.database()), small_options())?;
    let mut model = Model::new();
    for number in 1..5 {
        for _ in 0..40 {
            change(random, &mut tree, &mut model, 200)?;
        }
        tree.set_meta(user_meta(number));
        let txn = tree.publish();
        states.push(model.clone());
        let mut result = checkpoint(&mut tree);
        if matches!(result, Err(Error::NoSpace { .. })) {
            // The disk is full only once, so the retry succeeds.
            result = checkpoint(&mut tree);
        }
        if let Err(e) = result {
            assert!(matches!(e, Error::Io { .. }), "{e}");
            poisoned(&mut tree);
            assert_eq!(dump(&txn).unwrap(), model, "readers continue");
            return Err(e);
        }
    }
    Ok(())
}

fn poisoned(tree: &mut Tree) {
    assert!(matches!(tree.put(schema::KEYS, b"k", b"v", Weight::Live), Err(Error::Poisoned)));
    assert!(matches!(tree.delete(schema::KEYS, b"k"), Err(Error::Poisoned)));
    tree.publish();
    assert!(tree.begin_checkpoint().is_none());
}

/// Checks that the image opens to the last completed checkpoint or the one in progress.
fn assert_survived(image: &[u8], states: &[Model], what: &str) {
    let file = file_with(image);
    let mut tree = open(&file).unwrap_or_else(|e| panic!("{what}: {e}"));
    let number = u64::from_le_bytes(*tree.meta().first_chunk().unwrap()) as usize;
    assert!(number + 2 >= states.len(), "{what}: state {number} of {}", states.len());
    assert_eq!(dump(&tree.publish()).unwrap(), states[number], "{what}");
    assert_intact(&*file);
}

#[test]
fn failure_at_every_operation() {
    let mut runs = 0;
    for seed in test_size::seeds(0..sized(1, 3)) {
        for fault in [Fault::Eio, Fault::Enospc, Fault::Short] {
            for number in 0.. {
                let disk = Disk::default();
                disk.fail_at(number, fault);
                let mut states = Vec::new();
                let result = script(&mut random(seed), &disk, &mut states);
                let what = format!("seed {seed}, {fault:?} at operation {number}");
                let failed = disk.failed();
                if result.is_ok() && failed.as_ref().is_some_and(Op::takes_space) && fault == Fault::Enospc {
                    // A single ENOSPC is not fatal.
                    continue;
                }
                assert_eq!(result.is_err(), failed.is_some(), "{what}");
                if result.is_ok() {
                    assert!(number > 10, "{what}: the script has that many operations");
                    break;
                }
                assert_survived(&disk.image().files[0], &states, &what);
                runs += 1;
                // Simulate a failed sync after which the kernel dropped the unsynced writes.
                assert_survived(
                    &disk.durable_image().files[0],
                    &states,
                    &format!("{what}, unsynced writes lost"),
                );
            }
        }
    }
    println!("{runs} failures");
}

/// Runs checkpoints on a disk that is full from its `number`th growth on, and frees space after each failure. Returns
/// false if the disk never filled up.
pub(crate) fn full_script(seed: u64, number: u64) -> Result<bool, String> {
    let random = &mut random(seed);
    let disk = Disk::default();
    let mut tree = Tree::open(Arc::new(disk.database()), small_options()).map_err(|e| e.to_string())?;
    let allow_growths = |left| disk.configure(|disk| disk.database_growths_left = left);
    // Creating the file was the first growth.
    allow_growths(Some(number.saturating_sub(1)));
    let mut model = Model::new();
    let mut was_full = false;
    for state in 1..8 {
        for _ in 0..60 {
            change(random, &mut tree, &mut model, 300).unwrap();
        }
        tree.set_meta(user_meta(state));
        let txn = tree.publish();
        match checkpoint(&mut tree) {
            Ok(()) => continue,
            Err(Error::NoSpace { wanted_bytes, .. }) => assert!(wanted_bytes > 0),
            Err(e) => return Err(e.to_string()),
        }
        was_full = true;
        assert_eq!(dump(&txn).unwrap(), model, "readers continue");
        // The file still holds the previous state, and a retry fails the same way.
        let report = crate::btree::check(&*file_with(&disk.image().files[0])).map_err(|e| e.to_string())?;
        if let Some(finding) = report.findings.first() {
            return Err(finding.reason.clone());
        }
        change(random, &mut tree, &mut model, 300).unwrap();
        tree.publish();
        assert!(matches!(checkpoint(&mut tree), Err(Error::NoSpace { .. })));
        if state % 2 == 0 {
            // A checkpoint that is started and dropped has no effect.
            drop(tree.begin_checkpoint().expect("nothing runs"));
        }
        allow_growths(None);
        checkpoint(&mut tree).map_err(|e| e.to_string())?;
        allow_growths(Some(0));
    }
    drop(tree.publish());
    let file = file_with(&disk.image().files[0]);
    let report = crate::btree::check(&*file).map_err(|e| e.to_string())?;
    if let Some(finding) = report.findings.first() {
        return Err(finding.reason.clone());
    }
    let mut reopened = open(&file).unwrap();
    assert_eq!(dump(&reopened.publish()).unwrap(), model);
    // The writer has leaked no pages.
    let known = tree.in_use_bytes();
    let found = reopened.in_use_bytes();
    if known != found { Err(format!("{known} bytes in use, {found} when opened")) } else { Ok(was_full) }
}

#[test]
fn recovers_from_a_full_disk() {
    for seed in test_size::seeds(0..sized(1, 3)) {
        let mut number = 0;
        while full_script(seed, number).unwrap_or_else(|e| panic!("seed {seed}, growth {number}: {e}")) {
            number += 1;
        }
        assert!(number > 5, "seed {seed}: the file grows that often");
    }
}

#[test]
fn pages_leaked_on_a_full_disk_are_found() {
    plant(EngineFault::LeakWithoutSpace);
    let found = (0..10).find_map(|number| full_script(0, number).err());
    println!("{}", found.expect("leaked pages must be found"));
}

/// Otherwise the tree's thread could take the lock next, and grow the file after the failure.
#[test]
fn a_failure_poisons_the_tree_while_the_file_is_locked() {
    let operations: [fn(&LockedFile<'_>, u64) -> bool; 4] = [
        |file, _| file.write_at(0, PageBuffer::new(PAGE_BYTES).unwrap().fill(PAGE_BYTES), false).is_ok(),
        |file, _| file.sync(0).is_ok(),
        |file, pages| file.lengthen(pages, 1, 1).is_ok(),
        |file, pages| file.truncate(pages).is_ok(),
    ];
    for (number, succeeds) in operations.into_iter().enumerate() {
        let disk = Disk::default();
        let tree = Tree::open(Arc::new(disk.database()), small_options()).unwrap();
        disk.fail_at(0, Fault::Eio);
        let file = LockedFile::new(&*tree.file, &tree.pager);
        assert!(!succeeds(&file, tree.pager.file_pages()), "operation {number}");
        assert!(matches!(tree.pager.check_poison(), Err(Error::Poisoned)), "operation {number}");
    }
}
