//! The checksum with which every leaf, branch, span and page of the free map begins.

use std::fmt;

use super::{put_u32, u32_at};
use crate::mmap::FilePage;

pub(super) const CHECKSUM_OFFSET: usize = 0;
/// The checksum covers all bytes from here on.
pub(super) const COVERED_OFFSET: usize = CHECKSUM_OFFSET + size_of::<u32>();
/// The seed is this number combined with the page's own, so that a page is valid only at the place where it was
/// written.
const SEED: u32 = u32::from_be_bytes(*b"grvn");

/// The CRC-32 of a page or span in the file. The reference to the page repeats it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Checksum(pub(crate) u32);

impl Checksum {
    /// Computes the checksum of a page, or of all pages of a span, that begins at `page`.
    pub(crate) fn of(bytes: &[u8], page: FilePage) -> Checksum {
        Checksum(SEED ^ page.0).continued(&bytes[COVERED_OFFSET..])
    }

    /// The checksum of the same bytes, followed by `more`.
    pub(crate) fn continued(self, more: &[u8]) -> Checksum {
        let mut hasher = crc32fast::Hasher::new_with_initial(self.0);
        hasher.update(more);
        Checksum(hasher.finalize())
    }

    /// Reads the checksum that a page or span stores.
    #[inline]
    pub(crate) fn stored_in(bytes: &[u8]) -> Checksum {
        Checksum(u32_at(bytes, CHECKSUM_OFFSET))
    }

    pub(crate) fn store_in(self, bytes: &mut [u8]) {
        put_u32(bytes, CHECKSUM_OFFSET, self.0);
    }
}

impl fmt::Display for Checksum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}", self.0)
    }
}
