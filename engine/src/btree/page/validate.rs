//! The validation of a leaf or branch that is read from the file, or written to it.
//!
//! A read runs it after the checksum has matched, so it finds only bytes that were written wrongly or forged.

use super::Page;
use super::cell::{key_prefix, key_prefix_at};
use super::header::Kind;
use crate::limits::{MAX_KEY_BYTES, MAX_LEVEL, PAGE_BYTES};
use crate::mmap::PageBytes;

/// Checks that every access through [`Page`] stays inside the page, that the keys ascend, and that all references lead
/// into the file.
pub(crate) fn validate(bytes: &PageBytes) -> Result<(), &'static str> {
    let page = Page::new(bytes);
    validate_header(page)?;

    let pointers = page.pointers();
    let first_key_index = page.shape().first_key_index();
    let mut cell_bytes = 0;
    let mut previous_key: (u32, &[u8]) = (0, &[]);
    for index in 0..page.len() {
        // The bounds come first, because the other checks read the cell.
        cell_bytes += validate_bounds(page, index)?;

        let suffix = page.suffix(index);
        if index < first_key_index && !suffix.is_empty() {
            return Err("first separator is not empty");
        }
        // The key prefix comes first, because it decides most comparisons.
        let prefix = key_prefix(suffix);
        let key = (prefix, suffix);
        if index > first_key_index && key <= previous_key {
            return Err("keys do not ascend");
        }
        if !has_valid_reference(page, index) {
            return Err("invalid page reference");
        }
        if key_prefix_at(pointers, index) != prefix {
            return Err("hint does not match the key");
        }
        previous_key = key;
    }

    if cell_bytes + page.unused_bytes() != PAGE_BYTES - page.cells_start() {
        return Err("cell sizes do not match the cell area");
    }
    Ok(())
}

/// The part of [`validate`] that reads no cell.
pub(crate) fn validate_header(page: Page<'_>) -> Result<(), &'static str> {
    if !page.is_leaf() && !page.has_kind(Kind::Branch) {
        return Err("neither leaf nor branch");
    }
    if page.level() > MAX_LEVEL || !page.has_kind(page.shape().kind()) {
        return Err("level does not fit the kind");
    }
    if page.len() == 0 {
        return Err("page is empty");
    }
    if page.common_prefix_len() > MAX_KEY_BYTES {
        return Err("prefix longer than a key");
    }
    if page.pointers_end() > page.cells_start() || page.cells_start() > PAGE_BYTES {
        return Err("slots overlap cells");
    }
    Ok(())
}

/// Checks that a cell lies in the cell area. Returns its length.
#[inline]
fn validate_bounds(page: Page<'_>, index: usize) -> Result<usize, &'static str> {
    let cell = page.cell_offset(index);
    if cell < page.cells_start() || cell + page.suffix_offset() > PAGE_BYTES {
        return Err("cell outside of the page");
    }
    let suffix_len = page.suffix_len_at(cell);
    let len = page.suffix_offset() + suffix_len + page.value_bytes_at(cell);
    if page.common_prefix_len() + suffix_len > MAX_KEY_BYTES || cell + len > PAGE_BYTES {
        return Err("cell reaches beyond the page");
    }
    Ok(len)
}

#[inline]
fn has_valid_reference(page: Page<'_>, index: usize) -> bool {
    if page.is_leaf() {
        page.span(index).is_none_or(|span| span.is_valid_in_file())
    } else {
        page.child_page(index).is_valid_in_file()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::btree::page::Shape;
    use crate::btree::page::build::{Entry, build};
    use crate::schema::KEYS;

    #[test]
    fn a_leaf_is_valid_only_if_its_keys_ascend() {
        let keys: [&[u8]; 7] = [b"a", b"a\0", b"a\0\0\0", b"a\0\0\0\0", b"abcdx", b"abcdy", b"b"];
        for (first, second) in keys.into_iter().flat_map(|first| keys.map(|second| (first, second))) {
            let entries = [&b""[..], first, second].map(|key| Entry::new(key, &[0; 2], &[]));
            let mut bytes = [0; PAGE_BYTES];
            assert!(build(&mut bytes, Shape::new(KEYS, 0), &entries, 0));
            assert_eq!(validate(&bytes).err(), (first >= second).then_some("keys do not ascend"));
        }
    }
}
