//! Lost writes, which the device acknowledges but never stores, are detected before anything relies on them. So are
//! the writes of another process.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use harness::fake_disk::{Disk, Fault};

use super::{
    Model, assert_intact, change, checkpoint, dump, file_with, memory_file, open, random, small_options,
    user_meta,
};
use crate::btree::Tree;
use crate::btree::locked_file::LockedFile;
use crate::error::Error;
use crate::file::File;
use crate::schema;

/// Whether the checkpoint detects the loss of its `number`th write; `None` if it has fewer writes.
fn detects_lost_write(number: usize) -> Option<bool> {
    let disk = Disk::default();
    let mut tree = Tree::open(Arc::new(disk.database()), small_options()).unwrap();
    let mut model = Model::new();
    let random = &mut random(1);
    for state in 1..3 {
        for _ in 0..300 {
            change(random, &mut tree, &mut model, 200).unwrap();
        }
        tree.set_meta(user_meta(state));
        tree.publish();
        checkpoint(&mut tree).unwrap();
    }
    let stored = model.clone();
    for _ in 0..300 {
        change(random, &mut tree, &mut model, 200).unwrap();
    }
    tree.set_meta(user_meta(3));
    let txn = tree.publish();
    let writes = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&writes);
    disk.set_hook(move |op| {
        (op.is_write() && counter.fetch_add(1, Ordering::Relaxed) == number).then_some(Fault::Ignored)
    });
    match checkpoint(&mut tree) {
        Ok(()) if writes.load(Ordering::Relaxed) <= number => return None,
        Ok(()) => return Some(false),
        Err(e) => assert!(matches!(e, Error::Damaged { .. }), "{e}"),
    }
    assert_eq!(dump(&txn).unwrap(), model, "readers continue");
    assert!(matches!(tree.delete(schema::KEYS, b"k"), Err(Error::Poisoned)));
    drop((txn, tree));
    let left = file_with(&disk.image().files[0]);
    let mut tree = open(&left).unwrap();
    assert_eq!(dump(&tree.publish()).unwrap(), stored, "the previous checkpoint is intact");
    assert_intact(&*left);
    Some(true)
}

#[test]
fn a_checkpoint_detects_its_own_lost_write() {
    let mut lost = 0;
    while let Some(noticed) = detects_lost_write(lost) {
        assert!(noticed, "write {lost}");
        lost += 1;
    }
    println!("{lost} writes");
    assert!(lost > 3);
}

#[test]
fn a_restored_tree_overwrites_no_checkpoint_that_was_written_since_its_image() {
    type Write = fn(&mut Tree) -> Result<(), Error>;
    fn pause(tree: &Tree) {
        tree.pager.compared_at.fetch_sub(2, Ordering::Relaxed);
    }
    let first_writes: [Write; 3] = [
        checkpoint,
        |tree| {
            pause(tree);
            tree.begin_exclusive_early_write().unwrap().run(&mut |_| ()).map(drop)
        },
        |tree| {
            pause(tree);
            LockedFile::new(&*tree.file, &tree.pager).lengthen(tree.pager.file_pages(), 1, 1).map(drop)
        },
    ];
    for (checkpoints, first_write) in (1..4).flat_map(|count| first_writes.map(|write| (count, write))) {
        let file: Arc<dyn File> = Arc::new(memory_file());
        let (random, mut model) = (&mut random(1), Model::new());
        let mut image = open(&file).unwrap();
        image.put(schema::KEYS, b"in the image", &[7; 50_000], crate::btree::Weight::Live).unwrap();
        image.publish();

        let mut tree = open(&file).unwrap();
        for _ in 0..checkpoints {
            (0..300).for_each(|_| change(random, &mut tree, &mut model, 200).unwrap());
            tree.publish();
            checkpoint(&mut tree).unwrap();
        }
        drop(tree);

        let error = first_write(&mut image).unwrap_err();
        assert!(matches!(error, Error::Io { operation: "compare", .. }), "{error}");
        assert!(matches!(image.delete(schema::KEYS, b"k"), Err(Error::Poisoned)));
        assert_eq!(dump(&open(&file).unwrap().publish()).unwrap(), model);
        assert_intact(&*file);
    }
}
