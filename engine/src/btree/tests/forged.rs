//! Forged pages, with valid checksums up to the meta page, cause neither a panic nor a hang.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use test_size::{sized, variable};

use super::{Model, change, checkpoint, dump, file_with, memory_file, open, random, user_meta};
use crate::btree::Weight;
use crate::btree::checkpoint::meta;
use crate::btree::edit::put_u32;
use crate::btree::page::{Page, checksum, hint, u16_at};
use crate::btree::search::cursor::{Direction, Skip};
use crate::error::Error;
use crate::file::File;
use crate::limits::PAGE_BYTES;
use crate::mmap::PageBytes;
use crate::schema::{self, Bucket};
use crate::tests::campaign::by_size;

/// The pages from a bucket's root to a leaf, with the index chosen in each.
struct Path(Vec<(u32, usize)>);

fn page(image: &[u8], number: u32) -> &PageBytes {
    image[number as usize * PAGE_BYTES..].first_chunk().unwrap()
}

fn newest(image: &[u8]) -> meta::Meta {
    match meta::select(image.len() as u64, |slot| *page(image, slot)).unwrap() {
        meta::FileState::Existing(meta, _) => *meta,
        meta::FileState::New => panic!("there is a state"),
    }
}

fn random_path(random: &mut ChaCha8Rng, image: &[u8], bucket: Bucket) -> Path {
    let mut path = Vec::new();
    let mut number = newest(image).roots[usize::from(bucket.0)].page.0;
    loop {
        let here = Page::new(page(image, number));
        let index = random.random_range(0..here.len());
        path.push((number, index));
        if here.is_leaf() {
            return Path(path);
        }
        number = here.child(index).page.0;
    }
}

/// Repairs every checksum from the end of the path up to the meta page.
fn seal(image: &mut [u8], path: &Path, depth: usize, bucket: Bucket) {
    let mut meta = newest(image);
    let mut below = 0;
    for (at, (number, index)) in path.0.iter().enumerate().take(depth + 1).rev() {
        let start = *number as usize * PAGE_BYTES;
        if at < depth {
            let cell = Page::new(page(image, *number)).cell_at(*index);
            put_u32(image, start + cell + 6, below);
        }
        below = checksum(page(image, *number), *number);
        put_u32(image, start, below);
    }
    meta.roots[usize::from(bucket.0)].checksum = below;
    let at = meta.slot() as usize * PAGE_BYTES;
    image[at..at + PAGE_BYTES].copy_from_slice(&meta.encode());
}

/// Checks, reads and changes a file with arbitrary contents.
fn exercise(image: &[u8]) -> Result<(), Error> {
    let file = file_with(image);
    let checked = crate::btree::check(&*file)?;
    let mut tree = open(&file)?;
    let read = dump_some(&tree.publish());
    if read.is_err() {
        assert!(!checked.findings.is_empty(), "check finds what a reader finds");
    }
    read?;
    for number in 0..40u64 {
        tree.put(
            schema::KEYS,
            format!("/registry/pods/namespace-1/pod-{number}").as_bytes(),
            b"x",
            Weight::Live,
        )?;
        tree.delete(schema::KEYS, format!("/registry/pods/namespace-2/pod-{number}").as_bytes())?;
    }
    Ok(())
}

fn dump_some(txn: &crate::btree::ReadTxn) -> Result<(), Error> {
    // Keys may repeat in a forged tree: walk without collecting.
    let mut cursor = txn.cursor(schema::KEYS);
    let mut more = cursor.first()?;
    let mut entries = 0;
    while more {
        cursor.value()?;
        entries += 1;
        assert!(entries < 1_000_000, "the walk ends");
        more = cursor.next()?;
    }
    more = cursor.last()?;
    while more {
        more = cursor.step(Direction::Back, Skip::Dead)?;
    }
    Ok(())
}

fn image(random: &mut ChaCha8Rng) -> Vec<u8> {
    let file: Arc<dyn File> = Arc::new(memory_file());
    let mut tree = open(&file).unwrap();
    let mut model = Model::new();
    for number in 1..=3 {
        for _ in 0..1500 {
            change(random, &mut tree, &mut model, 3000).unwrap();
        }
        tree.set_meta(user_meta(number));
        tree.publish();
        checkpoint(&mut tree).unwrap();
    }
    assert_eq!(dump(&tree.publish()).unwrap(), model);
    let map = file.map(1 << 30).unwrap();
    map.bytes(0, file.len().unwrap() as usize).to_vec()
}

#[test]
fn forged_pages_are_errors_or_harmless() {
    let random = &mut random(11);
    let intact = image(random);
    let bucket = schema::KEYS;
    let mut rejected = 0;
    let mut harmless = 0;
    for round in 0..variable("GRAVEN_TREE_FORGED").unwrap_or(by_size(100, 600, 3000)) {
        let mut image = intact.clone();
        let path = random_path(random, &image, bucket);
        let depth = random.random_range(0..path.0.len());
        let (number, index) = path.0[depth];
        let start = number as usize * PAGE_BYTES;
        let here = Page::new(page(&intact, number));
        let at = match random.random_range(0..4) {
            0 => random.random_range(4..24),
            1 => 24 + random.random_range(0..here.slots_end() - 24),
            2 => here.cell_at(index) + random.random_range(0..here.cell_len(index).min(24)),
            _ => random.random_range(4..PAGE_BYTES),
        };
        let other = *intact.get(random.random_range(0..intact.len())).unwrap();
        image[start + at] = if random.random_range(0..2) == 0 {
            other
        } else {
            image[start + at] ^ 1 << random.random_range(0..8)
        };
        seal(&mut image, &path, depth, bucket);
        let result = catch_unwind(AssertUnwindSafe(|| exercise(&image)));
        match result
            .unwrap_or_else(|_| panic!("round {round}: byte {at} of page {number}, level {}", here.level()))
        {
            Ok(()) => harmless += 1,
            Err(Error::Damaged { .. }) => rejected += 1,
            Err(e) => panic!("round {round}: {e}"),
        }
    }
    println!("{rejected} rejected, {harmless} harmless");
    assert!(rejected > sized(16, 100));
}

/// Runs changes and checkpoints on a file with a forged free map.
fn exercise_free_map(image: &[u8]) -> Result<(), Error> {
    let random = &mut random(14);
    let file = file_with(image);
    let mut tree = open(&file)?;
    for number in 0..6 {
        for index in 0..60u64 {
            let key = format!("/registry/pods/namespace-{}/pod-{}", index % 5, random.random_range(0..3000));
            tree.put(schema::KEYS, key.as_bytes(), &[number; 40], Weight::Live)?;
            tree.delete(schema::REVISIONS, key.as_bytes())?;
        }
        tree.publish();
        checkpoint(&mut tree)?;
        dump_some(&tree.publish())?;
    }
    Ok(())
}

#[test]
fn a_forged_free_map_is_an_error_or_harmless() {
    let random = &mut random(13);
    let intact = image(random);
    let map = newest(&intact).free_map;
    assert_eq!(map.level, 0, "the map is one page");
    let mut rejected = 0;
    let mut harmless = 0;
    for round in 0..variable("GRAVEN_TREE_FORGED_MAPS").unwrap_or(sized(50, 300)) {
        let mut image = intact.clone();
        let mut meta = newest(&image);
        let start = map.page as usize * PAGE_BYTES;
        let body = (meta.pages as usize).div_ceil(8);
        for _ in 0..random.random_range(1..20) {
            // Flip bits of the bitmap, and sometimes of the header.
            let at = if random.random_range(0..8) == 0 {
                random.random_range(4..24)
            } else {
                24 + random.random_range(0..body)
            };
            image[start + at] ^= 1 << random.random_range(0..8);
        }
        let sum = checksum(page(&image, map.page), map.page);
        put_u32(&mut image, start, sum);
        meta.free_map.checksum = sum;
        let at = meta.slot() as usize * PAGE_BYTES;
        image[at..at + PAGE_BYTES].copy_from_slice(&meta.encode());
        let result = catch_unwind(AssertUnwindSafe(|| exercise_free_map(&image)));
        match result.unwrap_or_else(|_| panic!("round {round}")) {
            Ok(()) => harmless += 1,
            Err(Error::Damaged { .. }) => rejected += 1,
            Err(e) => panic!("round {round}: {e}"),
        }
    }
    println!("{rejected} rejected, {harmless} harmless");
    assert!(rejected > sized(16, 100));
}

#[test]
fn a_cycle_is_an_error() {
    let random = &mut random(12);
    let mut image = image(random);
    let bucket = schema::KEYS;
    let path = random_path(random, &image, bucket);
    assert!(path.0.len() > 1, "there is a branch");
    // Make the root its own child.
    let (root, index) = path.0[0];
    let cell = Page::new(page(&image, root)).cell_at(index);
    put_u32(&mut image, root as usize * PAGE_BYTES + cell + 2, root);
    seal(&mut image, &path, 0, bucket);
    let file = file_with(&image);
    let mut tree = open(&file).unwrap();
    assert!(matches!(dump(&tree.publish()), Err(Error::Damaged { page, .. }) if page == u64::from(root)));
    assert!(!crate::btree::check(&*file).unwrap().findings.is_empty());
}

#[test]
fn matches_the_documented_page_example() {
    let both = [(b"a", b"1".as_slice(), 1u16), (b"b", b"22".as_slice(), 2u16)];
    let fixed = both.map(|(_, _, word)| word.to_le_bytes());
    let entries = [0, 1].map(|i| crate::btree::edit::Entry {
        prefix: b"pod-",
        suffix: both[i].0,
        fixed: &fixed[i],
        value: both[i].1,
    });
    let mut bytes = [0; PAGE_BYTES];
    assert!(crate::btree::edit::build(&mut bytes, crate::btree::edit::Shape::at(0, 0), &entries, 0));
    assert_eq!(bytes[16..24], [2, 0, 4, 0, 0xf3, 0x0f, 0, 0]);
    assert_eq!(&bytes[24..28], b"pod-");
    assert_eq!(bytes[28..40], [0xfa, 0x0f, 0, 0, 0, b'a', 0xf3, 0x0f, 0, 0, 0, b'b']);
    assert_eq!(bytes[4083..4090], [1, 0, 2, 0, b'b', b'2', b'2']);
    assert_eq!(bytes[4090..], [1, 0, 1, 0, b'a', b'1']);
    assert_eq!((u16_at(&bytes, 20), hint(b"a")), (4083, 0x6100_0000));
}
