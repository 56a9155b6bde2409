//! Generates workloads, and tracks the contents that recovery must find.

use std::sync::Arc;

use harness::fake_disk::{Disk, Note};
use rand::{Rng, RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use wal::{Batch, Entry, Error, Fill, HardState, Maintenance, Method, Options, Position, Recovered, Wal};

use crate::support::{Model, compress, dir, metadata, open_in_two_passes, similar_data};

const MAX_ENTRIES: u64 = 3;

/// The contents that recovery may find.
#[derive(Clone, Debug, Default)]
pub(crate) struct Expected {
    pub(crate) created: bool,
    pub(crate) acknowledged: Model,
    /// The contents with each batch in flight, and with each batch that failed for lack of space since the last
    /// success.
    pub(crate) in_flight: Vec<Model>,
    pub(crate) released_before: u64,
}

impl Expected {
    /// Returns the model that matches the recovered log.
    pub(crate) fn check(&self, recovered: &Recovered) -> Result<&Model, String> {
        match self.in_flight.iter().find(|model| model.matches(recovered, self.released_before)) {
            Some(model) => Ok(model),
            None => self.acknowledged.check(recovered, self.released_before).map(|()| &self.acknowledged),
        }
    }

    /// Records that the log contains exactly `model`.
    pub(crate) fn confirm(&mut self, model: Model) {
        self.created = true;
        self.acknowledged = model;
        self.in_flight.clear();
    }
}

/// The segment size of workloads with large, padded appends of several blocks.
const LONG_SEGMENT: u64 = 128 << 10;

/// The workloads from this seed on keep several writes in flight.
pub(crate) const OVERLAPPING: u64 = 1 << 32;
/// Their segment size: each of their writes takes a block.
const OVERLAPPING_SEGMENT: u64 = 40 << 10;

/// The workloads from this seed on have segments that grow and shrink.
pub(crate) const GROWING: u64 = 1 << 33;
/// Their least segment size, and the largest.
const GROWING_SEGMENTS: (u64, u64) = (12 << 10, 64 << 10);

/// Small segments and inline maintenance. The other options depend on the seed.
pub(crate) fn options(seed: u64) -> Options {
    let segment_bytes = match seed % 24 {
        _ if seed >= GROWING => GROWING_SEGMENTS.0,
        _ if seed >= OVERLAPPING => OVERLAPPING_SEGMENT,
        7 => LONG_SEGMENT,
        seed if seed.is_multiple_of(3) => 16384,
        _ => 8192,
    };
    Options {
        segment_bytes,
        method: if seed.is_multiple_of(2) { Method::DirectDsync } else { Method::Fdatasync },
        upkeep: Maintenance::Inline,
        fill: if seed.is_multiple_of(4) { Fill::Zeros { pace: 0 } } else { Fill::Allocate },
        spares: (seed / 2 % 3) as usize,
        ..Options::default()
    }
}

pub(crate) fn overlaps(options: &Options) -> bool {
    options.segment_bytes == OVERLAPPING_SEGMENT
}

pub(crate) fn grows(options: &Options) -> bool {
    options.segment_bytes == GROWING_SEGMENTS.0
}

/// A third of the workloads compress their entries.
fn compresses(options: &Options) -> bool {
    options.spares == 2
}

/// Every second workload opens its log in two passes.
pub(crate) fn open(disk: &Disk, options: &Options) -> Result<(Wal, Recovered), Error> {
    let open = if options.method == Method::Fdatasync { Wal::open } else { open_in_two_passes };
    open(dir(), Arc::new(disk.clone()), options.clone())
}

fn entry(rng: &mut ChaCha8Rng, index: u64, term: u64, twin: bool, long: bool) -> Entry {
    let max_bytes = if long { [300, 9000, 24_000] } else { [30, 300, 1500] }[rng.random_range(0..3)];
    let mut data = vec![0; rng.random_range(0..max_bytes)];
    // Some entries are zeros, whose sectors must not be mistaken for unwritten ones.
    if rng.random_bool(0.7) {
        rng.fill_bytes(&mut data);
    }
    if twin {
        data.iter_mut().for_each(|byte| *byte ^= 0x55);
    }
    Entry { index, term, kind: rng.random_range(0..3), data: data.into() }
}

/// Appends synchronously, or asynchronously. Then `finish` or an unrelated call completes the write.
fn write(wal: &mut Wal, batch: &Batch<'_>, how: u64) -> Result<(), Error> {
    if how == 0 {
        return wal.append(batch);
    }
    let before = (wal.last_index(), wal.hard_state());
    wal.begin(batch)?;
    assert_eq!((wal.last_index(), wal.hard_state()), before, "an unfinished append is not visible");
    if how == 1 { wal.release_before(0) } else { wal.finish() }
}

pub(crate) struct Workload {
    pub(crate) disk: Disk,
    pub(crate) options: Options,
    pub(crate) expected: Expected,
    /// Each earlier value of `expected`. The journal's notes index this list.
    pub(crate) history: Vec<Expected>,
    pub(crate) rng: ChaCha8Rng,
    pub(crate) term: u64,
    /// Runs the same operations with other data.
    pub(crate) twin: bool,
    /// Sometimes closes the log with an append in flight.
    pub(crate) closes_in_flight: bool,
    /// Does not retry a rejected append, so that a different batch follows.
    pub(crate) skips_rejected: bool,
}

impl Workload {
    pub(crate) fn new(disk: Disk, seed: u64) -> Self {
        Self { term: 1, ..Self::again(disk, options(seed), Expected::default(), seed) }
    }

    /// A workload that resumes on an existing disk.
    pub(crate) fn again(disk: Disk, options: Options, expected: Expected, seed: u64) -> Self {
        Self {
            disk,
            options,
            expected,
            rng: ChaCha8Rng::seed_from_u64(seed),
            term: 50,
            history: Vec::new(),
            twin: false,
            closes_in_flight: false,
            skips_rejected: false,
        }
    }

    pub(super) fn record_expected(&mut self) {
        self.disk.note(Note::Expectation(self.history.len()));
        self.history.push(self.expected.clone());
    }

    pub(crate) fn run(&mut self, steps: u64) -> Result<(), Error> {
        let io = Arc::new(self.disk.clone());
        let mut wal = Wal::create(dir(), io, metadata(), Position::default(), self.options.clone())?;
        self.expected.created = true;
        self.record_expected();
        for _ in 0..steps {
            wal = self.step(wal)?;
        }
        let closed = wal.close();
        self.ignore_rejection(closed)
    }

    /// Ignores a rejection if `skips_rejected` is set.
    fn ignore_rejection(&self, result: Result<(), Error>) -> Result<(), Error> {
        match result {
            Err(Error::NoSegment { .. }) if self.skips_rejected => Ok(()),
            result => result,
        }
    }

    /// Opens and checks the log, and then runs `steps` steps.
    pub(crate) fn resume(&mut self, steps: u64) -> Result<(), String> {
        let (mut wal, recovered) = open(&self.disk, &self.options).map_err(|error| error.to_string())?;
        let model = self.expected.check(&recovered)?.clone();
        self.expected.confirm(model);
        self.record_expected();
        for _ in 0..steps {
            wal = self.step(wal).map_err(|error| error.to_string())?;
        }
        Ok(())
    }

    fn step(&mut self, mut wal: Wal) -> Result<Wal, Error> {
        if compresses(&self.options) {
            compress(&mut wal);
        }
        if grows(&self.options) {
            wal.grow_segments(GROWING_SEGMENTS.1);
        }
        match self.rng.random_range(0..20) {
            0..3 if grows(&self.options) => self.shrink(&mut wal)?,
            0..8 if overlaps(&self.options) => self.overlap_writes(&mut wal)?,
            0..14 => self.append(&mut wal)?,
            14..17 => self.release(&mut wal)?,
            17..19 => self.ignore_rejection(wal.seal())?,
            _ => {
                if self.closes_in_flight && self.rng.random_bool(0.5) {
                    self.begin(&mut wal)?;
                }
                // Waits for the write in flight.
                drop(wal);
                let recovered;
                (wal, recovered) = open(&self.disk, &self.options)?;
                let found = self.expected.check(&recovered).unwrap_or_else(|lost| panic!("reopened: {lost}"));
                let found = found.clone();
                self.expected.confirm(found);
                self.record_expected();
            }
        }
        Ok(wal)
    }

    pub(super) fn release(&mut self, wal: &mut Wal) -> Result<(), Error> {
        let from = self.expected.released_before.min(wal.last_index() + 1);
        self.expected.released_before = self.rng.random_range(from..=wal.last_index() + 1);
        self.record_expected();
        wal.release_before(self.expected.released_before)
    }

    fn shrink(&mut self, wal: &mut Wal) -> Result<(), Error> {
        self.expected.released_before = wal.last_index() + 1;
        self.record_expected();
        match wal.shrink() {
            Err(Error::NoSegment { .. }) => Ok(()),
            shrunk => shrunk,
        }
    }

    fn entry(&mut self, index: u64) -> Entry {
        let long = self.options.segment_bytes == LONG_SEGMENT || (grows(&self.options) && index % 3 == 1);
        let entry = entry(&mut self.rng, index, self.term, self.twin, long);
        if !compresses(&self.options) || index.is_multiple_of(4) {
            return entry;
        }
        // Long enough to be compressed alone. It repeats earlier entries, and may end in zeros.
        let mut data = similar_data(self.term << 1 | u64::from(self.twin), 300 + entry.data.len() / 2);
        data.resize(data.len().max(1100), 0);
        Entry { data: data.into(), ..entry }
    }

    /// Starts an append and does not finish it.
    fn begin(&mut self, wal: &mut Wal) -> Result<(), Error> {
        let next = [self.entry(wal.last_index() + 1)];
        let mut with = self.expected.acknowledged.clone();
        with.append(&next, None);
        self.expected.in_flight.push(with);
        self.record_expected();
        match wal.begin(&Batch { entries: &next, hard_state: None }) {
            Err(error) if error.is_fatal() => Err(error),
            _ => Ok(()),
        }
    }

    /// A batch that follows the entry `last`, or replaces some entries. It may be empty.
    pub(super) fn batch(&mut self, wal: &Wal, last: u64) -> (Vec<Entry>, Option<HardState>) {
        let mut first = last + 1;
        if self.rng.random_range(0..8) == 0 {
            let lowest = wal.first_index().max(self.expected.released_before);
            if lowest < first {
                first = self.rng.random_range(lowest..first);
                self.term += 1;
            }
        }
        let count = self.rng.random_range(0..=MAX_ENTRIES);
        let entries: Vec<Entry> = (first..first + count).map(|index| self.entry(index)).collect();
        let state = HardState { term: self.term, vote: self.rng.random_range(0..4), commit: first };
        (entries, self.rng.random_bool(0.3).then_some(state))
    }

    fn append(&mut self, wal: &mut Wal) -> Result<(), Error> {
        let (entries, hard_state) = self.batch(wal, wal.last_index());
        let mut with = self.expected.acknowledged.clone();
        with.append(&entries, hard_state);
        self.expected.in_flight.push(with.clone());
        self.record_expected();
        let batch = Batch { entries: &entries, hard_state };
        let how = wal.last_index() % 4;
        let mut result = write(wal, &batch, how);
        if self.skips_rejected && matches!(result, Err(Error::NoSegment { .. })) {
            return self.ignore_rejection(result);
        }
        if let Err(Error::NoSegment { .. }) = result {
            // The append was rejected, so it is retried.

            result = write(wal, &batch, how);
        }
        if let Err(error) = result {
            if error.is_fatal() && wal.append(&batch).is_ok_and(|()| !entries.is_empty()) {
                panic!("a poisoned log accepts appends: {error}");
            }
            return Err(error);
        }
        // An empty batch writes nothing, so an earlier rejected batch may still be recovered.
        if !entries.is_empty() || hard_state.is_some() {
            self.expected.confirm(with);
            self.record_expected();
        }
        Ok(())
    }
}
