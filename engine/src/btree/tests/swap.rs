//! The swap is interrupted after every slice by changes, publishes and views.

use std::ops::Bound;
use std::sync::Arc;

use base::mutants::EngineFault;
use harness::test_size;
use rand::RngExt;

use super::{
    Model, assert_intact, change, checkpoint, dump, memory_file, open, plant, random, random_key, user_meta,
};
use crate::btree::page::{PageRef, SpanRef};
use crate::btree::{ReadTxn, Tree, Weight};
use crate::file::File;
use crate::limits::PAGE_BYTES;
use crate::schema::{self, BUCKETS, Bucket};
use crate::tests::campaign::by_size;

/// Counts the arena pages that are reachable from `page`.
fn in_memory(tree: &Tree, page: PageRef) -> usize {
    let Some(slot) = page.slot() else { return 0 };
    let page = tree.arena_page(slot);
    let below = (0..page.len()).map(|index| {
        if !page.is_leaf() {
            return in_memory(tree, page.child_page(index));
        }
        match page.span(index) {
            Some(span @ SpanRef::Arena(_)) => span.pages() as usize,
            _ => 0,
        }
    });
    1 + below.sum::<usize>()
}

fn audit(random: &mut rand_chacha::ChaCha8Rng, tree: &Tree, model: &Model, keys: u64) -> Result<(), String> {
    for bucket in 0..3 {
        let key = random_key(random, keys);
        let below = model.range((bucket, Vec::new())..(bucket, key.clone()));
        let live = below.filter(|(_, (_, live))| *live).count() as u64;
        let rank = tree.bucket(Bucket(bucket)).count(Bound::Unbounded, Bound::Excluded(&key));
        if rank.as_ref().ok() != Some(&live) {
            return Err(format!("rank {rank:?} where {live} keys are below"));
        }
        let value = tree.get(Bucket(bucket), &key).map_err(|e| e.to_string())?;
        if value != model.get(&(bucket, key)).map(|(value, _)| value.as_slice()) {
            return Err("a value has changed".into());
        }
    }
    Ok(())
}

pub(crate) fn run(seed: u64, checkpoints: u64, keys: u64) -> Result<u64, String> {
    let random = &mut random(seed);
    let file: Arc<dyn File> = Arc::new(memory_file());
    let mut tree = open(&file).map_err(|e| e.to_string())?;
    let mut model = Model::new();
    let mut held: Vec<(ReadTxn, Model)> = Vec::new();
    let mut slices = 0;
    for number in 0..checkpoints {
        for _ in 0..random.random_range(1..400) {
            change(random, &mut tree, &mut model, keys).map_err(|e| e.to_string())?;
        }
        tree.set_meta(user_meta(number));
        tree.publish();
        let begun = tree.begin_checkpoint().expect("something is new");
        for _ in 0..random.random_range(0..200) {
            change(random, &mut tree, &mut model, keys).map_err(|e| e.to_string())?;
            if random.random_range(0..20) == 0 {
                tree.publish();
            }
        }
        let done = begun.run(&mut |_| ()).map_err(|e| e.to_string())?;
        tree.swap_begin(done);
        let changes = random.random_range(0..12);
        loop {
            for _ in 0..random.random_range(0..=changes) {
                change(random, &mut tree, &mut model, keys).map_err(|e| e.to_string())?;
            }
            if random.random_range(0..3) == 0 {
                held.push((tree.publish(), model.clone()));
            }
            if held.len() > 4 {
                let (txn, model) = held.swap_remove(random.random_range(0..held.len()));
                if dump(&txn).map_err(|e| e.to_string())? != model {
                    return Err("a view has changed".into());
                }
            }
            assert!(tree.begin_checkpoint().is_none(), "no checkpoint starts during the swap");
            audit(random, &tree, &model, keys)?;
            slices += 1;
            if !tree.swap_slice(random.random_range(1..4)).map_err(|e| e.to_string())? {
                break;
            }
        }
        let roots = (0..BUCKETS as u8).filter_map(|bucket| tree.working.root(Bucket(bucket)).page);
        let found: usize = roots.map(|root| in_memory(&tree, root)).sum();
        if found * PAGE_BYTES != tree.dirty_bytes() {
            return Err(format!("{found} pages in memory, {} bytes accounted", tree.dirty_bytes()));
        }
        if dump(&tree.publish()).map_err(|e| e.to_string())? != model {
            return Err("the contents have changed".into());
        }
        assert_intact(&*file);
    }
    held.clear();
    tree.publish();
    while tree.release_memory() {}
    if tree.memory_bytes() != tree.dirty_bytes() as u64 {
        return Err(format!("{} bytes of memory for {}", tree.memory_bytes(), tree.dirty_bytes()));
    }
    Ok(slices)
}

#[test]
fn a_swap_may_stop_anywhere() {
    let mut slices = 0;
    let seeds = by_size(2, 3, 12);
    for seed in test_size::seeds(0..seeds) {
        let keys = if seed % 3 == 0 { 200 } else { 3000 };
        slices += run(seed, 12, keys).unwrap_or_else(|e| panic!("seed {seed}: {e}"));
    }
    println!("{slices} slices");
    if test_size::has_usual_seeds() {
        assert!(slices > 83 * seeds);
    }
}

#[test]
fn a_swap_that_skips_is_found() {
    plant(EngineFault::SwapSkips);
    let skips = || (0..10).find_map(|seed| run(seed, 12, 3000).err());
    // A retired slot that is still referenced may also make the writer panic.
    let found = std::panic::catch_unwind(skips).unwrap_or_else(|_| Some("the writer stopped".into()));
    println!("{}", found.expect("references that were left out must be found"));
}

#[test]
fn free_memory_stays_until_the_load_falls_or_pauses() {
    // Of more than 8,000 pages, about 4,100 always stay.
    let load = |tree: &mut Tree, values: u32| {
        for key in 0..values {
            tree.put(schema::KEYS, &key.to_be_bytes(), &[7; 250 * PAGE_BYTES], Weight::Live).unwrap();
        }
        tree.publish();
        checkpoint(tree).unwrap();
        (0..200).for_each(|_| drop(tree.publish()));
        tree.resident_free_slots()
    };
    let file: Arc<dyn File> = Arc::new(memory_file());
    let mut tree = open(&file).unwrap();
    assert!(load(&mut tree, 33) > 8000, "the next checkpoint may need as much");
    assert!(load(&mut tree, 1) < 5000, "the load has fallen");
    assert!(load(&mut tree, 33) > 8000);
    while tree.release_memory() {}
    assert!(tree.resident_free_slots() < 5000, "the writer is idle");
}

#[test]
fn memory_that_only_an_old_view_needed_is_released_under_load() {
    let file: Arc<dyn File> = Arc::new(memory_file());
    let mut tree = open(&file).unwrap();
    let keys = || (0..33_u32).map(u32::to_be_bytes);
    for key in keys() {
        tree.put(schema::KEYS, &key, &[7; 250 * PAGE_BYTES], Weight::Live).unwrap();
    }
    let old_view = tree.publish();
    for key in keys() {
        tree.put(schema::KEYS, &key, b"small", Weight::Live).unwrap();
    }
    tree.publish();
    checkpoint(&mut tree).unwrap();
    assert!(tree.pages.views.reader_slots() > 8000);
    drop(old_view);
    (0..200).for_each(|_| drop(tree.publish()));
    assert!(tree.pages.slots_in_use() < 100 && tree.resident_free_slots() < 5000);
}
