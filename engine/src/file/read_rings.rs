//! The rings of io_uring through which the threads of a process load pages of one file.

use std::fs::File;
use std::ops::Range;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::fs::Advice;
use rustix::io::Errno;

use crate::mmap::ReadRing;

/// Each ring takes a descriptor. Further threads read without one.
const MAX_RINGS: usize = 4;

/// A ring is set up when a thread first needs it.
#[derive(Debug, Default)]
pub(super) struct ReadRings {
    rings: [Mutex<Option<Box<ReadRing>>>; MAX_RINGS],
    is_denied: AtomicBool,
}

impl ReadRings {
    /// See [`File::load_together`](super::File::load_together). `file` must use the page cache.
    pub(super) fn load(&self, file: &File, ranges: &[Range<u64>]) -> bool {
        if self.is_denied.load(Ordering::Relaxed) {
            return false;
        }
        let Some(mut idle) = self.rings.iter().find_map(|ring| ring.try_lock().ok()) else { return false };
        let Some(ring) = idle.take().or_else(|| self.set_up(file)) else { return false };
        *idle = ring.read(file, ranges);
        if idle.is_none() {
            self.is_denied.store(true, Ordering::Relaxed);
        }
        idle.is_some()
    }

    fn set_up(&self, file: &File) -> Option<Box<ReadRing>> {
        // Otherwise the kernel would read ahead of each range. The advice does not affect page faults.
        let ring = match rustix::fs::fadvise(file, 0, None, Advice::Random) {
            Ok(()) => ReadRing::new(),
            Err(error) => Err(error.into()),
        };
        if let Err(error) = &ring {
            let lacks_descriptor = matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE));
            self.is_denied.store(!lacks_descriptor, Ordering::Relaxed);
        }
        ring.ok().map(Box::new)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt as _;

    use super::*;
    use crate::limits::PAGE_BYTES;
    use crate::mmap::Map;

    #[test]
    fn a_ring_loads_exactly_its_ranges() {
        const PAGE: u64 = PAGE_BYTES as u64;
        const PAGES: u64 = 1200;
        let file = tempfile::tempfile_in(std::env::current_exe().unwrap().parent().unwrap()).unwrap();
        file.write_all_at(&vec![7; PAGES as usize * PAGE_BYTES], 0).unwrap();
        file.sync_all().unwrap();
        rustix::fs::fadvise(&file, 0, None, Advice::DontNeed).unwrap();
        let map = Map::of_file(&file, PAGES * PAGE).unwrap();
        let cached =
            || Vec::from_iter((0..PAGES).filter(|page| map.is_cached(page * PAGE, PAGE_BYTES) == Some(true)));
        if ReadRing::new().is_err() || !cached().is_empty() || rustix::param::page_size() != PAGE_BYTES {
            return harness::test_size::skip("no io_uring, or single pages cannot be evicted");
        }

        // More ranges than the ring has entries, one that is longer than its buffer, and one beyond the file.
        let mut pages = Vec::from_iter((0..300).map(|step| 3 * step..3 * step + 1));
        pages.push(1000..1100);
        let expected: Vec<u64> = pages.iter().cloned().flatten().collect();
        pages.push(5000..5001);
        let ranges = Vec::from_iter(pages.iter().map(|pages| pages.start * PAGE..pages.end * PAGE));
        assert!(ReadRings::default().load(&file, &ranges));
        assert_eq!(cached(), expected);
    }
}
