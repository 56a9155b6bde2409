//! The pager turns a reference into the bytes of a page, in the file or in the arena. The writer, the readers and the
//! background writes of a tree all use the same one.
//!
//! | file | job |
//! |---|---|
//! | this one | the map, the arena, the length of the file, and whether writing has stopped |
//! | `read` | following a reference, copying a page or span, and reading a few pages of a large value |
//! | `held` | the reads of the arena, and the rules on which their safety rests |
//! | `prefetch` | loading pages before they are needed |
//! | `read_count` | the number of gets and ranges, for maintenance |
//! | `verify` | checking bytes of the file against their checksum and their reference |

mod held;
mod prefetch;
pub(super) mod read;
mod read_count;
pub(super) mod verify;

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use base::mutants::fault;

use super::cache::page_cache::DeviceReads;
use super::cache::read_mode::{ColdFile, Misses, ReadContext, ReadMode};
use super::cache::scan_pages::ScanPages;
use super::checkpoint::invariants::wall_seconds;
use super::checkpoint::meta::{FIRST_DATA_PAGE, MetaGenerations};
use super::space::disk_state::Growth;
use super::verified::Verified;
use crate::error::Error;
use crate::file::File;
use crate::limits::{MAX_PAGES, PAGE_BYTES};
use crate::mmap::{Arena, FilePage, Map, PageBuffer, PageRange};

/// Access to the pages of one tree, for any thread.
#[derive(Debug)]
pub(crate) struct Pager {
    pub(super) map: Map,
    arena: Arc<Arena>,
    /// The length of the file in pages. Every page that a state or a view refers to is always below it.
    file_pages: AtomicU64,
    max_pages: u64,
    pub(super) verified: Verified,
    pub(super) cold_file: ColdFile,
    pub(super) reads: Box<DeviceReads>,
    pub(super) scan_pages: Box<ScanPages>,
    /// The misses of the writer. Each view has its own.
    misses: Box<Misses>,
    is_poisoned: AtomicBool,
    /// A copy of the error of the write that has poisoned the tree.
    write_failure: OnceLock<Arc<Error>>,
    /// The first page that any thread found corrupt in the map, and the reason.
    corruption: OnceLock<(FilePage, String)>,
    name: String,
    /// For reads that bypass the map; `None` in a check, which reads each page once.
    device: Option<Device>,
    pub(super) meta_generations: MetaGenerations,
    /// When the meta pages were last read, in [`wall_seconds`].
    pub(super) compared_at: AtomicU64,
    pub(super) growth: Growth,
    /// What readers have spent because the tree's user has scattered their data, in bytes. That user counts it.
    pub(crate) scattered_read_bytes: Box<AtomicU64>,
    pub(crate) read_count: Box<read_count::ReadCount>,
}

struct Device(Arc<dyn File>);

impl std::fmt::Debug for Device {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0.describe())
    }
}

impl Pager {
    pub(super) fn new(map: Map, arena: Arc<Arena>, file_pages: u64, name: String) -> Self {
        let max_pages = max_pages_in(map.reserved());
        Pager {
            cold_file: ColdFile::new(map.cache),
            map,
            arena,
            file_pages: AtomicU64::new(file_pages),
            max_pages,
            verified: Verified::new(max_pages),
            reads: Box::new(DeviceReads::new()),
            scan_pages: Box::default(),
            misses: Box::default(),
            is_poisoned: AtomicBool::new(false),
            write_failure: OnceLock::new(),
            corruption: OnceLock::new(),
            name,
            device: None,
            meta_generations: MetaGenerations::default(),
            compared_at: AtomicU64::new(wall_seconds()),
            growth: Growth::default(),
            scattered_read_bytes: Box::default(),
            read_count: Box::default(),
        }
    }

    /// Lets the file and its map grow to `max_bytes`.
    pub(super) fn growing_to(self, max_bytes: u64) -> Self {
        let max_pages = max_pages_in(max_bytes);
        Pager { max_pages, verified: Verified::new(max_pages), ..self }
    }

    /// For an open tree. It enables reads that bypass the map, and those of a cold file.
    pub(super) fn with_device(mut self, file: &Arc<dyn File>) -> Self {
        self.device = Some(Device(Arc::clone(file)));
        self.update_read_ahead();
        self
    }

    pub(crate) fn arena(&self) -> &Arena {
        &self.arena
    }

    /// The context of reads that simply wait for the device.
    #[inline]
    pub(crate) fn context(&self) -> ReadContext<'_> {
        ReadContext { mode: ReadMode::default(), misses: &self.misses }
    }

    /// The file's name in errors.
    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    pub(super) fn file(&self) -> Option<&dyn File> {
        self.device.as_ref().map(|device| &*device.0)
    }

    /// See [`File::temporary_file`].
    pub(crate) fn temporary_file(&self) -> Option<std::fs::File> {
        self.file()?.temporary_file()
    }

    pub(super) fn writes_directly(&self) -> bool {
        self.file().is_some_and(File::writes_directly)
    }

    pub(super) fn file_pages(&self) -> u64 {
        self.file_pages.load(Ordering::Acquire)
    }

    /// Call it after the file has grown, and before it is truncated, so that no thread reads beyond the file's end.
    pub(super) fn set_file_pages(&self, pages: u64) {
        self.file_pages.store(pages, Ordering::Release);
        self.update_read_ahead();
    }

    /// The maximum length of the file in pages, which the address space limits.
    pub(super) fn max_pages(&self) -> u64 {
        self.max_pages
    }

    /// The bytes by which the file can grow, on its disk and within its maximum length. See [`File::available_bytes`].
    pub(super) fn available_bytes(&self) -> Option<u64> {
        let in_map = self.max_pages().saturating_sub(self.file_pages()) * PAGE_BYTES as u64;
        let on_disk = self.file()?.available_bytes()?;
        Some(on_disk.min(in_map))
    }

    /// Reads whole pages from the device, or through the map if the file does not support that.
    pub(super) fn read_device(&self, first: FilePage, into: &mut [u8]) -> Result<(), Error> {
        let range = PageRange::new(first, (into.len() / PAGE_BYTES) as u32);
        if range.end() > self.file_pages() {
            return Err(self.outside_of_file(range));
        }
        if let Some(file) = self.file() {
            match base::threads::Stage::call_device(|| file.read_device_at(range.offset(), into)) {
                Ok(()) => return Ok(()),
                Err(error) if error.kind() == io::ErrorKind::Unsupported => {}
                Err(error) => return Err(Error::io("read", range.offset(), error).with_file_name(&self.name)),
            }
        }
        into.copy_from_slice(self.map.bytes(range.offset(), into.len()));
        Ok(())
    }

    /// Whether a reference may lead to these pages.
    #[inline]
    fn is_in_file(&self, range: PageRange) -> bool {
        range.first >= FIRST_DATA_PAGE && range.end() <= self.file_pages()
    }

    /// The mapped bytes of pages that a reference leads to. They are not yet verified.
    pub(super) fn mapped(&self, range: PageRange) -> Result<&[u8], Error> {
        if !self.is_in_file(range) {
            return Err(self.outside_of_file(range));
        }
        Ok(self.map.bytes(range.offset(), range.bytes()))
    }

    #[cold]
    fn outside_of_file(&self, range: PageRange) -> Error {
        let reason = format!("reference to {} pages here, the file has {}", range.pages, self.file_pages());
        self.corrupt(range.first, reason)
    }

    pub(super) fn corrupt(&self, page: FilePage, reason: impl Into<String>) -> Error {
        Error::corrupt(page.into(), reason).with_file_name(&self.name)
    }

    /// Fails if any thread has found a corrupt page in the map.
    pub(super) fn check_corruption(&self) -> Result<(), Error> {
        match self.corruption.get() {
            None => Ok(()),
            Some((page, reason)) => Err(self.corrupt(*page, reason)),
        }
    }

    /// Stops all writing. After a failed write or sync, the contents of the disk are unknown.
    pub(super) fn poison(&self) {
        self.is_poisoned.store(true, Ordering::Release);
    }

    pub(super) fn check_poison(&self) -> Result<(), Error> {
        if self.is_poisoned.load(Ordering::Acquire) { Err(Error::Poisoned) } else { Ok(()) }
    }

    /// Poisons the tree after an error of a write, unless that is a lack of space. Returns it with the file's name.
    pub(super) fn on_write_error(&self, error: Error) -> Error {
        fault!(EngineFault::NotPoisoned, return error.with_file_name(&self.name));
        let error = error.with_file_name(&self.name);
        if !error.is_lack_of_space() {
            if let Some(copy) = error.copy_of_failure() {
                self.write_failure.get_or_init(|| Arc::new(copy));
            }
            self.poison();
        }
        error
    }

    pub(crate) fn write_failure(&self) -> Option<Arc<Error>> {
        self.write_failure.get().cloned()
    }

    /// Runs `write` unless the tree is poisoned. Any error other than a lack of space poisons the tree.
    pub(super) fn run_write<T>(&self, write: impl FnOnce() -> Result<T, Error>) -> Result<T, Error> {
        let result = match self.check_poison() {
            Ok(()) => write(),
            Err(poisoned) => Err(poisoned),
        };
        result.map_err(|error| self.on_write_error(error))
    }
}

fn max_pages_in(address_space_bytes: u64) -> u64 {
    (address_space_bytes / PAGE_BYTES as u64).min(MAX_PAGES)
}

/// An empty buffer for reads and writes of the file.
pub(super) fn new_buffer(bytes: usize) -> Result<PageBuffer, Error> {
    PageBuffer::new(bytes).map_err(|e| Error::io("reserve memory", 0, e))
}
