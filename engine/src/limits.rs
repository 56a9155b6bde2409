//! All limits of the storage engine, and the relations between them.

/// Bytes in a page: the unit of the file, of checksums and of copying.
pub(crate) const PAGE_BYTES: usize = 4096;
/// A huge page of the page cache, on machines with pages of 4 KiB.
pub(crate) const HUGE_PAGE_BYTES: u64 = 2 << 20;
/// Opaque bytes of the tree's user in the meta page.
pub(crate) const USER_META_BYTES: usize = 256;
/// Longest key in the tree. MVCC stores a long key under a prefix and a label, which together have this length.
pub(crate) const MAX_KEY_BYTES: usize = 1800;
/// Longest value: larger than any request the server admits.
pub(crate) const MAX_VALUE_BYTES: usize = 64 << 20;
/// Key and value of an entry stay in the leaf up to this many bytes together; longer values get a span of pages.
pub(crate) const MAX_INLINE_BYTES: usize = 1900;
/// Branch levels above a leaf. A deeper tree would need more than [`MAX_PAGES`] pages even with two children per
/// branch.
pub(crate) const MAX_LEVEL: u8 = 31;
/// Page numbers have 31 bits, which gives 8 TiB. The top bit marks arena slots.
pub(crate) const MAX_PAGES: u64 = 1 << 31;
/// A page with fewer bytes in use is merged with a sibling if possible.
pub(crate) const MERGE_BELOW_BYTES: usize = PAGE_BYTES / 4;
/// A merged page keeps at least this many bytes free, so that the next put does not split it again.
pub(crate) const MERGE_SLACK_BYTES: usize = PAGE_BYTES / 8;
/// The largest chunk of a background write.
pub(crate) const WRITE_BYTES: usize = 256 << 10;
/// An extent of records has at least this many bytes before it is closed, unless a checkpoint closes it.
pub(crate) const EXTENT_MIN_BYTES: usize = 16 << 10;
/// An extent has at most this many bytes, unless it is a single record.
pub(crate) const EXTENT_MAX_BYTES: usize = 64 << 10;
/// Records in an extent.
pub(crate) const EXTENT_MAX_RECORDS: usize = 1024;

/// One step of a truncation. It takes about a millisecond for each MiB, and a write of the log can wait for that.
pub(crate) const TRUNCATE_BYTES: usize = 1 << 20;

const _: () = assert!(WRITE_BYTES.is_multiple_of(PAGE_BYTES) && TRUNCATE_BYTES.is_multiple_of(PAGE_BYTES));
const _: () = assert!(USER_META_BYTES < PAGE_BYTES / 4);
// Two of the largest entries and the header fit in a page, so a full page plus one entry always fits in two.
const _: () = assert!(2 * (MAX_INLINE_BYTES + 10) + 24 < PAGE_BYTES);
// A leaf cell whose value is in a span, and a branch cell, are no larger than an inline one.
const _: () = assert!(MAX_KEY_BYTES + 24 < MAX_INLINE_BYTES);
const _: () = assert!(MERGE_BELOW_BYTES + MERGE_SLACK_BYTES < PAGE_BYTES / 2);
// Offsets in an extent have 16 bits.
const _: () = assert!(EXTENT_MAX_BYTES <= 1 << 16 && EXTENT_MAX_BYTES.is_multiple_of(PAGE_BYTES));
// The directory of a full extent leaves space for records.
const _: () = assert!(EXTENT_MIN_BYTES < EXTENT_MAX_BYTES && EXTENT_MAX_RECORDS * 8 < EXTENT_MIN_BYTES);
// An extent's entry in the bucket `dropped` is stored inline.
const _: () = assert!(8 + EXTENT_MAX_RECORDS / 8 + 16 < MAX_INLINE_BYTES);
