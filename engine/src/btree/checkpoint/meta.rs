//! The two meta pages, which identify the newest state on disk.

use std::io;

use mutants::fault;

use crate::error::Error;
use crate::file::File;
use crate::limits::{MAX_LEVEL, PAGE_BYTES, USER_META_BYTES};
use crate::mmap::{Map, PageBuffer, PageBytes};
use crate::schema::BUCKETS;

use crate::btree::UserMeta;
use crate::btree::edit::{put_u32, put_u64};
use crate::btree::page::{Ref, u32_at, u64_at};
use crate::btree::space::freelist::MapRoot;

const MAGIC: &[u8; 8] = b"\x8aGRAVEN\n";
/// The format version that this release reads and writes.
const VERSION: u32 = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Root {
    pub(crate) page: Ref,
    pub(crate) checksum: u32,
    pub(crate) level: u8,
    /// Live entries of the bucket.
    pub(crate) count: u64,
}

impl Root {
    pub(crate) const EMPTY: Root = Root { page: Ref::NONE, checksum: 0, level: 0, count: 0 };
}

pub(crate) type Roots = [Root; BUCKETS];

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Meta {
    /// Counts checkpoints. Its parity selects the meta page.
    pub(crate) generation: u64,
    /// The number of pages that the free map covers. The file is at least this long.
    pub(crate) pages: u64,
    pub(crate) free_map: MapRoot,
    pub(crate) roots: Roots,
    pub(crate) user: UserMeta,
}

const USER_AT: usize = 64;
const ROOTS_AT: usize = SECTOR_BYTES;
const ROOT_BYTES: usize = 24;
/// The unit that a disk writes atomically. Every sector in use carries the checksum of the whole page, so a mix of
/// sectors from two attempts at the same generation is never valid. Otherwise a sector of the second attempt could
/// complete the torn meta page of the first, whose pages have since been overwritten.
const SECTOR_BYTES: usize = 512;
const CHECKSUMS_AT: [usize; 3] = [12, 2 * SECTOR_BYTES - 4, 3 * SECTOR_BYTES - 4];
const ROOTS_PER_SECTOR: usize = (SECTOR_BYTES - 4) / ROOT_BYTES;
const _: () = assert!(USER_AT + USER_META_BYTES <= SECTOR_BYTES && BUCKETS <= 2 * ROOTS_PER_SECTOR);

fn root_at(bucket: usize) -> usize {
    ROOTS_AT + bucket / ROOTS_PER_SECTOR * SECTOR_BYTES + bucket % ROOTS_PER_SECTOR * ROOT_BYTES
}

impl Meta {
    /// The state of a new file: generation 0, only the meta pages, and no free map.
    pub(crate) fn empty() -> Meta {
        let free_map = MapRoot::default();
        Meta { generation: 0, pages: 2, free_map, roots: [Root::EMPTY; BUCKETS], user: [0; USER_META_BYTES] }
    }

    /// The meta page that stores this state: 0 or 1.
    pub(crate) fn slot(&self) -> u32 {
        u32::from(self.generation % 2 == 1)
    }

    pub(crate) fn encode(&self) -> PageBytes {
        let mut bytes = [0; PAGE_BYTES];
        bytes[..8].copy_from_slice(MAGIC);
        put_u32(&mut bytes, 8, VERSION);
        put_u64(&mut bytes, 16, self.generation);
        put_u64(&mut bytes, 24, self.pages);
        put_u32(&mut bytes, 32, self.free_map.page);
        put_u32(&mut bytes, 36, self.free_map.checksum);
        bytes[40] = self.free_map.level;
        for (bucket, root) in self.roots.iter().enumerate() {
            let at = root_at(bucket);
            put_u32(&mut bytes, at, root.page.0);
            put_u32(&mut bytes, at + 4, root.checksum);
            put_u64(&mut bytes, at + 8, root.count);
            bytes[at + 16] = root.level;
        }
        bytes[USER_AT..USER_AT + USER_META_BYTES].copy_from_slice(&self.user);
        let sum = checksum(&bytes, self.slot());
        for at in CHECKSUMS_AT {
            put_u32(&mut bytes, at, sum);
        }
        bytes
    }

    pub(crate) fn decode(bytes: &PageBytes, slot: u32) -> Result<Meta, Error> {
        let corrupt = |reason: String| Error::corrupt(slot.into(), reason);
        if &bytes[..8] != MAGIC {
            return Err(corrupt("no meta page: the magic number is missing".into()));
        }
        let computed = checksum(bytes, slot);
        for stored in CHECKSUMS_AT.map(|at| u32_at(bytes, at)) {
            if computed != stored {
                let reason =
                    format!("checksum of the meta page is {computed:08x}, but the page stores {stored:08x}");
                return Err(corrupt(reason));
            }
        }
        let version = u32_at(bytes, 8);
        if version > VERSION {
            return Err(Error::NewerFormat { found: version, supported: VERSION });
        }
        if version < VERSION {
            return Err(Error::OlderFormat { found: version, supported: VERSION });
        }
        let root = |at: usize| Root {
            page: Ref(u32_at(bytes, at)),
            checksum: u32_at(bytes, at + 4),
            level: bytes[at + 16],
            count: u64_at(bytes, at + 8),
        };
        let meta = Meta {
            generation: u64_at(bytes, 16),
            pages: u64_at(bytes, 24),
            free_map: MapRoot { page: u32_at(bytes, 32), checksum: u32_at(bytes, 36), level: bytes[40] },
            roots: std::array::from_fn(|bucket| root(root_at(bucket))),
            user: *bytes[USER_AT..].first_chunk().expect("the user's bytes are in the page"),
        };
        let valid_roots = meta.roots.iter().all(|root| {
            root.page.slot().is_none()
                && root.level <= MAX_LEVEL
                && (!root.page.is_none() || *root == Root::EMPTY)
        });
        let valid = valid_roots && meta.pages >= 2 && meta.free_map.level <= MAX_LEVEL;
        if !valid || meta.slot() != slot || (meta.free_map.page == 0) != (meta.generation == 0) {
            return Err(corrupt("meta page is inconsistent".into()));
        }
        Ok(meta)
    }
}

fn checksum(bytes: &PageBytes, slot: u32) -> u32 {
    let mut hasher = crc32fast::Hasher::new_with_initial(slot ^ 0x6d65_7461);
    let mut from = 0;
    for at in CHECKSUMS_AT {
        hasher.update(&bytes[from..at]);
        from = at + 4;
    }
    hasher.update(&bytes[from..]);
    hasher.finalize()
}

#[derive(Debug)]
pub(crate) enum FileState {
    /// The file is empty, or its creation was interrupted.
    New,
    /// The newest state, and the error of the other meta page if that is invalid.
    Existing(Box<Meta>, Option<Error>),
}

/// Selects the newest valid state from the meta pages of a file of `len` bytes.
pub(crate) fn select(len: u64, page: impl Fn(u32) -> PageBytes) -> Result<FileState, Error> {
    let file_pages = len / PAGE_BYTES as u64;
    // If the file ends within a page, the rest of the page reads as zeros.
    let begun = len.div_ceil(PAGE_BYTES as u64);
    let slots = [0, 1].map(|slot| if u64::from(slot) < begun { page(slot) } else { [0; PAGE_BYTES] });
    // Only an interrupted creation leaves a file shorter than its two meta pages.
    if file_pages < 2 && is_interrupted_creation(&slots) {
        return Ok(FileState::New);
    }
    let metas = [Meta::decode(&slots[0], 0), Meta::decode(&slots[1], 1)];
    let found = match metas {
        [Err(e @ (Error::NewerFormat { .. } | Error::OlderFormat { .. })), _]
        | [_, Err(e @ (Error::NewerFormat { .. } | Error::OlderFormat { .. }))] => return Err(e),
        [Err(e0), Err(e1)] => {
            if file_pages == 2 && is_interrupted_creation(&slots) {
                return Ok(FileState::New);
            }
            if slots.iter().all(|bytes| &bytes[..8] != MAGIC) {
                return Err(Error::Foreign(e0.to_string()));
            }
            // Report the error of the page that has the magic number.
            return Err(if &slots[0][..8] == MAGIC { e0 } else { e1 });
        }
        [Ok(meta), Err(other)] | [Err(other), Ok(meta)] => {
            // Before the first checkpoint the second page is empty, which is not corruption.
            let never_written = meta.generation == 0 && slots[1].iter().all(|byte| *byte == 0);
            (meta, (!never_written).then_some(other))
        }
        [Ok(even), Ok(odd)] => {
            let newest = if even.generation > odd.generation { even.clone() } else { odd.clone() };
            if even.generation.abs_diff(odd.generation) != 1 {
                let reason =
                    format!("generations {} and {} are not consecutive", even.generation, odd.generation);
                return Err(Error::corrupt(newest.slot().into(), reason));
            }
            (newest, None)
        }
    };
    if found.0.pages > file_pages {
        let reason = format!("the database has {} pages, the file ends after {file_pages}", found.0.pages);
        return Err(Error::corrupt(file_pages, reason));
    }
    Ok(FileState::Existing(Box::new(found.0), found.1))
}

/// The map size for reading a file of `len` bytes: whole pages, and at least one.
pub(crate) fn mapped_bytes(len: u64) -> u64 {
    len.max(1).next_multiple_of(PAGE_BYTES as u64)
}

/// Reads the meta pages of a file of `len` bytes, bypassing the page cache if possible. After a failed sync, the cache
/// can hold clean pages that never reached the device. Bytes beyond the end of the file read as zeros.
pub(crate) fn read_from_device(file: &dyn File, map: &Map, len: u64) -> Result<[PageBytes; 2], Error> {
    let mut pages = [[0; PAGE_BYTES]; 2];
    // Direct I/O cannot read a partial page.
    let complete = (len / PAGE_BYTES as u64).min(2) as usize;
    fault!(EngineFault::OpensFromCache, let complete = 0);
    let mut buffer = PageBuffer::new(2 * PAGE_BYTES).map_err(|e| Error::io("reserve memory", 0, e))?;
    let read = match (complete > 0).then(|| file.read_device_at(0, buffer.fill(complete * PAGE_BYTES))) {
        Some(Ok(())) => buffer.filled(),
        Some(Err(e)) if e.kind() != io::ErrorKind::Unsupported => return Err(Error::io("read", 0, e)),
        _ => &[],
    };
    for (slot, page) in (0..).zip(&mut pages).take(len.div_ceil(PAGE_BYTES as u64).min(2) as usize) {
        *page = *read.as_chunks().0.get(slot as usize).unwrap_or_else(|| map.page(slot));
    }
    Ok(pages)
}

/// The newest state of a file, from its meta pages alone; `None` before the first checkpoint.
pub(crate) fn newest(file: &dyn File) -> Result<Option<Meta>, Error> {
    let len = file.len().map_err(|e| Error::io("length", 0, e))?;
    let map = file.map(mapped_bytes(len)).map_err(|e| Error::io("map", 0, e))?;
    let pages = read_from_device(file, &map, len)?;
    match select(len, |slot| pages[slot as usize])? {
        FileState::New => Ok(None),
        FileState::Existing(meta, _) => Ok((meta.generation > 0).then_some(*meta)),
    }
}

/// Decodes both meta pages of a file of `len` bytes independently.
pub(crate) fn decode_both(len: u64, page: impl Fn(u32) -> PageBytes) -> [Result<Meta, Error>; 2] {
    [0, 1].map(|slot| match (u64::from(slot) + 1) * PAGE_BYTES as u64 <= len {
        true => Meta::decode(&page(slot), slot),
        false => Err(Error::corrupt(slot.into(), "the file ends before it")),
    })
}

/// Whether the pages are left from an interrupted creation: each byte is zero or belongs to the initial meta page.
fn is_interrupted_creation(slots: &[PageBytes; 2]) -> bool {
    let first = Meta::empty().encode();
    let begun = slots[0].iter().zip(first).all(|(found, expected)| *found == 0 || *found == expected);
    begun && slots[1].iter().all(|byte| *byte == 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_older_and_newer_format_versions() {
        for (version, older) in [(1, true), (VERSION + 1, false)] {
            let mut bytes = Meta::empty().encode();
            put_u32(&mut bytes, 8, version);
            let sum = checksum(&bytes, 0);
            for at in CHECKSUMS_AT {
                put_u32(&mut bytes, at, sum);
            }
            let error = select(2 * PAGE_BYTES as u64, |slot| if slot == 0 { bytes } else { [0; PAGE_BYTES] });
            match error.map(drop) {
                Err(Error::OlderFormat { found, supported: VERSION }) => assert!(older && found == version),
                Err(Error::NewerFormat { found, supported: VERSION }) => assert!(!older && found == version),
                other => panic!("version {version}: {other:?}"),
            }
        }
    }
}
