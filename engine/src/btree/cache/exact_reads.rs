//! Lookups of single keys in a file that is larger than the memory, if `page_cache` is off, as in the library.
//!
//! A page fault reads up to several MiB around its page. That loads a smaller file sooner, but here it only evicts
//! other pages. So a lookup requests exactly the pages that it is about to verify, whether they are cached or not.
//! Ranges and maintenance keep the kernel's read-ahead.

use crate::btree::pager::Pager;
use crate::btree::verified::Trust;
use crate::limits::PAGE_BYTES;
use crate::memory::last_process_memory;
use crate::mmap::PageRange;

impl Pager {
    #[inline]
    pub(crate) fn needs_exact_reads(&self) -> bool {
        !self.map.checks_cache() && self.file_pages() * PAGE_BYTES as u64 > last_process_memory()
    }

    /// Does not wait for the read. Pages that were verified a moment ago count as cached.
    pub(in crate::btree) fn start_exact_read(&self, range: PageRange) {
        if range.end() > self.file_pages() || self.verified.accepts(range.first, Trust::Unexpired) {
            return;
        }
        #[cfg(test)]
        tests::READS.set(tests::READS.get() + 1);
        self.map.prefetch_all(range.offset(), range.bytes());
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::sync::Arc;

    use super::*;
    use crate::{Options, Store};

    thread_local! {
        pub(super) static READS: Cell<usize> = const { Cell::new(0) };
    }

    #[test]
    fn gets_and_batches_request_their_pages_only_in_a_file_that_exceeds_the_memory() {
        let mut store = Store::open(Arc::new(crate::tests::memory_file()), Options::default()).unwrap();
        let keys = Vec::from_iter((0..4000_u32).map(u32::to_be_bytes));
        let mut write = store.begin();
        for key in &keys {
            write.put(key, &[1; 100], 0).unwrap();
        }
        write.finish().unwrap();
        store.checkpoint_now().unwrap();

        let reader = store.reader();
        let get = || {
            assert!(reader.view().get_key_value(&keys[1], 0).unwrap().is_some());
            READS.take()
        };
        let prepare_batch = || {
            drop(reader.prepare_writes(keys.iter().step_by(500).map(|key| &key[..])));
            READS.take()
        };
        reader.expire_verifications();
        assert_eq!((prepare_batch(), get()), (0, 0));

        store.tree.pager.set_file_pages(last_process_memory() / PAGE_BYTES as u64 + 1);
        reader.expire_verifications();
        assert_eq!(prepare_batch(), 8, "one leaf for each key");
        reader.expire_verifications();
        assert!(get() >= 3, "a branch, a leaf and an extent");
        assert_eq!(get(), 0);
    }
}
