//! A model of the work of reads. Programs of several shapes write, and each read is held to its formula in
//! `docs/reference/COSTS.md`, whatever the store has been through. Its answer is checked too.

use std::collections::BTreeMap;

use engine::count_work;
use graven::{Batch, Options, Revision, Store, View};
use harness::test_size::{seeds, sized};
use harness::test_support::memory_dir;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;

use crate::setup::in_memory_of;

/// The steps of a lookup and of a search for the next key, for each doubling of the keys that the store has had.
const LOOKUP_STEPS: u64 = 4;
const SEARCH_STEPS: u64 = 100;
/// The most steps of building tables for each read, over the whole history.
const TABLE_STEPS: u64 = 256;

const ROUNDS: u32 = 8;
const CHANGES_PER_ROUND: u32 = 6000;

#[derive(Clone, Copy, Debug)]
enum Shape {
    Queue,
    Stack,
    /// Twenty series, of which the oldest samples are deleted by ranges.
    TimeSeries,
    Counters,
    /// Each change moves the entry of a row to another place.
    SecondaryIndex,
    /// Random keys, of which most are then deleted.
    MostlyDeleted,
}

const SHAPES: [Shape; 6] = [
    Shape::Queue,
    Shape::Stack,
    Shape::TimeSeries,
    Shape::Counters,
    Shape::SecondaryIndex,
    Shape::MostlyDeleted,
];

type Key = [u8; 8];
/// A value is its number, repeated.
type Contents = BTreeMap<Key, u8>;

fn key(group: u32, number: u32) -> Key {
    (u64::from(group + 1) << 32 | u64::from(number)).to_be_bytes()
}

fn value(number: u8) -> [u8; 200] {
    [number; _]
}

/// A state of the store, and what its reads may cost more than those of a new one.
#[derive(Clone, Default)]
struct State {
    contents: Contents,
    revision: Revision,
    changes: u64,
    /// Each may be unresolved.
    blind_puts: u64,
}

struct Model {
    rng: ChaCha8Rng,
    name: String,
    is_blind: bool,
    state: State,
    batch: Batch,
    /// The reads so far, and their steps for tables.
    reads: u64,
    table_steps: u64,
}

/// The writes.
impl Model {
    fn put(&mut self, key: Key) {
        let number = self.rng.random();
        self.batch.put(key, value(number));
        self.state.contents.insert(key, number);
        self.state.changes += 1;
        self.state.blind_puts += u64::from(self.is_blind);
    }

    fn delete(&mut self, key: Option<Key>) {
        let Some(key) = key else { return };
        self.batch.delete(key);
        self.state.contents.remove(&key);
        self.state.changes += 1;
    }

    fn first_from(&self, start: Key) -> Option<Key> {
        self.state.contents.range(start..).next().map(|(key, _)| *key)
    }

    /// The store grows in the first half of the changes, and most shapes then shrink it.
    fn change(&mut self, shape: Shape, number: u32) {
        let is_growing = number < ROUNDS * CHANGES_PER_ROUND / 2 || number.is_multiple_of(20);
        let random = key(0, self.rng.random_range(0..20_000));
        match shape {
            Shape::Queue | Shape::Stack if is_growing => self.put(key(0, number)),
            Shape::Queue => self.delete(self.first_from(key(0, 0))),
            Shape::Stack => self.delete(self.state.contents.keys().next_back().copied()),
            Shape::TimeSeries if is_growing || !number.is_multiple_of(101) => {
                self.put(key(number % 20, number))
            }
            Shape::TimeSeries => {
                let old = key(number % 20, 0)..key(number % 20, number - 3000);
                self.batch.delete_range(old.clone());
                self.state.changes += self.state.contents.extract_if(old, |_, _| true).count() as u64;
            }
            Shape::Counters if number < 10_000 => self.put(key(0, number)),
            Shape::Counters => self.put(key(0, number % 50 * 200)),
            Shape::SecondaryIndex => {
                self.delete(self.first_from(random).filter(|_| number > 10_000));
                let place = key(self.rng.random_range(0..3), self.rng.random_range(0..20_000));
                self.put(place);
            }
            Shape::MostlyDeleted if is_growing => self.put(random),
            Shape::MostlyDeleted => self.delete(self.first_from(random)),
        }
    }

    fn commit(&mut self, store: &Store) {
        self.state.revision = store.write(&self.batch).unwrap();
        self.batch.clear();
    }
}

/// The reads.
impl Model {
    /// Runs a call whose formula has these terms.
    fn read<T>(&mut self, call: &str, (lookups, searches): (u64, u64), read: impl FnOnce() -> T) -> T {
        let (result, work) = count_work(read);
        let logarithm = u64::from(self.state.changes.ilog2());
        let max_steps = (lookups * LOOKUP_STEPS + searches * SEARCH_STEPS) * logarithm;
        assert!(
            work.pages + work.entries <= max_steps,
            "{}: {call} may take {max_steps}: {work:?}",
            self.name
        );
        self.reads += lookups.clamp(1, 16) + searches;
        self.table_steps += work.for_tables;
        assert!(
            self.table_steps <= self.reads * TABLE_STEPS,
            "{}: {} for tables",
            self.name,
            self.table_steps
        );
        result
    }

    /// A key at an end of the store or of a group, or any other.
    fn place(&mut self) -> Key {
        let numbers = [0, u32::MAX, self.rng.random_range(0..ROUNDS * CHANGES_PER_ROUND)];
        key(*[0, 0, 1, 19].choose(&mut self.rng).unwrap(), *numbers.choose(&mut self.rng).unwrap())
    }

    /// `later` are the changes after the view's revision that it has to undo.
    fn check_view(&mut self, view: &View, state: &State, later: u64) {
        let place = self.place();
        let existing = state.contents.range(place..).next().map_or(place, |(key, _)| *key);
        let expected = |key| state.contents.get(key).map(|number| value(*number).to_vec());
        // The history of one key has a skip list.
        let lookups = if later > 0 { 2 } else { 1 };
        for key in [&place, &existing] {
            assert_eq!(
                self.read("get", (lookups, 0), || view.get(key).unwrap().map(Vec::from)),
                expected(key)
            );
            let is_found = self.read("contains", (lookups, 0), || view.contains(key));
            assert_eq!(is_found, Ok(expected(key).is_some()));
        }
        let values = self.read("get_many", (4 * lookups, 0), || view.get_many(&[place, existing]).unwrap());
        assert!(values.into_iter().map(|value| value.map(Vec::from)).eq([&place, &existing].map(expected)));

        let count = *[1, 1, 10].choose(&mut self.rng).unwrap();
        let terms = (later, count as u64);
        let forward = Vec::from_iter(state.contents.range(place..).take(count).map(|(key, _)| key.to_vec()));
        let back =
            Vec::from_iter(state.contents.range(..=place).rev().take(count).map(|(key, _)| key.to_vec()));
        let mut entries = view.range(..);
        entries.seek(place);
        let take = || Vec::from_iter(entries.by_ref().take(count).map(|entry| entry.unwrap().key.to_vec()));
        assert_eq!(self.read("range", terms, take), forward);
        let take = || Vec::from_iter(view.keys(..=place).rev().take(count).map(Result::unwrap));
        assert_eq!(self.read("keys", terms, take), back);

        // At an older revision, a later blind put makes it visit the keys.
        let scanned = if later > 0 && self.is_blind { self.state.changes } else { 0 };
        let found = self.read("count", (later + scanned + self.state.blind_puts, 1), || view.count(place..));
        assert_eq!(found, Ok(state.contents.range(place..).count() as u64));
    }

    /// Claims a job as the guide does, from either end. The formula does not cover the commit.
    fn check_transaction(&mut self, store: &Store) {
        let is_backward = self.rng.random();
        let mut txn = store.begin().unwrap();
        let claim = || {
            let mut jobs = txn.range(..);
            let Some((key, _)) = if is_backward { jobs.next_back() } else { jobs.next() }.transpose()? else {
                return Ok(None);
            };
            txn.delete(&key).map(|()| Some(key))
        };
        let claimed = self.read("claim", (0, 2), claim).unwrap();
        txn.commit().unwrap();
        let contents = &mut self.state.contents;
        let expected = if is_backward { contents.pop_last() } else { contents.pop_first() };
        assert_eq!(claimed, expected.map(|(key, _)| key.to_vec()));
        self.state.changes += 1;
        self.state.revision = store.revision().unwrap();
    }
}

fn run(seed: u64) {
    let (shape, is_blind) = (SHAPES[seed as usize % SHAPES.len()], seed / SHAPES.len() as u64 % 2 == 1);
    let name = format!("seed {seed}, {shape:?}, blind: {is_blind}");
    let rng = ChaCha8Rng::seed_from_u64(seed);
    let mut model =
        Model { rng, name, is_blind, state: State::default(), batch: Batch::new(), reads: 0, table_steps: 0 };
    let options = Options::new().sync_writes(false).compression(false);
    let options = in_memory_of(options, if is_blind { 4 << 20 } else { 1 << 30 });
    let dir = memory_dir();
    let mut store = options.open(&dir).unwrap();

    for round in 0..ROUNDS {
        let held = (round > 0).then(|| (store.view().unwrap(), model.state.clone()));
        let mut recent = State::default();
        for number in round * CHANGES_PER_ROUND..(round + 1) * CHANGES_PER_ROUND {
            model.change(shape, number);
            if (number + 1).is_multiple_of(500) {
                model.commit(&store);
                model.check_transaction(&store);
                recent = model.state.clone();
                model.check_transaction(&store);
            }
        }
        if let Some((view, state)) = held {
            model.check_view(&view, &state, 0);
        }

        match model.rng.random_range(0..4) {
            0 => store.compact(recent.revision).unwrap(),
            1 => {
                store.close().unwrap();
                store = options.open(&dir).unwrap();
            }
            2 if round < ROUNDS * 3 / 4 => {
                store.defragment().unwrap();
                // The newest revision is a deletion, so no put is left in the young layer.
                model.state.blind_puts = 0;
                recent = model.state.clone();
                let place = model.place();
                model.put(place);
                model.commit(&store);
            }
            _ => {}
        }
        let state = model.state.clone();
        for _ in 0..sized(15, 200) {
            model.check_view(&store.view().unwrap(), &state, 0);
            if recent.revision >= store.oldest_revision().unwrap() {
                model.check_view(
                    &store.view_at(recent.revision).unwrap(),
                    &recent,
                    state.changes - recent.changes,
                );
            }
        }
    }
}

#[test]
fn each_read_stays_within_its_formula() {
    seeds(0..sized(2, 6) * SHAPES.len() as u64).for_each(run);
}
