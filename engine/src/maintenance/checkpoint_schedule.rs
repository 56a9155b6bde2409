//! When checkpoints and early writes start, as pure functions of sizes and times.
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

use base::thresholds::crossed;

use super::checkpoint_policy::{CheckpointPolicy, MemoryPressure};
use crate::mvcc::CheckpointBacklog;
use crate::thresholds::{EARLY_WRITE_BYTES, MAX_REPLAY_RECORDS, MIN_REPLACED_BYTES};

/// The spacing as a multiple of the last checkpoint's duration, up to [`CheckpointPolicy::interval`]. With random
/// writes over a million keys, every checkpoint rewrites all their leaves.
const SPACING_FACTOR: u32 = 8;

/// The size of an early write at full speed, or with a backlog. The writer is idle between two writes, until the next
/// step.
pub(super) fn max_early_write_bytes() -> usize {
    8 * EARLY_WRITE_BYTES.get()
}

/// A defragmentation pauses while this many bytes of its extents are waiting and half of `dirty_bytes` is used. It would
/// only fill the other half. At [`max_early_write_bytes`] it always pauses, because new extents wait behind its own.
fn max_waiting_bytes() -> usize {
    4 * EARLY_WRITE_BYTES.get()
}

/// The dirty bytes that one slice of defragmentation may add: extents and the tree pages above them.
const SLICE_BYTES: u64 = 1 << 20;

/// A margin of free space, or a quarter of it if that is less, because extents need contiguous pages.
const FRAGMENTATION_MARGIN_BYTES: u64 = 8 << 20;

/// Whether the next checkpoint still fits in the file's free space after one more slice of defragmentation.
fn has_space(backlog: CheckpointBacklog) -> bool {
    let margin = (backlog.room_bytes / 4).min(FRAGMENTATION_MARGIN_BYTES);
    backlog.dirty_bytes as u64 + SLICE_BYTES + margin <= backlog.room_bytes
}

/// Whether a checkpoint frees twice what it writes. The next runs then fill the freed pages, and a
/// defragmentation need not move them from the end of the file.
pub(super) fn frees_much(backlog: CheckpointBacklog) -> bool {
    backlog.replaced_bytes / 2 >= backlog.dirty_bytes as u64
        && backlog.replaced_bytes >= MIN_REPLACED_BYTES.get()
}

/// How urgently another component needs a checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Urgency {
    No,
    Soon,
    /// Immediately, because a client is waiting.
    Now,
}

/// Whether a defragmentation has pages to move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Moves {
    Idle,
    Waiting,
}

/// The backoff after a checkpoint runs out of space. It doubles with each further failure.
const INITIAL_BACKOFF: Duration = Duration::from_secs(1);

const MAX_BACKOFF: Duration = Duration::from_secs(60);

/// After this long without a new entry, the applied entries are checkpointed as soon as the policy's spacing allows.
const IDLE_AFTER: Duration = Duration::from_secs(3);

/// The next attempt after a checkpoint ran out of space.
#[derive(Clone, Copy, Debug)]
struct Retry {
    not_before: Instant,
    backoff: Duration,
}

/// Decides when the next checkpoint or early write starts.
#[derive(Debug)]
pub struct Schedule {
    policy: CheckpointPolicy,
    /// When the last checkpoint started, or had nothing to write.
    last_start: Instant,
    applied_index: u64,
    /// When the applied index last changed.
    applied_at: Instant,
    /// The current minimum time between two starts.
    spacing: Duration,
    /// Set while checkpoints run out of space.
    retry: Option<Retry>,
    is_running: bool,
    /// An early write ran out of space, so a checkpoint is due while it still fits.
    extents_out_of_space: bool,
    /// The part of the file that the working state needs.
    pub(super) in_use_bytes: u64,
    pub(super) records_to_replay: u64,
    /// The part of [`CheckpointBacklog::whole_bytes`] that has new records.
    pub(super) new_extent_bytes: usize,
}

impl Schedule {
    pub(super) fn new(policy: CheckpointPolicy, now: Instant) -> Schedule {
        Schedule {
            policy,
            last_start: now,
            applied_index: 0,
            applied_at: now,
            spacing: policy.spacing,
            retry: None,
            is_running: false,
            extents_out_of_space: false,
            in_use_bytes: 0,
            records_to_replay: 0,
            new_extent_bytes: 0,
        }
    }

    /// The current thresholds.
    pub fn policy(&self) -> &CheckpointPolicy {
        &self.policy
    }

    /// Replaces [`CheckpointPolicy::dirty_bytes`].
    pub fn set_dirty_bytes(&mut self, bytes: usize) {
        self.policy.dirty_bytes = bytes;
    }

    /// Lowers the policy's threshold, so that checkpoints begin well before `full` dirty bytes.
    pub(super) fn limit_to(&mut self, full: usize) {
        self.policy.dirty_bytes = self.policy.dirty_bytes.min(full / 4);
    }

    pub(super) fn observe_applied(&mut self, index: u64, now: Instant) {
        if index != self.applied_index {
            self.applied_index = index;
            self.applied_at = now;
        }
    }

    /// The time until a checkpoint is due if nothing more changes. `None` if none would ever be.
    pub(super) fn due_in(
        &self,
        now: Instant,
        backlog: CheckpointBacklog,
        urgency: Urgency,
    ) -> Option<Duration> {
        // The backoff on a full disk holds however urgent the checkpoint is.
        if let Some(retry) = self.retry {
            return Some(retry.not_before.saturating_duration_since(now));
        }
        if urgency == Urgency::Now || self.cannot_wait(backlog) {
            return Some(Duration::ZERO);
        }

        let policy = &self.policy;
        let since_last = now.saturating_duration_since(self.last_start);
        let min_spacing_in = policy.spacing.saturating_sub(since_last);
        let idle_in = IDLE_AFTER.saturating_sub(now.saturating_duration_since(self.applied_at));
        let has_reached_threshold = backlog.dirty_bytes >= policy.dirty_bytes
            || backlog.replaced_bytes >= policy.dirty_bytes as u64
            || backlog.entries >= policy.entries;
        let has_entries = backlog.entries > 0;
        // Compaction changes pages without any entry.
        let has_changes = has_entries || backlog.dirty_bytes > 0;

        let for_threshold = has_reached_threshold.then_some(self.spacing.saturating_sub(since_last));
        let for_request = (urgency == Urgency::Soon).then_some(min_spacing_in);
        let for_idleness = has_entries.then_some(min_spacing_in.max(idle_in));
        let for_interval = has_changes.then_some(policy.interval.saturating_sub(since_last));
        [for_threshold, for_request, for_idleness, for_interval].into_iter().flatten().min()
    }

    /// Whether a limit on space, memory or the replay overrides the spacing.
    fn cannot_wait(&self, backlog: CheckpointBacklog) -> bool {
        let policy = &self.policy;
        if self.records_to_replay >= MAX_REPLAY_RECORDS.get() {
            crossed!(MAX_REPLAY_RECORDS);
            return true;
        }
        self.extents_out_of_space
            || policy.load(backlog.dirty_bytes) > MemoryPressure::Normal
            || backlog.record_bytes >= policy.max_record_bytes()
            || backlog.replaced_bytes >= self.max_replaced_bytes()
    }

    /// Replaced pages are free only after a checkpoint, and the file grows in their place. The sweep replaces pages all
    /// the time, so without a limit each longer delay would lengthen the file for good.
    fn max_replaced_bytes(&self) -> u64 {
        (self.in_use_bytes / 8).max(self.policy.urgent() as u64)
    }

    /// Whether an early write of extents should start.
    pub(super) fn extents_are_due(&self, backlog: CheckpointBacklog, moves: Moves) -> bool {
        // A defragmentation may be waiting for the free space that an early write reserves.
        let is_awaited = moves == Moves::Waiting && backlog.whole_bytes > 0 && !has_space(backlog);
        let is_due = backlog.whole_bytes >= EARLY_WRITE_BYTES.get();
        if is_due {
            crossed!(EARLY_WRITE_BYTES);
        }
        self.had_space() && (is_awaited || is_due)
    }

    /// Whether a defragmentation may continue. It uses new pages before it frees old ones, and only a checkpoint frees
    /// pages. On a full disk the next checkpoint must fit, or no space is ever freed again. So it is limited by the free
    /// space in the file. Early writes of extents grow the file, so a first slice is always allowed to produce some. If
    /// an early write runs out of space, a checkpoint comes first.
    pub(super) fn may_defragment(&self, backlog: CheckpointBacklog) -> bool {
        let is_half_full = backlog.dirty_bytes >= self.policy.dirty_bytes / 2;
        let max_bytes = if is_half_full { max_waiting_bytes() } else { max_early_write_bytes() };
        let would_fill_memory = backlog.whole_bytes.saturating_sub(self.new_extent_bytes) >= max_bytes;
        let is_first_slice = backlog.whole_bytes == 0;
        self.had_space() && !self.is_running && !would_fill_memory && (is_first_slice || has_space(backlog))
    }

    /// Ends the backoff, because the next checkpoint needs less space than the one that failed.
    pub(super) fn retry_now(&mut self, now: Instant) {
        if let Some(retry) = &mut self.retry {
            retry.not_before = now;
        }
    }

    /// Whether the last checkpoint ran out of space.
    pub fn is_out_of_space(&self) -> bool {
        self.retry.is_some()
    }

    /// Whether neither a checkpoint nor an early write is waiting for space.
    pub(super) fn had_space(&self) -> bool {
        self.retry.is_none() && !self.extents_out_of_space
    }

    /// Records a [`BackgroundWriteDone::NoRoom`](crate::BackgroundWriteDone::NoRoom).
    pub(super) fn extents_found_no_space(&mut self) {
        self.extents_out_of_space = true;
    }

    pub(super) fn begun(&mut self, now: Instant) {
        self.last_start = now;
        self.is_running = true;
    }

    /// Records that a checkpoint was dropped before it ran.
    pub(super) fn dropped(&mut self) {
        self.is_running = false;
    }

    /// Records that a checkpoint was due but had nothing to write.
    pub(super) fn found_nothing(&mut self, now: Instant) {
        self.last_start = now;
        self.extents_out_of_space = false;
    }

    /// Records a completed checkpoint. Returns whether the previous attempt ran out of space.
    pub(super) fn completed(&mut self, now: Instant) -> bool {
        let took = now.saturating_duration_since(self.last_start);
        self.spacing = (took * SPACING_FACTOR).max(self.policy.spacing);
        self.is_running = false;
        self.extents_out_of_space = false;
        self.retry.take().is_some()
    }

    /// Records that a checkpoint ran out of space. Returns the backoff, and whether this is the first failure in a row.
    pub(super) fn found_no_space(&mut self, now: Instant) -> (Duration, bool) {
        self.is_running = false;
        let is_first = self.retry.is_none();
        let backoff = match self.retry {
            None => INITIAL_BACKOFF,
            Some(last) => (last.backoff * 2).min(MAX_BACKOFF),
        };
        self.retry = Some(Retry { not_before: now + backoff, backoff });
        (backoff, is_first)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::maintenance::pacer::CHECKPOINT_RATE;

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
                begun += 1;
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
        let is_due_at = |records_to_replay| {
            let schedule = Schedule { records_to_replay, ..Schedule::new(CheckpointPolicy::default(), now) };
            schedule.is_due(now, with(1), Urgency::No)
        };
        assert_eq!([999_999, 1_000_000].map(is_due_at), [false, true]);
    }

    #[test]
    fn an_index_that_fits_waits_for_the_spacing_unless_the_replay_is_long() {
        let now = Instant::now();
        let is_due = |memory_gib: u64, record_mib: u64| {
            let dirty_bytes = CheckpointPolicy::dirty_bytes_for(memory_gib << 30);
            let policy = CheckpointPolicy { dirty_bytes, ..CheckpointPolicy::default() };
            let schedule = Schedule::new(policy, now);
            let changes = CheckpointBacklog {
                record_bytes: record_mib << 20,
                replaced_bytes: 1 << 30,
                ..backlog(1 << 30, 1)
            };
            schedule.is_due(now, changes, Urgency::No)
        };
        assert!(is_due(16, 1), "the index does not fit");
        for memory_gib in [24, 1024] {
            assert_eq!([767, 768].map(|record_mib| is_due(memory_gib, record_mib)), [false, true]);
        }
    }

    #[test]
    fn writes_extents_early_unless_out_of_space() {
        let now = Instant::now();
        let mut schedule = Schedule::new(CheckpointPolicy::default(), now);
        let with = |whole_bytes| CheckpointBacklog { whole_bytes, ..backlog(whole_bytes, 1) };
        assert!(!schedule.extents_are_due(with(EARLY_WRITE_BYTES.get() - 1), Moves::Idle));
        assert!(schedule.extents_are_due(with(EARLY_WRITE_BYTES.get()), Moves::Idle));
        // Only a checkpoint can free space, so one is due immediately.
        let few = with(1);
        assert!(!schedule.is_due(now, few, Urgency::No));
        schedule.extents_found_no_space();
        assert!(schedule.is_due(now, few, Urgency::No));
        assert!(
            !schedule.extents_are_due(with(EARLY_WRITE_BYTES.get()), Moves::Idle)
                && !schedule.may_defragment(few)
        );
        schedule.found_no_space(now);
        assert!(
            !schedule.extents_are_due(with(EARLY_WRITE_BYTES.get()), Moves::Idle)
                && !schedule.may_defragment(few)
        );
        schedule.completed(now);
        assert!(
            schedule.extents_are_due(with(EARLY_WRITE_BYTES.get()), Moves::Idle)
                && schedule.may_defragment(few)
        );
    }

    #[test]
    fn pauses_a_defragmentation_while_it_cannot_free_space() {
        let now = Instant::now();
        let mut schedule = Schedule::new(CheckpointPolicy::default(), now);
        let half = schedule.policy().dirty_bytes / 2;
        let with = |dirty_bytes, whole_bytes| CheckpointBacklog { whole_bytes, ..backlog(dirty_bytes, 1) };
        assert!(schedule.may_defragment(with(half, max_waiting_bytes() - 1)));
        assert!(
            schedule.may_defragment(with(half - 1, max_waiting_bytes())),
            "it continues even on a slow disk"
        );
        assert!(!schedule.may_defragment(with(half, max_waiting_bytes())));
        assert!(!schedule.may_defragment(with(half - 1, max_early_write_bytes())));
        schedule.new_extent_bytes = max_early_write_bytes();
        assert!(
            schedule.may_defragment(with(half, max_early_write_bytes())),
            "a fast writer does not stop it"
        );
        schedule.begun(now);
        assert!(!schedule.may_defragment(with(0, 0)));
        schedule.completed(now);
        assert!(schedule.may_defragment(with(0, 0)));
        schedule.begun(now);
        schedule.found_no_space(now);
        assert!(!schedule.may_defragment(with(0, 0)));
    }

    #[test]
    fn limits_a_defragmentation_to_the_free_space_in_the_file() {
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
            assert_eq!(schedule.may_defragment(backlog), fits, "{dirty} of {free} MiB");
            // An early write reserves space only if a defragmentation is waiting for it.
            assert_eq!(schedule.extents_are_due(backlog, Moves::Waiting), !fits, "{dirty} of {free} MiB");
            assert!(!schedule.extents_are_due(backlog, Moves::Idle));
        }
        assert!(
            schedule.may_defragment(with(9, 0, 0)),
            "without a first slice there would be nothing to write"
        );
        assert!(!schedule.extents_are_due(with(9, 0, 0), Moves::Waiting));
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
        for (in_use, limit) in [(0, 192), (1536, 192), (10_000, 1_250)] {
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
