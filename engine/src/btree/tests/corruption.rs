//! A flipped bit anywhere in the file is detected before it is used, unless its page is unused.

use std::sync::Arc;

use harness::test_size::variable;
use rand::RngExt;

use super::{Model, change, checkpoint, dump, memory_file, open, random, user_meta};
use crate::btree::checkpoint::meta;
use crate::btree::pager::Pager;
use crate::btree::space::free_map;
use crate::error::Error;
use crate::file::File;
use crate::limits::PAGE_BYTES;
use crate::mmap::{Arena, FilePage};
use crate::tests::campaign::by_size;

/// By page: whether it is free.
fn free_pages(file: &dyn File) -> Vec<bool> {
    let map = file.map(1 << 30).unwrap();
    let meta::FileState::Existing { newest: meta, other_error: None } =
        meta::read_state(file, &map, file.len().unwrap()).unwrap()
    else {
        panic!("both meta pages are valid")
    };
    let (arena, _) = Arena::reserve(PAGE_BYTES).unwrap();
    let pager = Pager::new(map, arena, meta.pages, file.describe());
    let freelist = free_map::read(&pager, meta.free_map, meta.pages).unwrap().freelist;
    (0..file.len().unwrap() / PAGE_BYTES as u64)
        .map(|page| page >= meta.pages || freelist.is_free(FilePage(page as u32)))
        .collect()
}

#[test]
fn every_flipped_bit_is_found() {
    let random = &mut random(3);
    let file: Arc<dyn File> = Arc::new(memory_file());
    let mut tree = open(&file).unwrap();
    let mut model = Model::new();
    let mut older = Model::new();
    // After two checkpoints, both meta pages hold a state.
    for number in 1..=8 {
        older = model.clone();
        for _ in 0..60 {
            change(random, &mut tree, &mut model, 300).unwrap();
        }
        tree.set_meta(user_meta(number));
        tree.publish();
        checkpoint(&mut tree).unwrap();
    }
    drop(tree);
    let free = free_pages(&*file);
    assert!(free.iter().any(|free| *free) && free.iter().filter(|free| !**free).count() > 20);
    let newest = 0;
    let stride: usize = variable("GRAVEN_TREE_FLIP_STRIDE").unwrap_or(by_size(199, 23, 5));
    let image = {
        let map = file.map(1 << 30).unwrap();
        map.bytes(0, file.len().unwrap() as usize).to_vec()
    };
    let mut found = 0;
    let mut harmless = 0;
    let first = random.random_range(0..stride);
    for at in (first..image.len()).step_by(stride) {
        let page = at / PAGE_BYTES;
        // A sample is enough for free pages.
        if free[page] && random.random_range(0..20) > 0 {
            continue;
        }
        let bit = 1u8 << random.random_range(0..8);
        file.write_at(at as u64, &[image[at] ^ bit]).unwrap();
        let what = format!("byte {} of page {page}, bits {bit:02x}", at % PAGE_BYTES);
        let read = open(&file).and_then(|mut tree| Ok((*tree.meta(), dump(&tree.publish())?)));
        let checked = crate::btree::check(&*file);
        match read {
            Err(Error::Damaged { page: named, reason, .. }) => {
                // The checksum covers a whole value.
                let value = reason.starts_with("value in")
                    && (page.saturating_sub(5) as u64..page as u64).contains(&named);
                // If the newest meta page is corrupt, the older state is read.
                assert!(named == page as u64 || value || page == newest, "{what}: named page {named}");
                assert!(!checked.is_ok_and(|report| report.findings.is_empty()), "{what}: missed by check");
                found += 1;
            }
            Err(e) => panic!("{what}: {e}"),
            Ok((meta, contents)) if page == newest => {
                assert!(meta == user_meta(7) && contents == older, "{what}: neither state");
                assert!(checked.unwrap().other_meta.is_some(), "{what}: missed by check");
                found += 1;
            }
            Ok((meta, contents)) => {
                assert!(meta == user_meta(8) && contents == model, "{what}: wrong contents");
                assert!(free[page] || page == 1, "{what}: the page is in use");
                assert!(page != 1 || checked.unwrap().other_meta.is_some(), "{what}: missed by check");
                harmless += 1;
            }
        }
        file.write_at(at as u64, &image[at..=at]).unwrap();
    }
    println!("{found} flips found, {harmless} in free pages or the older meta page");
    assert!(found > harmless);
}
