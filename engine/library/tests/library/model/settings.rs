//! One history under all options: the calls of a seed run under several random sets of options, and must get the same
//! answers.
//!
//! The options have a generator of their own, so they cannot change the calls. Three answers depend on them by design.
//! A full disk refuses the writes that the options have made too large, so these runs fill none. The memory decides where
//! loads and clearings are split, so they have none. And a watcher that has to read the history may find it compacted, so
//! only its events must be the model's.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use base::thresholds::Draw;
use graven::{Options, Retention, Store};
use harness::test_size::sized;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;

use super::features::Features;
use super::history::History;
use super::{DEFAULT_SEEDS, RUNS_PER_SEED, STEPS_PER_RUN, Test};
use crate::manual::option_names;
use crate::setup::in_memory_of;

const SETS_PER_SEED: u64 = 3;

/// The options of one run, each under the name of its method. `None` leaves the default.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Settings {
    /// None of these ever compacts, which would change the answers.
    retention: Option<Retention>,
    /// Only for a store that exists.
    create_if_missing: bool,
    lock_timeout: Duration,
    deadlock_timeout: Duration,
    /// Whether a read-only store checks the state: beside the writer if that is shared, and after it has closed.
    pub(super) read_only: bool,
    pub(super) shared: bool,
    sync_writes: bool,
    buffer_writes: bool,
    read_back: bool,
    file_mode: Option<u32>,
    /// With the least, most data is read from the file, and writes wait for checkpoints.
    memory_bytes: Option<usize>,
    total_memory_bytes: Option<u64>,
    cores: usize,
    /// Only for a new or restored store.
    wal_dir: bool,
    compression: Option<bool>,
    uncompressed_prefix: bool,
    /// The file is then larger than the memory, so it is read and written in another way.
    is_cold: bool,
    /// A few keys then fill several partitions of the base, with deltas and windows.
    has_tiny_segments: bool,
    forces_blind_puts: bool,
}

/// The directories of a store.
pub(super) struct Directories {
    pub(super) data: PathBuf,
    log: Option<PathBuf>,
}

/// The state after a step. The step has compared each of its answers with the model, which follows from the inputs.
#[derive(Debug, PartialEq)]
pub(super) struct Answers {
    used_inputs: u128,
    revision: i64,
    oldest_revision: i64,
    keys: u64,
}

#[test]
fn a_history_has_the_same_answers_under_all_options() {
    for seed in harness::test_size::seeds(sized(1..2, DEFAULT_SEEDS)) {
        let first = answers_under(seed, 0);
        for set in 1..SETS_PER_SEED {
            for (step, (answers, expected)) in answers_under(seed, set).iter().zip(&first).enumerate() {
                assert_eq!(answers, expected, "step {step} of seed {seed}, under the sets {set} and 0");
            }
        }
    }
}

#[test]
fn every_option_is_varied() {
    let fields = format!("{:?}", Settings::default());
    let missing = Vec::from_iter(option_names().filter(|name| !fields.contains(&format!(" {name}: "))));
    assert!(missing.is_empty(), "`Settings` needs a field for each of {missing:?}");
}

#[expect(clippy::print_stdout, reason = "a failed test shows its seed")]
fn answers_under(seed: u64, set: u64) -> Vec<Answers> {
    println!("seed {seed}, set {set}");
    let mut outcomes = BTreeSet::new();
    let mut test = Test::new(seed, set, &mut outcomes);
    for run in 0..RUNS_PER_SEED {
        let features =
            Features { fills_disk: false, splits_writes: false, ..Features::random(&mut test.inputs.0, run) };
        Draw::new(seed).run(|| test.run(features, sized(100, STEPS_PER_RUN), Test::step));
    }
    test.answers
}

/// One of several independent generators of a seed.
pub(super) fn generator(seed: u64, stream: u64) -> ChaCha8Rng {
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    rng.set_stream(stream);
    rng
}

fn one_of<T: Copy>(rng: &mut ChaCha8Rng, values: &[T]) -> T {
    *values.choose(rng).unwrap()
}

impl Settings {
    pub(super) fn random(rng: &mut ChaCha8Rng) -> Settings {
        let never = 1 << 32;
        let retentions = [
            Retention::All,
            Retention::Bytes(never << 8),
            Retention::Revisions(never),
            Retention::Period(Duration::from_secs(never)),
        ];
        let timeouts = [Duration::ZERO, harness::test_support::TIMEOUT];
        Settings {
            retention: Some(one_of(rng, &retentions)),
            create_if_missing: rng.random(),
            lock_timeout: one_of(rng, &timeouts),
            deadlock_timeout: one_of(rng, &timeouts),
            read_only: rng.random(),
            shared: rng.random() && engine::ReaderLocks::IS_SUPPORTED,
            sync_writes: rng.random(),
            buffer_writes: rng.random(),
            read_back: rng.random(),
            file_mode: one_of(rng, &[None, Some(0o640)]),
            memory_bytes: one_of(rng, &[None, Some(4 << 20), Some(64 << 20)]),
            total_memory_bytes: one_of(rng, &[None, Some(1 << 20), Some(1 << 30)]),
            cores: one_of(rng, &[1, 2, 4, 8]),
            wal_dir: rng.random(),
            compression: one_of(rng, &[None, Some(true), Some(true), Some(false)]),
            uncompressed_prefix: rng.random(),
            is_cold: rng.random(),
            has_tiny_segments: rng.random_ratio(2, 3),
            forces_blind_puts: rng.random(),
        }
    }

    /// For a store that is created or restored in `data`.
    pub(super) fn directories(self, data: &Path) -> Directories {
        Directories { data: data.to_owned(), log: self.wal_dir.then(|| data.with_extension("log")) }
    }

    pub(super) fn shape_base(self, options: Options) -> Options {
        options.member_options(|member| {
            member.forces_blind_puts = self.forces_blind_puts;
            if self.has_tiny_segments {
                member.base_shape = engine::BaseShape::TINY;
            }
        })
    }

    pub(super) fn apply(self, options: Options, history: History, directories: &Directories) -> Options {
        let mut options = history
            .apply(options, self.retention.unwrap_or(Retention::All))
            .create_if_missing(self.create_if_missing || !directories.data.exists())
            .lock_timeout(self.lock_timeout)
            .deadlock_timeout(self.deadlock_timeout)
            .shared(self.shared)
            .sync_writes(self.sync_writes)
            .buffer_writes(self.buffer_writes)
            .read_back(self.read_back)
            .cores(self.cores);
        options = self.shape_base(options);
        options = self.file_mode.into_iter().fold(options, Options::file_mode);
        options = self.memory_bytes.into_iter().fold(options, Options::memory_bytes);
        options = self.compression.into_iter().fold(options, Options::compression);
        options = self.total_memory_bytes.into_iter().fold(options, Options::total_memory_bytes);
        options = directories.log.iter().fold(options, Options::wal_dir);
        if self.uncompressed_prefix {
            options = options.uncompressed_prefix("k").uncompressed_prefix([0xff, 0]);
        }
        if self.is_cold { in_memory_of(options, 16 << 10) } else { options }
    }
}

impl Test<'_> {
    pub(super) fn record_answers(&mut self, store: &Store) {
        let view = store.view().unwrap();
        self.answers.push(Answers {
            used_inputs: self.inputs.0.get_word_pos(),
            revision: self.model.ordinal(view.revision()),
            oldest_revision: self.model.ordinal(self.model.oldest),
            keys: view.count(..).unwrap(),
        });
    }
}
