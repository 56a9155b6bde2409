//! Early writes do not change the contents, whatever happens to the values during the write.

use std::sync::Arc;

use harness::fake_disk::Disk;
use harness::test_size;
use harness::test_size::sized;
use rand::RngExt;
use rand_chacha::ChaCha8Rng;

use super::{
    Model, assert_intact, change, checkpoint, dump, memory_file, open, random, small_options, user_meta,
};
use crate::btree::{Tree, Weight};
use crate::error::Error;
use crate::file::File;
use crate::schema::Bucket;

/// Sets one of a few keys to a value of several pages, so that arena slots are reused.
fn put_large(random: &mut ChaCha8Rng, tree: &mut Tree, model: &mut Model) {
    let bucket = Bucket(random.random_range(0..2));
    let key = vec![b'k', random.random_range(0..6)];
    let value = vec![random.random(); random.random_range(2000..20_000)];
    tree.put(bucket, &key, &value, Weight::Live).unwrap();
    model.insert((bucket.0, key), (value, true));
}

fn run(seed: u64) -> usize {
    let random = &mut random(seed);
    let file: Arc<dyn File> = Arc::new(memory_file());
    let mut tree = open(&file).unwrap();
    let mut model = Model::new();
    let mut written = 0;
    for state in 0..60 {
        for _ in 0..random.random_range(0..8) {
            put_large(random, &mut tree, &mut model);
            change(random, &mut tree, &mut model, 300).unwrap();
        }
        tree.set_meta(user_meta(state));
        let held = (tree.publish(), model.clone());
        if let Some(early) = tree.begin_early(random.random_range(0..60_000)) {
            written += 1;
            for _ in 0..random.random_range(0..8) {
                put_large(random, &mut tree, &mut model);
                if random.random_range(0..3) == 0 {
                    tree.publish();
                }
            }
            if random.random_range(0..8) == 0 {
                // Like a writer that is stopped.
                drop(early);
            } else {
                let done = early.run(&mut |_| ()).unwrap();
                tree.end_early(done).unwrap();
            }
            assert_eq!(dump(&tree.publish()).unwrap(), model, "seed {seed}, state {state}");
        }
        if random.random_range(0..4) == 0 {
            checkpoint(&mut tree).unwrap();
            tree.publish();
            assert_intact(&*file);
        }
        assert_eq!(dump(&held.0).unwrap(), held.1, "seed {seed}, state {state}: a view must not change");
    }
    for _ in 0..2 {
        tree.set_meta(user_meta(99));
        tree.publish();
        checkpoint(&mut tree).unwrap();
        tree.publish();
    }
    assert_intact(&*file);
    let mut reopened = open(&file).unwrap();
    assert_eq!(dump(&reopened.publish()).unwrap(), model, "seed {seed}");
    assert_eq!(tree.in_use_bytes(), reopened.in_use_bytes(), "seed {seed}: no page is leaked");
    written
}

#[test]
fn early_writes_preserve_the_contents() {
    let seeds = sized(6, 40);
    let written: usize = test_size::seeds(0..seeds).map(run).sum();
    println!("{written} writes");
    if test_size::has_usual_seeds() {
        assert!(written as u64 > 25 * seeds);
    }
}

/// The same key is put repeatedly in one epoch, so its values reuse the same slots.
#[test]
fn writes_the_current_value_of_a_reused_slot() {
    let file: Arc<dyn File> = Arc::new(memory_file());
    let mut tree = open(&file).unwrap();
    for bytes in [20_000, 9_000, 14_000, 3_000] {
        tree.put(Bucket(0), b"k", &vec![7; bytes], Weight::Live).unwrap();
    }
    tree.publish();
    while let Some(early) = tree.begin_early(1) {
        let done = early.run(&mut |_| ()).unwrap();
        tree.end_early(done).unwrap();
        tree.publish();
    }
    checkpoint(&mut tree).unwrap();
    assert_intact(&*file);
    assert_eq!(tree.get(Bucket(0), b"k").unwrap(), Some(&[7; 3_000][..]));
}

/// Whether the last checkpoint fits on a disk that is already full, with or without early writes.
fn fits(seed: u64, early: bool) -> bool {
    let random = &mut random(seed);
    let disk = Disk::default();
    let mut tree = Tree::open(Arc::new(disk.database()), small_options()).unwrap();
    let put = |tree: &mut Tree, key: u8, bytes: usize| {
        tree.put(Bucket(0), &[key], &vec![key; bytes], Weight::Live).unwrap();
    };
    for key in 0..20 {
        put(&mut tree, key, 12_000);
    }
    tree.publish();
    checkpoint(&mut tree).unwrap();
    for key in 0..random.random_range(5..20) {
        tree.delete(Bucket(0), &[key]).unwrap();
    }
    for state in 0..2 {
        tree.set_meta(user_meta(state));
        tree.publish();
        checkpoint(&mut tree).unwrap();
    }
    tree.publish();
    disk.configure(|disk| disk.database_growths_left = Some(0));
    for key in 100..100 + random.random_range(2..24) {
        put(&mut tree, key, 8_000);
        tree.publish();
        if early && let Some(early) = tree.begin_early(1) {
            match early.run(&mut |_| ()) {
                Ok(done) => tree.end_early(done).unwrap(),
                Err(e) => assert!(matches!(e, Error::NoSpace { .. }), "{e}"),
            }
            tree.publish();
        }
    }
    match checkpoint(&mut tree) {
        Ok(()) => true,
        Err(Error::NoSpace { .. }) => false,
        Err(e) => panic!("{e}"),
    }
}

#[test]
fn early_writes_leave_space_for_the_next_checkpoint() {
    let plain: Vec<_> = (0..40).map(|seed| fits(seed, false)).collect();
    let early: Vec<_> = (0..40).map(|seed| fits(seed, true)).collect();
    assert!(plain.contains(&true) && plain.contains(&false));
    assert_eq!(plain, early);
}
