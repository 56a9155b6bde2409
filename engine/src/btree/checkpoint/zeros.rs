//! Overwriting free pages with zeros, for `space::erasure`.

use super::page_writer::PageWriter;
use super::read_back::ReadBack;
use crate::btree::pager::new_buffer;
use crate::error::Error;
use crate::limits::{PAGE_BYTES, WRITE_BYTES};
use crate::mmap::PageRange;

const CHUNK_PAGES: u32 = (WRITE_BYTES / PAGE_BYTES) as u32;

impl PageWriter<'_> {
    /// Durably overwrites runs of free pages. Pages that are zeros already, such as most of the reserve, are only read.
    pub(super) fn write_zeros(&mut self, runs: &[PageRange]) -> Result<(), Error> {
        // Nothing relies on these pages, and they should not fill the page cache.
        self.read_back = ReadBack::Off;
        let mut buffer = new_buffer(WRITE_BYTES)?;
        let zeros = [0; PAGE_BYTES];
        let mut has_written = false;
        for chunk in runs.iter().copied().flat_map(chunks) {
            let found = buffer.fill(chunk.bytes());
            // Nothing needs these pages, so one that cannot be read is no error.
            let is_read = self.pager.read_device(chunk.first, found).is_ok();
            (self.pace)(0);
            for (page, bytes) in chunk.iter().zip(found.chunks(PAGE_BYTES)) {
                if !is_read || bytes != zeros {
                    self.put(page, &zeros)?;
                    has_written = true;
                }
            }
        }

        self.flush()?;
        if has_written {
            self.locked_file().sync(0)?;
        }
        Ok(())
    }
}

fn chunks(run: PageRange) -> impl Iterator<Item = PageRange> {
    let starts = (0..run.pages).step_by(CHUNK_PAGES as usize);
    starts.map(move |start| PageRange::new(run.first + start, CHUNK_PAGES.min(run.pages - start)))
}
