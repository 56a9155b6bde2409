//! Checkpoint scheduling, as pure functions of sizes and times.
//!
//! A checkpoint costs two syncs regardless of its size, and it writes a page once however often the page has changed.
//! So fewer checkpoints are cheaper, but they need more memory and a longer WAL replay. Under a steady load,
//! checkpoints are at least [`CheckpointPolicy::spacing`] apart, and further apart if they take long. Only memory
//! pressure, a long replay or many replaced pages override the spacing.
//!
//! A checkpoint also follows soon after the last entry. An operator whose cluster has lost its quorum may copy the file
//! without the WAL, and a cluster without a quorum applies nothing.
//!
//! Closed extents never change, so delaying them gains nothing. They are written early, a few at a time.

use std::time::{Duration, Instant};

use super::pacer::CHECKPOINT_RATE;
use crate::mvcc::CheckpointBacklog;

/// When checkpoints start. The first threshold that is reached triggers one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CheckpointPolicy {
    /// The threshold in bytes of changes in memory. At twice this size, checkpoints ignore `spacing` and their rate
    /// rises. At four times this size, but at least 32 MiB, writes that need space are rejected.
    ///
    /// Random writes over many keys change nearly every page between two checkpoints, so a lower threshold rewrites the
    /// same pages more often.
    pub dirty_bytes: usize,
    /// The threshold in entries since the last checkpoint (`--snapshot-count`).
    pub entries: u64,
    /// The minimum time between two checkpoints. With one client each entry is one put, and a checkpoint every second
    /// would cost more than a longer replay. After a slow checkpoint, the spacing is eight times its duration.
    pub spacing: Duration,
    /// The maximum time between two checkpoints, if anything has changed.
    pub interval: Duration,
}

impl Default for CheckpointPolicy {
    fn default() -> Self {
        CheckpointPolicy {
            dirty_bytes: 64 << 20,
            entries: 10_000,
            spacing: Duration::from_secs(5),
            interval: Duration::from_secs(60),
        }
    }
}

/// Writes are never rejected below this many dirty bytes, however small `dirty_bytes` is.
const MIN_FULL_BYTES: usize = 32 << 20;

/// The least that a file beyond the memory may have to replay. Its limit is otherwise [`CheckpointPolicy::dirty_bytes`].
const MIN_COLD_REPLAY_BYTES: usize = 64 << 20;

/// The maximum rate of a checkpoint that is not urgent, as a multiple of the normal rate.
const MAX_RATE_FACTOR: u64 = 8;

/// The spacing as a multiple of the last checkpoint's duration, up to [`CheckpointPolicy::interval`]. With random
/// writes over a million keys, every checkpoint rewrites all their leaves.
const SPACING_FACTOR: u32 = 8;

/// The size of an early write of extents: about a hundred extents, in chunks that do not delay commits.
pub(super) const EXTENTS_BYTES: usize = 4 << 20;

/// Repacking and defragmentation pause while this many bytes of extents are waiting and half of `dirty_bytes` is used.
/// They would only fill the other half.
const MAX_WAITING_BYTES: usize = 4 * EXTENTS_BYTES;

/// The dirty bytes that one slice of repacking may add: extents and the tree pages above them.
const SLICE_BYTES: u64 = 1 << 20;

/// A margin of free space, or a quarter of it if that is less, because extents need contiguous pages.
const FRAGMENTATION_MARGIN_BYTES: u64 = 8 << 20;

/// The memory pressure from dirty pages, according to a [`CheckpointPolicy`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum MemoryPressure {
    /// No pressure.
    #[default]
    Normal,
    /// Changes arrive faster than the normal rate writes them, so [`CheckpointPolicy::rate`] rises.
    Pressed,
    /// Checkpoints are written without a rate limit.
    Urgent,
    /// Writes that need space are rejected.
    Full,
    /// Writes that free space are rejected too, because they also dirty pages.
    Overfull,
}

const DIRTY_BYTES: std::ops::RangeInclusive<u64> = 16 << 20..=256 << 20;

impl CheckpointPolicy {
    /// The default `dirty_bytes` for a machine with `memory_bytes` of memory: a 64th, clamped to 16 to 256 MiB. So
    /// writes that need space are rejected at a 16th of the memory, and changes never use more than an eighth.
    pub fn dirty_bytes_for(memory_bytes: u64) -> usize {
        (memory_bytes / 64).clamp(*DIRTY_BYTES.start(), *DIRTY_BYTES.end()) as usize
    }

    /// The memory pressure at `dirty_bytes` bytes of changes.
    pub fn load(&self, dirty_bytes: usize) -> MemoryPressure {
        let full = self.full();
        match dirty_bytes {
            bytes if bytes >= full.saturating_mul(2) => MemoryPressure::Overfull,
            bytes if bytes >= full => MemoryPressure::Full,
            bytes if bytes >= full / 4 * 3 => MemoryPressure::Urgent,
            bytes if bytes >= self.pressed() => MemoryPressure::Pressed,
            _ => MemoryPressure::Normal,
        }
    }

    /// The checkpoint rate in bytes per second at `dirty_bytes` bytes of changes; `u64::MAX` is unlimited. Under
    /// pressure the rate rises linearly with the dirty bytes, so it converges on the lowest rate that keeps up. That
    /// delays commits as little as possible without rejecting writes.
    pub fn rate(&self, dirty_bytes: usize) -> u64 {
        let pressed = self.pressed();
        let urgent = self.full() / 4 * 3;
        if dirty_bytes < pressed {
            return CHECKPOINT_RATE;
        }
        if dirty_bytes >= urgent {
            return u64::MAX;
        }
        let above = (dirty_bytes - pressed) as u128;
        let span = (urgent - pressed) as u128;
        CHECKPOINT_RATE + (u128::from(CHECKPOINT_RATE * (MAX_RATE_FACTOR - 1)) * above / span) as u64
    }

    /// The limit for record bytes since the last checkpoint. A replay holds them all in memory, so the limit is below
    /// the size at which writes are rejected.
    fn max_record_bytes(&self) -> u64 {
        (self.full() / 4 * 3) as u64
    }

    fn pressed(&self) -> usize {
        self.dirty_bytes.saturating_mul(2).min(self.full() / 2)
    }

    /// The dirty bytes at which the pressure is [`MemoryPressure::Full`].
    pub fn full(&self) -> usize {
        self.dirty_bytes.saturating_mul(4).max(MIN_FULL_BYTES)
    }
}

/// Whether the next checkpoint still fits in the file's free space after one more slice of repacking.
fn has_space(backlog: CheckpointBacklog) -> bool {
    let margin = (backlog.room_bytes / 4).min(FRAGMENTATION_MARGIN_BYTES);
    backlog.dirty_bytes as u64 + SLICE_BYTES + margin <= backlog.room_bytes
}

/// How urgently another component needs a checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Urgency {
    No,
    Soon,
    /// Immediately, because a client is waiting.
    Now,
}

/// The backoff after a checkpoint runs out of space. It doubles with each further failure.
const INITIAL_BACKOFF: Duration = Duration::from_secs(1);

const MAX_BACKOFF: Duration = Duration::from_secs(60);

/// After this long without a new entry, the applied entries are checkpointed as soon as the policy's spacing allows.
const IDLE_AFTER: Duration = Duration::from_secs(3);

#[derive(Debug)]
pub(super) struct Schedule {
    policy: CheckpointPolicy,
    last: Instant,
    /// The applied index, and when it last changed.
    applied: (u64, Instant),
    /// The current minimum time between two starts.
    spacing: Duration,
    /// After a checkpoint ran out of space: the time of the retry and the current backoff.
    retry: Option<(Instant, Duration)>,
    is_running: bool,
    /// An early write ran out of space, so a checkpoint is due while it still fits.
    extents_out_of_space: bool,
    /// A replay would read from the device for nearly every entry, so it is kept shorter.
    pub(super) exceeds_memory: bool,
    /// The part of the file that the working state needs.
    pub(super) in_use_bytes: u64,
}

impl Schedule {
    pub(super) fn new(policy: CheckpointPolicy, now: Instant) -> Schedule {
        Schedule {
            policy,
            last: now,
            applied: (0, now),
            spacing: policy.spacing,
            retry: None,
            is_running: false,
            extents_out_of_space: false,
            exceeds_memory: false,
            in_use_bytes: 0,
        }
    }

    pub(super) fn policy(&self) -> &CheckpointPolicy {
        &self.policy
    }

    pub(super) fn set_dirty_bytes(&mut self, bytes: usize) {
        self.policy.dirty_bytes = bytes;
    }

    /// Lowers the policy's threshold, so that checkpoints begin well before `full` dirty bytes.
    pub(super) fn limit_to(&mut self, full: usize) {
        self.policy.dirty_bytes = self.policy.dirty_bytes.min(full / 4);
    }

    pub(super) fn observe_applied(&mut self, index: u64, now: Instant) {
        if index != self.applied.0 {
            self.applied = (index, now);
        }
    }

    /// The time until a checkpoint is due if nothing more changes. `None` if none would ever be.
    pub(super) fn due_in(
        &self,
        now: Instant,
        backlog: CheckpointBacklog,
        urgency: Urgency,
    ) -> Option<Duration> {
        if let Some((not_before, _)) = self.retry {
            return Some(not_before.saturating_duration_since(now));
        }
        let policy = &self.policy;
        if urgency == Urgency::Now
            || self.extents_out_of_space
            || policy.load(backlog.dirty_bytes) > MemoryPressure::Normal
            || backlog.record_bytes >= policy.max_record_bytes()
            || backlog.replaced_bytes >= self.max_replaced_bytes()
            || (self.exceeds_memory
                && backlog.record_bytes >= policy.dirty_bytes.max(MIN_COLD_REPLAY_BYTES) as u64)
        {
            return Some(Duration::ZERO);
        }
        let since = now.saturating_duration_since(self.last);
        let idle_in = IDLE_AFTER.saturating_sub(now.saturating_duration_since(self.applied.1));
        let many = backlog.dirty_bytes >= policy.dirty_bytes
            || backlog.replaced_bytes >= policy.dirty_bytes as u64
            || backlog.entries >= policy.entries;
        let triggers = [
            many.then(|| self.spacing.saturating_sub(since)),
            (urgency == Urgency::Soon).then(|| policy.spacing.saturating_sub(since)),
            (backlog.entries > 0).then(|| policy.spacing.saturating_sub(since).max(idle_in)),
            // Compaction changes pages without any entry.
            (backlog.entries > 0 || backlog.dirty_bytes > 0).then(|| policy.interval.saturating_sub(since)),
        ];
        triggers.into_iter().flatten().min()
    }

    /// Replaced pages are free only after a checkpoint, and the file grows in their place. A late compaction replaces
    /// several times as many as usual, so without a limit each longer delay would lengthen the file for good.
    fn max_replaced_bytes(&self) -> u64 {
        self.policy.max_record_bytes().max(self.in_use_bytes / 2)
    }

    /// Whether an early write of extents should start. `repacking` means that repacking has work, and may be waiting for
    /// the free space that an early write reserves.
    pub(super) fn extents_are_due(&self, backlog: CheckpointBacklog, repacking: bool) -> bool {
        let awaited = repacking && backlog.whole_bytes > 0 && !has_space(backlog);
        self.had_space() && (awaited || backlog.whole_bytes >= EXTENTS_BYTES)
    }

    /// Whether repacking and defragmentation may continue. Both use new pages before they free old ones, and only a
    /// checkpoint frees pages. On a full disk the next checkpoint must fit, or no space is ever freed again. So
    /// repacking is limited by the free space in the file. Early writes of extents grow the file, so a first slice is
    /// always allowed to produce some. If an early write runs out of space, a checkpoint comes first.
    pub(super) fn may_repack(&self, backlog: CheckpointBacklog) -> bool {
        let fills =
            backlog.whole_bytes >= MAX_WAITING_BYTES && backlog.dirty_bytes >= self.policy.dirty_bytes / 2;
        self.had_space() && !self.is_running && !fills && (backlog.whole_bytes == 0 || has_space(backlog))
    }

    /// Ends the backoff, because the next checkpoint needs less space than the one that failed.
    pub(super) fn retry_now(&mut self, now: Instant) {
        if let Some((not_before, _)) = &mut self.retry {
            *not_before = now;
        }
    }

    pub(super) fn is_out_of_space(&self) -> bool {
        self.retry.is_some()
    }

    pub(super) fn had_space(&self) -> bool {
        self.retry.is_none() && !self.extents_out_of_space
    }

    /// Records a [`BackgroundWriteDone::NoRoom`](crate::BackgroundWriteDone::NoRoom).
    pub(super) fn extents_found_no_space(&mut self) {
        self.extents_out_of_space = true;
    }

    pub(super) fn begun(&mut self, now: Instant) {
        self.last = now;
        self.is_running = true;
    }

    /// Records that a checkpoint was due but had nothing to write.
    pub(super) fn found_nothing(&mut self, now: Instant) {
        self.last = now;
        self.extents_out_of_space = false;
    }

    /// Records a completed checkpoint. Returns whether the previous attempt ran out of space.
    pub(super) fn completed(&mut self, now: Instant) -> bool {
        let took = now.saturating_duration_since(self.last);
        self.spacing = (took * SPACING_FACTOR).max(self.policy.spacing);
        self.is_running = false;
        self.extents_out_of_space = false;
        self.retry.take().is_some()
    }

    /// Records that a checkpoint ran out of space. Returns the backoff, and whether this is the first failure in a row.
    pub(super) fn found_no_space(&mut self, now: Instant) -> (Duration, bool) {
        self.is_running = false;
        let backoff = match self.retry {
            None => INITIAL_BACKOFF,
            Some((_, before)) => (before * 2).min(MAX_BACKOFF),
        };
        let first = self.retry.replace((now + backoff, backoff)).is_none();
        (backoff, first)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STEP: Duration = Duration::from_millis(10);

    impl Schedule {
        fn is_due(&self, now: Instant, backlog: CheckpointBacklog, urgency: Urgency) -> bool {
            self.due_in(now, backlog, urgency) == Some(Duration::ZERO)
        }
    }

    fn backlog(dirty_bytes: usize, entries: u64) -> CheckpointBacklog {
        CheckpointBacklog {
            dirty_bytes,
            whole_bytes: 0,
            replaced_bytes: 0,
            room_bytes: u64::MAX,
            entries,
            record_bytes: 0,
        }
    }

    /// Checkpoints in a minute of a steady load.
    fn per_minute(policy: CheckpointPolicy, bytes_a_second: usize, entries_a_second: u64) -> usize {
        let mut now = Instant::now();
        let mut schedule = Schedule::new(policy, now);
        let mut dirty = 0;
        let mut entries = 0;
        let mut begun = 0;
        for step in 1..=6000 {
            now += STEP;
            schedule.observe_applied(step * entries_a_second / 100, now);
            dirty += bytes_a_second / 100;
            entries += entries_a_second / 100;
            if schedule.is_due(now, backlog(dirty, entries), Urgency::No) {
                schedule.begun(now);
                schedule.completed(now);
                dirty = 0;
                entries = 0;
                begun = begun + 1;
            }
        }
        begun
    }

    #[test]
    fn a_steady_load_syncs_the_engine_less_than_every_two_seconds() {
        let policy = CheckpointPolicy::default();
        // One client with 3,500 puts per second, one per entry: --snapshot-count is reached every three seconds.
        let one = per_minute(policy, 2 << 20, 3_500);
        // 64 clients with 30,000 puts in 1,500 entries per second; 256 clients at the engine's maximum rate.
        let many = per_minute(policy, 15 << 20, 1_500);
        let fast = per_minute(policy, 25 << 20, 3_000);
        for begun in [one, many, fast] {
            assert!((8..=15).contains(&begun), "two syncs each: {one} {many} {fast}");
        }
        // Only memory pressure overrides the spacing, at twice the threshold.
        assert!((57..=60).contains(&per_minute(policy, 128 << 20, 3_000)), "every second");
        // No checkpoint without changes. One per minute for few changes, even without an entry.
        assert_eq!(per_minute(policy, 0, 0), 0);
        assert_eq!(per_minute(policy, 100, 100), 1);
        assert_eq!(per_minute(policy, 100, 0), 1);
    }

    #[test]
    fn spacing_grows_with_the_duration_of_a_checkpoint() {
        let policy = CheckpointPolicy::default();
        for (took, next) in [(0, 5), (500, 5), (2_000, 16), (20_000, 60)] {
            let begun = Instant::now();
            let mut schedule = Schedule::new(policy, begun);
            schedule.begun(begun);
            schedule.completed(begun + Duration::from_millis(took));
            let mut due = |second| {
                let now = begun + Duration::from_secs(second);
                schedule.observe_applied(second, now);
                schedule.is_due(now, backlog(1, policy.entries), Urgency::No)
            };
            assert!(!due(next - 1) && due(next), "one took {took} ms");
        }
    }

    #[test]
    fn a_checkpoint_follows_soon_after_the_last_entry() {
        // The second of the last entry, the duration of the previous checkpoint, and the second of the next one.
        for (last_entry, took, expected) in [(1, 0, 5), (20, 0, 23), (20, 10, 23), (59, 0, 60)] {
            let begun = Instant::now();
            let at = |second| begun + Duration::from_secs(second);
            let mut schedule = Schedule::new(CheckpointPolicy::default(), begun);
            schedule.begun(begun);
            schedule.completed(at(took));
            let due = (1..).find(|second| {
                schedule.observe_applied(last_entry.min(*second), at(*second));
                schedule.is_due(at(*second), backlog(1, 1), Urgency::No)
            });
            assert_eq!(due, Some(expected), "last entry at {last_entry} s");
            assert!(!schedule.is_due(at(999), backlog(0, 0), Urgency::No), "nothing has changed");
        }
    }

    #[test]
    fn bounds_the_memory_of_a_replay() {
        let now = Instant::now();
        let schedule = Schedule::new(CheckpointPolicy::default(), now);
        let max = schedule.policy().max_record_bytes();
        assert!(
            schedule.policy().load(max as usize) < MemoryPressure::Full,
            "a replay must not reach the write limit"
        );
        let with = |record_bytes| CheckpointBacklog { record_bytes, ..backlog(1, 1) };
        assert!(!schedule.is_due(now, with(max - 1), Urgency::No));
        assert!(schedule.is_due(now, with(max), Urgency::No));
        let cold = Schedule { exceeds_memory: true, ..schedule };
        assert_eq!(
            [max / 3 - 1, max / 3].map(|bytes| cold.is_due(now, with(bytes), Urgency::No)),
            [false, true]
        );
    }

    #[test]
    fn writes_extents_early_unless_out_of_space() {
        let now = Instant::now();
        let mut schedule = Schedule::new(CheckpointPolicy::default(), now);
        let with = |whole_bytes| CheckpointBacklog { whole_bytes, ..backlog(whole_bytes, 1) };
        assert!(!schedule.extents_are_due(with(EXTENTS_BYTES - 1), false));
        assert!(schedule.extents_are_due(with(EXTENTS_BYTES), false));
        // Only a checkpoint can free space, so one is due immediately.
        let few = with(1);
        assert!(!schedule.is_due(now, few, Urgency::No));
        schedule.extents_found_no_space();
        assert!(schedule.is_due(now, few, Urgency::No));
        assert!(!schedule.extents_are_due(with(EXTENTS_BYTES), false) && !schedule.may_repack(few));
        schedule.found_no_space(now);
        assert!(!schedule.extents_are_due(with(EXTENTS_BYTES), false) && !schedule.may_repack(few));
        schedule.completed(now);
        assert!(schedule.extents_are_due(with(EXTENTS_BYTES), false) && schedule.may_repack(few));
    }

    #[test]
    fn pauses_repacking_while_it_cannot_free_space() {
        let now = Instant::now();
        let mut schedule = Schedule::new(CheckpointPolicy::default(), now);
        let half = schedule.policy().dirty_bytes / 2;
        let with = |dirty_bytes, whole_bytes| CheckpointBacklog { whole_bytes, ..backlog(dirty_bytes, 1) };
        assert!(schedule.may_repack(with(half, MAX_WAITING_BYTES - 1)));
        assert!(schedule.may_repack(with(half - 1, MAX_WAITING_BYTES)), "it continues even on a slow disk");
        assert!(!schedule.may_repack(with(half, MAX_WAITING_BYTES)));
        schedule.begun(now);
        assert!(!schedule.may_repack(with(0, 0)));
        schedule.completed(now);
        assert!(schedule.may_repack(with(0, 0)));
        schedule.begun(now);
        schedule.found_no_space(now);
        assert!(!schedule.may_repack(with(0, 0)));
    }

    #[test]
    fn limits_repacking_to_the_free_space_in_the_file() {
        const MIB: u64 = 1 << 20;
        let schedule = Schedule::new(CheckpointPolicy::default(), Instant::now());
        let with = |dirty: u64, extents: u64, free: u64| CheckpointBacklog {
            whole_bytes: (extents * MIB) as usize,
            room_bytes: free * MIB,
            ..backlog((dirty * MIB) as usize, 1)
        };
        // The margin is 8 MiB or a quarter, plus 1 MiB for the slice.
        for (dirty, free, fits) in
            [(0, 1, false), (2, 4, true), (3, 4, false), (51, 60, true), (52, 60, false)]
        {
            let backlog = with(dirty, 1, free);
            assert_eq!(schedule.may_repack(backlog), fits, "{dirty} of {free} MiB");
            // An early write reserves space only if repacking is waiting for it.
            assert_eq!(schedule.extents_are_due(backlog, true), !fits, "{dirty} of {free} MiB");
            assert!(!schedule.extents_are_due(backlog, false));
        }
        assert!(schedule.may_repack(with(9, 0, 0)), "without a first slice there would be nothing to write");
        assert!(!schedule.extents_are_due(with(9, 0, 0), true));
    }

    #[test]
    fn replaced_bytes_trigger_a_checkpoint() {
        let now = Instant::now();
        let mut schedule = Schedule::new(CheckpointPolicy::default(), now);
        let bytes = schedule.policy().dirty_bytes as u64;
        let with = |replaced_bytes| CheckpointBacklog { replaced_bytes, ..backlog(1, 1) };
        let later = now + schedule.policy().spacing;
        assert!(!schedule.is_due(now, with(bytes), Urgency::No), "not more often than others");
        schedule.observe_applied(1, later);
        assert!(
            schedule.is_due(later, with(bytes), Urgency::No)
                && !schedule.is_due(later, with(bytes - 1), Urgency::No)
        );
    }

    #[test]
    fn replaced_bytes_are_limited_whatever_the_spacing() {
        const MIB: u64 = 1 << 20;
        let now = Instant::now();
        for (in_use, limit) in [(0, 192), (384, 192), (10_000, 5_000)] {
            let schedule =
                Schedule { in_use_bytes: in_use * MIB, ..Schedule::new(CheckpointPolicy::default(), now) };
            let with = |replaced_bytes| CheckpointBacklog { replaced_bytes, ..backlog(1, 1) };
            let is_due =
                [limit * MIB - 1, limit * MIB].map(|bytes| schedule.is_due(now, with(bytes), Urgency::No));
            assert_eq!(is_due, [false, true], "{in_use} MiB in use");
        }
    }

    #[test]
    fn an_urgent_checkpoint_ignores_the_spacing() {
        let now = Instant::now();
        let schedule = Schedule::new(CheckpointPolicy::default(), now);
        let backlog = backlog(1, 0);
        assert!(!schedule.is_due(now, backlog, Urgency::No));
        assert!(schedule.is_due(now, backlog, Urgency::Now));
        assert!(!schedule.is_due(now, backlog, Urgency::Soon));
        assert!(schedule.is_due(now + schedule.policy().spacing, backlog, Urgency::Soon));
    }

    #[test]
    fn retries_with_backoff_on_a_full_disk() {
        let mut now = Instant::now();
        let mut schedule = Schedule::new(CheckpointPolicy::default(), now);
        let full = backlog(1 << 30, 1 << 30);
        assert!(schedule.is_due(now, full, Urgency::No));
        let mut backoffs = Vec::new();
        for _ in 0..9 {
            let (backoff, first) = schedule.found_no_space(now);
            assert_eq!(first, backoffs.is_empty(), "only the first failure is reported as first");
            backoffs.push(backoff.as_secs());
            assert!(!schedule.is_due(now + backoff - STEP, full, Urgency::Now), "however urgent");
            now += backoff;
            assert!(schedule.is_due(now, backlog(0, 0), Urgency::No));
        }
        assert_eq!(backoffs, [1, 2, 4, 8, 16, 32, 60, 60, 60]);
        schedule.found_no_space(now);
        schedule.retry_now(now);
        assert!(schedule.is_due(now, full, Urgency::No));
        assert!(schedule.completed(now), "the previous attempt ran out of space");
        assert!(!schedule.completed(now));
        assert_eq!(schedule.found_no_space(now), (INITIAL_BACKOFF, true));
    }

    #[test]
    fn memory_pressure_follows_the_dirty_bytes() {
        let policy = CheckpointPolicy { dirty_bytes: 10 << 20, ..CheckpointPolicy::default() };
        let small = CheckpointPolicy { dirty_bytes: 1 << 20, ..policy };
        let cases = [
            (policy, 0, MemoryPressure::Normal),
            (policy, 19, MemoryPressure::Normal),
            (policy, 20, MemoryPressure::Pressed),
            (policy, 29, MemoryPressure::Pressed),
            (policy, 30, MemoryPressure::Urgent),
            (policy, 39, MemoryPressure::Urgent),
            (policy, 40, MemoryPressure::Full),
            (policy, 79, MemoryPressure::Full),
            (policy, 80, MemoryPressure::Overfull),
            (small, 2, MemoryPressure::Pressed),
            (small, 23, MemoryPressure::Pressed),
            (small, 31, MemoryPressure::Urgent),
            (small, 32, MemoryPressure::Full),
        ];
        for (policy, dirty, load) in cases {
            assert_eq!(policy.load(dirty << 20), load, "{dirty} MiB");
        }
        assert_eq!(
            CheckpointPolicy { dirty_bytes: usize::MAX, ..policy }.load(1 << 40),
            MemoryPressure::Normal
        );
    }

    #[test]
    fn the_default_dirty_bytes_scale_with_memory() {
        let mebibytes = |memory: u64| CheckpointPolicy::dirty_bytes_for(memory << 20) >> 20;
        let cases = [(0, 16), (512, 16), (2 << 10, 32), (8 << 10, 128), (16 << 10, 256), (1 << 20, 256)];
        for (memory, expected) in cases {
            assert_eq!(mebibytes(memory), expected, "{memory} MiB");
        }
    }

    #[test]
    fn the_rate_rises_with_the_dirty_bytes() {
        for dirty_bytes in [1 << 12, 1 << 20, 10 << 20, 256 << 20, usize::MAX] {
            let policy = CheckpointPolicy { dirty_bytes, ..CheckpointPolicy::default() };
            let rates: Vec<(MemoryPressure, u64)> = (0..4096_usize)
                .map(|step| step.saturating_mul(policy.full() / 2048))
                .map(|bytes| (policy.load(bytes), policy.rate(bytes)))
                .collect();
            assert!(rates.is_sorted(), "{dirty_bytes}");
            for (load, rate) in rates {
                match load {
                    MemoryPressure::Normal => assert_eq!(rate, CHECKPOINT_RATE),
                    MemoryPressure::Pressed => {
                        assert!((CHECKPOINT_RATE..=MAX_RATE_FACTOR * CHECKPOINT_RATE).contains(&rate))
                    }
                    MemoryPressure::Urgent | MemoryPressure::Full | MemoryPressure::Overfull => {
                        assert_eq!(rate, u64::MAX)
                    }
                }
            }
        }
    }

    /// Random puts at full speed: 100 MB of pages change repeatedly, and 35 MB of new pages arrive per second. The rate
    /// converges instead of oscillating between slow and unlimited.
    #[test]
    fn a_heavy_load_is_written_at_the_rate_that_keeps_up() {
        const PAGES: f64 = 100e6;
        for (dirty_bytes, max) in [(128 << 20, 7.0), (256 << 20, 1.0)] {
            let policy = CheckpointPolicy { dirty_bytes, ..CheckpointPolicy::default() };
            let begun = Instant::now();
            let mut schedule = Schedule::new(policy, begun);
            let mut fresh = 0.0_f64;
            let mut new = 0.0_f64;
            let mut left = 0.0_f64;
            let mut frozen = 0.0_f64;
            let mut fastest = 0;
            let mut written = 0.0;
            for step in 0..6_000_u32 {
                let now = begun + STEP * step;
                fresh += (PAGES - fresh) * 0.04;
                new += 0.35e6;
                let dirty = (fresh + new + frozen) as usize;
                if left > 0.0 {
                    let rate = policy.rate(dirty);
                    fastest = fastest.max(rate);
                    left -= rate as f64 / 100.0;
                    written += rate as f64 / 100.0;
                } else if schedule.is_due(now, backlog(dirty, 1), Urgency::No) {
                    schedule.begun(now);
                    frozen = fresh + new;
                    left = fresh + new;
                    fresh = 0.0;
                    new = 0.0;
                }
                if left <= 0.0 {
                    frozen = 0.0;
                }
            }
            let fastest = fastest as f64 / CHECKPOINT_RATE as f64;
            assert!(fastest <= max, "{dirty_bytes}: {fastest} times the usual rate");
            println!("{dirty_bytes}: at most {fastest:.1} times the usual rate, {:.0} MB/s", written / 60e6);
        }
    }
}
