//! Views stay unchanged during concurrent writes and checkpoints.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::channel;
use std::sync::{Arc, Mutex};

use base::mutants::{EngineFault, ShortcutFault};
use harness::test_size::{sized, variable};
use rand::RngExt;

use super::{Model, assert_intact, change, dump, memory_file, open, plant, random, user_meta};
use crate::btree::{Options, ReadTxn, Tree, Weight};
use crate::file::File;
use crate::schema::KEYS;

/// A run with `ReuseUnderReader` has no checkpoints. One that reads reused pages makes the writer free pages of its own
/// tree, and copying a page onto itself aborts the process.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Checkpoints {
    Concurrent,
    Off,
}

/// Runs a writer, checkpoints and readers concurrently. Returns the first error.
pub(crate) fn run(seed: u64, steps: u64, mode: Checkpoints) -> Result<(), String> {
    let file: Arc<dyn File> = Arc::new(memory_file());
    let mut tree = open(&file).unwrap();
    let (views, inbox) = channel::<(ReadTxn, Model)>();
    let inbox = Arc::new(Mutex::new(inbox));
    let (work, jobs) = channel::<crate::btree::Checkpoint>();
    let (finished, done) = channel();
    std::thread::scope(|scope| {
        let readers: Vec<_> = (0..2)
            .map(|_| {
                let inbox = Arc::clone(&inbox);
                scope.spawn(move || {
                    loop {
                        let Ok((txn, model)) = inbox.lock().unwrap().recv() else { return Ok(()) };
                        // Read twice, so that the writer has time to reuse pages.
                        for _ in 0..2 {
                            match dump(&txn) {
                                Ok(found) if found == model => {}
                                Ok(_) => return Err("a view has changed".to_owned()),
                                Err(e) => return Err(e.to_string()),
                            }
                        }
                    }
                })
            })
            .collect();
        let checkpoints = scope.spawn(move || {
            for job in jobs {
                if finished.send(job.run(&mut |_| ())).is_err() {
                    return;
                }
            }
        });
        let random = &mut random(seed);
        let mut model = Model::new();
        let mut held = Vec::new();
        let mut wrote = || {
            for step in 0..steps {
                for _ in 0..random.random_range(1..60) {
                    change(random, &mut tree, &mut model, 400).map_err(|e| e.to_string())?;
                }
                tree.set_meta(user_meta(step));
                let txn = tree.publish();
                held.push((txn, model.clone()));
                if held.len() > 8 {
                    let view = held.swap_remove(random.random_range(0..held.len()));
                    if views.send(view).is_err() {
                        return Err("every reader has stopped".to_owned());
                    }
                }
                if mode == Checkpoints::Concurrent
                    && let Some(checkpoint) = tree.begin_checkpoint()
                {
                    work.send(checkpoint).map_err(|e| e.to_string())?;
                }
                if let Ok(done) = done.try_recv() {
                    let done = done.map_err(|e| e.to_string())?;
                    tree.end_checkpoint(done).map_err(|e| e.to_string())?;
                }
            }
            Ok(())
        };
        // A planted fault may also make the writer panic, which counts as found.
        let wrote = std::panic::catch_unwind(std::panic::AssertUnwindSafe(&mut wrote));
        let mut result = wrote.unwrap_or_else(|_| Err("the writer stopped".to_owned()));
        for view in held {
            if views.send(view).is_err() {
                break;
            }
        }
        drop((views, work));
        for reader in readers {
            result = result.and(reader.join().unwrap_or_else(|_| Err("a reader stopped".to_owned())));
        }
        checkpoints.join().map_err(|_| "the checkpoint stopped".to_owned())?;
        result
    })?;
    assert_intact(&*file);
    Ok(())
}

#[test]
fn views_do_not_change_during_writes() {
    for seed in harness::test_size::seeds(0..sized(1, 3)) {
        run(seed, variable("GRAVEN_TREE_READER_STEPS").unwrap_or(sized(100, 250)), Checkpoints::Concurrent)
            .unwrap_or_else(|e| panic!("seed {seed}: {e}"));
    }
}

/// Puts a key into a published leaf, and then reads the view from before on another thread. The flag orders the two in
/// time without synchronizing them, so ThreadSanitizer reports every byte that both use without the leaf's own atomics.
fn read_after_unsynchronized_put(key: u128) {
    let mut tree = Tree::open(Arc::new(memory_file()), Options::default()).unwrap();
    for key in [1_u128, 3] {
        tree.put(KEYS, &key.to_be_bytes(), b"old", Weight::Live).unwrap();
    }
    let view = tree.publish();
    let slot = view.bucket(KEYS).root.page.unwrap().slot();
    let expected = dump(&view).unwrap();
    let is_put = Arc::new(AtomicBool::new(false));
    let may_read = Arc::clone(&is_put);
    let reader = std::thread::spawn(move || {
        while !may_read.load(Ordering::Relaxed) {
            std::thread::yield_now();
        }
        let leaf = view.bucket(KEYS).root_page().unwrap().unwrap();
        let numbers = Vec::from_iter((0..1000).filter_map(|index| leaf.number(index)));
        assert_eq!(numbers, [1, 3]);
        assert!((2..1000).all(|index| leaf.value(index).len() == 0));
        assert!(dump(&view).unwrap() == expected);
    });

    tree.put(KEYS, &key.to_be_bytes(), b"new", Weight::Live).unwrap();
    is_put.store(true, Ordering::Relaxed);
    reader.join().unwrap();
    assert_eq!(tree.working.root(KEYS).page.unwrap().slot(), slot, "the leaf was copied");
}

#[test]
fn a_patch_does_not_race_with_a_reader() {
    // `tests/races` sets it, and then requires a report.
    if variable("GRAVEN_PLANT_RACE") == Some(true) {
        ShortcutFault::LinksWithoutRelease.plant();
    }
    read_after_unsynchronized_put(1);
}

#[test]
fn an_extension_does_not_race_with_a_reader() {
    read_after_unsynchronized_put(2);
}

#[test]
fn reuse_under_a_reader_is_found() {
    run(1, 250, Checkpoints::Off).unwrap();
    plant(EngineFault::ReuseUnderReader);
    run(1, 250, Checkpoints::Off).expect_err("a page reused under a view must be found");
}

#[test]
fn a_view_keeps_its_references_while_the_map_grows_and_then_gives_the_old_mappings_back() {
    let mut tree = Tree::open(Arc::new(memory_file()), Options::default()).unwrap();
    let value = |key: u8| vec![key; 512 << 10];
    let store = |tree: &mut Tree, key: u8| {
        tree.put(KEYS, &[key], &value(key), Weight::Live).unwrap();
        super::checkpoint(tree).unwrap();
        tree.publish()
    };
    let view = store(&mut tree, 0);
    let borrowed = view.bucket(KEYS).get(&[0]).unwrap().unwrap();
    let first_bytes = tree.pager.map.reserved();
    (1..24).for_each(|key| drop(store(&mut tree, key)));
    let pager = Arc::downgrade(&tree.pager);
    let lengths = || pager.upgrade().map(|pager| (pager.map.reserved(), pager.map.mapped_bytes())).unwrap();
    let (newest, all) = lengths();
    assert!(first_bytes <= 4 << 20 && newest <= 2 * tree.file_bytes() && all > newest, "{newest} {all}");
    assert!(borrowed == value(0));
    drop(view);
    let view = tree.publish();
    assert_eq!(lengths(), (newest, newest));
    assert!((0..24).all(|key| view.bucket(KEYS).get(&[key]).unwrap().unwrap() == value(key)));
}
