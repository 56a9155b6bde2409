//! Steps of maintenance with a fake clock.

mod sweep;

use std::sync::atomic::{AtomicU64, Ordering};

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::*;
use crate::btree::Options;
use crate::mvcc::Applied;
use crate::tests::memory_file;
use crate::{
    BackgroundWriteDone, BaseShape, Error, Goal, READ_AHEAD_BYTES, ReadAhead, SliceKind, Sweepers, Swept,
};

const KEYS: u64 = 4096;
const VALUE_BYTES: u64 = 500;
const MAX_BACKOFF: Duration = Duration::from_millis(100);

/// Runs the background work between two steps, with a fake clock that advances on each read.
struct Fixture {
    store: Store,
    schedules: Schedules,
    next: Next,
    now: Instant,
    /// The time between two reads of the clock.
    tick: Duration,
    /// The bytes that background writes have written and read back.
    transferred_bytes: u64,
    /// The steps of the sweep that have run, and whose results no step of maintenance has taken.
    swept: Vec<Swept>,
    /// The steps of the sweep so far.
    sweeps: u64,
}

/// What the next step gets.
#[derive(Default)]
struct Next {
    written: Option<Result<BackgroundWriteDone, Error>>,
    read: Option<ReadAhead>,
    holds_compaction: bool,
    /// The running steps of the sweep do not end yet.
    is_sweep_slow: bool,
    wants_checkpoint: bool,
}

/// What a step has done.
struct Step {
    taken: Option<WriteOutcome>,
    memory: MemoryPressure,
    slices: Slices,
}

impl Fixture {
    /// The data of the tests fills several partitions.
    fn empty(policy: CheckpointPolicy, tick: Duration) -> Fixture {
        let mut store = Store::open(Arc::new(memory_file()), Options::default()).unwrap();
        store.set_base_shape(BaseShape { partition_bytes: 512 << 10, ..BaseShape::default() });
        let now = Instant::now();
        let schedules = Schedules::new(policy, now);
        Fixture {
            store,
            schedules,
            next: Next::default(),
            now,
            tick,
            transferred_bytes: 0,
            swept: Vec::new(),
            sweeps: 0,
        }
    }

    /// A store with 16 MiB of changes.
    fn new(policy: CheckpointPolicy, tick: Duration) -> Fixture {
        Fixture::empty(policy, tick).filled()
    }

    fn filled(mut self) -> Fixture {
        for key in 0..KEYS {
            let mut write = self.store.begin();
            write.put(&key.to_be_bytes(), &[b'v'; 4 << 10], 0).unwrap();
            write.finish().unwrap();
        }
        self.store.publish();
        self
    }

    /// Applies a batch of puts.
    fn put_all(&mut self, keys: impl Iterator<Item = u64>) {
        let store = &mut self.store;
        for key in keys {
            let mut write = store.begin();
            write.put(&key.to_be_bytes(), &[0; VALUE_BYTES as usize], 0).unwrap();
            write.finish().unwrap();
        }
        store.set_applied(Applied { index: store.revision() as u64, ..store.applied() });
        store.publish();
    }

    fn step(&mut self) -> Step {
        let Fixture { store, schedules, next, now, tick, transferred_bytes, swept, sweeps } = self;
        let Next { written, read, holds_compaction, is_sweep_slow, wants_checkpoint } = std::mem::take(next);
        let mut clock = || {
            *now += *tick;
            *now
        };
        let began = clock();
        if let Some(ahead) = read {
            schedules.complete_read(store, ahead);
        }
        let taken = written.map(|written| schedules.complete_write(store, written, began).unwrap());
        if !is_sweep_slow {
            swept.drain(..).for_each(|swept| schedules.complete_sweep(store, swept).unwrap());
        }
        let slices = schedules.run_slices(store, began, holds_compaction, &mut clock).unwrap();
        while !holds_compaction && let Some(step) = schedules.begin_sweep(store, Sweepers::MAX_STEPS).unwrap()
        {
            swept.push(step.run());
            *sweeps += 1;
        }
        let read = schedules.begin_read(store);
        let write = schedules.begin_write(store, began, wants_checkpoint).unwrap();
        next.written = write.map(|write| write.run(&mut |bytes| *transferred_bytes += bytes));
        next.read = read.map(|ahead| ahead.read(&store.reader().view(), READ_AHEAD_BYTES).unwrap());
        Step { taken, memory: schedules.pressure(), slices }
    }

    /// Runs steps until `condition` holds, and returns the last output. The clock advances after an idle step.
    fn until(&mut self, what: &str, condition: impl Fn(&Step, &Store) -> bool) -> Step {
        for _ in 0..10_000 {
            let output = self.step();
            if condition(&output, &self.store) {
                return output;
            }
            self.now += Duration::from_millis(if output.slices.again { 0 } else { 10 });
        }
        panic!("never: {what}");
    }

    /// Runs only the steps that the schedules asks for, and one after each background job. Returns their outputs,
    /// each with the whole seconds since this call.
    fn until_idle(&mut self) -> Vec<(u64, Step)> {
        let begun = self.now;
        let mut steps = Vec::new();
        while steps.len() < 10_000 {
            let output = self.step();
            steps.push(((self.now - begun).as_secs(), output));
            match self.schedules.time_to_next_step(MAX_BACKOFF) {
                _ if self.next.written.is_some() || !self.swept.is_empty() => {}
                Some(delay) => self.now += delay,
                None => return steps,
            }
        }
        panic!("it always asks for another step");
    }

    fn compacting(mut self) -> Fixture {
        self.compact();
        self.store.checkpoint_now().unwrap();
        self
    }

    fn compact(&mut self) {
        for key in (0..KEYS).filter(|key| key % 4 != 0) {
            let mut write = self.store.begin();
            write.delete(&key.to_be_bytes()).unwrap();
            write.finish().unwrap();
        }
        self.store.publish();
        self.store.compact(self.store.revision()).unwrap();
    }
}

/// A store whose compaction has begun after a checkpoint.
fn compacting(tick: Duration) -> Fixture {
    Fixture::new(CheckpointPolicy::default(), tick).compacting()
}

#[test]
fn the_file_grows_for_an_early_write_in_the_background() {
    let Fixture { mut store, mut schedules, now, .. } =
        Fixture::new(CheckpointPolicy::default(), Duration::ZERO);
    loop {
        schedules.run_slices(&mut store, now, false, &mut || now).unwrap();
        let file_bytes = store.sizes().file_bytes;
        let Some(write) = schedules.begin_write(&mut store, now, false).unwrap() else { break };
        assert_eq!(store.sizes().file_bytes, file_bytes);
        schedules.complete_write(&mut store, write.run(&mut |_| ()), now).unwrap();
    }
    assert!(store.checkpoint_backlog().whole_bytes < 4 << 20, "most of the 16 MiB are written");
}

#[test]
fn writes_pause_and_then_stop_while_their_extents_are_not_written() {
    // The unit of the backlog is 2 MiB.
    let policy = CheckpointPolicy { dirty_bytes: 8 << 20, ..CheckpointPolicy::default() };
    let mut fixture = Fixture::empty(policy, Duration::ZERO);
    let mut states = Vec::new();
    let mut unfinished_write = None;
    for batch in 0..29 {
        fixture.put_all(batch * 2000..(batch + 1) * 2000);
        let memory = fixture.step().memory;
        unfinished_write = fixture.next.written.take().or(unfinished_write);
        let Fixture { schedules, .. } = &fixture;
        let pause = schedules.backpressure.pause();
        assert_eq!(memory == MemoryPressure::Full, pause.is_some() || schedules.backpressure.is_at_limit());
        assert!(pause.is_none_or(|pause| schedules.time_to_next_step(Duration::MAX) <= Some(pause)));
        states.push((pause.is_some(), schedules.backpressure.is_at_limit()));
    }
    states.dedup();
    assert_eq!(states, [(false, false), (true, false), (true, true)]);

    fixture.next.written = unfinished_write;
    fixture.until("writes continue", |output, _| output.memory == MemoryPressure::Normal);
}

#[test]
fn a_compaction_at_full_speed_has_no_rate_limit() {
    let [normal, full_speed] = [false, true].map(|is_full_speed| {
        let mut fixture = compacting(Duration::from_millis(2));
        fixture.schedules.is_full_speed = is_full_speed;
        fixture.until("the compaction ends", |_, store| !store.compaction_pending());
        assert_eq!(fixture.schedules.rate() == u64::MAX, is_full_speed);

        let view = fixture.store.reader().view();
        assert!(view.is_compacted());
        assert_eq!(view.contents().audit().unwrap(), [""; 0]);
        view.contents().hash_all().unwrap()
    });
    assert_eq!(full_speed, normal);
}

#[test]
fn at_full_speed_a_compaction_is_not_interrupted_by_a_checkpoint_or_a_defragmentation() {
    let mut fixture = compacting(Duration::from_millis(20));
    fixture.put_all(0..1);
    fixture.schedules.is_full_speed = true;
    fixture.schedules.defragmenter.request(Goal::Erase);
    let generation = fixture.store.working.tree.generation();
    fixture.until("the compaction ends", |output, store| {
        let has_defragmented = output.slices.timed.iter().any(|slice| slice.work == SliceKind::Defragment);
        assert!(!has_defragmented || !store.compaction_pending());
        !store.compaction_pending()
    });
    assert_eq!(fixture.store.working.tree.generation(), generation);
    fixture.until("the defragmentation ends", |output, _| output.slices.defragmented.is_some());
}

#[test]
fn at_full_speed_a_checkpoint_starts_when_it_frees_much() {
    let mut fixture = Fixture::empty(CheckpointPolicy::default(), Duration::ZERO);
    for _ in 0..70 {
        let mut write = fixture.store.begin();
        write.put(b"key", &vec![0; 1 << 20], 0).unwrap();
        write.finish().unwrap();
    }
    fixture.store.checkpoint_now().unwrap();
    fixture.store.compact(fixture.store.revision()).unwrap();
    while !fixture.store.compact_slice(1024).unwrap().done {}
    fixture.store.publish();

    for is_full_speed in [false, true] {
        fixture.schedules.is_full_speed = is_full_speed;
        fixture.step();
        let has_checkpointed = matches!(fixture.next.written, Some(Ok(BackgroundWriteDone::Checkpoint(_))));
        assert_eq!(has_checkpointed, is_full_speed);
    }
}

#[test]
fn the_steps_of_a_sweep_cause_one_checkpoint_after_their_end() {
    let mut fixture = compacting(CheckpointPolicy::default().spacing / 10);
    let generation = fixture.store.working.tree.generation();
    let began = fixture.now;
    fixture.until("the compaction ends", |_, store| !store.compaction_pending());
    assert!(fixture.now - began > CheckpointPolicy::default().spacing, "{:?}", fixture.now - began);
    assert_eq!(fixture.store.working.tree.generation(), generation);
    fixture.until("a checkpoint", |_, store| store.is_checkpointed());
}

#[test]
fn the_writer_shares_the_device_only_under_a_light_load() {
    let mut fixture = Fixture::empty(CheckpointPolicy::default(), Duration::ZERO);
    fixture.step();
    for (puts, expected) in [(0, false), (500, true), (2000, false), (1, true), (0, false)] {
        fixture.put_all(0..puts);
        fixture.now += Duration::from_millis(250);
        fixture.step();
        assert_eq!(fixture.schedules.should_share_device(&fixture.store), expected, "{puts} puts");
    }
}

#[test]
fn steps_checkpoint_compact_and_defragment_a_store() {
    let mut fixture = Fixture::new(CheckpointPolicy::default(), Duration::from_micros(10));
    let changed = fixture.store.memory_bytes();
    fixture.until("extents", |output, _| matches!(output.taken, Some(WriteOutcome::Extents)));
    fixture.until("readers find them in the file", |_, store| store.memory_bytes() < changed / 2);
    fixture.until("a checkpoint", |output, _| matches!(output.taken, Some(WriteOutcome::Checkpoint { .. })));
    fixture.until("nothing is left in memory", |_, store| store.memory_bytes() < 1 << 20);

    fixture.compact();
    for _ in 0..100 {
        fixture.next.holds_compaction = true;
        assert!(fixture.step().slices.compacted.is_none(), "compaction is paused");
    }
    fixture.until("the end of the compaction", |output, store| {
        output.slices.compacted.is_some() && !store.compaction_pending()
    });
    fixture.schedules.defragmenter.request(Goal::Erase);
    let report = fixture
        .until("a defragmentation", |output, _| output.slices.defragmented.is_some())
        .slices
        .defragmented;
    assert!(report.is_some_and(|it| it.after.file_bytes < it.before.file_bytes), "{report:?}");
    assert!(!fixture.schedules.defragmenter.is_running() && !fixture.store.compaction_pending());
}

#[test]
fn an_automatic_defragmentation_ends_when_writes_would_fill_the_space_again() {
    for has_writes in [false, true] {
        let mut fixture = Fixture::new(CheckpointPolicy::default(), Duration::from_micros(10));
        fixture.until("a checkpoint", |_, store| store.is_checkpointed());
        fixture.compact();
        fixture.schedules.defragmenter.enable_automatic(fixture.now);
        fixture.until("its start", |step, _| step.slices.defragmenting.is_some());
        if has_writes {
            fixture.put_all(0..KEYS);
        }
        let step = fixture.until("its end", |step, _| step.slices.defragmented.is_some());
        let run = step.slices.defragmented.unwrap();
        assert_eq!(run.after.file_bytes >= run.before.file_bytes, has_writes, "{run:?}");
    }
}

#[test]
fn a_defragmentation_that_shrinks_erases_only_if_another_request_needs_that() {
    let (shrink, erase) = (Goal::Shrink, Goal::Erase);
    for (first, second, erases) in [(shrink, shrink, false), (shrink, erase, true), (erase, shrink, true)] {
        for steps_between in [0, 1] {
            let mut fixture = compacting(Duration::from_micros(10));
            fixture.until_idle();
            fixture.schedules.defragmenter.request(first);
            (0..steps_between).for_each(|_| _ = fixture.step());
            fixture.schedules.defragmenter.request(second);
            let report = fixture
                .until("it ends", |output, _| output.slices.defragmented.is_some())
                .slices
                .defragmented;
            assert!(report.is_some_and(|it| it.after.file_bytes < it.before.file_bytes / 2), "{report:?}");
            assert_eq!(fixture.store.working.tree.has_begun_erasure(), erases);
        }
    }
}

#[test]
fn an_owner_that_sleeps_as_long_as_it_may_misses_no_work() {
    let policy = CheckpointPolicy::default();
    let mut fixture = Fixture::new(policy, Duration::from_micros(10));
    let mut seconds: Vec<_> = fixture.until_idle().into_iter().map(|(second, _)| second).collect();
    seconds.dedup();
    assert_eq!(seconds, [0, 5], "it sleeps until the checkpoint is due");
    assert!(fixture.store.is_checkpointed() && fixture.store.memory_bytes() < 1 << 20);

    fixture.schedules = Schedules::new(policy, fixture.now);
    fixture.schedules.defragmenter.enable_automatic(fixture.now);
    fixture.compact();
    let steps = fixture.until_idle();
    let started = steps.iter().find_map(|(second, output)| output.slices.defragmenting.and(Some(*second)));
    assert_eq!(started, Some(10), "a defragmentation starts when it is due");
    let report = steps.iter().find_map(|(_, output)| output.slices.defragmented);
    assert!(report.is_some_and(|it| it.after.file_bytes < it.before.file_bytes), "{report:?}");
    assert!(fixture.store.is_checkpointed() && !fixture.store.compaction_pending());
}

#[test]
fn an_idle_store_needs_steps_only_to_expire_verifications() {
    let mut fixture = Fixture::new(CheckpointPolicy::default(), Duration::from_micros(10));
    fixture.step();
    assert_eq!(fixture.schedules.idle_time(fixture.now), Duration::ZERO);
    fixture.until_idle();
    for _ in 0..3 {
        fixture.now += fixture.schedules.idle_time(fixture.now);
        fixture.step();
        let idle_time = fixture.schedules.idle_time(fixture.now);
        assert!(
            (VERIFICATION_LIFETIME * 9 / 10..=VERIFICATION_LIFETIME).contains(&idle_time),
            "{idle_time:?}"
        );
    }
}

#[test]
fn only_a_verification_starts_the_timer_for_its_expiry() {
    let mut fixture = Fixture::new(CheckpointPolicy::default(), Duration::from_micros(10));
    fixture.until_idle();
    assert!(fixture.store.reader().view().get(&0_u64.to_be_bytes(), 0).unwrap().is_some());
    fixture.step();
    let wakeups = Arc::new(AtomicU64::new(0));
    let count = Arc::clone(&wakeups);
    let wake: Arc<dyn Fn() + Send + Sync> = Arc::new(move || _ = count.fetch_add(1, Ordering::Relaxed));
    fixture.store.wake_on_verification(&wake);
    for round in 1..=3 {
        for _ in 0..2 {
            let idle_time = fixture.schedules.idle_time(fixture.now);
            assert!(idle_time <= VERIFICATION_LIFETIME, "round {round}: {idle_time:?}");
            fixture.now += idle_time;
            fixture.step();
        }
        assert_eq!(fixture.schedules.idle_time(fixture.now), Duration::MAX, "round {round}");
        let view = fixture.store.reader().view();
        let read = crate::count_pages(|| {
            (0..100_u64).for_each(|key| assert!(view.get(&key.to_be_bytes(), 0).unwrap().is_some()));
        });
        assert!(read.index > 1, "the earlier verifications have expired");
        assert_eq!(wakeups.load(Ordering::Relaxed), round);
        fixture.step();
    }
}

#[test]
fn work_that_cannot_continue_is_polled_with_backoff() {
    let mut fixture = Fixture::new(CheckpointPolicy::default(), Duration::from_micros(10));
    fixture.until_idle();
    fixture.compact();
    let mut delays = Vec::new();
    for _ in 0..1000 {
        fixture.next.holds_compaction = true;
        fixture.step();
        delays.push(fixture.schedules.time_to_next_step(MAX_BACKOFF).unwrap().as_millis());
    }
    delays.dedup();
    assert!(delays.ends_with(&[8, 16, 32, 64, 100]), "{delays:?}");
}

#[test]
fn memory_is_populated_only_on_request_and_only_a_little_ahead() {
    let mut fixture = Fixture::new(CheckpointPolicy::default(), Duration::from_micros(10));
    let Fixture { store, schedules, .. } = &mut fixture;
    assert!(schedules.begin_read(store).is_none());
    schedules.begin_memory_read(store).unwrap().read(&store.reader().view(), READ_AHEAD_BYTES).unwrap();
    assert!(schedules.begin_memory_read(store).is_none(), "one at a time");
    let ranges: Vec<_> = std::iter::from_fn(|| store.working.tree.slots_to_populate()).take(100).collect();
    assert!(ranges.is_sorted_by(|one, next| one.first + one.pages <= next.first), "{ranges:?}");
    assert!((1024..3072).contains(&ranges.iter().map(|range| range.pages).sum::<u32>()), "{ranges:?}");
    let view = store.reader().view();
    let value = |key: u64| view.get(&key.to_be_bytes(), 0).unwrap().unwrap().copy_value().unwrap();
    assert!((0..KEYS).all(|key| value(key)[..] == [b'v'; 4 << 10]));
    drop(view);

    fixture.until("nothing is left in memory", |_, store| store.memory_bytes() < 1 << 20);
    while fixture.store.release_memory() {}
    assert_eq!(fixture.store.working.tree.slots_to_populate(), None);
}

#[test]
fn requests_come_first_unless_memory_runs_out() {
    // Longer than the time budget under load.
    let mut fixture = Fixture::new(CheckpointPolicy::default(), Duration::from_micros(300));
    fixture.store.checkpoint_now().unwrap();
    fixture.schedules.defragmenter.request(Goal::Erase);
    let slices = |fixture: &mut Fixture, index| {
        fixture.store.set_applied(Applied { index, ..fixture.store.applied() });
        fixture.step().slices.timed.len()
    };
    let worked: Vec<usize> = (1..=100).map(|index| slices(&mut fixture, index)).collect();
    assert!(worked.iter().all(|&slices| slices <= 1), "{worked:?}");
    let share = worked.iter().sum::<usize>();
    assert!((10..=50).contains(&share), "{worked:?}");
    assert_eq!(fixture.schedules.rate(), CHECKPOINT_RATE);

    // Writes are rejected at 32 MiB at the earliest, and three quarters of that is urgent.
    let small = CheckpointPolicy { dirty_bytes: 1 << 20, ..CheckpointPolicy::default() };
    let mut fixture = Fixture::new(small, Duration::from_micros(300));
    let output = fixture.step();
    assert!(output.memory > MemoryPressure::Normal);
    assert!(fixture.schedules.rate() > CHECKPOINT_RATE);
}

mod long {
    use super::*;

    /// Random puts into an empty store, and after every ten seconds a compaction to the revision of ten seconds before.
    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn under_a_load_that_never_ends_the_file_the_memory_and_the_work_level_off() {
        const PUTS_A_SECOND: u64 = 400;
        let policy = CheckpointPolicy { dirty_bytes: 2 << 20, ..CheckpointPolicy::default() };
        let mut fixture = Fixture::empty(policy, Duration::from_micros(10));
        fixture.schedules = Schedules::new(policy, fixture.now);
        fixture.schedules.defragmenter.enable_automatic(fixture.now);
        let rng = &mut ChaCha8Rng::seed_from_u64(1);
        let mut marked = 1;
        // For each minute: the file, the peaks of the data and the memory, and the bytes written for a put.
        let mut minutes = Vec::new();
        for _ in 0..6 {
            let mut data = 0;
            let mut memory = 0;
            for tenth in 1..=600 {
                fixture.put_all((0..PUTS_A_SECOND / 10).map(|_| rng.random_range(0..3 * KEYS)));
                let store = &mut fixture.store;
                if tenth % 100 == 0 {
                    store.compact(std::mem::replace(&mut marked, store.revision())).unwrap();
                    store.publish();
                }
                data = data.max(store.data_bytes());
                memory = memory.max(store.memory_bytes());
                fixture.now += Duration::from_millis(100);
                assert!(fixture.step().slices.defragmenting.is_none(), "the load needs the free pages");
            }
            let written = std::mem::take(&mut fixture.transferred_bytes) / 2 / (60 * PUTS_A_SECOND);
            minutes.push([fixture.store.sizes().file_bytes, data, memory, written]);
        }
        let earlier = minutes[3];
        let last @ [file, data, .., written] = minutes[5];
        assert!(earlier.iter().zip(last).all(|(earlier, last)| last <= earlier + earlier / 4), "{minutes:?}");
        // These two minutes have written 25 MB of records.
        assert!(file - earlier[0] <= 3 << 20 && file <= 4 * data, "{minutes:?}");
        assert!(written < 7 * VALUE_BYTES / 2, "{minutes:?}");
    }
}

#[test]
fn an_idle_store_keeps_little_memory_for_later_changes() {
    let mut fixture = Fixture::new(CheckpointPolicy::default(), Duration::from_micros(1));
    fixture.until_idle();
    let slots = fixture.store.working.tree.resident_free_slots();
    assert!(slots <= 64 && fixture.store.memory_bytes() == 0, "{slots} slots");
}
