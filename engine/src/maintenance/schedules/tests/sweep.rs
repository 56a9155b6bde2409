//! What the schedule of the sweep promises, whatever its constants are.

use super::*;

const TICK: Duration = Duration::from_micros(10);
const LARGE_VALUE_BYTES: usize = 4 << 10;
const BATCH: usize = 128;

impl Fixture {
    /// Replaces the values of random keys, and compacts all history.
    fn update_and_compact(&mut self, rng: &mut ChaCha8Rng) {
        let store = &mut self.store;
        for _ in 0..BATCH {
            let mut write = store.begin();
            write.put(&rng.random_range(0..KEYS).to_be_bytes(), &[b'w'; LARGE_VALUE_BYTES], 0).unwrap();
            write.finish().unwrap();
        }
        store.set_applied(Applied { index: store.revision() as u64, ..store.applied() });
        store.compact(store.revision()).unwrap();
        store.publish();
    }

    /// A store whose keys are all in the base, and whose partitions have deltas.
    fn with_deltas() -> Fixture {
        let mut fixture = Fixture::new(CheckpointPolicy::default(), TICK);
        let rng = &mut ChaCha8Rng::seed_from_u64(1);
        for _ in 0..3 {
            fixture.update_and_compact(rng);
            fixture.until_idle();
        }
        assert!(fixture.store.has_deltas().unwrap());
        fixture
    }

    fn hash(&self) -> u32 {
        let view = self.store.reader().view();
        assert_eq!(view.audit().unwrap(), [""; 0]);
        view.hash_kv(0).unwrap().hash
    }
}

/// Writes twelve times the data, and pauses only while it is told to. Returns the number of pauses that were for the sweep.
fn assert_history_levels_off(is_sweep_slow: bool) -> u32 {
    const BATCHES: usize = 12 * KEYS as usize / BATCH;
    let mut fixture = compacting(TICK);
    fixture.until_idle();
    let rng = &mut ChaCha8Rng::seed_from_u64(1);
    let mut peaks = [0; 2];
    let mut pauses = 0;
    for batch in 0..BATCHES {
        fixture.update_and_compact(rng);
        let peak = &mut peaks[2 * batch / BATCHES];
        *peak = fixture.store.working.state.history_bytes.max(*peak);

        // The writes never rest for long enough to count as idle.
        fixture.now += Duration::from_millis(10);
        for step in 0.. {
            fixture.next.is_sweep_slow = is_sweep_slow && step == 0;
            if fixture.step().memory < MemoryPressure::Full {
                break;
            }
            assert!(step < 100, "batch {batch}: the writes do not continue");
            pauses += u32::from(step == 0 && fixture.schedules.waits_only_for_sweep());
            fixture.now += fixture.schedules.backpressure.pause().unwrap_or_default();
        }
    }
    let written = (BATCHES * BATCH * LARGE_VALUE_BYTES) as u64;
    assert!(peaks[1] <= peaks[0] + peaks[0] / 4 && peaks[1] < written / 4, "{peaks:?} of {written} bytes");
    fixture.hash();
    pauses
}

#[test]
fn under_steady_writes_the_history_levels_off_and_no_write_waits_for_a_fast_sweep() {
    assert_eq!(assert_history_levels_off(false), 0);
}

/// The worst case of any rate: a step ends only while no write is accepted.
#[test]
fn writes_that_outrun_the_sweep_wait_for_it_and_continue() {
    assert!(assert_history_levels_off(true) > 0);
}

#[test]
fn without_writes_the_sweep_finishes_and_then_does_nothing() {
    let mut fixture = Fixture::with_deltas();
    // This is far less than a rotation.
    fixture.put_all(0..1);
    fixture.store.compact(fixture.store.revision()).unwrap();
    fixture.store.publish();
    let hash = fixture.hash();
    fixture.until_idle();
    assert!(!fixture.store.compaction_pending() && fixture.store.is_checkpointed());
    assert_eq!((fixture.store.unswept_bytes(), fixture.store.working.tree.has_lent_pages()), (0, false));

    let work = |fixture: &Fixture| {
        (fixture.sweeps, fixture.transferred_bytes, fixture.store.working.tree.generation())
    };
    let before = work(&fixture);
    for _ in 0..100 {
        fixture.now += Duration::from_secs(60);
        fixture.step();
        assert_eq!(fixture.schedules.time_to_next_step(MAX_BACKOFF), None);
    }
    assert_eq!((work(&fixture), fixture.hash()), (before, hash));
}

#[test]
fn deltas_are_folded_for_readers_and_only_for_them() {
    let mut fixture = Fixture::with_deltas();
    fixture.now += Duration::from_secs(3600);
    fixture.until_idle();
    assert!(fixture.store.has_deltas().unwrap(), "nobody has read");

    let read_all = |fixture: &mut Fixture| {
        let view = fixture.store.reader().view();
        (0..KEYS).for_each(|key| assert!(view.get(&key.to_be_bytes(), 0).unwrap().is_some()));
        drop(view);
        fixture.until_idle();
    };
    let hash = fixture.hash();
    for round in 0.. {
        if !fixture.store.has_deltas().unwrap() {
            break;
        }
        assert!(round < 100, "the deltas stay");
        read_all(&mut fixture);
    }

    let sweeps = fixture.sweeps;
    read_all(&mut fixture);
    assert_eq!((fixture.sweeps, fixture.hash()), (sweeps, hash), "a partition without deltas is left alone");
}

#[test]
fn the_sweep_takes_over_at_every_point_of_the_compaction_of_an_earlier_release() {
    let mut hashes = Vec::new();
    // It has yet to reach the deletions, is among them, or has ended.
    for (scanned, has_dropped) in [(0, false), (KEYS + KEYS / 2, true), (2 * KEYS, true)] {
        let file = Arc::new(memory_file());
        let open = || Store::open(file.clone(), Options::default()).unwrap();
        let earlier = Fixture { store: open(), ..Fixture::empty(CheckpointPolicy::default(), TICK) };
        earlier.filled().compacting().store.close_as_earlier_release(scanned as i64).unwrap();

        let mut fixture = Fixture { store: open(), ..Fixture::empty(CheckpointPolicy::default(), TICK) };
        assert_eq!(fixture.store.working.state.dropped_bytes > 0, has_dropped);
        hashes.push(fixture.hash());
        fixture.until_idle();
        let state = fixture.store.working.state;
        assert!(
            !fixture.store.compaction_pending() && state.dropped_bytes == 0 && state.history_bytes < 1 << 10
        );
        hashes.push(fixture.hash());
    }
    hashes.dedup();
    assert_eq!(hashes.len(), 1);
}

/// The compacted history that the sweep has not moved, after heavy writes to a store of many partitions.
fn unswept_after_writes(memory_bytes: u64) -> (Fixture, u64) {
    let mut fixture = Fixture::empty(CheckpointPolicy::default(), TICK);
    fixture.store.set_base_shape(BaseShape { partition_bytes: 32 << 10, ..BaseShape::default() });
    fixture.store.set_process_memory(memory_bytes);
    let mut fixture = fixture.filled();
    let rng = &mut ChaCha8Rng::seed_from_u64(1);
    fixture.update_and_compact(rng);
    fixture.until_idle();
    let mut least = u64::MAX;
    for batch in 0..96 {
        fixture.update_and_compact(rng);
        fixture.now += Duration::from_millis(10);
        (0..16).for_each(|_| _ = fixture.step());
        if batch >= 64 {
            least = least.min(fixture.store.unswept_bytes());
        }
    }
    (fixture, least)
}

#[test]
fn the_sweep_lags_behind_heavy_writes_only_in_ample_memory_and_catches_up_without_them() {
    let (mut fixture, ample) = unswept_after_writes(u64::MAX);
    let (_, small) = unswept_after_writes(68 << 20);
    assert!(ample > small + (8 << 20) && ample < small + (32 << 20), "{ample} {small}");
    let hash = fixture.hash();
    fixture.until_idle();
    assert_eq!((fixture.store.unswept_bytes(), fixture.hash()), (0, hash));
}

#[test]
fn an_idle_store_beyond_the_memory_folds_its_large_deltas_after_a_while() {
    let mut fixture = Fixture::with_deltas();
    let hash = fixture.hash();
    assert!(fixture.store.sweep.has_large_deltas());
    fixture.store.set_process_memory(16 << 20);
    fixture.until_idle();
    assert!(!fixture.store.sweep.has_large_deltas());
    assert_eq!(fixture.hash(), hash);

    let rng = &mut ChaCha8Rng::seed_from_u64(2);
    (0..4).for_each(|_| fixture.update_and_compact(rng));
    for (hours, has_large_deltas) in [(0, true), (5, true), (1, false)] {
        fixture.now += Duration::from_secs(hours * 3600);
        fixture.until_idle();
        assert_eq!(fixture.store.sweep.has_large_deltas(), has_large_deltas, "after {hours} more hours");
    }
}

#[test]
fn gets_beyond_the_memory_keep_the_device_to_themselves() {
    let mut fixture = Fixture::with_deltas();
    fixture.store.set_process_memory(16 << 20);
    let sweeps = fixture.sweeps;
    for _ in 0..8 {
        let view = fixture.store.reader().view();
        (0..KEYS).for_each(|key| assert!(view.get(&key.to_be_bytes(), 0).unwrap().is_some()));
        drop(view);
        fixture.now += Duration::from_secs(5);
        (0..16).for_each(|_| _ = fixture.step());
    }
    assert_eq!((fixture.sweeps, fixture.store.sweep.has_large_deltas()), (sweeps, true));
    fixture.until_idle();
    assert!(!fixture.store.sweep.has_large_deltas(), "the pause after them is used");
}

#[test]
fn a_defragmentation_frees_the_extents_that_the_sweep_has_removed_since_the_last_checkpoint() {
    let mut fixture = Fixture::new(CheckpointPolicy::default(), TICK).compacting();
    while !fixture.store.compact_slice(1024).unwrap().done {}
    fixture.store.publish();
    fixture.schedules.is_full_speed = true;
    fixture.schedules.defragmenter.request(Goal::Shrink);
    let step = fixture.until("its end", |step, _| step.slices.defragmented.is_some());
    let after = step.slices.defragmented.unwrap().after;
    assert!(after.file_bytes < 12 << 20, "{after:?}");
}
