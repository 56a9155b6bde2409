//! State shared by the writer, the readers and the checkpoint: the map, the arena and the set of verified pages.

use std::ops::Range;
use std::ptr::NonNull;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use mutants::fault;

use crate::error::Error;
use crate::file::File;
use crate::limits::{MAX_PAGES, PAGE_BYTES};
use crate::mmap::{Arena, Map, PageBytes, SharedPage};

use super::cache::page_cache::{DeviceReads, PageRange};
use super::cache::read_mode::{Misses, ReadContext, ReadMode};
use super::cache::scan_pages::ScanPages;
use super::edit;
use super::page::{self, Kind, Page, RUN_HEADER_BYTES, Ref, RunRef, Value, u32_at};
use super::space::disk_state::Growth;
use super::space::slot_pool::SlotPool;
use super::verified::{Trust, Verified};

/// The bytes that [`Shared::first_bytes`] returns: one cache line, which includes the value's header.
const FIRST_BYTES: usize = 64;

/// A page reference with the properties that the page must have.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ExpectedPage {
    pub(crate) page: Ref,
    pub(crate) checksum: u32,
    pub(crate) bucket: u8,
    pub(crate) level: u8,
}

/// Access to pages in the file and in the arena.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(super) map: Map,
    arena: Arc<Arena>,
    pub(super) slot_pool: Arc<SlotPool>,
    /// The length of the file in pages. Every page that a state or a view refers to is always below it.
    file_pages: AtomicU64,
    max_pages: u64,
    pub(super) verified: Verified,
    pub(super) reads: Box<DeviceReads>,
    pub(super) scan_pages: Box<ScanPages>,
    /// For the writer. Each view has its own.
    misses: Box<Misses>,
    poisoned: AtomicBool,
    /// The first page that any thread found corrupt in the map, and the reason.
    corruption: OnceLock<(u32, String)>,
    name: String,
    /// For reads that bypass the map; `None` in a check, which reads each page once.
    device: Option<Device>,
    /// By meta page: its known generation plus one; 0 if it is unknown or being written.
    pub(crate) metas: [AtomicU64; 2],
    pub(super) growth: Growth,
}

struct Device(Arc<dyn File>);

impl std::fmt::Debug for Device {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0.describe())
    }
}

impl Shared {
    pub(crate) fn new(map: Map, arena: Arc<Arena>, file_pages: u64, name: String) -> Self {
        let max_pages = (map.reserved() / PAGE_BYTES as u64).min(MAX_PAGES);
        let verified = Verified::new(max_pages);
        let file_pages = AtomicU64::new(file_pages);
        let poisoned = AtomicBool::new(false);
        let metas = Default::default();
        let corruption = OnceLock::new();
        let growth = Growth::default();
        let reads = Box::new(DeviceReads::new());
        Shared {
            map,
            slot_pool: Arc::default(),
            arena,
            file_pages,
            max_pages,
            verified,
            reads,
            scan_pages: Box::default(),
            misses: Box::default(),
            poisoned,
            corruption,
            name,
            device: None,
            metas,
            growth,
        }
    }

    /// Lets the file and its map grow to `max_bytes`.
    pub(super) fn growing_to(self, max_bytes: u64) -> Self {
        let max_pages = (max_bytes / PAGE_BYTES as u64).min(MAX_PAGES);
        Shared { max_pages, verified: Verified::new(max_pages), ..self }
    }

    /// Follows a change of the process's memory, if reads check the page cache.
    pub(crate) fn set_process_memory(&self, bytes: u64) {
        if self.map.memory_bytes().is_some_and(|known| known != bytes) {
            self.map.enable_cache_checks(bytes);
        }
    }

    /// Enables reads that bypass the map.
    pub(crate) fn with_device(mut self, file: &Arc<dyn File>) -> Self {
        self.device = Some(Device(Arc::clone(file)));
        self
    }

    pub(super) fn file(&self) -> Option<&dyn File> {
        self.device.as_ref().map(|device| &*device.0)
    }

    pub(crate) fn read_device(&self, first: u32, into: &mut [u8]) -> Result<(), Error> {
        let offset = u64::from(first) * PAGE_BYTES as u64;
        let pages = into.len() / PAGE_BYTES;
        let end = u64::from(first) + pages as u64;
        if end > self.file_pages() {
            let reason = format!("reference to {pages} pages here, the file has {}", self.file_pages());
            return Err(self.corrupt(first.into(), reason));
        }
        let read = self.device.as_ref().map(|device| device.0.read_device_at(offset, into));
        match read {
            Some(Err(e)) if e.kind() != std::io::ErrorKind::Unsupported => {
                Err(Error::io("read", offset, e).with_file_name(&self.name))
            }
            Some(Ok(())) => Ok(()),
            _ => {
                into.copy_from_slice(self.map.bytes(offset, into.len()));
                Ok(())
            }
        }
    }

    pub(super) fn writes_directly(&self) -> bool {
        self.device.as_ref().is_some_and(|device| device.0.writes_directly())
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn corrupt(&self, page: u64, reason: impl Into<String>) -> Error {
        Error::corrupt(page, reason).with_file_name(&self.name)
    }

    /// The bytes by which the file can grow, on its disk and within its maximum length. See [`File::available_bytes`].
    pub(super) fn available_bytes(&self) -> Option<u64> {
        let in_map = self.max_pages().saturating_sub(self.file_pages()) * PAGE_BYTES as u64;
        Some(self.device.as_ref()?.0.available_bytes()?.min(in_map))
    }

    pub(crate) fn file_pages(&self) -> u64 {
        self.file_pages.load(Ordering::Acquire)
    }

    /// The maximum length of the file in pages, which the address space limits.
    pub(crate) fn max_pages(&self) -> u64 {
        self.max_pages
    }

    /// Called after the file has grown, and before it is truncated.
    pub(crate) fn set_file_pages(&self, pages: u64) {
        self.file_pages.store(pages, Ordering::Release);
    }

    pub(crate) fn arena(&self) -> &Arena {
        &self.arena
    }

    /// A leaf or branch in the arena. `header` is the checksum field of the reference to it.
    #[inline]
    pub(super) fn arena_page(&self, slot: u32, header: u32) -> Page<'_> {
        Page::with_header(self.arena.shared_page(slot), header as usize)
    }

    /// Stops all writing. After a failed write or sync, the contents of the disk are unknown.
    pub(crate) fn poison(&self) {
        self.poisoned.store(true, Ordering::Release);
    }

    /// Poisons the tree after an error of a write, unless that is a lack of space. Returns it with the file's name.
    pub(super) fn failed(&self, error: Error) -> Error {
        fault!(EngineFault::NotPoisoned, return error.with_file_name(&self.name));
        if !error.is_lack_of_space() {
            self.poison();
        }
        error.with_file_name(&self.name)
    }

    pub(crate) fn check_poison(&self) -> Result<(), Error> {
        if self.poisoned.load(Ordering::Acquire) { Err(Error::Poisoned) } else { Ok(()) }
    }

    /// Fails if any thread has found a corrupt page in the map.
    pub(crate) fn check_corruption(&self) -> Result<(), Error> {
        self.corruption.get().map_or(Ok(()), |(page, reason)| Err(self.corrupt((*page).into(), reason)))
    }

    /// The trust of an operation that starts now and verifies every page that it uses.
    #[inline]
    pub(crate) fn fresh_trust(&self) -> Trust {
        fault!(EngineFault::UsesOldVerification, return Trust::Unexpired);
        self.verified.fresh()
    }

    /// The context of reads that simply wait for the device.
    #[inline]
    pub(crate) fn context(&self) -> ReadContext<'_> {
        ReadContext { mode: ReadMode::default(), misses: &self.misses }
    }

    /// Makes reads verify each page again before they use it.
    pub(crate) fn expire_verifications(&self) {
        fault!(EngineFault::VerificationNeverExpires, return);
        self.verified.expire();
        self.reads.end_period();
        self.scan_pages.end_period(self.verified.fresh(), &self.map);
    }

    /// Whether a page can be used without verification. In a poisoned tree every visit verifies, because the OS may
    /// have dropped unsynced writes, including extents that views refer to.
    #[inline]
    fn is_verified(&self, page: u32, trust: Trust) -> bool {
        fault!(EngineFault::TrustsAfterFailure, return self.verified.accepts(page, trust));
        self.verified.accepts(page, trust) && !self.poisoned.load(Ordering::Relaxed)
    }

    /// Called before a page is overwritten, so that its next reader verifies it again.
    pub(crate) fn mark_unverified(&self, page: u32) {
        self.verified.forget(page);
    }

    /// Loads file pages into memory, in one call if the OS supports it.
    pub(crate) fn populate(&self, first: u32, pages: u32) {
        self.map.populate(u64::from(first) * PAGE_BYTES as u64, pages as usize * PAGE_BYTES);
    }

    /// Starts an asynchronous read of bytes that were just written.
    pub(crate) fn prefetch_written(&self, offset: u64, bytes: usize) {
        self.map.prefetch(offset, bytes);
    }

    /// Verifies a page or run that was just written.
    pub(crate) fn read_back(&self, number: u32, pages: u32, checksum: u32) -> Result<(), Error> {
        let bytes = self.in_file(number, pages)?;
        let found = u32_at(bytes, 0);
        if found != checksum {
            let reason = format!("read back with checksum {found:08x}, written with {checksum:08x}");
            return Err(self.corrupt(number.into(), reason));
        }
        let verification = self.verified.begin();
        self.verify(number, bytes)?;
        self.verified.passed(number, verification);
        self.note_read_back(PageRange { first: number, pages });
        Ok(())
    }

    /// Verifies that a page is the one written in `generation`.
    pub(crate) fn read_back_page(&self, number: u32, generation: u64) -> Result<(), Error> {
        let bytes = self.in_file(number, 1)?;
        let found = page::u64_at(bytes, 8);
        if found != generation {
            let reason = format!("read back as written by generation {found}, not {generation}");
            return Err(self.corrupt(number.into(), reason));
        }
        self.verify(number, bytes)
    }

    /// Returns a leaf or branch after checking it against its reference.
    pub(crate) fn page(
        &self,
        expect: ExpectedPage,
        trust: Trust,
        context: ReadContext<'_>,
    ) -> Result<Page<'_>, Error> {
        #[cfg(test)]
        crate::tests::on_page_visit();
        if let Some(slot) = expect.page.slot_with(expect.checksum) {
            let page = self.arena_page(slot, expect.checksum);
            debug_assert_eq!((page.bucket(), page.level()), (expect.bucket, expect.level), "slot {slot}");
            return Ok(page);
        }
        let bytes = self.in_file(expect.page.0, 1)?;
        let is_verified = self.is_verified(expect.page.0, trust);
        if !is_verified {
            self.check_cached(expect.page.0, 1, context)?;
        }
        let page = Page::new(bytes.first_chunk().expect("the slice is one page long"));
        fault!(EngineFault::IgnoresParentChecksum, let expect = ExpectedPage { checksum: page.checksum(), ..expect });
        // The parent's checksum and the header are compared on every visit.
        if !matches_reference(page, expect) || !is_verified {
            self.verify_mapped_page(page, expect)?;
        }
        Ok(page)
    }

    /// Fast path of [`Shared::page`] with [`Trust::Unexpired`]. After `None`, call [`Shared::page`].
    #[inline]
    pub(super) fn verified_page(&self, expect: ExpectedPage) -> Option<Page<'_>> {
        if expect.page.slot().is_some() {
            return self.page(expect, Trust::Unexpired, self.context()).ok();
        }
        let number = expect.page.0;
        if !self.is_verified_in_file(number, 1, Trust::Unexpired) {
            return None;
        }
        let page = Page::new(self.map.page(number));
        matches_reference(page, expect).then_some(page)
    }

    /// Whether the page or run lies within the file and is already verified.
    #[inline]
    fn is_verified_in_file(&self, number: u32, pages: u32, trust: Trust) -> bool {
        number >= 2
            && u64::from(number) + u64::from(pages) <= self.file_pages()
            && self.is_verified(number, trust)
    }

    /// Copies a leaf or branch. The copy of a file page is verified, because the file could change after a check.
    pub(crate) fn copy_page(
        &self,
        expect: ExpectedPage,
        into: &mut PageBytes,
        context: ReadContext<'_>,
    ) -> Result<(), Error> {
        #[cfg(test)]
        crate::tests::on_page_visit();
        if let Some(slot) = expect.page.slot_with(expect.checksum) {
            edit::copy(self.arena_page(slot, expect.checksum), into);
            return Ok(());
        }
        self.check_cached(expect.page.0, 1, context)?;
        into.copy_from_slice(self.in_file(expect.page.0, 1)?);
        fault!(EngineFault::CopyUnverified, return self.page(expect, Trust::Unexpired, context).map(drop));
        fault!(EngineFault::IgnoresParentChecksum, let expect = ExpectedPage { checksum: u32_at(into, 0), ..expect });
        self.verify_mapped_page(Page::new(into), expect)
    }

    /// Like [`Shared::copy_page`], for all pages of a run.
    pub(crate) fn copy_run(
        &self,
        run: RunRef,
        into: &mut [u8],
        context: ReadContext<'_>,
    ) -> Result<(), Error> {
        if let Some(slot) = run.page.slot_with(run.checksum) {
            into.copy_from_slice(self.arena.run(slot, run.pages()));
            return Ok(());
        }
        self.check_cached(run.page.0, run.pages(), context)?;
        into.copy_from_slice(self.in_file(run.page.0, run.pages())?);
        fault!(EngineFault::CopyUnverified, return self.run(run, Trust::Unexpired, context).map(drop));
        self.verify_mapped_run(into, run)
    }

    /// Verifies a page in the map or a copy of it, and records the result.
    #[inline(never)]
    fn verify_mapped_page(&self, page: Page<'_>, expect: ExpectedPage) -> Result<(), Error> {
        let number = expect.page.0;
        self.record_verification(number, || {
            // The same checksum over the same bytes: the structure was validated before.
            if matches_reference(page, expect) && self.verified.was_verified(number) {
                return self.verify(number, page.bytes());
            }
            self.verify_page(page.bytes(), expect).map(drop)
        })
    }

    /// Verifies a run in the map or a copy of it, and records the result.
    #[inline(never)]
    fn verify_mapped_run(&self, bytes: &[u8], run: RunRef) -> Result<(), Error> {
        let number = run.page.0;
        #[cfg(any(test, feature = "testing"))]
        crate::page_counts::on_run(number, bytes);
        self.record_verification(number, || {
            if u32_at(bytes, 0) != run.checksum {
                return Err(self.stale(number, run.checksum, u32_at(bytes, 0)));
            }
            // The checksum covers the whole run, so the corrupt page is unknown.
            self.verify(number, bytes).map_err(|e| match e {
                Error::Damaged { page, reason, .. } => {
                    self.corrupt(page, format!("value in {} pages from here on: {reason}", run.pages()))
                }
                other => other,
            })?;
            if u32_at(bytes, 4) != run.len {
                let reason = format!("run of {} bytes where {} were expected", u32_at(bytes, 4), run.len);
                return Err(self.corrupt(number.into(), reason));
            }
            Ok(())
        })
    }

    fn record_verification(
        &self,
        number: u32,
        verify: impl FnOnce() -> Result<(), Error>,
    ) -> Result<(), Error> {
        #[cfg(test)]
        if !self.verified.was_verified(number) {
            crate::tests::on_first_verification();
        }
        let verification = self.verified.begin();
        let result = verify();
        match &result {
            Ok(()) => self.verified.passed(number, verification),
            Err(error) => {
                self.verified.forget(number);
                if let Error::Damaged { reason, .. } = error {
                    self.corruption.get_or_init(|| (number, reason.clone()));
                }
            }
        }
        result
    }

    /// Fully verifies a copy of a file page.
    pub(crate) fn verify_page<'p>(
        &self,
        bytes: &'p PageBytes,
        expect: ExpectedPage,
    ) -> Result<Page<'p>, Error> {
        let page = Page::new(bytes);
        let number = expect.page.0;
        if page.checksum() != expect.checksum {
            return Err(self.stale(number, expect.checksum, page.checksum()));
        }
        self.verify(number, bytes)?;
        page::validate(bytes).map_err(|reason| self.corrupt(number.into(), reason))?;
        self.check_header(page, expect)?;
        Ok(page)
    }

    fn check_header(&self, page: Page<'_>, expect: ExpectedPage) -> Result<(), Error> {
        let number = expect.page.0;
        // A forged reference may point into another bucket or level.
        if !has_expected_header(page, expect) {
            return Err(self.corrupt(
                number.into(),
                format!(
                    "expected level {} of bucket {}, found kind {}, level {} of bucket {}",
                    expect.level,
                    expect.bucket,
                    page.kind(),
                    page.level(),
                    page.bucket()
                ),
            ));
        }
        Ok(())
    }

    /// Returns a file page that is not part of a tree, and verifies it on every visit.
    pub(crate) fn file_page(&self, number: u32, checksum: u32) -> Result<&PageBytes, Error> {
        let bytes = self.in_file(number, 1)?;
        let found = u32_at(bytes, 0);
        if found != checksum {
            return Err(self.stale(number, checksum, found));
        }
        self.verify(number, bytes)?;
        Ok(bytes.first_chunk().expect("the slice is one page long"))
    }

    pub(crate) fn value<'a>(
        &'a self,
        value: Value<'a>,
        trust: Trust,
        context: ReadContext<'_>,
    ) -> Result<&'a [u8], Error> {
        match value {
            Value::Inline(bytes) => Ok(bytes),
            Value::Run(run) => self.run(run, trust, context),
        }
    }

    /// Part of a value; `None` if the value is too short. If the value is already verified, this touches only the part.
    /// That is safe, because a page is overwritten only when nothing refers to it, and must then be verified again.
    #[inline]
    pub(crate) fn part<'a>(
        &'a self,
        value: Value<'a>,
        part: Range<usize>,
        trust: Trust,
        context: ReadContext<'_>,
    ) -> Result<Option<&'a [u8]>, Error> {
        if let Value::Run(run) = value
            && let Some(bytes) = self.verified_part(run, part.clone(), trust)
        {
            return Ok(Some(bytes));
        }
        Ok(self.value(value, trust, context)?.get(part))
    }

    /// Fast path of [`Shared::part`] for a run that is already verified. After `None`, call [`Shared::part`].
    #[inline(always)]
    pub(crate) fn verified_part(&self, run: RunRef, part: Range<usize>, trust: Trust) -> Option<&[u8]> {
        let len = run.len as usize;
        if part.start > part.end || part.end > len || len > crate::limits::MAX_VALUE_BYTES {
            return None;
        }
        let start = RUN_HEADER_BYTES + part.start;
        let end = RUN_HEADER_BYTES + part.end;
        if let Some(slot) = run.page.slot_with(run.checksum) {
            return Some(self.arena.part(slot, start..end));
        }
        let offset = u64::from(run.page.0) * PAGE_BYTES as u64 + start as u64;
        self.is_verified_in_file(run.page.0, run.pages(), trust).then(|| self.map.bytes(offset, end - start))
    }

    /// The first bytes of a value, unverified. Use them only for prefetching.
    pub(crate) fn first_bytes<'a>(&'a self, value: Value<'a>) -> &'a [u8] {
        match value {
            Value::Inline(bytes) => bytes.get(..FIRST_BYTES).unwrap_or(bytes),
            Value::Run(run) => {
                self.unverified(run.page).and_then(|page| page.get(0, FIRST_BYTES)).unwrap_or_default()
            }
        }
    }

    /// Prefetches the first `bytes` bytes of a page into the CPU cache.
    #[inline]
    pub(crate) fn cpu_prefetch(&self, page: Ref, bytes: usize) {
        if let Some(page) = self.unverified(page) {
            page.prefetch(0..bytes);
        }
    }

    /// Like [`Shared::cpu_prefetch`], from the header of a leaf or branch on.
    #[inline]
    pub(crate) fn prefetch_header(&self, expect: ExpectedPage, bytes: usize) {
        let header = expect.page.slot().map_or(0, |_| expect.checksum as usize % PAGE_BYTES);
        if let Some(page) = self.unverified(expect.page) {
            page.prefetch(header..header + bytes);
        }
    }

    /// The address of the header of a leaf or branch, only for prefetching.
    #[inline]
    pub(super) fn header_address(&self, expect: ExpectedPage) -> Option<NonNull<u8>> {
        let header = expect.page.slot().map_or(0, |_| expect.checksum as usize % PAGE_BYTES);
        self.unverified(expect.page)?.address(header)
    }

    /// `None` if the reference is invalid.
    #[inline]
    fn unverified(&self, page: Ref) -> Option<SharedPage<'_>> {
        match page.slot() {
            Some(slot) => self.arena.is_mapped(slot).then(|| self.arena.shared_page(slot)),
            None => (u64::from(page.0) < self.file_pages()).then(|| SharedPage::of(self.map.page(page.0))),
        }
    }

    fn run(&self, run: RunRef, trust: Trust, context: ReadContext<'_>) -> Result<&[u8], Error> {
        let value = RUN_HEADER_BYTES..RUN_HEADER_BYTES + run.len as usize;
        self.check_len(run)?;
        if let Some(slot) = run.page.slot_with(run.checksum) {
            return Ok(&self.arena.run(slot, run.pages())[value]);
        }
        let bytes = self.in_file(run.page.0, run.pages())?;
        if !self.is_verified(run.page.0, trust)
            || (u32_at(bytes, 0), u32_at(bytes, 4)) != (run.checksum, run.len)
        {
            self.check_cached(run.page.0, run.pages(), context)?;
            self.verify_mapped_run(bytes, run)?;
        }
        Ok(&bytes[value])
    }

    /// Rejects a run that is longer than any value can be.
    pub(crate) fn check_len(&self, run: RunRef) -> Result<(), Error> {
        if run.len as usize > crate::limits::MAX_VALUE_BYTES {
            return Err(self.corrupt(run.page.0.into(), format!("value of {} bytes", run.len)));
        }
        Ok(())
    }

    /// Starts an asynchronous read of a run from the file.
    pub(crate) fn prefetch(&self, run: RunRef) {
        let end = u64::from(run.page.0) + u64::from(run.pages());
        if run.page.slot().is_none() && end <= self.file_pages() {
            self.map.prefetch(u64::from(run.page.0) * PAGE_BYTES as u64, run.pages() as usize * PAGE_BYTES);
        }
    }

    /// Starts an asynchronous read of a page from the file.
    pub(crate) fn prefetch_page(&self, page: Ref) {
        if page.slot().is_none() && u64::from(page.0) < self.file_pages() {
            self.map.prefetch(u64::from(page.0) * PAGE_BYTES as u64, PAGE_BYTES);
        }
    }

    /// Reads a value, so that the next access does not wait for the device.
    pub(crate) fn read_ahead(&self, value: Value<'_>, context: ReadContext<'_>) -> Result<(), Error> {
        if let Value::Run(run) = value
            && run.page.slot().is_none()
            && self.in_file(run.page.0, run.pages()).is_ok()
        {
            self.populate(run.page.0, run.pages());
        }
        self.value(value, Trust::Unexpired, context).map(drop)
    }

    /// The generation in which a file run was written. This does not verify the run.
    pub(crate) fn run_generation(&self, run: RunRef) -> Result<u64, Error> {
        Ok(page::u64_at(self.in_file(run.page.0, run.pages())?, 8))
    }

    fn in_file(&self, number: u32, pages: u32) -> Result<&[u8], Error> {
        let end = u64::from(number) + u64::from(pages);
        if number < 2 || end > self.file_pages() {
            let reason = format!("reference to {pages} pages here, the file has {}", self.file_pages());
            return Err(self.corrupt(number.into(), reason));
        }
        Ok(self.map.bytes(u64::from(number) * PAGE_BYTES as u64, pages as usize * PAGE_BYTES))
    }

    fn verify(&self, number: u32, bytes: &[u8]) -> Result<(), Error> {
        #[cfg(any(test, feature = "testing"))]
        crate::page_counts::on_verification(number, bytes);
        threads::pace(bytes.len());
        let computed = page::checksum(bytes, number);
        let stored = u32_at(bytes, 0);
        fault!(EngineFault::ChecksumUnchecked, return Ok(()));
        if computed == stored {
            return Ok(());
        }
        let reason = format!("checksum of its bytes is {computed:08x}, but the page stores {stored:08x}");
        Err(self.corrupt(number.into(), reason))
    }

    fn stale(&self, number: u32, expected: u32, found: u32) -> Error {
        let reason = format!("page with checksum {found:08x} where its parent expects {expected:08x}");
        self.corrupt(number.into(), reason)
    }
}

/// Whether the header agrees with the reference. This reads none of the page's other bytes.
#[inline]
fn matches_reference(page: Page<'_>, expect: ExpectedPage) -> bool {
    page.checksum() == expect.checksum && has_expected_header(page, expect) && page.len() > 0
}

#[inline]
fn has_expected_header(page: Page<'_>, expect: ExpectedPage) -> bool {
    let kind = if expect.level == 0 { Kind::Leaf } else { Kind::Branch };
    (page.kind(), page.bucket(), page.level()) == (kind as u8, expect.bucket, expect.level)
}
