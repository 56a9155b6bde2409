//! Preallocates, recycles and removes segment files.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;
use std::{io, mem};

use base::mutants::fault;

use super::failure::{Failure, SYNC, step};
use super::fill::{NewFile, clear_file, clear_header};
use super::handoff::Worker;
use super::state::AllocatorState;
use crate::io::{Access, File, Io, Method, Overwriting};
use crate::options::{Fill, Options, SMALL_SEGMENT_BYTES};
use crate::segment::Name;
use crate::segment::sector::BLOCK;
use crate::stats::NextSegment;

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

impl Preallocated {
    /// Durably sets the length of the open file. `operation` names that in an error.
    pub(crate) fn resize(&mut self, operation: &'static str, file_bytes: u64) -> Result<(), Failure> {
        let file = self.file.as_mut().expect("the file is open");
        step(operation, &self.path, file.allocate(file_bytes))?;
        step(SYNC, &self.path, file.sync())?;
        self.file_bytes = file_bytes;
        Ok(())
    }

    /// Whether the open file is `file_bytes` long, which a failed `resize` may have changed.
    pub(crate) fn has_expected_length(&self) -> bool {
        let file = self.file.as_ref().expect("the file is open");
        file.length().is_ok_and(|length| length == self.file_bytes)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Disk {
    HasSpace,
    /// A new file has found no space, so a spare serves even if it is not ideal.
    Full,
}

/// Creates segment files, from spares if possible.
pub(crate) struct SegmentAllocator {
    dir: PathBuf,
    io: Arc<dyn Io>,
    method: Method,
    /// The least length of a segment.
    segment_bytes: u64,
    fill: Fill,
    clock: fn() -> Instant,
    /// Released segments kept for reuse.
    spares: VecDeque<u64>,
    spare_limit: usize,
    /// Unneeded files, removed when the thread is idle.
    surplus: VecDeque<Name>,
    /// After this, nothing is preallocated or removed.
    permanent_failure: Option<Failure>,
    state: Arc<AllocatorState>,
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
        let state = Arc::<AllocatorState>::default();
        state.set_wanted_bytes(options.segment_bytes);
        Self {
            dir: dir.to_path_buf(),
            io: Arc::clone(io),
            method: options.method,
            segment_bytes: options.segment_bytes,
            fill: options.fill,
            clock: options.clock,
            spare_limit: spares.len().max(options.spares),
            spares: spares.into(),
            surplus: unfinished.into_iter().map(Name::New).collect(),
            permanent_failure: None,
            state,
        }
    }

    pub(super) fn state(&self) -> Arc<AllocatorState> {
        Arc::clone(&self.state)
    }

    /// Whether this is a small log, which may never need a thread.
    pub(super) fn is_small(&self) -> bool {
        self.segment_bytes == SMALL_SEGMENT_BYTES
    }

    fn may_grow(&self) -> bool {
        // Opening asks for a segment before the caller can allow growth, so a small log counts as growing.
        self.state.max_bytes() > 0 || self.is_small()
    }

    fn reuse_or_build(&mut self, id: u64) -> Result<Preallocated, Failure> {
        let mut file_bytes = self.state.wanted_bytes();
        if let Some(preallocated) = self.reuse_any_spare(id, file_bytes)? {
            return Ok(preallocated);
        }
        loop {
            let failure = match self.build(id, file_bytes) {
                Ok((temporary, file)) => {
                    let path = self.publish(&temporary, id)?;
                    return Ok(Preallocated { id, path, file: Some(file), file_bytes, recycled: false });
                }
                Err(failure) if failure.is_transient() => failure,
                Err(failure) => return Err(failure),
            };

            // There is no space for a new file. A surplus file may serve, or its removal may free enough space.
            if let Some(preallocated) = self.reuse_surplus(id, file_bytes)? {
                return Ok(preallocated);
            }
            if self.remove_surplus() {
                continue;
            }
            // A segment of the least length may still fit.
            if file_bytes <= self.segment_bytes {
                return Err(failure);
            }
            file_bytes = self.segment_bytes;
        }
    }

    /// Tries each spare once, oldest first.
    fn reuse_any_spare(&mut self, id: u64, wanted_bytes: u64) -> Result<Option<Preallocated>, Failure> {
        for _ in 0..self.spares.len() {
            let Some(spare) = self.spares.pop_front() else { break };
            let disk = if self.state.is_out_of_space() { Disk::Full } else { Disk::HasSpace };
            let failure = match self.reuse(spare, id, wanted_bytes, disk) {
                Ok(Some(preallocated)) => return Ok(Some(preallocated)),
                Ok(None) => continue,
                Err(failure) if failure.is_permanent() => return Err(failure),
                Err(failure) => failure,
            };
            self.state.count_failure();
            if failure.is_transient() {
                // On a full disk this file may be the only space left, so it is kept for the next attempt.
                self.spares.push_back(spare);
            } else {
                // This spare would fail every time.
                self.surplus.push_back(Name::Spare(spare));
            }
        }
        Ok(None)
    }

    /// On a full disk, a released segment that is too short, torn or beyond the limit serves too. If it were removed, the
    /// log might never get its space back, and then could not even record a deletion.
    fn reuse_surplus(&mut self, id: u64, wanted_bytes: u64) -> Result<Option<Preallocated>, Failure> {
        // It is the next one that would be removed.
        let Some(&Name::Spare(spare)) = self.surplus.front() else { return Ok(None) };
        if spare != id && !self.may_grow() && !self.state.is_erasing() {
            return Ok(None);
        }
        let queued = self.surplus.len();
        let reused = self.reuse(spare, id, wanted_bytes, Disk::Full);
        // `reuse` may have queued it a second time.
        self.surplus.truncate(queued);
        match reused {
            Ok(Some(preallocated)) => {
                self.surplus.pop_front();
                Ok(Some(preallocated))
            }
            Err(failure) if failure.is_permanent() => Err(failure),
            Ok(None) | Err(_) => Ok(None),
        }
    }

    /// Turns the file of the released segment `spare` into segment `id`. Returns `None` if the file is gone or does not
    /// serve, and then queues it as surplus in the second case.
    fn reuse(
        &mut self,
        spare: u64,
        id: u64,
        wanted_bytes: u64,
        disk: Disk,
    ) -> Result<Option<Preallocated>, Failure> {
        let from = Name::Spare(spare).in_dir(&self.dir);
        let mut file = match self.io.open(&from, Access::Write, self.method) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(source) => return Err(Failure::new("open", &from, source)),
        };

        // A spare with the same id may contain a torn first write, whose stamps would look like the new segment's. All
        // of it must be cleared, which is worthwhile only on a full disk.
        let is_candidate = spare < id || (spare == id && disk == Disk::Full);
        let length = if is_candidate { step("measure", &from, file.length())? } else { 0 };
        let is_reusable = is_candidate
            && self.is_reusable_length(length, wanted_bytes, disk)
            && keep_space(&from, &mut *file)? != Overwriting::Elsewhere;
        if !is_reusable {
            self.surplus.push_back(Name::Spare(spare));
            return Ok(None);
        }

        // The old name must be durably gone before the contents change, and the old header before the new name appears.
        self.sync_released_names()?;
        let file_bytes = length.min(wanted_bytes);
        if file_bytes < length {
            step("truncate", &from, file.allocate(file_bytes))?;
            step(SYNC, &from, file.sync())?;
        }
        if spare == id || self.state.is_erasing() {
            clear_file(&from, &mut *file, file_bytes)?;
        } else {
            clear_header(&from, &mut *file)?;
        }
        match self.publish(&from, id) {
            Ok(path) => Ok(Some(Preallocated { id, path, file: Some(file), file_bytes, recycled: true })),
            Err(failure) => {
                // The rename may have succeeded. Undo it, or a newly built file would replace the spare.
                let _ = self.io.rename(&Name::Segment(id).in_dir(&self.dir), &from);
                Err(failure)
            }
        }
    }

    /// Where segments grow, a longer spare is truncated. A shorter one serves on a full disk, because another program
    /// could take its space between a removal and an allocation.
    fn is_reusable_length(&self, length: u64, wanted_bytes: u64, disk: Disk) -> bool {
        if length == wanted_bytes {
            return true;
        }
        let is_valid = length >= self.segment_bytes && length.is_multiple_of(BLOCK as u64);
        self.may_grow() && is_valid && (length > wanted_bytes || disk == Disk::Full)
    }

    /// Creates a new log's first file. The caller is waiting, so there are no pauses, and a slow disk gets fewer zeros.
    pub(crate) fn build_first(&mut self, id: u64, fill: Fill) -> Result<(PathBuf, Box<dyn File>), Failure> {
        self.state.set_unpaced(true);
        let later_fill = mem::replace(&mut self.fill, fill);
        let built = self.build(id, self.segment_bytes);
        self.fill = later_fill;
        self.state.set_unpaced(false);
        built
    }

    /// Creates a file under its temporary name. Its contents are durable, but its name is not.
    fn build(&mut self, id: u64, file_bytes: u64) -> Result<(PathBuf, Box<dyn File>), Failure> {
        let path = Name::New(id).in_dir(&self.dir);
        if let Err(failure) = self.create_and_fill(&path, file_bytes) {
            if !self.state.is_stopped() {
                // Frees the partly allocated space at once, because others need it more.
                let _ = self.io.remove(&path);
            }
            return Err(failure);
        }
        let file = step("open", &path, self.io.open(&path, Access::Write, self.method))?;
        Ok((path, file))
    }

    fn create_and_fill(&self, path: &Path, file_bytes: u64) -> Result<(), Failure> {
        // Always with direct I/O: zeros in the page cache would reach the device in one burst.
        let mut file = step("create", path, self.io.open(path, Access::Create, Method::DirectDsync))?;
        step("allocate", path, file.allocate(file_bytes))?;
        // Filling is useless unless overwrites happen in place.
        if let Fill::Zeros { pace } = self.fill
            && keep_space(path, &mut *file)? == Overwriting::InPlace
        {
            let mut new_file =
                NewFile { path, file: &mut *file, file_bytes, state: &self.state, clock: self.clock };
            new_file.fill_with_zeros(pace)?;
        }
        step(SYNC, path, file.sync())
    }

    /// Durably renames a finished file to its segment name.
    pub(crate) fn publish(&self, from: &Path, id: u64) -> Result<PathBuf, Failure> {
        publish(&*self.io, &self.dir, from, id)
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
        if keep_space(&path, &mut *file)? == Overwriting::Elsewhere {
            return Ok(None);
        }
        Ok(Some(Preallocated { id, path, file: Some(file), file_bytes: self.segment_bytes, recycled }))
    }

    /// Like `adopt`, for a file that may be longer. Its end may have no reserved space, if an extension was interrupted.
    pub(crate) fn adopt_truncated(
        &mut self,
        id: u64,
        recycled: bool,
    ) -> Result<Option<Preallocated>, Failure> {
        let Some(mut next) = self.adopt(id, recycled)? else { return Ok(None) };
        match next.resize("truncate", self.segment_bytes) {
            Ok(()) => Ok(Some(next)),
            Err(failure) if failure.is_transient() => Ok(None),
            Err(failure) => Err(failure),
        }
    }

    pub(super) fn remove_all_surplus(&mut self) {
        while self.remove_surplus() {}
    }

    fn remove(&self, name: Name) -> Result<(), Failure> {
        // A removal shrinks the file in steps, which changes its contents.
        self.sync_released_names()?;
        let path = name.in_dir(&self.dir);
        if self.state.is_unpaced()
            && let Ok(mut file) = self.io.open(&path, Access::Write, self.method)
        {
            // The removal of a long file pauses, so the file is shortened first. If that fails, it is only slower.
            let _ = file.allocate(BLOCK as u64);
        }
        match self.io.remove(&path) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(source) => return Err(Failure::new("remove", &path, source)),
        }
        if self.state.is_erasing() {
            self.sync_dir()?;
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

    /// Stops all further work after a failure that a retry could hide.
    fn stop_if_permanent(&mut self, failure: &Failure) {
        if failure.is_permanent() && self.permanent_failure.is_none() {
            self.permanent_failure = Some(failure.duplicate());
        }
    }
}

impl Worker for SegmentAllocator {
    type Ready = Preallocated;
    type Failure = Failure;

    /// Preallocates segment `id`, from a spare if there is one, and reports the status.
    fn preallocate(&mut self, id: u64) -> Result<Preallocated, Failure> {
        let result = match &self.permanent_failure {
            Some(failure) => Err(failure.duplicate()),
            None => {
                self.state.set_next(NextSegment::Preparing);
                self.reuse_or_build(id)
            }
        };
        match result {
            Ok(mut next) => {
                self.state.set_next(NextSegment::Ready);
                // A process may have many logs that grow, and most of them never need their next segment.
                if self.may_grow() {
                    next.file = None;
                }
                Ok(next)
            }
            Err(failure) => {
                self.state.set_next(failure.status());
                self.stop_if_permanent(&failure);
                Err(failure)
            }
        }
    }

    /// Renames a released segment to a spare. If that fails, the next open releases it again.
    fn release(&mut self, id: u64) {
        let segment = Name::Segment(id).in_dir(&self.dir);
        let spare = Name::Spare(id).in_dir(&self.dir);
        match self.io.rename(&segment, &spare) {
            Ok(()) if self.spares.len() < self.spare_limit => self.spares.push_back(id),
            Ok(()) => self.surplus.push_back(Name::Spare(id)),
            Err(_) => self.state.count_failure(),
        }
    }

    /// Limits the number of spares. The surplus is removed when the thread is idle.
    fn set_spare_limit(&mut self, spares: usize) {
        self.spare_limit = spares;
        if self.spares.len() > spares {
            self.surplus.extend(self.spares.drain(spares..).map(Name::Spare));
        }
    }

    /// Removes one unneeded file, and returns whether there was one.
    fn remove_surplus(&mut self) -> bool {
        if self.permanent_failure.is_some() {
            return false;
        }
        let Some(name) = self.surplus.pop_front() else { return false };
        if let Err(failure) = self.remove(name) {
            self.state.count_failure();
            self.stop_if_permanent(&failure);
            if failure.is_unavailable() {
                // The other files would fail too. The removal is repeated after the next job.
                self.surplus.push_front(name);
                return false;
            }
        }
        true
    }
}

/// Renames a finished file to segment `id`, and returns its new path.
fn publish(io: &dyn Io, dir: &Path, from: &Path, id: u64) -> Result<PathBuf, Failure> {
    let path = Name::Segment(id).in_dir(dir);
    step("rename", from, io.rename(from, &path))?;
    // Without this sync, a power cut could take the name from a segment with acknowledged frames.
    fault!(WalFault::SkipsDirectorySync, return Ok(path));
    step(SYNC, dir, io.sync_dir(dir))?;
    Ok(path)
}

/// Makes the name of a preallocated file durable. It renames the file away and back, so that this works also if an
/// earlier sync of the directory has failed.
pub(crate) fn republish(io: &dyn Io, dir: &Path, id: u64) -> Result<(), Failure> {
    let path = Name::Segment(id).in_dir(dir);
    let temporary = Name::New(id).in_dir(dir);
    fault!(WalFault::TrustsNames, return Ok(()));
    step("rename", &path, io.rename(&path, &temporary))?;
    publish(io, dir, &temporary, id)?;
    Ok(())
}

/// See [`File::keep_space`].
fn keep_space(path: &Path, file: &mut dyn File) -> Result<Overwriting, Failure> {
    step("take space for", path, file.keep_space(0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::OsIo;
    use crate::maintenance::fill_pacer::fill_bytes;

    #[test]
    fn stops_filling_when_an_append_waits() {
        const BYTES: u64 = 8 << 20;
        let dir = tempfile::tempdir().unwrap();
        let io: Arc<dyn Io> = Arc::new(OsIo::new());
        // This pace sleeps for an hour after each write.
        let fill = Fill::Zeros { pace: fill_bytes() as u64 / 3600 };
        let options = Options { segment_bytes: BYTES, fill, ..Options::default() };
        let mut allocator = SegmentAllocator::new(dir.path(), &io, &options, Vec::new(), Vec::new());
        allocator.state().set_awaited(true);
        let Ok(preallocated) = allocator.preallocate(1) else { panic!("the disk has space") };
        assert_eq!(preallocated.file.unwrap().length().unwrap(), BYTES);
        let content = std::fs::read(&preallocated.path).unwrap();
        assert!(content.iter().all(|&byte| byte == 0), "the unfilled part reads as zeros");
    }
}
