//! A checkpoint of a file that another process writes. `space::other_processes` has the writer's side.
//!
//! The reader reads the meta pages, pins the newest generation, and reads them again. If they are the same, the writer
//! has not yet written the next meta page. It looks for the pin after that write, so it will find it.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use super::checkpoint::meta::{self, FileState, Meta};
use super::pager::new_buffer;
use crate::error::Error;
use crate::file::{File, OsFile};
use crate::limits::PAGE_BYTES;
use crate::mmap::{Map, PageBytes};
use crate::reader_locks::{Pin, PinId};

type MetaPages = [PageBytes; 2];

/// A read-only file whose meta pages and length stay as they were when it was pinned. So a store that opens it gets that
/// checkpoint, whose pages the writer keeps until the store and all its views are dropped.
pub struct PinnedFile {
    file: Arc<OsFile>,
    _pin: Pin,
    meta_pages: Box<MetaPages>,
    len: u64,
    meta: Meta,
}

impl PinnedFile {
    /// Pins the newest checkpoint of `file`, which must have been opened for this call. `None` if the writer has changed
    /// a meta page meanwhile, or has not yet created them.
    pub fn pin_newest(file: OsFile) -> Result<Option<PinnedFile>, Error> {
        let name = file.describe();
        PinnedFile::pin(Arc::new(file)).map_err(|error| error.with_file_name(&name))
    }

    fn pin(file: Arc<OsFile>) -> Result<Option<PinnedFile>, Error> {
        let read_len = || file.len().map_err(|e| Error::io("length", 0, e));
        if read_len()? < size_of::<MetaPages>() as u64 {
            return Ok(None);
        }
        let meta_pages = read_meta_pages(&file)?;
        // The length is read between the two reads of the meta pages, so that it belongs to them.
        let len = read_len()?;
        let pinned = match meta::select(len, &meta_pages) {
            Ok(FileState::Existing { newest, .. }) => {
                let pin = Pin::lock(Arc::clone(&file), PinId::of(newest.generation), newest.pages);
                Ok(Some((pin.map_err(|e| Error::io("lock", 0, e))?, *newest)))
            }
            Ok(FileState::New) => Ok(None),
            Err(error) => Err(error),
        };

        // Only pages that have stayed the same can be called corrupt.
        if read_meta_pages(&file)? != meta_pages {
            return Ok(None);
        }
        Ok(pinned?.map(|(pin, meta)| PinnedFile { file, _pin: pin, meta_pages, len, meta }))
    }

    /// Whether the writer has stored no later checkpoint.
    pub fn is_newest(&self) -> Result<bool, Error> {
        let meta_pages = read_meta_pages(&self.file).map_err(|e| e.with_file_name(&self.describe()))?;
        match meta::select(self.len, &meta_pages) {
            Ok(FileState::Existing { newest, .. }) => Ok(*newest == self.meta),
            // A later checkpoint may be longer than the pinned length. The next pin reports any corruption.
            Ok(FileState::New) | Err(_) => Ok(false),
        }
    }
}

fn read_meta_pages(file: &OsFile) -> Result<Box<MetaPages>, Error> {
    let mut buffer = new_buffer(size_of::<MetaPages>())?;
    file.read_device_at(0, buffer.fill(size_of::<MetaPages>())).map_err(|e| Error::io("read", 0, e))?;
    let mut pages = Box::new([[0; PAGE_BYTES]; 2]);
    pages.as_flattened_mut().copy_from_slice(buffer.filled());
    Ok(pages)
}

impl File for PinnedFile {
    fn write_at(&self, _offset: u64, _bytes: &[u8]) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    /// Opening a store calls this, so the checkpoint is durable even if the writer has not yet synced its meta page.
    fn sync(&self) -> io::Result<()> {
        self.file.sync()
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.len)
    }

    fn set_len(&self, _bytes: u64) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn map(&self, reserve: u64) -> io::Result<Map> {
        self.file.map(reserve)
    }

    fn read_device_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        let start = offset as usize;
        match self.meta_pages.as_flattened().get(start..start + bytes.len()) {
            Some(pinned) => bytes.copy_from_slice(pinned),
            None => self.file.read_device_at(offset, bytes)?,
        }
        Ok(())
    }

    fn load_together(&self, ranges: &[Range<u64>]) -> bool {
        self.file.load_together(ranges)
    }

    fn evict(&self, offset: u64, bytes: u64) {
        self.file.evict(offset, bytes);
    }

    fn cache_unit_bytes(&self) -> u64 {
        self.file.cache_unit_bytes()
    }

    fn temporary_file(&self) -> Option<std::fs::File> {
        self.file.temporary_file()
    }

    fn describe(&self) -> String {
        self.file.describe()
    }
}
