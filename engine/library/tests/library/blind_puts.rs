//! A store beyond its memory puts without looking a key up. No reader sees a difference.

use graven::{Batch, Entry, Event, Feed, KeyRange, Options, Retention, Store, Watcher};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use tempfile::TempDir;

use crate::setup::{in_memory_of, new_store, with_small_segments};

const KEYS: u32 = 600;

fn key(number: u32) -> String {
    format!("t/{number:04}")
}

fn options(memory_bytes: u64) -> Options {
    in_memory_of(with_small_segments().compression(false).retention(Retention::All), memory_bytes)
}

/// A key with its value, revisions and version.
type Described = (Vec<u8>, Vec<u8>, [i64; 3]);

fn describe(entry: Entry<'_, impl AsRef<[u8]>>) -> Described {
    (
        entry.key.to_vec(),
        entry.value.as_ref().to_vec(),
        [entry.create_revision, entry.mod_revision, entry.version],
    )
}

fn drain(watcher: &mut Watcher) -> Vec<Event> {
    std::iter::from_fn(|| watcher.try_recv().unwrap()).flatten().collect()
}

struct Subject {
    /// They have the same events, with or without the previous values.
    watchers: [Watcher; 2],
    feed: Feed,
    store: Store,
    _dir: TempDir,
}

impl Subject {
    fn new(memory_bytes: u64) -> Subject {
        let (_dir, store) = new_store(&options(memory_bytes));
        store.put("ballast", vec![1; 2 << 20]).unwrap();
        store.member().checkpoint().unwrap();
        let watchers = [store.watch("t/"..).unwrap(), store.watch("t/"..).unwrap().with_previous()];
        Subject { watchers, feed: store.feed("feed", "t/"..).unwrap().with_previous(), store, _dir }
    }

    /// The events since `after`, as each kind of reader gets them.
    fn events(&mut self, after: i64) -> [Vec<Event>; 4] {
        let mut late = self.store.watch_after("t/".., after).unwrap().with_previous();
        let [plain, with_previous] = self.watchers.each_mut().map(drain);
        let events = [plain, with_previous, drain(&mut self.feed), drain(&mut late)];
        self.feed.acknowledge(self.store.revision().unwrap()).unwrap();
        events
    }

    fn state(&self, revision: i64) -> (Vec<Option<Described>>, Vec<Described>, [u64; 2]) {
        let view = self.store.view_at(revision).unwrap();
        let entries = (0..KEYS).map(|number| view.entry(key(number)).unwrap().map(describe)).collect();
        let range = view.range("t/"..).map(|entry| describe(entry.unwrap())).collect();
        let counts = [KeyRange::from(..), KeyRange::from(key(100)..key(333))];
        (entries, range, counts.map(|range| view.count(range).unwrap()))
    }

    fn count_blind_puts(&self, after: i64) -> usize {
        let view = self.store.member().reader().view();
        let mut changes = view.changes(after + 1);
        std::iter::from_fn(|| changes.try_next().unwrap().map(|change| change.is_blind()))
            .filter(|is| *is)
            .count()
    }
}

#[test]
fn blind_and_reading_puts_give_the_same_answers() {
    let seed = 1;
    println!("seed {seed}");
    let rng = &mut ChaCha8Rng::seed_from_u64(seed);
    let mut subjects = [1 << 20, 64 << 30].map(Subject::new);
    let mut blind_puts = [0; 2];
    for round in 0..10 {
        let before = subjects[0].store.revision().unwrap();
        for _ in 0..30 {
            let mut batch = Batch::new();
            for number in
                (0..10).map(|tenth| tenth * KEYS / 10 + rng.random_range(0..KEYS / 10)).collect::<Vec<_>>()
            {
                let len = if rng.random_bool(0.01) { 40_000 } else { rng.random_range(0..1500) };
                match rng.random_bool(0.1) {
                    true => batch.delete(key(number)),
                    false => batch.put(key(number), vec![rng.random::<u8>(); len]),
                };
            }
            subjects.iter().for_each(|subject| _ = subject.store.write(&batch).unwrap());
        }

        let [blind, reading] = &mut subjects;
        let now = reading.store.revision().unwrap();
        let events = reading.events(before);
        assert!(
            events.iter().all(|events| events.len() > 200) && blind.events(before) == events,
            "round {round}"
        );
        for revision in [before, now - 7, now] {
            assert!(blind.state(revision) == reading.state(revision), "round {round} at {revision}");
        }
        assert_eq!(
            blind.store.stats().unwrap().tables["t"].keys,
            reading.store.stats().unwrap().tables["t"].keys
        );

        let compact_at = now - rng.random_range(0..20);
        for (subject, blind_puts) in subjects.iter().zip(&mut blind_puts) {
            *blind_puts += subject.count_blind_puts(before);
            subject.store.compact(compact_at).unwrap();
            if round % 3 < 2 {
                subject.store.member().wait_for_compaction().unwrap();
            }
        }
    }
    assert!(blind_puts[0] > 500 && blind_puts[1] == 0, "{blind_puts:?}");
}
