//! The free map: the freelist as a checkpoint stores it in the file.
//!
//! It is a tree of pages with the usual header (`page::header`), in which the number of cells is the length of the body
//! in bytes. Every checkpoint writes the whole map.
//!
//! | level | body |
//! |---|---|
//! | 0, a *bitmap* | words of 8 bytes, with a set bit for every free page. One page covers 127 MiB of the file |
//! | above, a *directory* | for each page of the level below: its number 4, its checksum 4 |

use super::freelist::Freelist;
use crate::btree::checkpoint::meta::META_PAGE_COUNT;
use crate::btree::page::header::{self, HEADER_BYTES, Kind};
use crate::btree::page::{Checksum, Page, Shape, put_u32, u32_at};
use crate::btree::pager::Pager;
use crate::error::Error;
use crate::limits::PAGE_BYTES;
use crate::mmap::{FilePage, PageBytes, PageNumber, PageRange};
use crate::schema::Bucket;

const BODY_BYTES: usize = PAGE_BYTES - HEADER_BYTES;
/// The length of a word of a bitmap, and of an entry of a directory.
const ENTRY_BYTES: usize = 8;
const ENTRY_PAGE_OFFSET: usize = 0;
const ENTRY_CHECKSUM_OFFSET: usize = 4;

const PAGES_PER_BITMAP: u64 = BODY_BYTES as u64 * u8::BITS as u64;
const ENTRIES_PER_DIRECTORY: usize = BODY_BYTES / ENTRY_BYTES;
/// The bucket in the header of each page.
const NO_BUCKET: Bucket = Bucket(0xff);

/// A reference to a page of the free map.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FreeMapRef {
    pub(crate) page: FilePage,
    pub(crate) checksum: Checksum,
    pub(crate) level: u8,
}

impl FreeMapRef {
    /// What a meta page stores before the first checkpoint.
    pub(crate) const NONE: FreeMapRef = FreeMapRef { page: FilePage(0), checksum: Checksum(0), level: 0 };

    fn decode(entry: &[u8; ENTRY_BYTES], level: u8) -> FreeMapRef {
        let page = FilePage(u32_at(entry, ENTRY_PAGE_OFFSET));
        let checksum = Checksum(u32_at(entry, ENTRY_CHECKSUM_OFFSET));
        FreeMapRef { page, checksum, level }
    }

    fn encode(&self) -> [u8; ENTRY_BYTES] {
        let mut entry = [0; ENTRY_BYTES];
        put_u32(&mut entry, ENTRY_PAGE_OFFSET, self.page.0);
        put_u32(&mut entry, ENTRY_CHECKSUM_OFFSET, self.checksum.0);
        entry
    }
}

/// A free map that was read from the file.
pub(crate) struct FreeMap {
    pub(crate) freelist: Freelist,
    /// The pages of the map itself.
    pub(crate) stored_in: Vec<FilePage>,
}

impl FreeMap {
    pub(crate) fn of_new_file() -> FreeMap {
        FreeMap { freelist: Freelist::new(META_PAGE_COUNT), stored_in: Vec::new() }
    }
}

fn bitmaps_for(file_pages: u64) -> u64 {
    file_pages.div_ceil(PAGES_PER_BITMAP).max(1)
}

/// The number of pages in the free map of a file of `file_pages` pages.
pub(crate) fn pages_for(file_pages: u64) -> u64 {
    let mut in_level = bitmaps_for(file_pages);
    let mut total = in_level;
    while in_level > 1 {
        in_level = in_level.div_ceil(ENTRIES_PER_DIRECTORY as u64);
        total += in_level;
    }
    total
}

/// Writes the free map to `locations`, whose length is [`pages_for`]. Returns its root.
pub(crate) fn write(
    freelist: &Freelist,
    locations: &[FilePage],
    generation: u64,
    mut write_page: impl FnMut(FilePage, &PageBytes) -> Result<(), Error>,
) -> Result<FreeMapRef, Error> {
    let mut locations = locations.iter();
    let mut write_next = |level: u8, body: &[u8]| {
        let page = *locations.next().expect("there is a location for every page");
        let mut bytes = encode_page(level, body);
        let checksum = header::set_generation_and_checksum(&mut bytes, page, generation);
        write_page(page, &bytes)?;
        Ok::<_, Error>(FreeMapRef { page, checksum, level })
    };

    let bitmap: Vec<u8> = freelist.bitmap().iter().flat_map(|word| word.to_le_bytes()).collect();
    let mut bodies = bitmap.chunks(BODY_BYTES);
    let mut top_level = Vec::new();
    for _ in 0..bitmaps_for(freelist.pages()) {
        top_level.push(write_next(0, bodies.next().unwrap_or_default())?);
    }

    // Each directory follows its children, because it stores their checksums.
    while top_level.len() > 1 {
        let mut directories = Vec::new();
        for children in top_level.chunks(ENTRIES_PER_DIRECTORY) {
            let body: Vec<u8> = children.iter().flat_map(FreeMapRef::encode).collect();
            directories.push(write_next(children[0].level + 1, &body)?);
        }
        top_level = directories;
    }
    Ok(top_level[0])
}

fn encode_page(level: u8, body: &[u8]) -> PageBytes {
    let mut bytes = [0; PAGE_BYTES];
    header::set_kind_and_shape(&mut bytes, Kind::FreeMap, Shape::new(NO_BUCKET, level));
    header::set_len(&mut bytes, body.len());
    bytes[HEADER_BYTES..][..body.len()].copy_from_slice(body);
    bytes
}

/// Reads the free map of a state that has `file_pages` pages.
pub(crate) fn read(pager: &Pager, root: FreeMapRef, file_pages: u64) -> Result<FreeMap, Error> {
    let expected_pages = pages_for(file_pages);
    let mut reader = Reader { pager, max_pages: expected_pages, stored_in: Vec::new(), bitmap: Vec::new() };
    reader.read_subtree(root)?;
    let Reader { stored_in, bitmap, .. } = reader;
    if stored_in.len() as u64 != expected_pages {
        return Err(corrupt(root.page, "free map does not cover the file"));
    }

    let mut freelist = Freelist::new(file_pages);
    let words = freelist.bitmap().len();
    for page in set_bits(&bitmap[..words.min(bitmap.len())]) {
        if page < META_PAGE_COUNT || page >= file_pages {
            return Err(corrupt(root.page, format!("free map lists page {page} of {file_pages}")));
        }
        freelist.free(PageRange::single(FilePage::from_index(page as usize)));
    }

    // The next checkpoint frees the pages of this map, so none may be listed twice or be free already.
    let mut sorted = stored_in.clone();
    sorted.sort_unstable();
    if let Some(pair) = sorted.windows(2).find(|pair| pair[0] == pair[1]) {
        return Err(corrupt(pair[0], "the free map refers to one of its own pages twice"));
    }
    if let Some(page) = stored_in.iter().find(|page| freelist.is_free(**page)) {
        return Err(corrupt(*page, "the free map lists one of its own pages as free"));
    }
    Ok(FreeMap { freelist, stored_in })
}

/// The index of each set bit, in ascending order.
fn set_bits(bitmap: &[u64]) -> impl Iterator<Item = u64> {
    bitmap.iter().enumerate().flat_map(|(index, word)| {
        let mut remaining = *word;
        std::iter::from_fn(move || {
            if remaining == 0 {
                return None;
            }
            let bit = remaining.trailing_zeros();
            // This clears the lowest set bit.
            remaining &= remaining - 1;
            Some(index as u64 * u64::from(u64::BITS) + u64::from(bit))
        })
    })
}

fn corrupt(page: FilePage, reason: impl Into<String>) -> Error {
    Error::corrupt(page.into(), reason)
}

struct Reader<'p> {
    pager: &'p Pager,
    /// This bounds the walk through a forged map.
    max_pages: u64,
    stored_in: Vec<FilePage>,
    bitmap: Vec<u64>,
}

impl Reader<'_> {
    fn read_subtree(&mut self, subtree: FreeMapRef) -> Result<(), Error> {
        if self.stored_in.len() as u64 >= self.max_pages {
            return Err(corrupt(subtree.page, "free map has too many pages"));
        }
        self.stored_in.push(subtree.page);

        let bytes = self.pager.free_map_page(subtree.page, subtree.checksum)?;
        let page = Page::new(bytes);
        let has_valid_len = page.len() <= BODY_BYTES && page.len().is_multiple_of(ENTRY_BYTES);
        if !page.has_kind(Kind::FreeMap) || page.level() != subtree.level || !has_valid_len {
            return Err(corrupt(subtree.page, "unexpected header in a page of the free map"));
        }
        let (entries, _) = bytes[HEADER_BYTES..][..page.len()].as_chunks::<ENTRY_BYTES>();
        if subtree.level == 0 {
            self.bitmap.extend(entries.iter().copied().map(u64::from_le_bytes));
            return Ok(());
        }

        // All reads start together, because there are eight pages for each GiB, anywhere in the file.
        let children = entries.iter().map(|entry| FreeMapRef::decode(entry, subtree.level - 1));
        for child in children.clone() {
            self.pager.start_read(PageRange::single(child.page));
        }
        for child in children {
            self.read_subtree(child)?;
        }
        Ok(())
    }
}
