//! Prefetching the leaves of several keys, so that their cache misses overlap.

use super::read::{BucketView, SEARCHED_BYTES};
use crate::error::Error;
use crate::mmap::prefetch_together;

/// The most keys whose leaves are prefetched together.
pub(crate) const PREFETCHED_LEAVES: usize = 16;

impl BucketView<'_> {
    /// Prefetches the leaves of the first [`PREFETCHED_LEAVES`] keys into the CPU cache. It reads only branches.
    pub(crate) fn prefetch_leaves<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) -> Result<(), Error> {
        if self.root.level == 0 {
            return Ok(());
        }
        let Some(root) = self.root_page()? else { return Ok(()) };

        let mut leaves = [None; PREFETCHED_LEAVES];
        for (leaf, key) in leaves.iter_mut().zip(keys) {
            let mut branch = root;
            while branch.level() > 1 {
                branch = self.child(branch, branch.child_for(key))?;
            }
            *leaf = Some(self.expected_child(branch, branch.child_for(key)).page);
        }

        // The first line of each leaf comes first, so that the TLB misses overlap too.
        prefetch_together(leaves.map(|leaf| self.pager.header_address(leaf?)));
        for leaf in leaves.into_iter().flatten() {
            self.pager.prefetch_header(leaf, SEARCHED_BYTES);
        }
        Ok(())
    }
}
