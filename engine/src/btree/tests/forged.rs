//! Forged pages, with valid checksums up to the meta page, cause neither a panic nor a hang.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use harness::test_size::{sized, variable};
use rand::RngExt;
use rand_chacha::ChaCha8Rng;

use super::{Model, change, checkpoint, dump, file_with, memory_file, open, random, user_meta};
use crate::btree::Weight;
use crate::btree::checkpoint::meta;
use crate::btree::page::build::{Entry, build};
use crate::btree::page::cell::key_prefix;
use crate::btree::page::edit::set_child_page;
use crate::btree::page::header::HEADER_BYTES;
use crate::btree::page::{Checksum, Page, PageRef, Shape};
use crate::btree::search::cursor::{Direction, Skip};
use crate::error::Error;
use crate::file::File;
use crate::limits::PAGE_BYTES;
use crate::mmap::{FilePage, PageBytes};
use crate::schema::{self, Bucket};
use crate::tests::campaign::by_size;

/// The pages from a bucket's root to a leaf, with the index chosen in each.
struct Path(Vec<(FilePage, usize)>);

fn page(image: &[u8], number: FilePage) -> &PageBytes {
    image[number.offset() as usize..].first_chunk().unwrap()
}

fn page_mut(image: &mut [u8], number: FilePage) -> &mut PageBytes {
    image[number.offset() as usize..].first_chunk_mut().unwrap()
}

fn repair_checksum(image: &mut [u8], number: FilePage) -> Checksum {
    let checksum = Checksum::of(page(image, number), number);
    checksum.store_in(page_mut(image, number));
    checksum
}

fn newest(image: &[u8]) -> meta::Meta {
    match meta::select(image.len() as u64, &meta::META_PAGES.map(|number| *page(image, number))).unwrap() {
        meta::FileState::Existing { newest, .. } => *newest,
        meta::FileState::New => panic!("there is a state"),
    }
}

fn random_path(random: &mut ChaCha8Rng, image: &[u8], bucket: Bucket) -> Path {
    let mut path = Vec::new();
    let mut number = newest(image).roots[usize::from(bucket.0)].page.unwrap().file_page().unwrap();
    loop {
        let here = Page::new(page(image, number));
        let index = random.random_range(0..here.len());
        path.push((number, index));
        if here.is_leaf() {
            return Path(path);
        }
        number = here.child_page(index).file_page().unwrap();
    }
}

/// Repairs every checksum from the page at `depth` of the path up to the meta page.
fn repair_checksums(image: &mut [u8], path: &Path, depth: usize, bucket: Bucket) {
    let mut meta = newest(image);
    let mut below = None;
    for &(number, index) in path.0[..=depth].iter().rev() {
        if let Some(child) = below {
            set_child_page(page_mut(image, number), index, child);
        }
        below = Some(PageRef::File { page: number, checksum: repair_checksum(image, number) });
    }
    meta.roots[usize::from(bucket.0)].page = below;
    *page_mut(image, meta.page()) = meta.encode();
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
        let start = number.offset() as usize;
        let here = Page::new(page(&intact, number));
        let at = match random.random_range(0..4) {
            0 => random.random_range(4..HEADER_BYTES),
            1 => HEADER_BYTES + random.random_range(0..here.pointers_end() - HEADER_BYTES),
            2 => here.cell_offset(index) + random.random_range(0..here.cell_len(index).min(24)),
            _ => random.random_range(4..PAGE_BYTES),
        };
        let other = *intact.get(random.random_range(0..intact.len())).unwrap();
        image[start + at] = if random.random_range(0..2) == 0 {
            other
        } else {
            image[start + at] ^ 1 << random.random_range(0..8)
        };
        repair_checksums(&mut image, &path, depth, bucket);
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
        let start = map.page.offset() as usize;
        let body = (meta.pages as usize).div_ceil(8);
        for _ in 0..random.random_range(1..20) {
            // Flip bits of the bitmap, and sometimes of the header.
            let at = if random.random_range(0..8) == 0 {
                random.random_range(4..HEADER_BYTES)
            } else {
                HEADER_BYTES + random.random_range(0..body)
            };
            image[start + at] ^= 1 << random.random_range(0..8);
        }
        meta.free_map.checksum = repair_checksum(&mut image, map.page);
        *page_mut(&mut image, meta.page()) = meta.encode();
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
    let PageRef::File { checksum, .. } = Page::new(page(&image, root)).child_page(index) else {
        panic!("a page in the file refers to the file")
    };
    set_child_page(page_mut(&mut image, root), index, PageRef::File { page: root, checksum });
    repair_checksums(&mut image, &path, 0, bucket);
    let file = file_with(&image);
    let mut tree = open(&file).unwrap();
    assert!(matches!(dump(&tree.publish()), Err(Error::Damaged { page, .. }) if page == u64::from(root)));
    assert!(!crate::btree::check(&*file).unwrap().findings.is_empty());
}

#[test]
fn matches_the_documented_page_example() {
    let both = [(b"a", b"1".as_slice(), 1u16), (b"b", b"22".as_slice(), 2u16)];
    let fixed = both.map(|(_, _, word)| word.to_le_bytes());
    let entries =
        [0, 1].map(|i| Entry { prefix: b"pod-", suffix: both[i].0, fixed: &fixed[i], value: both[i].1 });
    let mut bytes = [0; PAGE_BYTES];
    assert!(build(&mut bytes, Shape::new(schema::KEYS, 0), &entries, 0));
    assert_eq!(bytes[16..24], [2, 0, 4, 0, 0xf3, 0x0f, 0, 0]);
    assert_eq!(&bytes[24..28], b"pod-");
    assert_eq!(bytes[28..40], [0xfa, 0x0f, 0, 0, 0, b'a', 0xf3, 0x0f, 0, 0, 0, b'b']);
    assert_eq!(bytes[4083..4090], [1, 0, 2, 0, b'b', b'2', b'2']);
    assert_eq!(bytes[4090..], [1, 0, 1, 0, b'a', b'1']);
    assert_eq!((Page::new(&bytes).cells_start(), key_prefix(b"a")), (4083, 0x6100_0000));
}
