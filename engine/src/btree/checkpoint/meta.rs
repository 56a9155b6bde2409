//! The two meta pages, which identify the newest state on disk. Generation g is in page g mod 2.
//!
//! | offset | bytes | field |
//! |---|---|---|
//! | 0 | 8 | magic number |
//! | 8 | 4 | format version |
//! | 12 | 4 | checksum of all other fields, seeded with the page's number |
//! | 16 | 8 | generation: the number of checkpoints |
//! | 24 | 8 | pages of this state, the free ones included |
//! | 32 | 4 + 4 + 1 | free map: root page, its checksum, its level |
//! | 64 | 256 | the user's bytes (applied index, revision and the like) |
//! | 512 | 21 x 24 | root table by bucket: page 4, checksum 4, live entries 8, level 1, zeros 7 |
//! | 1020 | 4 | the same checksum |
//! | 1024 | 11 x 24 | the rest of the root table |
//! | 1532 | 4 | the same checksum |
//!
//! Every sector in use carries the checksum of the whole page, so a mix of sectors from two attempts at the same
//! generation is never valid. Otherwise a sector of the second attempt could complete the torn meta page of the first,
//! whose pages have since been overwritten.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};

use base::mutants::fault;

use crate::btree::UserMeta;
use crate::btree::page::{Checksum, PageRef, Root, Roots, put_u32, put_u64, u32_at, u64_at};
use crate::btree::pager::new_buffer;
use crate::btree::space::free_map::FreeMapRef;
use crate::error::Error;
use crate::file::File;
use crate::limits::{MAX_LEVEL, PAGE_BYTES, USER_META_BYTES};
use crate::mmap::{FilePage, Map, PageBytes, PageNumber};
use crate::schema::BUCKETS;

pub(crate) const META_PAGES: [FilePage; 2] = [FilePage(0), FilePage(1)];
pub(crate) const META_PAGE_COUNT: u64 = META_PAGES.len() as u64;
/// The lowest page that can belong to a tree, a large value or the free map.
pub(crate) const FIRST_DATA_PAGE: FilePage = FilePage(META_PAGE_COUNT as u32);

const MAGIC: &[u8; 8] = b"\x8aGRAVEN\n";
/// The format version that this release reads and writes.
const VERSION: u32 = 2;
const CHECKSUM_SEED: u32 = u32::from_be_bytes(*b"meta");
/// The unit that a disk writes atomically.
const SECTOR_BYTES: usize = 512;

const MAGIC_OFFSET: usize = 0;
const VERSION_OFFSET: usize = 8;
const CHECKSUM_BYTES: usize = 4;
const CHECKSUM_OFFSETS: [usize; 3] =
    [12, 2 * SECTOR_BYTES - CHECKSUM_BYTES, 3 * SECTOR_BYTES - CHECKSUM_BYTES];
const GENERATION_OFFSET: usize = 16;
const PAGES_OFFSET: usize = 24;
const FREE_MAP_PAGE_OFFSET: usize = 32;
const FREE_MAP_CHECKSUM_OFFSET: usize = 36;
const FREE_MAP_LEVEL_OFFSET: usize = 40;
const USER_OFFSET: usize = 64;
const ROOTS_OFFSET: usize = SECTOR_BYTES;

// The fields of one root.
const ROOT_PAGE_OFFSET: usize = 0;
const ROOT_CHECKSUM_OFFSET: usize = 4;
const ROOT_COUNT_OFFSET: usize = 8;
const ROOT_LEVEL_OFFSET: usize = 16;
const ROOT_BYTES: usize = 24;

const ROOTS_PER_SECTOR: usize = (SECTOR_BYTES - CHECKSUM_BYTES) / ROOT_BYTES;
const _: () = assert!(USER_OFFSET + USER_META_BYTES <= SECTOR_BYTES && BUCKETS <= 2 * ROOTS_PER_SECTOR);

fn root_offset(bucket: usize) -> usize {
    let sector = bucket / ROOTS_PER_SECTOR;
    let index = bucket % ROOTS_PER_SECTOR;
    ROOTS_OFFSET + sector * SECTOR_BYTES + index * ROOT_BYTES
}

/// The contents of a meta page.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Meta {
    /// The number of checkpoints.
    pub(crate) generation: u64,
    /// The number of pages that the free map covers. The file is at least this long.
    pub(crate) pages: u64,
    pub(crate) free_map: FreeMapRef,
    /// They refer only to the file.
    pub(crate) roots: Roots,
    pub(crate) user: UserMeta,
}

fn page_of_generation(generation: u64) -> FilePage {
    META_PAGES[(generation % META_PAGE_COUNT) as usize]
}

impl Meta {
    /// The state of a new file: generation 0, only the meta pages, and no free map.
    pub(crate) fn empty() -> Meta {
        Meta {
            generation: 0,
            pages: META_PAGE_COUNT,
            free_map: FreeMapRef::NONE,
            roots: [Root::EMPTY; BUCKETS],
            user: [0; USER_META_BYTES],
        }
    }

    /// The meta page that stores this state.
    pub(crate) fn page(&self) -> FilePage {
        page_of_generation(self.generation)
    }

    pub(crate) fn encode(&self) -> PageBytes {
        let mut bytes = [0; PAGE_BYTES];
        bytes[MAGIC_OFFSET..][..MAGIC.len()].copy_from_slice(MAGIC);
        put_u32(&mut bytes, VERSION_OFFSET, VERSION);
        put_u64(&mut bytes, GENERATION_OFFSET, self.generation);
        put_u64(&mut bytes, PAGES_OFFSET, self.pages);
        put_u32(&mut bytes, FREE_MAP_PAGE_OFFSET, self.free_map.page.0);
        put_u32(&mut bytes, FREE_MAP_CHECKSUM_OFFSET, self.free_map.checksum.0);
        bytes[FREE_MAP_LEVEL_OFFSET] = self.free_map.level;
        bytes[USER_OFFSET..][..USER_META_BYTES].copy_from_slice(&self.user);
        for (bucket, root) in self.roots.iter().enumerate() {
            encode_root(*root, &mut bytes[root_offset(bucket)..]);
        }
        set_checksums(&mut bytes, self.page());
        bytes
    }

    /// Decodes the bytes that were read from the meta page `page`.
    pub(crate) fn decode(bytes: &PageBytes, page: FilePage) -> Result<Meta, Error> {
        let corrupt = |reason: &str| Error::corrupt(page.into(), reason);
        if !has_magic(bytes) {
            return Err(corrupt("no meta page: the magic number is missing"));
        }
        let computed = checksum(bytes, page);
        for offset in CHECKSUM_OFFSETS {
            let stored = Checksum(u32_at(bytes, offset));
            if computed != stored {
                let reason = format!("checksum of the meta page is {computed}, but the page stores {stored}");
                return Err(corrupt(&reason));
            }
        }

        // The version is read after the checksum, so that a flipped bit in it is not reported as another format.
        let version = u32_at(bytes, VERSION_OFFSET);
        if version > VERSION {
            return Err(Error::NewerFormat { found: version, supported: VERSION });
        }
        if version < VERSION {
            return Err(Error::OlderFormat { found: version, supported: VERSION });
        }

        let meta = Meta {
            generation: u64_at(bytes, GENERATION_OFFSET),
            pages: u64_at(bytes, PAGES_OFFSET),
            free_map: FreeMapRef {
                page: FilePage(u32_at(bytes, FREE_MAP_PAGE_OFFSET)),
                checksum: Checksum(u32_at(bytes, FREE_MAP_CHECKSUM_OFFSET)),
                level: bytes[FREE_MAP_LEVEL_OFFSET],
            },
            roots: std::array::from_fn(|bucket| decode_root(&bytes[root_offset(bucket)..])),
            user: *bytes[USER_OFFSET..].first_chunk().expect("the user's bytes are in the page"),
        };
        if !meta.is_consistent() || meta.page() != page {
            return Err(corrupt("meta page is inconsistent"));
        }
        Ok(meta)
    }

    fn is_consistent(&self) -> bool {
        let is_valid = |root: &Root| match root.page {
            Some(page) => page.is_valid_in_file() && root.level <= MAX_LEVEL,
            None => *root == Root::EMPTY,
        };
        // The first checkpoint writes the first free map.
        let has_free_map = self.free_map.page != FreeMapRef::NONE.page;
        self.roots.iter().all(is_valid)
            && self.pages >= META_PAGE_COUNT
            && self.free_map.level <= MAX_LEVEL
            && has_free_map == (self.generation > 0)
    }
}

/// The page and the checksum of an empty bucket are zeros. `bytes` must be zeros before.
fn encode_root(root: Root, bytes: &mut [u8]) {
    match root.page {
        None => {}
        Some(PageRef::File { page, checksum }) => {
            put_u32(bytes, ROOT_PAGE_OFFSET, page.0);
            put_u32(bytes, ROOT_CHECKSUM_OFFSET, checksum.0);
        }
        Some(PageRef::Arena { slot, .. }) => {
            panic!("the root in slot {slot} is written before the meta page")
        }
    }
    put_u64(bytes, ROOT_COUNT_OFFSET, root.count);
    bytes[ROOT_LEVEL_OFFSET] = root.level;
}

fn decode_root(bytes: &[u8]) -> Root {
    let page = FilePage(u32_at(bytes, ROOT_PAGE_OFFSET));
    let checksum = Checksum(u32_at(bytes, ROOT_CHECKSUM_OFFSET));
    let is_empty = page == FilePage(0) && checksum == Checksum(0);
    Root {
        page: if is_empty { None } else { Some(PageRef::File { page, checksum }) },
        level: bytes[ROOT_LEVEL_OFFSET],
        count: u64_at(bytes, ROOT_COUNT_OFFSET),
    }
}

fn has_magic(bytes: &PageBytes) -> bool {
    bytes[MAGIC_OFFSET..].starts_with(MAGIC)
}

/// The checksum of all bytes except those that store it.
fn checksum(bytes: &PageBytes, page: FilePage) -> Checksum {
    let mut checksum = Checksum(CHECKSUM_SEED ^ page.0);
    let mut from = 0;
    for offset in CHECKSUM_OFFSETS {
        checksum = checksum.continued(&bytes[from..offset]);
        from = offset + CHECKSUM_BYTES;
    }
    checksum.continued(&bytes[from..])
}

fn set_checksums(bytes: &mut PageBytes, page: FilePage) {
    let checksum = checksum(bytes, page);
    for offset in CHECKSUM_OFFSETS {
        put_u32(bytes, offset, checksum.0);
    }
}

/// The generation that each meta page must hold, for the scrub. It is unknown if the page was invalid when the file was
/// opened, and while a checkpoint writes the page.
#[derive(Debug, Default)]
pub(crate) struct MetaGenerations {
    /// By meta page: the generation plus one, or 0 if it is unknown.
    known: [AtomicU64; META_PAGES.len()],
    highest: AtomicU64,
}

impl MetaGenerations {
    pub(crate) fn get(&self, page: FilePage) -> Option<u64> {
        self.known[page.index()].load(Ordering::Acquire).checked_sub(1)
    }

    /// The highest generation that this process has found, or has begun to write.
    pub(super) fn highest(&self) -> u64 {
        self.highest.load(Ordering::Acquire)
    }

    /// Records that `generation` is in its meta page.
    pub(crate) fn record(&self, generation: u64) {
        self.highest.fetch_max(generation, Ordering::AcqRel);
        self.known[page_of_generation(generation).index()].store(generation + 1, Ordering::Release);
    }

    /// Call it before the meta page of `generation` is written.
    pub(super) fn begin_write(&self, generation: u64) {
        self.highest.fetch_max(generation, Ordering::AcqRel);
        self.known[page_of_generation(generation).index()].store(0, Ordering::Release);
    }
}

/// What the meta pages say about a file.
#[derive(Debug)]
pub(crate) enum FileState {
    /// The file is empty, or its creation was interrupted.
    New,
    Existing {
        newest: Box<Meta>,
        /// The error of the other meta page, if that is invalid.
        other_error: Option<Error>,
    },
}

/// Reads the meta pages of a file of `len` bytes from its device, and selects the newest valid state.
pub(crate) fn read_state(file: &dyn File, map: &Map, len: u64) -> Result<FileState, Error> {
    select(len, &read_from_device(file, map, len)?)
}

/// Reads the meta pages, bypassing the page cache if possible. After a failed sync, the cache can hold clean pages that
/// never reached the device. Bytes beyond the end of the file read as zeros.
fn read_from_device(file: &dyn File, map: &Map, len: u64) -> Result<[PageBytes; 2], Error> {
    // Direct I/O cannot read a partial page.
    let whole_pages = (len / PAGE_BYTES as u64).min(META_PAGE_COUNT) as usize;
    fault!(EngineFault::OpensFromCache, let whole_pages = 0);
    let mut buffer = new_buffer(META_PAGES.len() * PAGE_BYTES)?;
    if whole_pages > 0 {
        match file.read_device_at(0, buffer.fill(whole_pages * PAGE_BYTES)) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::Unsupported => buffer.clear(),
            Err(error) => return Err(Error::io("read", 0, error)),
        }
    }

    let (from_device, _) = buffer.filled().as_chunks();
    Ok(META_PAGES.map(|page| match from_device.get(page.index()) {
        Some(bytes) => *bytes,
        None if page.offset() < len => *map.page(page),
        None => [0; PAGE_BYTES],
    }))
}

/// Selects the newest valid state from the meta pages of a file of `len` bytes.
pub(crate) fn select(len: u64, pages: &[PageBytes; 2]) -> Result<FileState, Error> {
    let file_pages = len / PAGE_BYTES as u64;
    // Only an interrupted creation leaves a file shorter than its two meta pages.
    if file_pages < META_PAGE_COUNT && is_interrupted_creation(pages) {
        return Ok(FileState::New);
    }

    let (newest, other_error) = match META_PAGES.map(|page| Meta::decode(&pages[page.index()], page)) {
        [Err(error), _] | [_, Err(error)] if is_other_format(&error) => return Err(error),
        [Ok(even), Ok(odd)] => (newer_of(even, odd)?, None),
        [Ok(meta), Err(error)] | [Err(error), Ok(meta)] => {
            // Before the first checkpoint the second page is empty, which is not corruption.
            let is_other_unwritten = meta.generation == 0 && is_zeros(&pages[1]);
            (meta, if is_other_unwritten { None } else { Some(error) })
        }
        [Err(_), Err(_)] if file_pages == META_PAGE_COUNT && is_interrupted_creation(pages) => {
            return Ok(FileState::New);
        }
        // A page that has the magic number tells more about the corruption than one without it.
        [Err(error), Err(_)] if has_magic(&pages[0]) => return Err(error),
        [Err(_), Err(error)] if has_magic(&pages[1]) => return Err(error),
        [Err(error), Err(_)] => return Err(Error::Foreign(error.to_string())),
    };

    if newest.pages > file_pages {
        let reason = format!("the database has {} pages, the file ends after {file_pages}", newest.pages);
        return Err(Error::corrupt(file_pages, reason));
    }
    Ok(FileState::Existing { newest: Box::new(newest), other_error })
}

fn is_other_format(error: &Error) -> bool {
    matches!(error, Error::NewerFormat { .. } | Error::OlderFormat { .. })
}

/// The newer of two valid meta pages, which must hold consecutive generations.
fn newer_of(even: Meta, odd: Meta) -> Result<Meta, Error> {
    if even.generation.abs_diff(odd.generation) != 1 {
        let reason = format!("generations {} and {} are not consecutive", even.generation, odd.generation);
        let page = page_of_generation(even.generation.max(odd.generation));
        return Err(Error::corrupt(page.into(), reason));
    }
    Ok(if even.generation > odd.generation { even } else { odd })
}

/// Whether the pages are left from an interrupted creation: each byte is zero or belongs to the initial meta page.
fn is_interrupted_creation([first, second]: &[PageBytes; 2]) -> bool {
    let initial = Meta::empty().encode();
    let is_part_of_initial =
        first.iter().zip(initial).all(|(found, expected)| *found == 0 || *found == expected);
    is_part_of_initial && is_zeros(second)
}

fn is_zeros(bytes: &PageBytes) -> bool {
    bytes.iter().all(|byte| *byte == 0)
}

/// The map size for reading a file of `len` bytes: whole pages, and at least one.
pub(crate) fn mapped_bytes(len: u64) -> u64 {
    len.max(1).next_multiple_of(PAGE_BYTES as u64)
}

/// The newest state of a file, from its meta pages alone; `None` before the first checkpoint.
pub(crate) fn newest(file: &dyn File) -> Result<Option<Meta>, Error> {
    let len = file.len().map_err(|e| Error::io("length", 0, e))?;
    let map = file.map(mapped_bytes(len)).map_err(|e| Error::io("map", 0, e))?;
    match read_state(file, &map, len)? {
        FileState::Existing { newest, .. } if newest.generation > 0 => Ok(Some(*newest)),
        FileState::Existing { .. } | FileState::New => Ok(None),
    }
}

/// Decodes both meta pages of a file of `len` bytes independently.
pub(crate) fn decode_both(len: u64, read: impl Fn(FilePage) -> PageBytes) -> [Result<Meta, Error>; 2] {
    META_PAGES.map(|page| {
        if page.offset() + PAGE_BYTES as u64 > len {
            return Err(Error::corrupt(page.into(), "the file ends before it"));
        }
        Meta::decode(&read(page), page)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_older_and_newer_format_versions() {
        for (version, older) in [(1, true), (VERSION + 1, false)] {
            let mut bytes = Meta::empty().encode();
            put_u32(&mut bytes, VERSION_OFFSET, version);
            set_checksums(&mut bytes, META_PAGES[0]);
            let error = select(2 * PAGE_BYTES as u64, &[bytes, [0; PAGE_BYTES]]);
            match error.map(drop) {
                Err(Error::OlderFormat { found, supported: VERSION }) => assert!(older && found == version),
                Err(Error::NewerFormat { found, supported: VERSION }) => assert!(!older && found == version),
                other => panic!("version {version}: {other:?}"),
            }
        }
    }
}
