//! The fake disk of one host, with the faults that the simulation injects into it.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard};

use harness::fake_disk;
use harness::fake_disk::{Fault, Image, Op};
use rand::RngExt as _;
use rand_chacha::ChaCha8Rng;

use super::capacity::Capacity;
use super::database::DATABASE;
use super::live_corruption::Flipped;
use super::witness_store::WitnessFiles;

#[derive(Clone)]
pub(super) struct Disk {
    pub(super) fake: fake_disk::Disk,
    /// They are not on the fake disk, because each is replaced atomically.
    pub(super) witness_files: Arc<Mutex<WitnessFiles>>,
    faults: Arc<Mutex<DiskFaults>>,
}

#[derive(Default)]
pub(super) struct DiskFaults {
    /// This many syncs succeed, and all later ones fail.
    pub(super) syncs_until_failure: Option<u32>,
    /// This many reads and writes succeed, and all later ones fail.
    pub(super) ios_until_failure: Option<u32>,
    /// The next write to a database file reports success and changes nothing.
    pub(super) loses_write: bool,
    /// The log's files. It creates them through `wal::Io`, where the hook sees that.
    log_files: BTreeSet<usize>,
    /// A bit of the database was flipped while the process was running.
    pub(super) flipped: Option<Flipped>,
    pub(super) has_lied: bool,
    pub(super) has_failed: bool,
    pub(super) is_full: bool,
    pub(super) capacity: Capacity,
    pub(super) syncs: u64,
}

impl DiskFaults {
    fn inject(&mut self, op: &Op) -> Option<Fault> {
        let count_down = |left: &mut Option<u32>| {
            let fails = *left == Some(0);
            *left = left.map(|left| left.saturating_sub(1));
            fails
        };
        match op {
            Op::Create { file, .. } => {
                self.log_files.insert(*file);
                self.capacity.inject(op)
            }
            Op::Write { file, .. } if self.loses_write && !self.log_files.contains(file) => {
                (self.loses_write, self.has_lied) = (false, true);
                Some(Fault::Ignored)
            }
            Op::Read | Op::Write { .. } => count_down(&mut self.ios_until_failure).then(|| {
                self.has_failed = true;
                Fault::Torn
            }),
            Op::Sync { .. } | Op::SyncDir => {
                self.syncs += 1;
                self.has_failed |= count_down(&mut self.syncs_until_failure);
                self.has_failed.then_some(Fault::Eio)
            }
            _ => self.capacity.inject(op),
        }
    }
}

impl Disk {
    /// With `overlaps`, writes of the log are asynchronous, as with io_uring.
    pub(super) fn new(image: Image, overlaps: bool) -> Disk {
        let log_files =
            image.names.iter().filter(|(name, _)| *name != DATABASE).map(|(_, file)| *file).collect();
        let faults = Arc::new(Mutex::new(DiskFaults { log_files, ..DiskFaults::default() }));
        let fake = fake_disk::Disk::new(image);
        fake.configure(|disk| {
            (disk.write_then_sync, disk.blocking_writes, disk.polls_per_write) = (true, !overlaps, Some(4))
        });
        let injected = Arc::clone(&faults);
        fake.set_hook(move |op| injected.lock().unwrap().inject(op));
        Disk { fake, witness_files: Arc::default(), faults }
    }

    pub(super) fn faults(&self) -> MutexGuard<'_, DiskFaults> {
        self.faults.lock().unwrap()
    }

    pub(super) fn set_full(&self, is_full: bool) {
        self.faults().is_full = is_full;
        self.fake.configure(|disk| disk.full = is_full);
    }

    pub(super) fn crash(&self, rng: &mut ChaCha8Rng) {
        self.fake.crash(rng);
        let faults = &mut *self.faults();
        (faults.syncs_until_failure, faults.ios_until_failure) = (None, None);
        (faults.has_failed, faults.has_lied) = (false, false);
    }

    /// Flips a bit in a used part of each file whose name has this suffix.
    pub(super) fn flip_bit(&self, suffix: &str, rng: &mut ChaCha8Rng) {
        for name in self.fake.names().iter().filter(|name| name.ends_with(suffix)) {
            let bytes = self.fake.bytes(name);
            let mut offsets = (0..bytes.len().min(200)).map(|_| rng.random_range(0..bytes.len()));
            if let Some(offset) = offsets.find(|offset| bytes[*offset] != 0) {
                self.fake.flip_bits(name, offset, 4);
            }
        }
    }

    /// A new disk with what the worst power cut would leave.
    pub(super) fn durable_copy(&self) -> Disk {
        self.copy_with(self.fake.durable_image())
    }

    /// A new disk with what the end of the process would leave.
    pub(super) fn written_copy(&self) -> Disk {
        let copy = self.copy_with(self.fake.image());
        copy.fake.set_unsynced_files(self.fake.unsynced_files());
        copy
    }

    fn copy_with(&self, image: Image) -> Disk {
        let witness_files = Arc::new(Mutex::new(*self.witness_files.lock().unwrap()));
        Disk { witness_files, ..Disk::new(image, false) }
    }
}
