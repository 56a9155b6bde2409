//! The disk in memory: a page cache above a [`Device`].

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use rustix::io::Errno;

use crate::fake_disk::device::{Device, random_chance};
use crate::fake_disk::fault::Injector;
use crate::fake_disk::{DATABASE, Fault, Image, Note, Op, SECTOR};

/// Properties of a disk that a test can change at any time, with [`Disk::configure`].
#[derive(Clone, Debug, Default)]
pub struct Behavior {
    /// No file can grow.
    pub full: bool,
    /// Overwriting needs new space, as on ZFS: on a full disk a write stores random sectors and fails.
    pub copy_on_write: bool,
    /// Seeds the choice of those sectors.
    pub seed: u64,
    /// [`DATABASE`] can grow only this many more times.
    pub database_growths_left: Option<u64>,
    /// The log's durable write is two operations that can fail separately: a `Write` and a `Sync`.
    pub write_then_sync: bool,
    /// The log cannot start asynchronous writes.
    pub blocking_writes: bool,
    /// An asynchronous write reports completion after this many polls. With `None` the log must wait for it.
    pub polls_per_write: Option<u32>,
}

/// A disk in memory. Clones refer to the same disk.
#[derive(Clone, Default)]
pub struct Disk(Arc<Mutex<State>>);

#[derive(Default)]
pub(crate) struct State {
    pub(crate) cache: Image,
    device: Device,
    /// Sectors, by file and offset, that are in the page cache but will never reach the device.
    lost: BTreeSet<(usize, usize)>,
    /// Copies of the cached files that the engine has mapped.
    pub(crate) mapped: BTreeMap<usize, Arc<std::fs::File>>,
    /// The contents of each [`wal::UnsyncedFile`]. A power cut loses them all.
    pub(crate) unsynced_files: BTreeMap<String, Vec<u8>>,
    journal: Option<Vec<Op>>,
    injector: Injector,
    pub(crate) behavior: Behavior,
    pub(crate) writes_in_flight: usize,
    /// The writes that a killed process has left in flight.
    late_writes: Vec<Op>,
    /// Counts calls of [`Disk::crash`], to invalidate open files.
    pub(crate) boot: u64,
}

impl Disk {
    /// A disk on which `image` is durable.
    pub fn new(image: Image) -> Disk {
        Disk::from_state(State { device: Device::new(image.clone()), cache: image, ..State::default() })
    }

    /// Like [`Disk::new`], and keeps a journal for [`crate::fake_disk::crash_points`].
    pub fn recording(image: Image) -> Disk {
        let disk = Disk::new(image);
        disk.lock().journal = Some(Vec::new());
        disk
    }

    fn from_state(state: State) -> Disk {
        Disk(Arc::new(Mutex::new(state)))
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes the disk's behavior.
    pub fn configure(&self, change: impl FnOnce(&mut Behavior)) {
        change(&mut self.lock().behavior);
    }

    /// Makes one operation fail; number 0 is the next one. Restarts the operation count and the trace.
    ///
    /// If a write or sync of [`DATABASE`] fails, a later change of that file panics, except after a write's `ENOSPC`.
    pub fn fail_at(&self, number: u64, fault: Fault) {
        self.lock().injector = Injector { once: Some((number, fault)), ..Injector::default() };
    }

    /// Like [`Disk::fail_at`], and every later operation fails with `EIO`: the process was killed, or the power is off.
    pub fn stop_at(&self, number: u64, fault: Fault) {
        self.lock().injector = Injector { once: Some((number, fault)), stops: true, ..Injector::default() };
    }

    /// Lets `hook` choose the fault of each operation. The hook runs under the disk's lock, so it must not block or use the
    /// disk. [`Disk::fail_at`] and [`Disk::stop_at`] remove it.
    pub fn set_hook(&self, hook: impl FnMut(&Op) -> Option<Fault> + Send + 'static) {
        self.lock().injector.hook = Some(Box::new(hook));
    }

    /// Removes the fault and the hook, and restarts the operation count. The page cache stays.
    pub fn clear_faults(&self) {
        self.lock().injector = Injector::default();
    }

    /// The number of operations that could have failed.
    pub fn operations(&self) -> u64 {
        self.lock().injector.operations
    }

    /// The operation that [`Disk::fail_at`] or [`Disk::stop_at`] selected, once it was reached.
    pub fn failed(&self) -> Option<Op> {
        self.lock().injector.failed.clone()
    }

    /// The operations since [`Disk::fail_at`] or [`Disk::stop_at`], such as `write durably 0000000000000001.wal`.
    pub fn trace(&self) -> Vec<String> {
        self.lock().injector.trace.clone()
    }

    /// Whether an asynchronous write of the log is in flight.
    pub fn is_writing(&self) -> bool {
        self.lock().writes_in_flight > 0
    }

    /// Adds a note to the journal.
    pub fn note(&self, note: Note) {
        self.lock().record(Op::Note(note));
    }

    /// The journal so far; empty unless the disk is [`Disk::recording`].
    pub fn journal(&self) -> Vec<Op> {
        self.lock().journal.clone().unwrap_or_default()
    }

    /// The contents as processes see them.
    pub fn image(&self) -> Image {
        self.lock().cache.clone()
    }

    /// The contents after a power cut that loses everything unsynced.
    pub fn durable_image(&self) -> Image {
        self.lock().device.durable.clone()
    }

    /// An independent copy, as a killed process leaves the disk: with the same page cache and behavior, without faults.
    pub fn fork(&self) -> Disk {
        let State { cache, device, lost, behavior, unsynced_files, .. } = &*self.lock();
        let (cache, device, lost, behavior) = (cache.clone(), device.clone(), lost.clone(), behavior.clone());
        let unsynced_files = unsynced_files.clone();
        Disk::from_state(State { cache, device, lost, behavior, unsynced_files, ..State::default() })
    }

    /// The contents of each [`wal::UnsyncedFile`]. They are in no [`Image`], and their operations never fail.
    pub fn unsynced_files(&self) -> BTreeMap<String, Vec<u8>> {
        self.lock().unsynced_files.clone()
    }

    /// Replaces those files.
    pub fn set_unsynced_files(&self, files: BTreeMap<String, Vec<u8>>) {
        self.lock().unsynced_files = files;
    }

    /// Like [`Disk::fork`], but the asynchronous writes outlive their process, as with io_uring. They land when the next
    /// process waits for them, or else at [`Disk::land_late_writes`].
    pub fn kill(&self) -> Disk {
        let (disk, state) = (self.fork(), self.lock());
        disk.lock().late_writes = [state.late_writes.clone(), state.device.completions()].concat();
        disk
    }

    /// Completes the writes of killed processes, over whatever was written since.
    pub fn land_late_writes(&self) {
        let state = &mut *self.lock();
        std::mem::take(&mut state.late_writes).into_iter().for_each(|write| state.apply(write));
    }

    /// A new disk with one random result of a power cut.
    pub fn power_cut(&self, seed: u64) -> Disk {
        Disk::new(self.lock().device.random_image(&mut ChaCha8Rng::seed_from_u64(seed)))
    }

    /// Cuts the power of this disk. Its behavior and hook stay. Files that were open fail from now on.
    ///
    /// Call this before dropping the log, because dropping it completes a write in flight.
    pub fn crash(&self, rng: &mut ChaCha8Rng) {
        let state = &mut *self.lock();
        let mut image = state.device.random_image(rng);
        let named: BTreeSet<usize> = image.names.values().copied().chain([DATABASE]).collect();
        for file in (0..image.files.len()).filter(|file| !named.contains(file)) {
            image.files[file] = Arc::default();
        }
        let injector = Injector { hook: state.injector.hook.take(), ..Injector::default() };
        let (device, behavior, boot) = (Device::new(image.clone()), state.behavior.clone(), state.boot + 1);
        *state = State { cache: image, device, injector, behavior, boot, ..State::default() };
    }

    /// Drops the unsynced writes of [`DATABASE`] from the page cache, as a kernel may after a failed sync. The length stays.
    pub fn drop_unsynced_pages(&self) {
        let state = &mut *self.lock();
        let mut bytes = vec![0; state.cache.files[DATABASE].len()];
        state.device.durable.read(DATABASE, 0, &mut bytes);
        state.update_cache(&Op::Write { file: DATABASE, offset: 0, bytes: bytes.into() });
    }

    /// The file names, sorted.
    pub fn names(&self) -> Vec<String> {
        self.lock().cache.names.keys().cloned().collect()
    }

    /// The contents of an existing file.
    pub fn bytes(&self, name: &str) -> Vec<u8> {
        let cache = &self.lock().cache;
        cache.files[cache.names[name]].to_vec()
    }

    /// Creates or replaces a file, and syncs it and the directory.
    pub fn put_file(&self, name: &str, bytes: Vec<u8>) {
        let state = &mut *self.lock();
        let file = state.cache.files.len();
        state.apply(Op::Create { name: name.to_owned(), file });
        state.apply(Op::WriteDurable { file, offset: 0, bytes: bytes.into() });
        state.apply(Op::SyncDir);
    }

    /// Removes the selected files, and syncs the directory.
    pub fn remove_files(&self, selected: impl Fn(&str) -> bool) {
        let state = &mut *self.lock();
        for (name, file) in state.cache.names.clone().into_iter().filter(|(name, _)| selected(name)) {
            state.apply(Op::Remove { name, file });
        }
        state.apply(Op::SyncDir);
    }

    /// Inverts the bits of `mask` in one byte of a file, in the page cache and on the device.
    pub fn flip_bits(&self, name: &str, offset: usize, mask: u8) {
        let state = &mut *self.lock();
        let file = state.cache.names[name];
        let bytes = [state.cache.files[file][offset] ^ mask].into();
        state.update_cache(&Op::Write { file, offset: offset as u64, bytes });
        if let Some(byte) = state.device.durable.file_mut(file).get_mut(offset) {
            *byte ^= mask;
        }
    }
}

impl State {
    /// Runs an operation on the file `name`, with its fault if it has one. Returns the bytes written.
    pub(crate) fn call(&mut self, op: Op, name: &str) -> io::Result<usize> {
        let (grows, written) = match &op {
            Op::SetLen { file, len } => (*len as usize > self.cache.files[*file].len(), 0),
            Op::Write { file, offset, bytes } | Op::WriteDurable { file, offset, bytes } => {
                (*offset as usize + bytes.len() > self.cache.files[*file].len(), bytes.len())
            }
            _ => (false, 0),
        };
        if let (Op::SetLen { file: DATABASE, .. }, true, Some(left)) =
            (&op, grows, &mut self.behavior.database_growths_left)
        {
            *left = left.checked_sub(1).ok_or(Errno::NOSPC)?;
        }
        let half = written / 2 / SECTOR * SECTOR;
        let errno = match (self.injector.next(&op, name), &op) {
            (Some(Fault::Enospc), _) | (Some(Fault::Full), Op::SetLen { .. }) => Errno::NOSPC,
            (Some(Fault::Emfile), Op::List | Op::Open | Op::Create { .. } | Op::SyncDir) => Errno::MFILE,
            _ if self.behavior.full && grows => Errno::NOSPC,
            _ if self.behavior.full && self.behavior.copy_on_write && op.is_write() => {
                let mut rng = ChaCha8Rng::seed_from_u64(self.behavior.seed + self.injector.operations);
                let chance = random_chance(&mut rng);
                self.write_sectors(&op, |_| rng.random_bool(chance));
                Errno::NOSPC
            }
            (Some(Fault::Full), _) if op.is_write() => {
                let parity = self.injector.operations as usize % 2;
                self.write_sectors(&op, |sector| sector % 2 == parity);
                Errno::NOSPC
            }
            (Some(Fault::Ignored), _) if op.is_write() => {
                self.injector.succeeded();
                return Ok(written);
            }
            (Some(Fault::Short), _) if op.is_write() => {
                let mut op = op;
                if let Op::Write { bytes, .. } | Op::WriteDurable { bytes, .. } = &mut op {
                    *bytes = bytes[..half].into();
                }
                self.apply(op);
                return Ok(half);
            }
            (Some(Fault::Torn), _) => {
                self.write_sectors(&op, |sector| sector * SECTOR < half);
                Errno::IO
            }
            (Some(Fault::Interrupted), _) => {
                if op.is_sync() {
                    self.write_sectors(&op, |_| true);
                } else {
                    self.apply(op);
                }
                Errno::IO
            }
            (Some(Fault::LosesData), &(Op::Sync { file } | Op::WriteDurable { file, .. })) => {
                self.write_sectors(&op, |_| true);
                let offsets = self.device.pending.iter().filter_map(|unit| unit.offset_in(file));
                self.lost.extend(offsets.map(|offset| (file, offset)));
                self.record(Op::Lose { file });
                Errno::IO
            }
            (Some(Fault::LosesData), Op::SyncDir) => {
                self.record(Op::LoseDir);
                Errno::IO
            }
            (Some(Fault::Eio | Fault::Short), _) => Errno::IO,
            _ => {
                self.injector.succeeded();
                self.apply(op);
                return Ok(written);
            }
        };
        Err(errno.into())
    }

    /// If `op` is a write, puts the selected sectors into the page cache. A power cut during it could have left any others.
    fn write_sectors(&mut self, op: &Op, mut selected: impl FnMut(usize) -> bool) {
        let (Op::Write { file, offset, bytes } | Op::WriteDurable { file, offset, bytes }) = op.clone()
        else {
            return;
        };
        self.record(Op::Submit { file, offset, bytes: Arc::clone(&bytes) });
        self.record(Op::Abort { file, offset });
        for (number, sector) in bytes.chunks(SECTOR).enumerate().filter(|(number, _)| selected(*number)) {
            self.apply(Op::Write { file, offset: offset + (number * SECTOR) as u64, bytes: sector.into() });
        }
    }

    /// Runs an operation that cannot fail.
    pub(crate) fn apply(&mut self, op: Op) {
        if !matches!(op, Op::List | Op::Open | Op::Read) {
            self.update_cache(&op);
            self.record(op);
        }
    }

    /// Passes an operation to the device and the journal.
    pub(crate) fn record(&mut self, op: Op) {
        self.device.apply(&op);
        if let Some(journal) = &mut self.journal {
            journal.push(op);
        }
    }

    fn update_cache(&mut self, op: &Op) {
        self.cache.apply(op);
        let mirrored = match op {
            Op::Write { file, offset, bytes } | Op::WriteDurable { file, offset, bytes } => {
                let written = (*file, *offset as usize)..(*file, *offset as usize + bytes.len());
                self.lost.retain(|sector| !written.contains(sector));
                self.mapped.get(file).map(|mapped| mapped.write_all_at(bytes, *offset))
            }
            Op::SetLen { file, len } => self.mapped.get(file).map(|mapped| mapped.set_len(*len)),
            _ => None,
        };
        mirrored.transpose().expect("a file in memory is writable");
    }

    /// Reads as `O_DIRECT` does: a sector that a failed sync lost has its old contents.
    pub(crate) fn read_direct(&self, file: usize, offset: usize, into: &mut [u8]) -> usize {
        let bytes = self.cache.read(file, offset, into);
        for &(_, at) in self.lost.range((file, offset)..(file, offset + bytes)) {
            let sector = &mut into[at - offset..bytes.min(at - offset + SECTOR)];
            sector.fill(0);
            self.device.durable.read(file, at, sector);
        }
        bytes
    }
}
