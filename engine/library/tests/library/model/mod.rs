//! Random calls of the whole API, compared with a naive model. `features.rs` varies the state of the store, and
//! `settings.rs` its options. Each seed also shrinks the thresholds, and `thresholds.rs` checks that this reaches all
//! their paths. `large_writes/` has the writes that are too large for that model, and `clocks.rs` has deadlines.

mod clocks;
mod closures;
mod expiry;
mod features;
mod feeds;
mod groups;
mod history;
mod inputs;
mod keyspaces;
mod large_writes;
mod migrations;
mod naive;
mod pieces;
mod settings;
mod thresholds;
mod transactions;

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use base::thresholds::Draw;
use features::{Environment, Features};
use graven::{Batch, Error, LeaseId, Store, View, Watcher};
use harness::test_size::sized;
use history::History;
use inputs::Inputs;
use naive::{Model, Range, Record, Write};
use rand::RngExt as _;
use rand_chacha::ChaCha8Rng;
use settings::{Answers, Directories, generator};
use tempfile::TempDir;

const DEFAULT_SEEDS: std::ops::Range<u64> = 1..9;
const RUNS_PER_SEED: usize = 4;
const STEPS_PER_RUN: usize = 650;
/// A reader beside the writer is checked after this many steps.
const STEPS_PER_REFRESH: usize = 25;
const TTL: Duration = Duration::from_secs(1_000_000);

#[test]
fn the_store_agrees_with_the_model() {
    let mut outcomes = BTreeSet::new();
    for seed in harness::test_size::seeds(sized(1..2, DEFAULT_SEEDS)) {
        Draw::new(seed).run(|| run_seed(seed, &mut outcomes));
    }
    let of_writes = ["condition false", "condition true", "unknown lease"];
    let of_watches = ["events", "previous value", "watch compacted"];
    let of_transactions = ["commit", "commit after a compaction", "conflict", "conflict after a compaction"];
    let of_features = ["expiry", "full disk", "keyspace", "second attempt", "third attempt"];
    let expected =
        BTreeSet::from_iter([&of_writes[..], &of_watches, &of_transactions, &of_features].concat());
    if harness::test_size::has_usual_seeds() {
        // What a full disk accepts depends on the background threads, and so does the rest of that history.
        for seed in DEFAULT_SEEDS.end..2 * DEFAULT_SEEDS.end {
            if !outcomes.is_superset(&expected) {
                Draw::new(seed).run(|| run_seed(seed, &mut outcomes));
            }
        }
        assert!(outcomes.is_superset(&expected), "no seed reaches {:?}", expected.difference(&outcomes));
    }
}

#[expect(clippy::print_stdout, reason = "a failed test shows its seed")]
fn run_seed(seed: u64, outcomes: &mut BTreeSet<&'static str>) {
    println!("seed {seed}");
    let mut test = Test::new(seed, 0, outcomes);
    for run in 0..RUNS_PER_SEED {
        let features = Features::random(&mut test.inputs.0, run);
        test.run(features, STEPS_PER_RUN, Test::step);
    }
}

struct Test<'o> {
    inputs: Inputs,
    model: Model,
    environment: Environment,
    history: History,
    views: Vec<View>,
    watches: Vec<Watch>,
    transactions: Vec<transactions::Open>,
    load: Option<pieces::Load>,
    feed: Option<feeds::StoredFeed>,
    /// The range and the revision of each watch of the previous run.
    resumed: Vec<(Range, i64)>,
    /// The options decide which watches are left, so their use must not take from `inputs`.
    watch_rng: ChaCha8Rng,
    settings_rng: ChaCha8Rng,
    /// `None` until the store is created.
    directories: Option<Directories>,
    answers: Vec<Answers>,
    outcomes: &'o mut BTreeSet<&'static str>,
    /// Declared last, so that it is removed after all files are closed.
    root: TempDir,
}

struct Watch {
    watcher: Watcher,
    range: Range,
    /// All changes up to this revision are received.
    after: i64,
    /// The revision at which the watcher was created.
    created: i64,
    with_previous: bool,
    /// It may have begun during a direct load.
    may_miss_load: bool,
}

fn to_batch(writes: &[Write]) -> Batch {
    let mut batch = Batch::new();
    for write in writes {
        match write {
            Write::Put(key, value, None) => batch.put(key, value),
            Write::Put(key, value, Some(lease)) => batch.put_with_lease(key, value, *lease),
            Write::Delete(Range::Key(key)) => batch.delete(key),
            Write::Delete(range) => batch.delete_range(range.real()),
        };
    }
    batch
}

impl<'o> Test<'o> {
    /// The seed chooses the calls, and together with `set` the options.
    fn new(seed: u64, set: u64, outcomes: &'o mut BTreeSet<&'static str>) -> Test<'o> {
        Test {
            inputs: Inputs(generator(seed, 0)),
            model: Model::new(),
            environment: Environment::default(),
            history: History::default(),
            load: None,
            feed: None,
            views: Vec::new(),
            watches: Vec::new(),
            transactions: Vec::new(),
            resumed: Vec::new(),
            watch_rng: generator(seed, 1),
            settings_rng: generator(seed, 2 + set),
            directories: None,
            answers: Vec::new(),
            outcomes,
            root: harness::test_support::memory_dir(),
        }
    }

    /// Opens the store, resumes watches, makes random calls and closes it.
    fn run(&mut self, features: Features, steps: usize, step: fn(&mut Self, &Store)) {
        let store = self.open(features);
        self.follow_retention(&store);
        self.check_state(&store);
        for (range, after) in std::mem::take(&mut self.resumed) {
            self.watch(&store, range, Some(after));
        }
        let reader = if self.environment.settings.shared { self.open_read_only() } else { None };
        for number in 1..=steps {
            step(self, &store);
            self.follow_retention(&store);
            self.record_answers(&store);
            if let Some(reader) = reader.as_ref().filter(|_| number.is_multiple_of(STEPS_PER_REFRESH)) {
                store.sync().unwrap();
                reader.refresh().unwrap();
                self.check_contents(reader);
            }
        }
        self.end_load(&store);
        self.check_contents(&store);

        self.transactions.clear();
        if let Some(feed) = &mut self.feed {
            feed.open = None;
        }
        self.environment.wait_for_defragmentation();
        store.close().unwrap();
        for view in std::mem::take(&mut self.views) {
            self.check_view(&view);
        }
        self.resumed = self.watches.drain(..).map(|watch| (watch.range, watch.watcher.revision())).collect();
        if let Some(reader) = self.open_read_only() {
            self.check_contents(&reader);
        }
    }

    fn step(&mut self, store: &Store) {
        match self.inputs.0.random_range(0..146) {
            0..25 => self.write_one(store),
            25..50 => self.write_batch(store),
            50..60 => self.open_view(store),
            60..66 if !self.views.is_empty() => {
                let view = self.views[self.inputs.0.random_range(0..self.views.len())].clone();
                self.check_view(&view);
            }
            66..71 => self.watch_randomly(store),
            71..85 => self.receive(),
            85..93 => self.use_lease(store),
            93..95 => self.compact(store),
            95 if self.inputs.0.random_ratio(1, 4) => self.environment.defragment(store),
            96 => store.member().checkpoint().unwrap(),
            97..100 => self.use_exclusive(store),
            100..130 => self.use_transaction(store),
            130..132 => self.use_closure(store),
            132..138 => self.use_keyspace(store),
            138 if self.inputs.0.random_ratio(1, 3) => self.expire_lease(store),
            139 => self.fill_disk(store),
            140 => self.use_loader(store),
            141 => self.clear_range(store),
            142 => self.write_group(store),
            143 => self.use_large_closure(store),
            144 | 145 => self.use_feed(store),
            _ => self.check_state(store),
        }
    }

    fn check_state(&mut self, store: &Store) {
        let key = self.inputs.key_or_empty();
        assert_eq!(
            store.get(&key).unwrap().as_deref(),
            self.model.now().get(&key).map(|record| &*record.value)
        );
        self.check_contents(store);
    }

    fn check_contents(&self, store: &Store) {
        assert_eq!(store.revision(), Ok(self.model.revision()));
        self.check_oldest(store.oldest_revision().unwrap());
        assert_eq!(store.leases().unwrap(), Vec::from_iter(self.model.leases.iter().copied()));
        let view = store.view().unwrap();
        let entries = view.range(..).map(Result::unwrap).map(|entry| (entry.key.to_vec(), Record::of(entry)));
        assert!(entries.eq(self.model.now().clone()));
    }

    fn apply(&mut self, writes: &[Write]) -> graven::Result<i64> {
        self.model
            .write(writes)
            .ok_or(Error::LeaseNotFound)
            .inspect_err(|_| _ = self.outcomes.insert("unknown lease"))
    }

    fn write_one(&mut self, store: &Store) {
        let write = self.inputs.write(&self.model);
        let keys_before = self.model.now().len() as u64;
        let expected = self.apply(std::slice::from_ref(&write));
        let deleted = keys_before.saturating_sub(self.model.now().len() as u64);
        match write {
            Write::Put(key, value, None) => assert_eq!(store.put(key, value), expected),
            Write::Put(key, value, Some(lease)) => {
                assert_eq!(store.put_with_lease(key, value, lease), expected)
            }
            Write::Delete(Range::Key(key)) => assert_eq!(store.delete(key), Ok(deleted == 1)),
            Write::Delete(range) => assert_eq!(store.delete_range(range.real()), Ok(deleted)),
        }
    }

    fn write_batch(&mut self, store: &Store) {
        let writes = self.inputs.writes(&self.model, 0..12);
        let batch = to_batch(&writes);
        assert_eq!(batch.len(), writes.len());
        let count = self.inputs.0.random_range(0..3);
        let (conditions, results): (Vec<_>, Vec<_>) =
            (0..count).map(|_| self.inputs.condition(&self.model)).unzip();
        if conditions.is_empty() {
            assert_eq!(store.write(&batch), self.apply(&writes));
        } else if results.contains(&false) {
            self.outcomes.insert("condition false");
            assert_eq!(store.write_if(&conditions, &batch), Ok(None), "{conditions:?}");
        } else {
            self.outcomes.insert("condition true");
            assert_eq!(store.write_if(&conditions, &batch), self.apply(&writes).map(Some), "{conditions:?}");
        }
    }

    /// Asserts that a call fails exactly if its revision cannot be read.
    #[track_caller]
    fn if_readable<T>(&self, revision: i64, result: graven::Result<T>) -> Option<T> {
        match &result {
            Ok(_) => assert!((self.model.oldest..=self.model.revision()).contains(&revision)),
            Err(Error::Compacted { oldest, .. }) => {
                self.check_oldest(*oldest);
                assert!(revision < *oldest);
            }
            Err(Error::FutureRevision { current, .. }) => {
                assert!(*current == self.model.revision() && revision > *current)
            }
            Err(error) => panic!("{error}"),
        }
        result.ok()
    }

    fn open_view(&mut self, store: &Store) {
        let (revision, view) = match self.inputs.0.random_bool(0.5).then(|| self.inputs.revision(&self.model))
        {
            Some(revision) => (revision, store.view_at(revision)),
            None => (self.model.revision(), store.view()),
        };
        let Some(view) = self.if_readable(revision, view) else { return };
        assert_eq!(view.revision(), revision);
        self.check_view(&view);
        if self.views.len() == 6 {
            self.views.swap_remove(self.inputs.0.random_range(0..6));
        }
        self.views.push(view);
    }

    fn check_view(&mut self, view: &View) {
        let key = self.inputs.key_or_empty();
        let expected = self.model.at(view.revision()).get(&key);
        assert_eq!(view.entry(&key).unwrap().map(Record::of).as_ref(), expected);
        assert_eq!(view.get(&key).unwrap().as_deref(), expected.map(|record| &*record.value));
        let some = Vec::from_iter(self.model.at(view.revision()).iter().rev().take(5));
        let keys = Vec::from_iter(some.iter().map(|(key, _)| &key[..]).chain([&key[..]]));
        let records = some.iter().map(|(_, record)| Some(*record)).chain([expected]);
        let values = Vec::from_iter(records.map(|record| record.map(|record| &*record.value)));
        assert_eq!(Vec::from_iter(view.get_many(&keys).unwrap().iter().map(Option::as_deref)), values);
        assert_eq!(view.contains(&key), Ok(expected.is_some()));

        let range = self.inputs.range();
        let mut expected = VecDeque::from(self.model.range(&range, view.revision()));
        assert_eq!(view.count(range.real()), Ok(expected.len() as u64), "{range:?}");
        let mut entries = match &range {
            Range::Prefix(prefix) => view.prefix(prefix),
            _ => view.range(range.real()),
        };
        assert!(view.keys(range.real()).map(Result::unwrap).eq(expected.iter().map(|(key, _)| &key[..])));
        let mut copies = view.clone().into_range(range.real());
        let backward = [0.0, 0.5, 1.0][self.inputs.0.random_range(0..3)];
        for _ in 0..expected.len() + 2 {
            if self.inputs.0.random_ratio(1, 16) {
                let (key, is_backward) = (self.inputs.key_or_empty(), self.inputs.0.random());
                if is_backward {
                    entries.seek_back(&key);
                    copies.seek_back(&key);
                } else {
                    entries.seek(&key);
                    copies.seek(&key);
                }
                expected = self.model.range(&range.after_seek(&key, is_backward), view.revision()).into();
            }
            let (found, copy, wanted) = match self.inputs.0.random_bool(backward) {
                true => (entries.next_back(), copies.next_back(), expected.pop_back()),
                false => (entries.next(), copies.next(), expected.pop_front()),
            };
            assert_eq!(copy, found.clone().map(|entry| entry.map(Into::into)));
            let found = found.map(Result::unwrap).map(|entry| (entry.key.to_vec(), Record::of(entry)));
            assert_eq!(found, wanted, "{range:?}");
        }
    }

    fn watch_randomly(&mut self, store: &Store) {
        let after = self.inputs.0.random_bool(0.5).then(|| self.inputs.revision(&self.model));
        let range = self.inputs.range();
        self.watch(store, range, after);
    }

    fn watch(&mut self, store: &Store, range: Range, after: Option<i64>) {
        if self.watches.len() == 8 {
            return;
        }
        let created = self.model.revision();
        let (after, watcher) = match after {
            Some(after) => (after, store.watch_after(range.real(), after)),
            None => (created, store.watch(range.real())),
        };
        let Some(watcher) = self.if_readable(after, watcher) else { return };
        let with_previous = self.watch_rng.random_bool(0.5);
        let watcher = if with_previous { watcher.with_previous() } else { watcher };
        self.watches.push(Watch { watcher, range, after, created, with_previous, may_miss_load: false });
    }

    fn receive(&mut self) {
        if self.watches.is_empty() {
            return;
        }
        let mut watch = self.watches.swap_remove(self.watch_rng.random_range(0..self.watches.len()));
        for _ in 0..self.watch_rng.random_range(1..60) {
            let expected = self.model.next_changes(&watch.range, watch.after);
            let last_quiet = expected.as_ref().map_or(self.model.revision(), |(revision, _)| revision - 1);
            assert!((watch.after..=last_quiet).contains(&watch.watcher.revision()));
            match (watch.watcher.try_recv(), expected) {
                (Ok(None), None) => {
                    watch.after = self.model.revision();
                    assert_eq!(watch.watcher.revision(), watch.after);
                    break;
                }
                (Ok(Some(mut events)), Some((revision, changes))) => {
                    events.sort_by(|one, other| one.key().cmp(other.key()));
                    assert_eq!(events.len(), changes.len());
                    for (event, (key, old, new)) in events.iter().zip(changes) {
                        assert_eq!((event.key(), event.revision()), (&key[..], revision));
                        assert_eq!(event.entry().map(Record::of), new);
                        assert_eq!(event.previous().map(Record::of), old.filter(|_| watch.with_previous));
                        self.outcomes.insert(if event.previous().is_some() {
                            "previous value"
                        } else {
                            "events"
                        });
                    }
                    watch.after = revision;
                }
                (Err(Error::Compacted { oldest, .. }), expected) => {
                    let is_behind = expected.is_some() || watch.after < watch.created;
                    self.check_oldest(oldest);
                    assert!((is_behind || watch.may_miss_load) && watch.after < oldest);
                    // The retention may compact between the start of a watch and its request for previous values.
                    let is_held = self.history.max_held_bytes.is_none()
                        && !(watch.with_previous && watch.after < watch.created);
                    assert!(
                        !is_held || watch.after < self.model.compacted_by_call,
                        "the retention has ended a watch"
                    );
                    self.outcomes.insert("watch compacted");
                    return;
                }
                (found, expected) => panic!("{found:?} instead of {expected:?}"),
            }
        }
        if self.watch_rng.random_ratio(9, 10) {
            self.watches.push(watch);
        }
    }

    fn use_lease(&mut self, store: &Store) {
        let lease = self.inputs.lease(&self.model);
        let known = if self.model.leases.contains(&lease) { Ok(()) } else { Err(Error::LeaseNotFound) };
        let keys = self.model.lease_keys(lease);
        match self.inputs.0.random_range(0..7) {
            0 | 1 => assert!(self.model.leases.insert(store.grant_lease(TTL).unwrap())),
            2 => assert_eq!(store.keep_alive(lease), known.map(|()| TTL)),
            3 => assert_eq!(store.time_to_live(lease).map(|left| left > TTL / 2), known.map(|()| true)),
            4 | 5 => assert_eq!(store.lease_keys(lease), known.map(|()| keys)),
            _ => assert_eq!(store.revoke_lease(lease), known.and_then(|()| self.end_lease(lease))),
        }
    }

    fn end_lease(&mut self, lease: LeaseId) -> graven::Result<i64> {
        let keys = self.model.lease_keys(lease).into_iter();
        self.model.leases.remove(&lease);
        self.apply(&keys.map(|key| Write::Delete(Range::Key(key))).collect::<Vec<_>>())
    }

    fn compact(&mut self, store: &Store) {
        let revision = self.inputs.revision(&self.model);
        let is_held = self.is_held_by_feed(revision);
        let result = store.compact(revision);
        if is_held && matches!(result, Err(Error::Rejected { .. })) {
            return;
        }
        if self.if_readable(revision.max(self.model.oldest), result).is_some() {
            // A feed that is too far behind has ended.
            assert!(!is_held || self.history.max_held_bytes.is_some(), "the feed needs revision {revision}");
            self.model.oldest = self.model.oldest.max(revision);
            self.model.compacted_by_call = self.model.compacted_by_call.max(revision);
        }
    }
}
