//! Tests of the whole tree: against a model, with concurrent readers, and under disk failures, power cuts and
//! corruption.

mod corruption;
mod defragment;
mod disk_failures;
mod early_writes;
mod forged;
mod lost_writes;
mod model;
mod numeric_keys;
mod power_cuts;
mod readers;
mod scrub;
mod shortcuts;
mod swap;

use std::collections::BTreeMap;
use std::sync::Arc;

use base::mutants::EngineFault;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::{Options, Tree, UserMeta, Weight};
use crate::error::Error;
use crate::file::File;
use crate::limits::USER_META_BYTES;
use crate::schema::Bucket;
use crate::tests::campaign::{Campaign, assert_all_found, memory_file, plant};

type Model = BTreeMap<(u8, Vec<u8>), (Vec<u8>, bool)>;

fn random(seed: u64) -> ChaCha8Rng {
    ChaCha8Rng::seed_from_u64(seed)
}

fn small_options() -> Options {
    Options { reserve_bytes: 1 << 30, grow_bytes: 16 << 10 }
}

fn user_meta(number: u64) -> UserMeta {
    let mut meta = [0; USER_META_BYTES];
    meta[..8].copy_from_slice(&number.to_le_bytes());
    meta
}

fn weight(live: bool) -> Weight {
    if live { Weight::Live } else { Weight::Dead }
}

fn random_key(random: &mut ChaCha8Rng, keys: u64) -> Vec<u8> {
    let number = random.random_range(0..keys);
    match number % 16 {
        // Keys of one bucket share long prefixes, short ones, or none.
        0 => number.to_be_bytes().to_vec(),
        1 => format!("x{}", "y".repeat((number * 7 % 1799) as usize)).into_bytes(),
        2 => vec![(number % 251) as u8; (number % 7) as usize],
        _ => format!("/registry/pods/namespace-{}/pod-{number}", number % 5).into_bytes(),
    }
}

fn random_value(random: &mut ChaCha8Rng) -> Vec<u8> {
    let len = match random.random_range(0..100) {
        0 => random.random_range(4000..20_000),
        1..8 => random.random_range(1000..2500),
        8..30 => 0,
        _ => random.random_range(1..200),
    };
    let byte: u8 = random.random();
    (0..len).map(|at| (at as u8).wrapping_mul(7) ^ byte).collect()
}

fn change(random: &mut ChaCha8Rng, tree: &mut Tree, model: &mut Model, keys: u64) -> Result<(), Error> {
    let bucket = Bucket(random.random_range(0..3));
    let key = random_key(random, keys);
    if random.random_range(0..10) < 3 {
        let was = tree.delete(bucket, &key)?;
        assert_eq!(was, model.remove(&(bucket.0, key)).is_some());
    } else {
        let value = random_value(random);
        let live = random.random_range(0..4) > 0;
        tree.put(bucket, &key, &value, weight(live))?;
        model.insert((bucket.0, key), (value, live));
    }
    Ok(())
}

/// The whole contents, through a cursor.
fn dump(txn: &super::ReadTxn) -> Result<Model, Error> {
    let mut model = Model::new();
    for bucket in 0..3 {
        let mut cursor = txn.cursor(Bucket(bucket));
        let mut more = cursor.first()?;
        while more {
            let entry = (cursor.value()?.to_vec(), cursor.weight() == Weight::Live);
            assert!(model.insert((bucket, cursor.key().to_vec()), entry).is_none(), "a key twice");
            more = cursor.next()?;
        }
    }
    Ok(model)
}

fn assert_intact(file: &dyn File) {
    let report = super::check(file).expect("the file can be checked");
    assert!(report.findings.is_empty(), "{:?}", report.findings);
}

fn checkpoint(tree: &mut Tree) -> Result<(), Error> {
    if let Some(checkpoint) = tree.begin_checkpoint() {
        let done = checkpoint.run(&mut |_| ())?;
        tree.end_checkpoint(done)?;
    }
    Ok(())
}

fn open(file: &Arc<dyn File>) -> Result<Tree, Error> {
    Tree::open(Arc::clone(file), small_options())
}

fn file_with(bytes: &[u8]) -> Arc<dyn File> {
    let file = memory_file();
    file.set_len(bytes.len() as u64).unwrap();
    file.write_at(0, bytes).unwrap();
    Arc::new(file)
}

#[test]
fn every_planted_fault_of_the_tree_is_found() {
    const POWER_CUTS: Campaign = || power_cuts::campaign(0..100).map(drop);
    const READERS: Campaign =
        || (1..9).try_for_each(|seed| readers::run(seed, 250, readers::Checkpoints::Off));
    const SWAP: Campaign = || (0..20).try_for_each(|seed| swap::run(seed, 12, 400).map(drop));
    const FULL_DISK: Campaign = || {
        let mut cases = (0..3).flat_map(|seed| (1..8).map(move |number| (seed, number)));
        cases.try_for_each(|(seed, number)| disk_failures::full_script(seed, number).map(drop))
    };
    assert_all_found(&[
        (EngineFault::MetaBeforeData, "power cuts", POWER_CUTS),
        (EngineFault::ReuseBeforeDurable, "power cuts", POWER_CUTS),
        (EngineFault::ReuseUnderReader, "concurrent readers", READERS),
        (EngineFault::SwapSkips, "swaps in slices", SWAP),
        (EngineFault::LeakWithoutSpace, "full disks", FULL_DISK),
        (EngineFault::StaleDescent, "the model", model::campaign),
    ]);
}
