//! A database with arbitrary page contents but valid checksums up to the meta page, so that the structural checks are
//! reached.
//!
//! The format is documented in `engine/src/btree/mod.rs`. This file parses it independently.

use std::collections::BTreeMap;
use std::os::unix::fs::FileExt;
use std::sync::{Arc, LazyLock};

use engine::{Options, OsFile, Store};
use harness::test_support;

const PAGE: usize = 4096;
const LEAF: u8 = 1;
const BRANCH: u8 = 2;

/// A small database with branch pages.
struct Base {
    bytes: Vec<u8>,
    meta: usize,
    /// Each page with the offset of its checksum in its parent, lowest level first.
    pages: Vec<(usize, usize)>,
}

fn u16_at(bytes: &[u8], at: usize) -> usize {
    usize::from(u16::from_le_bytes([bytes[at], bytes[at + 1]]))
}

fn u32_at(bytes: &[u8], at: usize) -> usize {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes")) as usize
}

impl Base {
    fn make() -> Base {
        let dir = test_support::memory_dir();
        let path = dir.path().join("db");
        let file = OsFile::open(&path).expect("a file");
        let options = Options { grow_bytes: 64 << 10, ..Options::default() };
        let mut store = Store::open(Arc::new(file), options).expect("a store");
        for number in 0..600_u32 {
            let mut write = store.begin();
            let key = format!("key/{:03}", number * 7 % 400);
            if number % 11 == 0 {
                write.delete(key.as_bytes()).expect("a deletion");
            } else {
                write.put(key.as_bytes(), &[b'v'; 60], i64::from(number % 3)).expect("a put");
            }
            write.finish().expect("a write");
        }
        store.publish();
        let checkpoint = store.begin_checkpoint().expect("there are dirty pages");
        checkpoint.run(&mut |_| {}).expect("a checkpoint");
        drop(store);
        Base::of(std::fs::read(path).expect("the file"))
    }

    fn of(bytes: Vec<u8>) -> Base {
        let generation =
            |slot: usize| u64::from_le_bytes(bytes[slot * PAGE + 16..][..8].try_into().expect("eight bytes"));
        let meta = usize::from(generation(1) > generation(0)) * PAGE;
        let mut found = BTreeMap::new();
        let roots = (0..21).map(|root| 512 + 24 * root).chain((0..11).map(|root| 1024 + 24 * root));
        let mut pending: Vec<(usize, usize)> =
            roots.map(|at| (u32_at(&bytes, meta + at), meta + at + 4)).collect();
        pending.push((u32_at(&bytes, meta + 32), meta + 36));
        while let Some((page, checksum_offset)) = pending.pop() {
            if page == 0 {
                continue;
            }
            let at = page * PAGE;
            found.insert((bytes[at + 6], page), checksum_offset);
            if bytes[at + 4] == BRANCH {
                let slots = at + 24 + u16_at(&bytes, at + 18);
                for slot in 0..u16_at(&bytes, at + 16) {
                    let cell = at + u16_at(&bytes, slots + 6 * slot);
                    pending.push((u32_at(&bytes, cell + 2), cell + 6));
                }
            }
        }
        assert!(found.keys().any(|(level, _)| *level > 0), "the database has a branch page");
        assert!(found.keys().any(|(_, page)| bytes[page * PAGE + 4] == LEAF), "the database has a leaf page");
        Base {
            bytes,
            meta,
            pages: found.into_iter().map(|((_, page), checksum_offset)| (page, checksum_offset)).collect(),
        }
    }

    fn corrupt(&self, edits: &[u8]) -> Vec<u8> {
        let mut bytes = self.bytes.clone();
        for edit in edits.as_chunks::<5>().0 {
            let offset = u16_at(edit, 1) % PAGE;
            // The last index selects the meta page.
            let page = self.pages.get(usize::from(edit[0]) % (self.pages.len() + 1));
            let at = page.map_or(self.meta, |(page, _)| page * PAGE) + offset;
            bytes[at] = if edit[3] % 2 == 0 { edit[4] } else { bytes[at] ^ 1 << (edit[4] % 8) };
        }
        for (page, checksum_offset) in &self.pages {
            let at = page * PAGE;
            let seed = u32::try_from(*page).expect("a small file") ^ 0x6772_766e;
            let mut hasher = crc32fast::Hasher::new_with_initial(seed);
            hasher.update(&bytes[at + 4..at + PAGE]);
            let sum = hasher.finalize().to_le_bytes();
            bytes[at..at + 4].copy_from_slice(&sum);
            bytes[*checksum_offset..*checksum_offset + 4].copy_from_slice(&sum);
        }
        seal_meta(&mut bytes[self.meta..][..PAGE], u32::from(self.meta > 0));
        bytes
    }
}

/// Recomputes the checksums of a meta page.
pub fn seal_meta(page: &mut [u8], slot: u32) {
    const SUMS: [usize; 3] = [12, 1020, 1532];
    let mut hasher = crc32fast::Hasher::new_with_initial(slot ^ 0x6d65_7461);
    let mut from = 0;
    for at in SUMS {
        hasher.update(&page[from..at]);
        from = at + 4;
    }
    hasher.update(&page[from..]);
    let sum = hasher.finalize().to_le_bytes();
    SUMS.iter().for_each(|at| page[*at..*at + 4].copy_from_slice(&sum));
}

pub(super) fn edits() -> Vec<Vec<u8>> {
    // No edit; the count, prefix, cell offset and one slot of the first page; a root and the free map.
    vec![
        vec![],
        [[0, 16, 0, 0, 255], [0, 18, 0, 0, 9], [0, 21, 0, 0, 0], [0, 30, 0, 0, 255]].concat(),
        [[255, 0, 2, 0, 3], [255, 32, 0, 1, 1], [3, 24, 0, 0, 255]].concat(),
    ]
}

/// Each edit is five bytes: the page, the offset (two bytes), the kind of edit, and a value.
pub(super) fn pages(edits: &[u8]) {
    static BASE: LazyLock<Base> = LazyLock::new(Base::make);
    let dir = test_support::memory_dir();
    let file = tempfile::NamedTempFile::new_in(&dir).expect("a file");
    let bytes = BASE.corrupt(edits);
    file.as_file().set_len(bytes.len() as u64).expect("a length");
    file.as_file().write_all_at(&bytes, 0).expect("the write succeeds");
    let open = || OsFile::open(file.path()).expect("the file exists");
    let verdict = engine::inspect(&open());
    let audit = engine::audit(Arc::new(open()));
    if edits.len() < 5 {
        assert!(
            verdict.is_ok_and(|found| found.verdict.is_ok()) && audit.is_ok_and(|found| found.is_empty())
        );
    }
}
