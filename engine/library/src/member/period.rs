//! The rule of [`Retention::Period`](super::Retention::Period): notes when the store had which revision, and keeps those
//! notes across openings.
//!
//! The times are on a clock of the record's own. While the store is open, it follows the monotonic clock. Between two
//! runs it follows the boot clock, or the wall clock after a restart of the machine. A wall clock that is behind an
//! earlier reading counts nothing, and neither does its correction.

use std::time::{Duration, Instant};

use engine::SystemBucket;
use prost::Message as _;
use state::lease::{Clock, SystemClock, micros};

use super::propose::Proposals;
use super::request::Origin;
use super::stored_options::store_record;
use super::{Settings, oldest_revision};
use crate::Revision;

const KEY: &[u8] = b"library/revision_times";

/// The checks in a period. The history exceeds it by at most two of their intervals.
const STEPS: u64 = 16;
/// Each check may cost a sync.
const MIN_STEP_MICROS: u64 = 10_000;

/// The record.
#[derive(Clone, prost::Message)]
struct RevisionTimes {
    /// Oldest first.
    #[prost(message, repeated, tag = "1")]
    notes: Vec<Note>,
    /// The record's clock when it was stored. The other fields describe the same moment.
    #[prost(uint64, tag = "2")]
    now_micros: u64,
    #[prost(uint64, tag = "3")]
    boot_id: u64,
    #[prost(uint64, tag = "4")]
    boot_micros: u64,
    /// The highest reading so far.
    #[prost(uint64, tag = "5")]
    wall_micros: u64,
    #[prost(bool, tag = "6")]
    is_wall_clock_behind: bool,
}

/// The store had this revision by this time.
#[derive(Clone, Copy, prost::Message)]
struct Note {
    #[prost(int64, tag = "1")]
    revision: Revision,
    #[prost(uint64, tag = "2")]
    micros: u64,
}

pub(super) struct Period {
    period_micros: u64,
    times: RevisionTimes,
    opened_at: Instant,
    opened_at_micros: u64,
    next_check_micros: u64,
    clock: Clock,
    boot_clock: SystemClock,
    wall_clock: SystemClock,
}

impl Period {
    pub(super) fn resume(
        period: Duration,
        view: &engine::View,
        options: &Settings,
    ) -> Result<Period, engine::Error> {
        let stored = view.system_get(SystemBucket::Meta, KEY)?;
        let times = stored.and_then(|stored| RevisionTimes::decode(stored).ok()).unwrap_or_default();
        let closed_micros = if options.boot_id != 0 && options.boot_id == times.boot_id {
            micros((options.boot_clock)()).saturating_sub(times.boot_micros)
        } else if times.notes.is_empty() || times.is_wall_clock_behind {
            0
        } else {
            micros((options.wall_clock)()).saturating_sub(times.wall_micros)
        };
        Ok(Period {
            period_micros: micros(period),
            opened_at: (options.clock)(),
            opened_at_micros: times.now_micros.saturating_add(closed_micros),
            times: RevisionTimes { boot_id: options.boot_id, ..times },
            next_check_micros: 0,
            clock: options.clock.clone(),
            boot_clock: options.boot_clock.clone(),
            wall_clock: options.wall_clock.clone(),
        })
    }

    pub(super) fn time_to_next_check(&self) -> Duration {
        Duration::from_micros(self.next_check_micros.saturating_sub(self.now_micros()))
    }

    /// Notes the current revision. Returns the revision to compact at, if history is older than the period.
    pub(super) fn check(&mut self, proposals: &Proposals, origin: Origin) -> Option<Revision> {
        let view = proposals.shared.reader.view();
        let oldest = oldest_revision(&view);
        let revision = view.revision();
        drop(view);
        // The time is read after the revision, so that it is never too early.
        let now = self.now_micros();
        let step = (self.period_micros / STEPS).max(MIN_STEP_MICROS);
        self.next_check_micros = now.saturating_add(step);

        let notes = &mut self.times.notes;
        notes.retain(|note| oldest < note.revision && note.revision <= revision);
        let old =
            notes.iter().take_while(|note| now.saturating_sub(note.micros) >= self.period_micros).count();
        notes.drain(..old.saturating_sub(1));
        let due = (old > 0).then(|| notes[0].revision);

        if revision > notes.last().map_or(oldest, |note| note.revision) {
            // Many short runs leave no more notes than a long one.
            if matches!(notes[..], [.., before_last, _] if now.saturating_sub(before_last.micros) < step) {
                notes.pop();
            }
            notes.push(Note { revision, micros: now });
            self.store(proposals, origin, now);
        }
        due
    }

    /// A note that is not stored only keeps history longer.
    fn store(&mut self, proposals: &Proposals, origin: Origin, now_micros: u64) {
        let times = &mut self.times;
        let wall_micros = micros((self.wall_clock)());
        times.now_micros = now_micros;
        times.boot_micros = micros((self.boot_clock)());
        times.is_wall_clock_behind = wall_micros < times.wall_micros;
        times.wall_micros = times.wall_micros.max(wall_micros);
        if let Err(error) = store_record(proposals, KEY, times, origin) {
            tracing::debug!(%error, "failed to store the time of a revision");
        }
    }

    fn now_micros(&self) -> u64 {
        let open_time = (self.clock)().saturating_duration_since(self.opened_at);
        self.opened_at_micros.saturating_add(micros(open_time))
    }
}
