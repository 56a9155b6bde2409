//! Builds the response to a request from the entries of the record.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs::File;
use std::ops::Range;

use engine::KeyRange;
use prost::Message;
use server_base::admin_api::gravenpb::recorded_series::Kind as SeriesKind;
use server_base::admin_api::gravenpb::{RecordRequest, RecordedEvent, RecordedMember, RecordedSeries};

use super::block_file::{Entry, THIS_RUN};
use super::figures::{Figures, summarize_latencies};
use super::format::{Frame, Header, Kind, Run};
use super::loads::reduce_loads;
use super::{CALL, LOG_KINDS, MINUTE_MS, STEP_MS, Time};
use crate::usage::Scope;
use crate::usage::limits::or_default;

const DEFAULT_SECONDS: usize = 300;
const MAX_STEPS: u64 = 720;
const MAX_LABELS: usize = 12;
const MAX_EVENTS: usize = 500;
/// In all steps together.
const MAX_LOADS: usize = 9000;

/// Where a run lies on the wall clock.
#[derive(Clone, Copy, Default)]
struct Placement {
    offset_ms: i64,
    length_ms: i64,
    was_idle: bool,
}

struct Report<'a> {
    entries: &'a [Entry],
    file: Option<&'a File>,
    runs: BTreeMap<i64, Placement>,
}

/// The response for the root role, without the fields that only the member knows.
pub(super) fn build(
    request: &RecordRequest,
    now: Time,
    entries: &[Entry],
    file: Option<&File>,
) -> RecordedMember {
    let report = Report { entries, file, runs: place_runs(entries, now) };
    let now_ms = now.offset_ms + now.run_ms;
    let end_ms = if request.end_ms == 0 { now_ms } else { request.end_ms.min(now_ms) };
    let length_ms = or_default(request.seconds, DEFAULT_SECONDS) as u64 * 1000;
    let from_ms = end_ms - length_ms.cast_signed();
    let wanted_ms = (u64::from(request.step_seconds) * 1000).max(length_ms.div_ceil(MAX_STEPS));
    let unit_ms = if wanted_ms > 30_000 || report.lacks_steps_after(from_ms) { MINUTE_MS } else { STEP_MS };
    let step_ms = wanted_ms.next_multiple_of(unit_ms.cast_unsigned()).cast_signed();
    let period = from_ms.div_euclid(step_ms) * step_ms..(end_ms.div_euclid(step_ms) + 1) * step_ms;

    let (recorded_ms, mut steps) = report.steps(&period, step_ms, unit_ms == MINUTE_MS);
    let mut member = RecordedMember {
        now_ms,
        start_ms: period.start,
        step_ms: step_ms.cast_unsigned(),
        recorded_ms,
        series: series(&mut steps, &request.series),
        ..RecordedMember::default()
    };
    if request.with_loads {
        let busy_steps = steps.iter().filter(|step| !step.loads.is_empty()).count();
        let max = (MAX_LOADS / busy_steps.max(1)).min(16);
        for (step, mut frame) in steps.into_iter().enumerate() {
            reduce_loads(&mut frame.loads, max);
            frame.loads.iter_mut().for_each(|load| load.step = step as u32);
            member.loads.extend(frame.loads);
        }
    }
    if request.with_events {
        member.events = report.events(&period);
        member.omitted_events = limit_events(&mut member.events);
    }
    member
}

/// Removes what a caller with this scope may not see.
pub fn restrict_record(member: &mut RecordedMember, scope: &Scope) {
    if scope.is_root() {
        return;
    }
    member.loads.retain(|load| scope.covers(KeyRange::prefix(&load.prefix)));
    member.loads.iter_mut().for_each(|load| load.client = None);
    member.events.retain(|event| event.kind != CALL);
    // Every user may list the alarms.
    for event in member.events.iter_mut().filter(|event| event.source != "alarms") {
        event.detail.clear();
        if LOG_KINDS.contains(&event.kind.as_str()) {
            event.text.clear();
        }
    }
    member.start_checks.iter_mut().for_each(|check| check.error.clear());
    member.backup_flags.clear();
}

/// Each run keeps the last time that its clock showed, unless that contradicts the order of the runs.
fn place_runs(entries: &[Entry], now: Time) -> BTreeMap<i64, Placement> {
    let mut runs = BTreeMap::<i64, Placement>::new();
    for header in entries.iter().map(|entry| &entry.header) {
        let run = runs.entry(header.run).or_default();
        if header.end_ms >= run.length_ms {
            (run.offset_ms, run.length_ms) = (header.offset_ms, header.end_ms);
        }
        if header.kind == Kind::Step {
            run.was_idle = header.group == 1;
        }
    }
    runs.insert(THIS_RUN, Placement { offset_ms: now.offset_ms, length_ms: now.run_ms, was_idle: false });
    // A run whose clock was behind follows the previous one, unless that one's clock was ahead.
    let mut previous_end = i64::MIN;
    for run in runs.values_mut() {
        if previous_end <= now.offset_ms {
            run.offset_ms = run.offset_ms.max(previous_end);
        }
        previous_end = run.offset_ms + run.length_ms;
    }
    let mut next_start = i64::MAX;
    for run in runs.values_mut().rev() {
        run.offset_ms = run.offset_ms.min(next_start - run.length_ms);
        next_start = run.offset_ms;
    }
    runs
}

impl Report<'_> {
    fn of_kind(&self, kind: Kind) -> impl Iterator<Item = &Entry> {
        self.entries.iter().filter(move |entry| entry.header.kind == kind)
    }

    fn times(&self, header: &Header) -> Range<i64> {
        let offset_ms = self.runs[&header.run].offset_ms;
        offset_ms + header.start_ms..offset_ms + header.end_ms
    }

    /// Whether some time after `from_ms` is only in minutes.
    fn lacks_steps_after(&self, from_ms: i64) -> bool {
        let first_start = |kind| self.of_kind(kind).next().map(|entry| self.times(&entry.header).start);
        let steps_from = first_start(Kind::Step).unwrap_or(i64::MAX);
        steps_from > from_ms && first_start(Kind::Minute).is_some_and(|start| start < steps_from)
    }

    /// For each step, the recorded time and its frame.
    fn steps(&self, period: &Range<i64>, step_ms: i64, uses_minutes: bool) -> (Vec<u64>, Vec<Frame>) {
        let mut frames: Vec<_> = self.of_kind(Kind::Minute).filter(|_| uses_minutes).collect();
        // The last minute of a run is not merged yet, or never was.
        let merged: HashMap<_, _> =
            frames.iter().map(|entry| (entry.header.run, entry.header.end_ms)).collect();
        let is_left =
            |header: &Header| merged.get(&header.run).is_none_or(|end_ms| header.start_ms >= *end_ms);
        frames.extend(self.of_kind(Kind::Step).filter(|entry| is_left(&entry.header)));
        frames.sort_by_key(|entry| (entry.header.run, entry.header.start_ms));

        let count = ((period.end - period.start) / step_ms) as usize;
        let step_of = |time_ms: i64| (time_ms - period.start).div_euclid(step_ms);
        let (mut recorded_ms, mut steps) = (vec![0_u64; count], vec![None::<Frame>; count]);
        // For the steps without a frame of their own, as in an idle period.
        let (mut gauges, mut previous) = (vec![None::<Figures>; count], None::<Figures>);
        for entry in frames {
            let times = self.times(&entry.header);
            if times.end < period.start || times.start >= period.end {
                continue;
            }
            let Some(frame) = entry.body(self.file).and_then(|body| Frame::decode(&body)) else { continue };
            let (own, at) =
                (frame.figures.gauges(), step_of(self.runs[&entry.header.run].offset_ms + frame.at_ms));
            for step in step_of(times.start).max(0)..=step_of(times.end).min(count as i64 - 1) {
                let start_ms = period.start + step * step_ms;
                let overlap_ms = times.end.min(start_ms + step_ms) - times.start.max(start_ms);
                recorded_ms[step as usize] =
                    recorded_ms[step as usize].saturating_add(overlap_ms.cast_unsigned());
                let known = previous.as_ref().filter(|_| step < at).unwrap_or(&own);
                gauges[step as usize].get_or_insert_with(|| known.clone());
            }
            if let Some(step) = usize::try_from(at).ok().and_then(|at| steps.get_mut(at)) {
                step.get_or_insert_default().append(&frame);
            }
            previous = Some(own);
        }
        let or_gauges = |(frame, gauges): (Option<Frame>, Option<Figures>)| {
            frame.unwrap_or_else(|| Frame { figures: gauges.unwrap_or_default(), ..Frame::default() })
        };
        (recorded_ms, steps.into_iter().zip(gauges).map(or_gauges).collect())
    }

    fn events(&self, period: &Range<i64>) -> Vec<RecordedEvent> {
        let overlaps = |start_ms: i64, end_ms: i64| end_ms >= period.start && start_ms < period.end;
        let mut events = Vec::new();
        let mut previous = None::<Run>;
        for entry in self.of_kind(Kind::Run) {
            let Some(run) = entry.body(self.file).and_then(|body| Run::decode(&body[..]).ok()) else {
                continue;
            };
            events.extend(self.run_events(entry.header.run, &run, previous.as_ref()));
            previous = Some(run);
        }
        events.retain(|event| overlaps(event.time_ms, event.last_ms));
        for entry in self.of_kind(Kind::Event) {
            let Range { start: time_ms, end: last_ms } = self.times(&entry.header);
            if overlaps(time_ms, last_ms)
                && let Some(Ok(event)) = entry.body(self.file).map(|body| RecordedEvent::decode(&body[..]))
            {
                events.push(RecordedEvent { time_ms, last_ms, ..event });
            }
        }
        events.sort_by_key(|event| event.time_ms);
        mark_unknown_ends(&mut events);
        events
    }

    fn run_events(&self, number: i64, run: &Run, previous: Option<&Run>) -> Vec<RecordedEvent> {
        let Placement { offset_ms, length_ms, was_idle } = self.runs[&number];
        let event = |time_ms, kind: &str, text: &str| RecordedEvent {
            time_ms,
            last_ms: time_ms,
            kind: kind.to_owned(),
            text: text.to_owned(),
            count: 1,
            ..RecordedEvent::default()
        };
        let mut events = vec![event(offset_ms, "start", &run.version)];
        if let Some(previous) = previous.filter(|previous| previous.has_settings && run.has_settings) {
            let flags: BTreeSet<_> =
                previous.settings.iter().chain(&run.settings).map(|one| &one.flag).collect();
            for flag in flags {
                let both = [previous, run].map(|run| run.settings.iter().find(|one| one.flag == *flag));
                if both[0].map(|old| old.checksum) != both[1].map(|new| new.checksum) {
                    let detail =
                        both.map(|one| one.map_or("(default)", |one| one.value.as_str())).join(" -> ");
                    events.push(RecordedEvent {
                        source: flag.clone(),
                        detail,
                        ..event(offset_ms, "setting", "")
                    });
                }
            }
        }
        let end_ms = offset_ms + length_ms;
        match &run.error {
            Some(error) => {
                let kind = if run.has_served { "fatal" } else { "failed-start" };
                events.push(RecordedEvent { detail: error.clone(), ..event(end_ms, kind, "") });
            }
            None if run.has_ended => events.push(event(end_ms, "stop", "")),
            None if number == THIS_RUN => {}
            None => {
                // During a start, a request to stop also ends the process at once.
                let (kind, text) = if run.has_served { ("crash", "") } else { ("end", "during its start") };
                let next = self.runs.range(number + 1..).next().filter(|_| was_idle);
                let last_ms = next.map_or(end_ms, |(_, next)| next.offset_ms);
                events.push(RecordedEvent { last_ms, ..event(end_ms, kind, text) });
            }
        }
        events
    }
}

/// A start that finds the file corrupt cannot tell how the previous run ended, or which run that was.
fn mark_unknown_ends(events: &mut [RecordedEvent]) {
    let mut is_corrupt = false;
    for event in events.iter_mut().rev() {
        is_corrupt |= event.source.ends_with(" [corrupt-record]");
        let is_end = ["stop", "crash", "end", "fatal", "failed-start"].contains(&&*event.kind);
        if is_end && std::mem::take(&mut is_corrupt) && event.kind == "crash" {
            (event.kind, event.text) = ("end".to_owned(), "its record is corrupt".to_owned());
        }
    }
}

fn series(steps: &mut [Frame], names: &[String]) -> Vec<RecordedSeries> {
    let mut total = Figures::default();
    for step in steps.iter_mut() {
        let is_wanted = |name: &str| names.is_empty() || names.iter().any(|wanted| wanted == name);
        step.figures.0.retain(|(figure, _), _| is_wanted(figure.describe().0));
        step.figures.0.iter().for_each(|(series, numbers)| total.combine(series.clone(), numbers));
    }
    let largest = total.largest(MAX_LABELS);
    total.keep(&largest);
    steps.iter_mut().for_each(|step| step.figures.keep(&largest));
    let mut all = Vec::new();
    for key in total.0.keys() {
        let (name, kind, unit) = key.0.describe();
        let (name, label, unit) = (name.to_owned(), key.1.clone(), unit.to_owned());
        let mut series = RecordedSeries { name, label, kind: kind.into(), unit, ..RecordedSeries::default() };
        for numbers in steps.iter().map(|step| step.figures.0.get(key).map_or(&[][..], Vec::as_slice)) {
            if kind == SeriesKind::Latency {
                let [mean_us, count, p99_us] = summarize_latencies(numbers);
                series.values.push(mean_us);
                series.counts.push(count);
                series.p99_us.push(p99_us);
            } else {
                series.values.push(numbers.first().copied().unwrap_or(0));
            }
        }
        all.push(series);
    }
    all
}

/// Keeps of each kind and source the first event and the same number of the newest ones. Returns the number removed.
fn limit_events(events: &mut Vec<RecordedEvent>) -> u64 {
    let mut groups = HashMap::<_, Vec<usize>>::new();
    for (at, event) in events.iter().enumerate() {
        groups.entry((&event.kind, &event.source)).or_default().push(at);
    }
    let mut ranked = Vec::new();
    for own in groups.values() {
        let by_need = own[..1].iter().chain(own[1..].iter().rev());
        ranked.extend(by_need.enumerate().map(|(rank, at)| (rank, std::cmp::Reverse(*at))));
    }
    ranked.sort_unstable();
    let kept: BTreeSet<_> = ranked.iter().take(MAX_EVENTS).map(|(_, at)| at.0).collect();
    let mut positions = 0..;
    events.retain(|_| positions.next().is_some_and(|at| kept.contains(&at)));
    (ranked.len() - kept.len()) as u64
}
