//! Overwriting free pages with zeros, for `space::erasure`.

use super::PageWriter;
use crate::error::Error;
use crate::limits::{PAGE_BYTES, WRITE_BYTES};
use crate::mmap::PageBuffer;

const CHUNK_PAGES: u32 = (WRITE_BYTES / PAGE_BYTES) as u32;

impl PageWriter<'_> {
    /// Durably overwrites runs of free pages. Pages that are zeros already, such as most of the reserve, are only read.
    pub(super) fn write_zeros(&mut self, runs: &[(u32, u32)]) -> Result<(), Error> {
        let mut found = PageBuffer::new(WRITE_BYTES).map_err(|e| Error::io("reserve memory", 0, e))?;
        let zeros = [0; PAGE_BYTES];
        let mut has_written = false;
        for &(first, pages) in runs {
            for from in (first..first + pages).step_by(CHUNK_PAGES as usize) {
                let chunk = found.fill(CHUNK_PAGES.min(first + pages - from) as usize * PAGE_BYTES);
                // Nothing needs these pages, so one that cannot be read is no error.
                let is_read = self.shared.read_device(from, chunk).is_ok();
                (self.pace)(0);
                for (page, bytes) in (from..).zip(chunk.chunks(PAGE_BYTES)) {
                    if !is_read || bytes != zeros {
                        self.put(page, &zeros)?;
                        has_written = true;
                    }
                }
            }
        }
        self.flush()?;
        if has_written { self.file().sync(0) } else { Ok(()) }
    }
}
