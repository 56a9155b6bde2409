//! Converts the time that an operator asks for into a history time, or rejects it because of a clock jump.
//!
//! A jump proves that a wall clock was wrong before it or after it. Two other clocks can tell which:
//!
//! - The store's clock, if it agrees with some spans and not with others. A store that agrees with both sides of a
//!   jump shares the member's clock, as a local directory does.
//! - The wall clock of the restoring machine, if the last writer ran there since the last boot.
//!
//! A time is accepted in a span that every available clock confirms. Without either clock, it is accepted if there was
//! no jump and the store's clock does not contradict the span.

use base::mutants::fault;

use super::Result;
use super::clock::Clock;
use super::point::Time;
use super::timeline::{Jump, STORE_TOLERANCE, Span, Timeline};

/// Wall clocks that differ by at most this many microseconds count as equal.
pub(super) const WALL_TOLERANCE: u64 = 1_000_000;
const MAX_NAMED_JUMPS: usize = 3;
pub(super) const ADVICE: &str =
    "use --to-revision, or add --ignore-clock-jumps to take the time as the writer's clock showed it";

/// The part of a timeline that can still be restored.
pub(crate) struct RetainedTimeline<'a> {
    timeline: &'a Timeline,
    /// Each with the end of its predecessor.
    spans: Vec<(Time, Span)>,
}

impl<'a> RetainedTimeline<'a> {
    pub(crate) fn new(timeline: &'a Timeline, oldest: Time) -> Self {
        let spans = timeline.spans().filter(|(_, span)| span.until >= oldest);
        RetainedTimeline { timeline, spans: spans.map(|(from, span)| (from, *span)).collect() }
    }

    /// The history time at which it really was `wall`.
    pub(crate) fn resolve(&self, wall: Time, clock: &dyn Clock) -> Result<Time, String> {
        let has_jumps = self.jumps().next().is_some();
        let store_says =
            |verdict| self.spans.iter().any(|(_, span)| agrees_with_store(span) == Some(verdict));
        let asks_store = has_jumps && store_says(true) && store_says(false);
        let own_offset = self.timeline.is_of_this_boot(clock).then(|| self.timeline.wall_offset_of(clock));
        let is_confirmed = |span: &Span| {
            fault!(BackupFault::TrustsWrongClock, return true);
            let by_store = agrees_with_store(span);
            let by_own_clock = own_offset.map(|own| own.abs_diff(span.wall_offset) <= WALL_TOLERANCE);
            match (asks_store, by_own_clock) {
                (true, _) => by_store == Some(true) && by_own_clock != Some(false),
                (false, Some(agrees)) => agrees,
                (false, None) => !has_jumps && by_store != Some(false),
            }
        };
        // A clock that has jumped back confirms itself. Unless it has returned to an earlier setting, nothing tells
        // which of the two moments that it showed as `wall` is meant.
        let first_confirmed = self.spans.iter().find(|(_, span)| is_confirmed(span)).map(|(from, _)| *from);
        let is_repeated = !asks_store && self.matches(wall).any(|(_, from, _)| Some(from) < first_confirmed);
        let mut confirmed = self.matches(wall).filter(|(_, _, span)| !is_repeated && is_confirmed(span));
        let why = match confirmed.next_back() {
            Some((time, _, span)) if !span.is_unmeasured => return Ok(time),
            Some((_, from, span)) => format!(
                "a jump of the clock before {} cannot be ruled out, because no steady clock measured the time since {}",
                span.until.plus(span.wall_offset),
                self.timeline.to_wall(from.max(Time(0))),
            ),
            None => self.describe_jumps(wall, own_offset, clock),
        };
        Err(format!("{why}; {ADVICE}"))
    }

    /// The last history time at which a writer's clock showed `wall`.
    pub(crate) fn as_recorded(&self, wall: Time) -> Result<Time, String> {
        let last = self.matches(wall).next_back().map(|(time, ..)| time);
        last.ok_or_else(|| "the clock of the backup's writer jumped over it; see --list".to_owned())
    }

    /// Every history time that `wall` means by one of the writers' clocks.
    pub(crate) fn interpretations(&self, wall: Time) -> impl Iterator<Item = Time> {
        self.spans.iter().map(move |(_, span)| Time(wall.0.saturating_sub(span.wall_offset)))
    }

    /// The jumps beyond the tolerance, including small steps that add up to it.
    pub(crate) fn jumps(&self) -> impl Iterator<Item = Jump> {
        let mut before = self.spans.first().map_or(0, |(_, span)| span.wall_offset);
        self.spans.iter().filter_map(move |&(at, span)| {
            if span.wall_offset.abs_diff(before) <= WALL_TOLERANCE {
                return None;
            }
            let from = at.plus(std::mem::replace(&mut before, span.wall_offset));
            Some(Jump { from, to: at.plus(span.wall_offset) })
        })
    }

    /// The spans whose wall clock showed `wall`, each with the history time of that moment and its own start.
    fn matches(&self, wall: Time) -> impl DoubleEndedIterator<Item = (Time, Time, &Span)> {
        self.spans.iter().filter_map(move |(from, span)| {
            let time = Time(wall.0.saturating_sub(span.wall_offset));
            (*from < time && time <= span.until).then_some((time, *from, span))
        })
    }

    fn describe_jumps(&self, wall: Time, own_offset: Option<i64>, clock: &dyn Clock) -> String {
        let mut jumps: Vec<Jump> = self.jumps().collect();
        jumps.sort_by_key(|jump| jump.from.0.abs_diff(wall.0).min(jump.to.0.abs_diff(wall.0)));
        let mut texts: Vec<String> = jumps.iter().take(MAX_NAMED_JUMPS).map(Jump::to_string).collect();
        if own_offset.is_some() {
            let (expected, now) = (self.timeline.to_wall(self.timeline.now(clock)), clock.wall());
            if expected.0.abs_diff(now.0) > WALL_TOLERANCE {
                texts.push(format!(
                    "the clock of this machine has jumped since the backup was written: it shows {now} instead of {expected}"
                ));
            }
        }
        let mut disputed = self.spans.iter().filter(|(_, span)| agrees_with_store(span) == Some(false));
        if let (true, Some((_, span))) = (texts.is_empty(), disputed.next_back()) {
            let seconds = span.wall_offset.abs_diff(span.store_offset.unwrap_or_default()) / 1_000_000;
            texts.push(format!(
                "the clock of the backup's writer differed from the store's by {seconds} seconds"
            ));
        }
        if texts.is_empty() {
            texts.push("the clock of the backup's writer jumped over it".to_owned());
        }
        texts.join("; ")
    }
}

fn agrees_with_store(span: &Span) -> Option<bool> {
    span.store_offset.map(|store| store.abs_diff(span.wall_offset) <= STORE_TOLERANCE)
}
