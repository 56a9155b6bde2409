//! Preallocates, recycles and removes segment files.

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::{Duration, Instant};

use mutants::fault;

use super::handoff::Worker;
use super::shared::Shared;
use crate::io::{Access, AlignedBuffer, File, Io, Method, Overwriting};
use crate::options::{Fill, Options, SMALL_SEGMENT_BYTES};
use crate::segment::name::Name;
use crate::segment::sector::BLOCK;
use crate::stats::NextSegment;

/// The size of the writes that fill a new file. An append waits for at most one of them.
const FILL_BYTES: usize = 256 << 10;
/// While filling is ahead of the appends, it takes at most one part in this many of a slow disk's time.
const DISK_TIME_DIVISOR: u32 = 16;
/// Bounds the pause for that, which an append or a close may have to wait for.
const MAX_SLOW_DISK_PAUSE: Duration = Duration::from_millis(250);

/// A segment file that is ready for its first write.
pub(crate) struct Preallocated {
    pub(crate) id: u64,
    pub(crate) path: PathBuf,
    /// `None` while it is closed.
    pub(crate) file: Option<Box<dyn File>>,
    pub(crate) file_bytes: u64,
    /// It contains an older segment's bytes instead of zeros.
    pub(crate) recycled: bool,
}

pub(crate) struct Failure {
    pub(crate) operation: &'static str,
    pub(crate) path: PathBuf,
    pub(crate) source: io::Error,
}

impl Failure {
    /// Whether space or file descriptors ran out, so that a later retry may succeed.
    pub(crate) fn is_transient(&self) -> bool {
        use io::ErrorKind::{FileTooLarge, QuotaExceeded, StorageFull, WriteZero};
        // A file system that fills up returns a short write before it returns an error.
        matches!(self.source.kind(), StorageFull | QuotaExceeded | FileTooLarge | WriteZero)
            || is_out_of_descriptors(&self.source)
    }

    /// Whether a retry could hide the failure: after a failed sync, the device's contents are unknown.
    fn is_permanent(&self) -> bool {
        self.operation == SYNC && !self.is_transient()
    }

    fn duplicate(&self) -> Failure {
        let source = match self.source.raw_os_error() {
            Some(errno) => io::Error::from_raw_os_error(errno),
            None => io::Error::new(self.source.kind(), self.source.to_string()),
        };
        Failure { operation: self.operation, path: self.path.clone(), source }
    }
}

const SYNC: &str = "sync";

/// A sync never returns these errors itself, but syncing a directory may have to open it.
fn is_out_of_descriptors(error: &io::Error) -> bool {
    use rustix::io::Errno;
    matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE))
}

/// Creates segment files, from spares if possible.
pub(crate) struct SegmentAllocator {
    dir: PathBuf,
    io: Arc<dyn Io>,
    method: Method,
    /// The least length of a segment.
    segment_bytes: u64,
    fill: Fill,
    /// Released segments kept for reuse.
    spares: VecDeque<u64>,
    spare_limit: usize,
    /// Unneeded files, removed when the thread is idle.
    surplus: VecDeque<Name>,
    /// A permanent failure, after which nothing is preallocated or removed.
    failed: Option<Failure>,
    shared: Arc<Shared>,
}

impl SegmentAllocator {
    /// `spares` and `unfinished` are the released and the partly preallocated files that an earlier process left.
    pub(crate) fn new(
        dir: &Path,
        io: &Arc<dyn Io>,
        options: &Options,
        spares: Vec<u64>,
        unfinished: Vec<u64>,
    ) -> Self {
        let shared = Arc::<Shared>::default();
        shared.set_wanted_bytes(options.segment_bytes);
        Self {
            dir: dir.to_path_buf(),
            io: Arc::clone(io),
            method: options.method,
            segment_bytes: options.segment_bytes,
            fill: options.fill,
            spare_limit: spares.len().max(options.spares),
            spares: spares.into(),
            surplus: unfinished.into_iter().map(Name::New).collect(),
            failed: None,
            shared,
        }
    }

    pub(super) fn shared(&self) -> Arc<Shared> {
        Arc::clone(&self.shared)
    }

    /// Whether this is a small log, which may never need a thread.
    pub(super) fn is_small(&self) -> bool {
        self.segment_bytes == SMALL_SEGMENT_BYTES
    }

    /// Stops all further work after a failure that a retry could hide.
    fn remember(&mut self, failure: &Failure) {
        if failure.is_permanent() && self.failed.is_none() {
            self.failed = Some(failure.duplicate());
        }
    }

    fn reuse_or_build(&mut self, id: u64) -> Result<Preallocated, Failure> {
        let mut file_bytes = self.shared.wanted_bytes();
        for _ in 0..self.spares.len() {
            let Some(spare) = self.spares.pop_front() else { break };
            match self.reuse(spare, id, file_bytes, self.shared.is_out_of_space()) {
                Ok(Some(preallocated)) => return Ok(preallocated),
                Ok(None) => {}
                Err(failure) if failure.is_permanent() => return Err(failure),
                Err(failure) => {
                    self.count_failure();
                    match failure.is_transient() {
                        // On a full disk this file may be the only space left, so it is kept for the next attempt.
                        true => self.spares.push_back(spare),
                        // This spare would fail every time.
                        false => self.surplus.push_back(Name::Spare(spare)),
                    }
                }
            }
        }
        let (from, file) = loop {
            let built = self.build(id, file_bytes);
            if built.as_ref().is_err_and(Failure::is_transient)
                && let Some(preallocated) = self.reuse_surplus(id, file_bytes)?
            {
                return Ok(preallocated);
            }
            match built {
                // Removing a surplus file may free enough space.
                Err(failure) if failure.is_transient() && self.remove_surplus() => {}
                // A short segment may still fit.
                Err(failure) if failure.is_transient() && file_bytes > self.segment_bytes => {
                    file_bytes = self.segment_bytes;
                }
                built => break built?,
            }
        };
        let path = self.publish(&from, id)?;
        Ok(Preallocated { id, path, file: Some(file), file_bytes, recycled: false })
    }

    /// On a full disk, a released segment that is too short, torn or beyond the limit serves too. If it were removed, the
    /// log might never get its space back, and then could not even record a deletion.
    fn reuse_surplus(&mut self, id: u64, wanted_bytes: u64) -> Result<Option<Preallocated>, Failure> {
        // It is the next one that would be removed.
        let Some(&Name::Spare(spare)) = self.surplus.front() else { return Ok(None) };
        if spare != id && !self.may_grow() && !self.shared.is_erasing() {
            return Ok(None);
        }
        let queued = self.surplus.len();
        let reused = self.reuse(spare, id, wanted_bytes, true);
        // `reuse` may have queued it again.
        self.surplus.truncate(queued);
        match reused {
            Ok(Some(_)) => _ = self.surplus.pop_front(),
            Err(ref failure) if !failure.is_permanent() => return Ok(None),
            _ => {}
        }
        reused
    }

    /// Adopts a file that an earlier process preallocated, and renames it again: that process may have been killed
    /// before the name was durable, or its sync of the directory may have failed. Returns `None` if overwriting the
    /// file would need new space, because a new file is then better.
    pub(crate) fn adopt(&mut self, id: u64, recycled: bool) -> Result<Option<Preallocated>, Failure> {
        republish(&*self.io, &self.dir, id)?;
        self.open_preallocated(id, recycled)
    }

    /// Like `adopt`, but the caller must [`republish`] the file before it writes to it.
    pub(crate) fn open_preallocated(&self, id: u64, recycled: bool) -> Result<Option<Preallocated>, Failure> {
        let path = Name::Segment(id).in_dir(&self.dir);
        let mut file = step("open", &path, self.io.open(&path, Access::Write, self.method))?;
        let keeps = keeps_space(&path, &mut *file)? != Overwriting::Elsewhere;
        Ok(keeps.then_some(Preallocated {
            id,
            path,
            file: Some(file),
            file_bytes: self.segment_bytes,
            recycled,
        }))
    }

    /// Like `adopt`, for a file that may be longer. Its end may have no reserved space, if an extension was interrupted.
    pub(crate) fn adopt_truncated(
        &mut self,
        id: u64,
        recycled: bool,
    ) -> Result<Option<Preallocated>, Failure> {
        let Some(mut next) = self.adopt(id, recycled)? else { return Ok(None) };
        let file = next.file.as_mut().expect("it was just opened");
        let truncated = step("truncate", &next.path, file.allocate(next.file_bytes));
        match truncated.and_then(|()| step(SYNC, &next.path, file.sync())) {
            Err(failure) if failure.is_transient() => Ok(None),
            result => result.map(|()| Some(next)),
        }
    }

    /// Creates a new log's first file without a rate limit, because the caller is waiting.
    pub(crate) fn build_first(&mut self) -> Result<(PathBuf, Box<dyn File>), Failure> {
        self.shared.set_unpaced(true);
        let built = self.build(1, self.segment_bytes);
        self.shared.set_unpaced(false);
        built
    }

    /// Creates a file under its temporary name. Its contents are durable, but its name is not.
    fn build(&mut self, id: u64, file_bytes: u64) -> Result<(PathBuf, Box<dyn File>), Failure> {
        let path = Name::New(id).in_dir(&self.dir);
        if let Err(failure) = self.build_at(&path, file_bytes) {
            if !self.shared.stop.load(Ordering::Relaxed) {
                // Frees the partly allocated space at once, because others need it more.
                let _ = self.io.remove(&path);
            }
            return Err(failure);
        }
        let file = step("open", &path, self.io.open(&path, Access::Write, self.method))?;
        Ok((path, file))
    }

    fn build_at(&self, path: &Path, file_bytes: u64) -> Result<(), Failure> {
        // Always with direct I/O: zeros in the page cache would reach the device in one burst.
        let mut file = step("create", path, self.io.open(path, Access::Create, Method::DirectDsync))?;
        step("allocate", path, file.allocate(file_bytes))?;
        match self.fill {
            // Filling is useless unless overwrites happen in place.
            Fill::Zeros { pace } if keeps_space(path, &mut *file)? == Overwriting::InPlace => {
                self.fill_with_zeros(path, &mut *file, file_bytes, pace)?
            }
            Fill::Zeros { .. } | Fill::Allocate => {}
        }
        step(SYNC, path, file.sync())
    }

    /// Durably renames a finished file to its segment name.
    pub(crate) fn publish(&self, from: &Path, id: u64) -> Result<PathBuf, Failure> {
        publish(&*self.io, &self.dir, from, id)
    }

    fn reuse(
        &mut self,
        spare: u64,
        id: u64,
        wanted_bytes: u64,
        is_disk_full: bool,
    ) -> Result<Option<Preallocated>, Failure> {
        let from = Name::Spare(spare).in_dir(&self.dir);
        let mut file = match self.io.open(&from, Access::Write, self.method) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(source) => return Err(Failure { operation: "open", path: from, source }),
        };
        // A spare with the same id may contain a torn first write, whose stamps would look like the new segment's. All of it
        // must be cleared, which is worthwhile only on a full disk.
        let is_candidate = spare < id || (spare == id && is_disk_full);
        let length = if is_candidate { step("measure", &from, file.length())? } else { 0 };
        let file_bytes = length.min(wanted_bytes);
        if !self.is_reusable(length, wanted_bytes, is_disk_full)
            || keeps_space(&from, &mut *file)? == Overwriting::Elsewhere
        {
            self.surplus.push_back(Name::Spare(spare));
            return Ok(None);
        }
        self.sync_released_names()?;
        if file_bytes < length {
            step("truncate", &from, file.allocate(file_bytes))?;
            step(SYNC, &from, file.sync())?;
        }
        if spare == id || self.shared.is_erasing() {
            clear_file(&from, &mut *file, file_bytes)?;
        } else {
            clear_header(&from, &mut *file)?;
        }
        let path = self.publish(&from, id).inspect_err(|_| {
            // The rename may have succeeded. Undo it, or a newly built file would replace the spare.
            let _ = self.io.rename(&Name::Segment(id).in_dir(&self.dir), &from);
        })?;
        Ok(Some(Preallocated { id, path, file: Some(file), file_bytes, recycled: true }))
    }

    /// Where segments grow, a longer spare is truncated. A shorter one serves on a full disk, because another program
    /// could take its space between a removal and an allocation.
    fn is_reusable(&self, length: u64, wanted_bytes: u64, is_disk_full: bool) -> bool {
        let is_valid = length >= self.segment_bytes && length.is_multiple_of(BLOCK as u64);
        length == wanted_bytes || (self.may_grow() && is_valid && (length > wanted_bytes || is_disk_full))
    }

    fn may_grow(&self) -> bool {
        // Opening asks for a segment before the caller can allow growth.
        self.shared.max_bytes() > 0 || self.segment_bytes == SMALL_SEGMENT_BYTES
    }

    /// Fills the file with zeros. While it is well ahead of the appends it goes slowly, to leave the device to the
    /// clients of a member that has just started; `pace` applies when the appends catch up. If an append is waiting and
    /// the space is reserved, the rest stays unwritten. It reads as zeros too, and each first write there costs about
    /// 50 us more, whereas filling it would take 0.1 s. The part that compressed frames are not expected to reach
    /// stays unwritten too. While segments still grow there is no pause, because the appends would soon wait.
    fn fill_with_zeros(
        &self,
        path: &Path,
        file: &mut dyn File,
        file_bytes: u64,
        pace: u64,
    ) -> Result<(), Failure> {
        let is_short = file_bytes < self.shared.max_bytes() || file_bytes <= SMALL_SEGMENT_BYTES;
        let pace = if is_short { 0 } else { pace };
        let zeros = AlignedBuffer::new(FILL_BYTES.min(file_bytes as usize));
        let mut offset = 0;
        let mut last_used = self.shared.used.load(Ordering::Relaxed);
        while offset < file_bytes {
            let began = Instant::now();
            let bytes = (file_bytes - offset).min(zeros.len() as u64) as usize;
            check_written("fill", path, file.write(offset, &zeros.as_ref()[..bytes]), bytes)?;
            offset += bytes as u64;
            if self.shared.stop.load(Ordering::Relaxed) {
                let source = io::Error::new(io::ErrorKind::Interrupted, "the log is being closed");
                return Err(Failure { operation: "fill", path: path.to_path_buf(), source });
            }
            // After a full disk, rejected writes wait for this segment too. So does an erasure.
            let is_awaited = self.shared.awaited.load(Ordering::Relaxed)
                || self.shared.is_out_of_space()
                || self.shared.is_erasing();
            let is_enough = offset + self.shared.unused.load(Ordering::Relaxed) >= file_bytes;
            if (is_awaited || is_enough) && file.takes_space() {
                break;
            }
            if pace > 0 && !is_awaited && !self.shared.unpaced.load(Ordering::Relaxed) {
                if !file.is_direct() {
                    step(SYNC, path, file.sync())?;
                }
                let used = self.shared.used.load(Ordering::Relaxed);
                let has_appends = std::mem::replace(&mut last_used, used) != used;
                thread::sleep(fill_pause(pace, offset, used, has_appends.then(|| began.elapsed())));
            }
        }
        Ok(())
    }

    /// Makes the renames of released segments durable. Until then a power cut may restore the old name, so the contents
    /// must not change.
    fn sync_released_names(&self) -> Result<(), Failure> {
        self.sync_dir()
    }

    /// Makes every name in the directory durable.
    pub(crate) fn sync_dir(&self) -> Result<(), Failure> {
        step(SYNC, &self.dir, self.io.sync_dir(&self.dir))
    }

    fn count_failure(&self) {
        self.shared.failures.fetch_add(1, Ordering::Relaxed);
    }
}

impl Worker for SegmentAllocator {
    type Ready = Preallocated;
    type Failure = Failure;

    /// Preallocates segment `id`, from a spare if there is one, and publishes the status.
    fn preallocate(&mut self, id: u64) -> Result<Preallocated, Failure> {
        let preallocated = match &self.failed {
            Some(failure) => Err(failure.duplicate()),
            None => {
                self.shared.set_next(NextSegment::Preparing);
                self.reuse_or_build(id)
            }
        };
        self.shared.set_next(match &preallocated {
            Ok(_) => NextSegment::Ready,
            Err(failure) => {
                let errno = failure.source.raw_os_error();
                let reason = format!("{} {}: {}", failure.operation, failure.path.display(), failure.source);
                match failure.is_transient() {
                    true => NextSegment::Refused { errno, reason },
                    false => NextSegment::Failed { errno, reason },
                }
            }
        });
        if let Err(failure) = &preallocated {
            self.remember(failure);
        }
        // A process may have many logs that grow, and most of them never need their next segment.
        preallocated.map(|next| if self.may_grow() { Preallocated { file: None, ..next } } else { next })
    }

    /// Renames a released segment to a spare. If that fails, the next open releases it again.
    fn release(&mut self, id: u64) {
        let path = Name::Segment(id).in_dir(&self.dir);
        match self.io.rename(&path, &Name::Spare(id).in_dir(&self.dir)) {
            Ok(()) if self.spares.len() < self.spare_limit => self.spares.push_back(id),
            Ok(()) => self.surplus.push_back(Name::Spare(id)),
            Err(_) => self.count_failure(),
        }
    }

    /// Limits the number of spares. The surplus is removed when the thread is idle.
    fn set_spare_limit(&mut self, spares: usize) {
        self.spare_limit = spares;
        let surplus = self.spares.drain(spares.min(self.spares.len())..);
        self.surplus.extend(surplus.map(Name::Spare));
    }

    /// Removes one unneeded file, and returns whether there was one.
    fn remove_surplus(&mut self) -> bool {
        if self.failed.is_some() {
            return false;
        }
        let Some(name) = self.surplus.pop_front() else { return false };
        let removed = self.sync_released_names().and_then(|()| {
            let path = name.in_dir(&self.dir);
            if self.shared.unpaced.load(Ordering::Relaxed) {
                // The removal of a long file pauses. If this fails, it is only slower.
                let _ = self
                    .io
                    .open(&path, Access::Write, self.method)
                    .and_then(|mut file| file.allocate(BLOCK as u64));
            }
            match self.io.remove(&path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
                result => step("remove", &path, result),
            }?;
            if self.shared.is_erasing() { self.sync_dir() } else { Ok(()) }
        });
        if let Err(failure) = removed {
            self.count_failure();
            self.remember(&failure);
        }
        true
    }
}

fn publish(io: &dyn Io, dir: &Path, from: &Path, id: u64) -> Result<PathBuf, Failure> {
    let path = Name::Segment(id).in_dir(dir);
    step("rename", from, io.rename(from, &path))?;
    fault!(WalFault::SkipsDirectorySync, return Ok(path));
    step(SYNC, dir, io.sync_dir(dir))?;
    Ok(path)
}

/// Makes the name of a preallocated file durable, also if an earlier sync of the directory has failed.
pub(crate) fn republish(io: &dyn Io, dir: &Path, id: u64) -> Result<(), Failure> {
    let path = Name::Segment(id).in_dir(dir);
    let temporary = Name::New(id).in_dir(dir);
    fault!(WalFault::TrustsNames, return Ok(()));
    step("rename", &path, io.rename(&path, &temporary))?;
    publish(io, dir, &temporary, id).map(drop)
}

/// The pause after a write of zeros. The rate is `pace` bytes a second if `filled` is less than a quarter ahead of `used`,
/// or else at most an eighth of it. `contended` is the time of the write, if appends are arriving.
fn fill_pause(pace: u64, filled: u64, used: u64, contended: Option<Duration>) -> Duration {
    let pause = Duration::from_nanos(FILL_BYTES as u64 * 1_000_000_000 / pace);
    let for_appends = (contended.unwrap_or_default() * (DISK_TIME_DIVISOR - 1)).min(MAX_SLOW_DISK_PAUSE);
    if filled >= used + used / 4 { for_appends.max(8 * pause) } else { pause }
}

fn clear_header(path: &Path, file: &mut dyn File) -> Result<(), Failure> {
    fault!(WalFault::KeepsOldHeader, return Ok(()));
    check_written("write", path, file.write_durable(0, AlignedBuffer::new(BLOCK).as_ref()), BLOCK)
}

fn clear_file(path: &Path, file: &mut dyn File, file_bytes: u64) -> Result<(), Failure> {
    let zeros = AlignedBuffer::new(FILL_BYTES);
    for offset in (0..file_bytes).step_by(FILL_BYTES) {
        let bytes = (file_bytes - offset).min(FILL_BYTES as u64) as usize;
        check_written("write", path, file.write(offset, &zeros.as_ref()[..bytes]), bytes)?;
    }
    step(SYNC, path, file.sync())
}

fn keeps_space(path: &Path, file: &mut dyn File) -> Result<Overwriting, Failure> {
    step("take space for", path, file.keep_space(0))
}

fn step<T>(operation: &'static str, path: &Path, result: io::Result<T>) -> Result<T, Failure> {
    result.map_err(|source| Failure { operation, path: path.to_path_buf(), source })
}

fn check_written(
    operation: &'static str,
    path: &Path,
    result: io::Result<usize>,
    bytes: usize,
) -> Result<(), Failure> {
    let written = step(operation, path, result)?;
    if written == bytes {
        return Ok(());
    }
    let source = io::Error::new(io::ErrorKind::WriteZero, format!("{written} of {bytes} bytes were written"));
    Err(Failure { operation, path: path.to_path_buf(), source })
}

#[cfg(test)]
mod tests {
    use crate::io::OsIo;

    use super::*;

    #[test]
    fn stops_filling_when_an_append_waits() {
        const BYTES: u64 = 8 << 20;
        let dir = tempfile::tempdir().unwrap();
        let io: Arc<dyn Io> = Arc::new(OsIo::new());
        // This pace sleeps for an hour after each write.
        let fill = Fill::Zeros { pace: FILL_BYTES as u64 / 3600 };
        let options = Options { segment_bytes: BYTES, fill, ..Options::default() };
        let mut allocator = SegmentAllocator::new(dir.path(), &io, &options, Vec::new(), Vec::new());
        allocator.shared().set_awaited(true);
        let Ok(preallocated) = allocator.preallocate(1) else { panic!("the disk has space") };
        assert_eq!(preallocated.file.unwrap().length().unwrap(), BYTES);
        let content = std::fs::read(&preallocated.path).unwrap();
        assert!(content.iter().all(|&byte| byte == 0), "the unfilled part reads as zeros");
    }

    #[test]
    fn filling_is_slow_while_it_is_ahead() {
        let millis = Duration::from_millis;
        for (filled, used, contended, pause) in [
            (0, 0, None, 16),
            (50, 40, Some(1), 16),
            (50, 40, Some(10), 150),
            (50, 40, Some(900), 250),
            (40, 40, Some(10), 2),
        ] {
            assert_eq!(
                fill_pause(500 * FILL_BYTES as u64, filled, used, contended.map(millis)),
                millis(pause)
            );
        }
    }
}
