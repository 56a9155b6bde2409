//! Random calls of all kinds against a naive model, in memory and with every method on real files. Each seed has its own
//! options and thresholds. The seeds must take the path behind each threshold, and find a bug that is planted there.

mod clock;
mod reads;
mod segments;
mod writes;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use base::thresholds::Paths;
use harness::fake_disk::{Disk, Fault, Op};
use harness::test_size::{self, sized};
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use wal::thresholds::{REMOVE_STEP_BYTES, TABLE};
use wal::{
    Directory, Entry, Error, Fill, Io, MAX_WRITES_IN_FLIGHT, Maintenance, Method, NextSegment, Options, OsIo,
    Position, SMALL_SEGMENT_BYTES, Wal, WriteDepth,
};

use self::reads::Readers;
use crate::support::{self, Model, compress, metadata, open_in_two_passes};

/// One seed in this many runs on real files.
const REAL_ONE_IN: u64 = 4;
/// Enough for each method on real files, with both kinds of maintenance.
const QUICK_SEEDS: u64 = 40;
/// With a planted bug, the log may repeat a write forever. After this many, the disk fails, and with it the seed.
const MAX_FAILED_WRITES: usize = 10_000;

/// The way in which a seed uses its log.
#[derive(Clone, Copy, Debug)]
struct Plan {
    compresses: bool,
    /// Like a member of a cluster, it replaces entries. Otherwise another process follows the log.
    replaces: bool,
    lengths: Lengths,
    depth: WriteDepth,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Lengths {
    Equal,
    LongerForOneBatch,
    Growing,
}

struct Run {
    rng: ChaCha8Rng,
    plan: Plan,
    options: Options,
    dir: PathBuf,
    /// `None` on real files.
    disk: Option<Disk>,
    io: Arc<dyn Io>,
    wal: Wal,
    readers: Readers,
    /// The position before the model's entries, which include the released ones.
    start: Position,
    model: Model,
    /// The contents with each batch that has failed since the last success. Recovery may find any of them.
    rejected: Vec<Model>,
    term: u64,
    released_before: u64,
    space: Space,
    /// A failed write may have left a torn frame.
    has_failed_writes: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Space {
    Enough,
    /// No file can grow.
    Full,
    /// Overwrites fail too, and store some of their sectors.
    FullWithCopyOnWrite,
    /// Files can grow, but appends fail like that.
    ThinVolumeFull,
}

impl Space {
    fn fails_writes(self) -> bool {
        matches!(self, Space::FullWithCopyOnWrite | Space::ThinVolumeFull)
    }
}

fn is_on_real_files(seed: u64) -> bool {
    seed % REAL_ONE_IN == REAL_ONE_IN - 1
}

fn run(seed: u64) {
    if !is_on_real_files(seed) {
        return Run::new(seed, support::dir(), Some(Disk::default())).take_steps(sized(300, 600));
    }
    let dir = tempfile::tempdir().unwrap();
    Run::new(seed, dir.path(), None).take_steps(sized(100, 200));
}

fn random_options(seed: u64, rng: &mut ChaCha8Rng, is_real: bool) -> Options {
    let number = (seed / REAL_ONE_IN) as usize;
    let has_thread = is_real && number / Method::NAMES.len() % 2 == 1;
    // The pauses of this pace are too short to matter.
    let fills = [Fill::Allocate, Fill::Zeros { pace: 0 }, Fill::Zeros { pace: 1 << 40 }];
    Options {
        segment_bytes: *[8 << 10, 16 << 10, 32 << 10, SMALL_SEGMENT_BYTES, 160 << 10].choose(rng).unwrap(),
        method: Method::NAMES[number % Method::NAMES.len()].1,
        upkeep: if has_thread { Maintenance::Thread } else { Maintenance::Inline },
        fill: *fills.choose(rng).unwrap(),
        spares: rng.random_range(0..4),
        clock: clock::now,
        ..Options::default()
    }
}

impl Run {
    fn new(seed: u64, dir: &Path, disk: Option<Disk>) -> Run {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let options = random_options(seed, &mut rng, disk.is_none());
        let depths = [WriteDepth::Adaptive, WriteDepth::Fixed(rng.random_range(1..=8))];
        let plan = Plan {
            compresses: rng.random_bool(0.6),
            replaces: rng.random_bool(0.7),
            lengths: *[Lengths::Equal, Lengths::LongerForOneBatch, Lengths::Growing]
                .choose(&mut rng)
                .unwrap(),
            depth: *depths.choose(&mut rng).unwrap(),
        };
        println!("seed {seed}: {plan:?}, segments of {} bytes", options.segment_bytes);
        clock::choose_speed(&mut rng);

        let io = io_of(disk.as_ref(), dir, 0);
        let start = Position { index: rng.random_range(0..3) * 100, term: 1 };
        let wal = Wal::create(dir, Arc::clone(&io), metadata(), start, options.clone()).unwrap();
        let mut run = Run {
            readers: Readers::new(dir, &io, &wal, &options),
            rng,
            plan,
            options,
            dir: dir.to_owned(),
            disk,
            io,
            wal,
            start,
            model: Model::default(),
            rejected: Vec::new(),
            term: 1,
            released_before: 0,
            space: Space::Enough,
            has_failed_writes: false,
        };
        run.configure();
        run
    }

    fn configure(&mut self) {
        if self.plan.compresses {
            compress(&mut self.wal);
        }
        match self.plan.lengths {
            Lengths::Equal => {}
            Lengths::LongerForOneBatch => self.wal.allow_longer_segments(),
            Lengths::Growing => self.wal.grow_segments(384 << 10),
        }
        self.wal.set_write_depth(self.plan.depth);
    }

    fn take_steps(mut self, steps: u64) {
        for _ in 0..steps {
            match self.rng.random_range(0..100) {
                0..40 => self.append(),
                40..52 => self.overlap_writes(),
                52..54 => self.append_unsynced(),
                54..62 => self.release(),
                62..72 => self.change_segments(),
                72..87 => self.read(),
                87..93 => self.change_machine(),
                _ => self = self.reopen(),
            }
            self.check_reports();
        }
        self.reopen();
    }

    /// What the log says about itself must agree with the model, and with its other answers.
    fn check_reports(&self) {
        let wal = &self.wal;
        assert_eq!((wal.last_index(), wal.hard_state()), (self.last().index, self.model.hard_state));
        assert!(wal.first_index() <= self.released_before.max(self.start.index + 1));

        let stats = wal.stats();
        assert_eq!(stats.sync_latency.count(), stats.sync_latency.buckets().map(|(_, count)| count).sum());
        assert!(wal.write_latency() <= stats.sync_latency.max() && stats.syncs <= stats.sync_latency.count());
        assert!((1..=MAX_WRITES_IN_FLIGHT).contains(&wal.write_depth()));
        assert!(
            wal.headroom() >= wal.tail_headroom() && wal.reserve_bytes() >= self.options.segment_bytes / 2
        );
        assert!(wal.bytes_between(0..wal.last_index() + 1) < stats.segments * self.options.segment_bytes);
        assert!(!wal.has_one_file() || stats.segments == 1);
        assert_eq!(wal.is_out_of_space(), matches!(wal.next_segment(), NextSegment::Refused { .. }));
        assert_eq!(self.options.watch.in_flight(Instant::now()), None);
    }

    fn change_machine(&mut self) {
        clock::choose_speed(&mut self.rng);
        self.options.watch.cpu_shortage().set(self.rng.random_bool(0.7));
        let Some(disk) = &self.disk else { return };
        self.space = match self.rng.random_range(0..5) {
            _ if self.space != Space::Enough => Space::Enough,
            0 => Space::Full,
            // A follower would take the frame of a failed write for a part of the log.
            1 if self.plan.replaces => Space::FullWithCopyOnWrite,
            2 if self.plan.replaces => Space::ThinVolumeFull,
            _ => Space::Enough,
        };
        self.has_failed_writes |= self.space.fails_writes();
        configure_disk(disk, self.space);
    }

    /// Closes the log, or kills its process, or cuts the power.
    fn reopen(mut self) -> Run {
        let first = self.wal.first_index();
        if self.rng.random_bool(0.3) {
            succeeds(self.space, self.wal.close());
        } else {
            drop(self.wal);
        }
        if let Some(disk) = &mut self.disk
            && self.rng.random_bool(0.5)
        {
            *disk = disk.power_cut(self.rng.random());
            configure_disk(disk, self.space);
        }
        self.io = io_of(self.disk.as_ref(), &self.dir, first);
        let open = if self.rng.random_bool(0.5) { Wal::open } else { open_in_two_passes };
        let (wal, recovered) = open(&self.dir, Arc::clone(&self.io), self.options.clone()).unwrap();
        self.wal = wal;

        if let Some(found) = self.rejected.drain(..).find(|model| model.matches(&recovered, first)) {
            self.model = found;
        }
        self.model.check(&recovered, first).unwrap();
        assert_eq!((recovered.start, recovered.metadata), (self.position(recovered.start.index), metadata()));
        assert!(recovered.torn_tail.is_none() || self.has_failed_writes, "{:?}", recovered.torn_tail);
        // A release that no frame has recorded is lost.
        self.released_before = self.wal.first_index();
        self.readers = Readers::new(&self.dir, &self.io, &self.wal, &self.options);
        self.configure();
        self
    }

    fn last(&self) -> Position {
        self.position(self.start.index + self.model.entries.len() as u64)
    }

    fn position(&self, index: u64) -> Position {
        let offset = (index - self.start.index) as usize;
        offset.checked_sub(1).map_or(self.start, |at| Position { index, term: self.model.entries[at].term })
    }

    fn entries_after(&self, index: u64) -> &[Entry] {
        &self.model.entries[(index - self.start.index) as usize..]
    }
}

/// `choice` picks one of the ways to reach real files.
fn io_of(disk: Option<&Disk>, dir: &Path, choice: u64) -> Arc<dyn Io> {
    match (disk, choice % 3) {
        (Some(disk), _) => Arc::new(disk.clone()),
        (None, 0) => Arc::new(OsIo::new()),
        (None, 1) => Arc::new(OsIo::without_io_uring("denied by the test")),
        (None, _) => Arc::new(OsIo::new().with_directory(Arc::new(Directory::open(dir).unwrap()))),
    }
}

fn configure_disk(disk: &Disk, space: Space) {
    disk.configure(|behavior| {
        behavior.full = matches!(space, Space::Full | Space::FullWithCopyOnWrite);
        behavior.copy_on_write = space == Space::FullWithCopyOnWrite;
    });
    let is_thin = space == Space::ThinVolumeFull;
    let mut failed_writes = 0;
    disk.set_hook(move |op| {
        let is_write = matches!(op, Op::WriteDurable { .. });
        failed_writes += usize::from(is_write && space.fails_writes());
        if failed_writes > MAX_FAILED_WRITES {
            Some(Fault::Eio)
        } else {
            (is_thin && is_write).then_some(Fault::Full)
        }
    });
}

/// Only a full disk may make a call fail.
#[track_caller]
fn succeeds(space: Space, result: Result<(), Error>) -> bool {
    match result {
        Ok(()) => true,
        Err(Error::NoSegment { .. }) if space != Space::Enough => false,
        Err(error) => panic!("{space:?}: {error}"),
    }
}

#[test]
fn the_log_equals_the_model_on_every_path() {
    // The steps on real files depend on timing, so their paths count only where the fake disk has none.
    let (in_memory, on_real_files) = (Paths::default(), Paths::default());
    for seed in test_size::seeds(0..sized(QUICK_SEEDS, 400)) {
        let paths = if is_on_real_files(seed) { &on_real_files } else { &in_memory };
        paths.run(seed, || run(seed));
    }
    if test_size::has_usual_seeds() {
        assert_eq!(in_memory.untaken(TABLE), [REMOVE_STEP_BYTES.row().name]);
        assert_eq!(on_real_files.untaken(&[REMOVE_STEP_BYTES.row()]), [""; 0]);
        let passes = |seed| {
            run(seed);
            true
        };
        assert_eq!(in_memory.undetected(TABLE, passes), [""; 0]);
    }
}
