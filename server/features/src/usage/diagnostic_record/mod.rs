//! A member's diagnostic record of its last 48 hours, behind the service `gravenpb.Recorder`.
//!
//! ```text
//!   counters and gauges --every 5 s--> frame --+--> 2,900 steps      four hours
//!   samples of requests ------------/          '--> 2,900 minutes    two days
//!   warnings, elections, changes --repeats folded--> 1,800 events
//!   the flags, and how the process ended ----------> 400 runs
//! ```
//!
//! Each entry has a block with a checksum in one file (`format.rs`), so a torn or corrupt block loses only itself. Nothing
//! else depends on the file.
//!
//! An idle member records nothing. Its next frame covers the whole idle period, so only downtime leaves a gap. Entries
//! are ordered and evicted by the number of their run and the time within it, never by the wall clock.

mod block_file;
mod figures;
mod format;
mod loads;
mod report;
#[cfg(test)]
mod tests;

use std::fs::File;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use base::threads::lock;
use block_file::{BlockFile, Entry, FreeSpace, THIS_RUN};
pub use figures::{Figure, Figures};
use format::{Frame, Header, Kind, MAX_DETAIL_BYTES, MAX_SOURCE_BYTES, MAX_TEXT_BYTES, Run};
use net::front::grpc::{Code, Method};
use prost::Message;
pub use report::restrict_record;
use rustix::time::{ClockId, clock_gettime};
use server_base::admin_api::gravenpb::{ClientName, RecordRequest, RecordedEvent, RecordedMember};

use crate::usage::statistics::Statistics;
use crate::usage::times::wall_ms;
use crate::usage::traffic::Sample;

const STEP_MS: i64 = 5000;
const MINUTE_MS: i64 = 60_000;
const MIN_CLOCK_JUMP_MS: i64 = 2000;
/// The kinds of events that are log lines.
const LOG_KINDS: [&str; 2] = ["warning", "error"];
const CALL: &str = "call";
const FURTHER_CLIENTS: &str = "clients whose names were not recorded";
/// Within a minute, further texts from one source count as repeats of its last one.
const MAX_TEXTS_PER_SOURCE: usize = 8;
/// How long a stop and a read wait for the thread that uses the file.
const DISK_TIMEOUT: Duration = Duration::from_secs(1);

/// The sum of the two is the time on the wall clock.
#[derive(Clone, Copy, Debug, Default)]
struct Time {
    run_ms: i64,
    offset_ms: i64,
}

impl Time {
    fn header(self, kind: Kind, start_ms: i64, group: i64) -> Header {
        Header { kind, run: THIS_RUN, start_ms, end_ms: self.run_ms, offset_ms: self.offset_ms, group }
    }
}

/// The record of one run. Only [`Self::mark_serving`], [`Self::read`] and [`Self::end`] may wait for the disk.
pub struct DiagnosticRecord {
    clock: Box<dyn Fn() -> Time + Send + Sync>,
    /// Frames end at multiples of 5 s of the wall clock as it was at the start.
    first_offset_ms: i64,
    // In the order of locking.
    progress: Mutex<Progress>,
    recent_events: Mutex<Vec<RecentEvent>>,
    block_file: Arc<BlockFile>,
    /// The warnings and the unsuccessful responses since the start.
    totals: Mutex<Figures>,
}

#[derive(Default)]
struct Progress {
    run: Run,
    run_id: Option<u64>,
    /// The last reading.
    last: Option<(Time, Figures)>,
    was_idle: bool,
    /// The frames of the current minute, and the start of the first.
    minute: Option<(i64, Frame)>,
}

/// An event that may still repeat.
struct RecentEvent {
    id: Option<u64>,
    /// Its times count from the start of the run.
    event: RecordedEvent,
    is_changed: bool,
}

impl DiagnosticRecord {
    /// Begins a run, in memory. `settings` are the flags that differ from their defaults, without secrets.
    pub fn new(settings: Option<&[(&str, String)]>) -> DiagnosticRecord {
        // Unlike `Instant`, it also advances while the machine is suspended.
        let boot_ms = || {
            let time = clock_gettime(ClockId::Boottime);
            time.tv_sec * 1000 + time.tv_nsec / 1_000_000
        };
        let started_ms = boot_ms();
        let clock = move || {
            let run_ms = boot_ms() - started_ms;
            Time { run_ms, offset_ms: wall_ms() - run_ms }
        };
        let free_space = |file: &File| -> std::io::Result<u64> {
            let disk = rustix::fs::fstatvfs(file)?;
            Ok(disk.f_bavail.saturating_mul(disk.f_frsize))
        };
        DiagnosticRecord::with(settings, Box::new(clock), Box::new(free_space))
    }

    fn with(
        settings: Option<&[(&str, String)]>,
        clock: Box<dyn Fn() -> Time + Send + Sync>,
        free_space: FreeSpace,
    ) -> DiagnosticRecord {
        let record = DiagnosticRecord {
            first_offset_ms: clock().offset_ms,
            clock,
            progress: Mutex::new(Progress { run: Run::new(settings), ..Progress::default() }),
            recent_events: Mutex::default(),
            block_file: Arc::new(BlockFile::new(free_space)),
            totals: Mutex::default(),
        };
        record.change_run(|_| {});
        record
    }

    /// Reads the earlier runs from this locked file, and saves to it from now on. After an error the record stays in
    /// memory. Only the first call counts.
    pub fn attach(&self, open: impl FnOnce() -> Result<File, String>) {
        if self.block_file.index().is_attached {
            return;
        }
        let opened = open();
        let mut index = self.block_file.index();
        index.is_attached = true;
        match opened {
            Ok(file) => index.file = Some(Arc::new(file)),
            Err(error) => index.error = error,
        }
        drop(index);
        self.save();
    }

    /// From now on, the recorded free space is also at most that of this directory's disk.
    pub fn set_log_dir(&self, dir: Option<PathBuf>) {
        self.block_file.index().log_dir = dir;
    }

    /// The member serves clients from now on. Waits briefly for the file, so that a kill after this counts as a crash.
    pub fn mark_serving(&self) {
        self.change_run(|run| run.has_served = true);
        self.save();
        drop(self.block_file.wait_until_saved(DISK_TIMEOUT / 10));
    }

    /// Ends the run, with its error if it has failed, and waits at most a second for the disk. Only the first call counts.
    pub fn end(&self, error: Option<&str>) {
        self.change_run(|run| {
            run.has_ended = true;
            run.error = error.map(|error| shortened(error, MAX_DETAIL_BYTES));
        });
        self.close_minute(&mut lock(&self.progress));
        self.save();
        self.block_file.close(DISK_TIMEOUT);
    }

    /// Adds an event, or counts a repeat. `RecordedEvent` in `recorder.proto` describes the arguments.
    pub fn add_event(&self, kind: &str, source: &str, text: &str, detail: impl FnOnce() -> String) {
        let is_log_line = LOG_KINDS.contains(&kind);
        lock(&self.totals).add(Figure::Warnings, "", is_log_line.into());
        let (source, text) = (shortened(source, MAX_SOURCE_BYTES), shortened(text, MAX_TEXT_BYTES));
        let mut recent = lock(&self.recent_events);
        let now_ms = (self.clock)().run_ms;
        let is_alike = |event: &RecordedEvent| {
            event.kind == kind && event.source == source && now_ms - event.last_ms < MINUTE_MS
        };
        let mut alike: Vec<_> = recent.iter_mut().filter(|known| is_alike(&known.event)).collect();
        let same = alike.iter().position(|RecentEvent { event, .. }| {
            (is_log_line && event.text == text) || (kind == CALL && event.detail == text)
        });
        // The calls of one client must not count as those of another.
        let is_full = alike.len() >= MAX_TEXTS_PER_SOURCE && text != FURTHER_CLIENTS;
        if kind == CALL && same.is_none() && is_full {
            drop(recent);
            return self.add_event(CALL, &source, FURTHER_CLIENTS, detail);
        }
        if let Some(at) = same.or(is_full.then(|| alike.len() - 1)) {
            let known = &mut alike[at];
            known.event.count += 1;
            (known.event.last_ms, known.is_changed) = (now_ms, true);
            return;
        }
        // The sender of a call is its `detail`, which only root may read.
        let (text, detail) = if kind == CALL { (String::new(), text) } else { (text, detail()) };
        let (kind, detail) = (kind.to_owned(), shortened(&detail, MAX_DETAIL_BYTES));
        let event = RecordedEvent { time_ms: now_ms, last_ms: now_ms, count: 1, kind, source, text, detail };
        recent.push(RecentEvent { id: None, event, is_changed: true });
        // A start may log for hours before it adds a frame.
        if recent.len().is_multiple_of(64) {
            drop(recent);
            self.store_events();
        }
    }

    /// Records the senders of the calls that `statistics` samples from now on.
    pub fn record_calls(self: Arc<Self>, statistics: &Statistics) {
        _ = statistics.on_call.set(Box::new(move |method, failure, client, key, weight| {
            self.add_call(method, failure, client, key, weight);
        }));
    }

    /// Adds the sender of a sample that stands for `weight` requests. `failure` is a code and an error.
    fn add_call(
        &self,
        method: &str,
        failure: Option<(&str, &str)>,
        client: &ClientName,
        key: &[u8],
        weight: u32,
    ) {
        // `Status` also stands for Graven's own methods.
        if method == Method::EXTENSION.name() {
            return;
        }
        let (code, error) = failure.unwrap_or((Code::Ok.name(), ""));
        let source = format!("{method} {code}");
        if Code::ALL.iter().all(|known| known.name() != code) {
            lock(&self.totals).add(Figure::Unsuccessful, &source, weight.into());
        }
        let (ClientName { user, address }, prefix) = (client, loads::parent(key).escape_ascii().to_string());
        let error = error.trim_start_matches("etcdserver: ");
        let part = |before, text: &str, after| (!text.is_empty()).then(|| format!("{before}{text}{after}"));
        let parts = [
            part(" ", user, " at"),
            part(" ", address, ""),
            part(" under \"", &prefix, "\""),
            part(" (", error, ")"),
        ];
        let text = format!("the client{}", String::from_iter(parts.into_iter().flatten()));
        self.add_event(CALL, &source, &text, String::new);
    }

    /// Whether to call [`Self::add_frame`]: every 5 s while the member is active or has events, and when it becomes idle.
    pub fn is_frame_due(&self, is_idle: bool) -> bool {
        let mut progress = lock(&self.progress);
        progress.was_idle &= is_idle;
        let Some((last, _)) = &progress.last else { return true };
        // A probe must not make an idle member write, so calls wait for the next frame.
        let is_news = |known: &RecentEvent| known.is_changed && known.event.kind != CALL;
        let has_events = || lock(&self.recent_events).iter().any(is_news);
        let is_next_step =
            self.interval((self.clock)().run_ms, STEP_MS) > self.interval(last.run_ms, STEP_MS);
        (is_idle && !progress.was_idle) || ((!is_idle || has_events()) && is_next_step)
    }

    /// Records the interval since the previous reading, and starts to save it. The first reading only begins an interval.
    pub fn add_frame(&self, reading: Figures, statistics: &Statistics, is_idle: bool) {
        let samples = std::mem::take(&mut *statistics.unrecorded_samples());
        self.store_frame(reading, &samples, is_idle);
        self.save();
    }

    /// Responds to a valid request as for the root role, with the interval up to `reading`.
    pub fn read(&self, request: &RecordRequest, reading: Figures, statistics: &Statistics) -> RecordedMember {
        self.block_file.wait_until_loaded(DISK_TIMEOUT);
        self.store_events();
        let (reading, progress) = (self.complete(reading), lock(&self.progress));
        let (now, last, index) = ((self.clock)(), progress.last.clone(), self.block_file.index());
        let (mut entries, file, save_error) =
            (index.entries.clone(), index.file.clone(), index.error.clone());
        drop(index);
        let samples = statistics.unrecorded_samples().clone();
        drop(progress);
        if let Some(last) = last {
            let body = frame(&last, (now, &reading), &samples).encode();
            entries.push(Entry::in_memory(now.header(Kind::Step, last.0.run_ms, 0), &body));
        }
        RecordedMember { save_error, ..report::build(request, now, &entries, file.as_deref()) }
    }

    fn store_frame(&self, reading: Figures, samples: &[Sample], is_idle: bool) {
        let (reading, mut progress) = (self.complete(reading), lock(&self.progress));
        let now = (self.clock)();
        progress.was_idle = is_idle;
        if let Some(last) = progress.last.clone() {
            let jump_ms = now.offset_ms - last.0.offset_ms;
            if jump_ms.abs() >= MIN_CLOCK_JUMP_MS {
                self.add_event(
                    "clock",
                    "",
                    &format!("the clock jumped by {:+} s", jump_ms / 1000),
                    String::new,
                );
            }
            let mut frame = frame(&last, (now, &reading), samples);
            let (header, body) = (now.header(Kind::Step, last.0.run_ms, i64::from(is_idle)), frame.encode());
            self.block_file.index().put(None, header, &body);
            let minute_of = |frame: &Frame| self.interval(frame.at_ms, MINUTE_MS);
            if progress.minute.as_ref().is_some_and(|(_, open)| minute_of(open) < minute_of(&frame)) {
                self.close_minute(&mut progress);
            }
            progress.minute.get_or_insert_with(|| (last.0.run_ms, Frame::default())).1.append(&frame);
        }
        progress.last = Some((now, reading));
    }

    fn close_minute(&self, progress: &mut Progress) {
        if let (Some((start_ms, mut minute)), Some((last, _))) = (progress.minute.take(), &progress.last) {
            let body = minute.encode();
            self.block_file.index().put(None, last.header(Kind::Minute, start_ms, 0), &body);
        }
    }

    /// Adds the figures that only the record knows.
    fn complete(&self, mut reading: Figures) -> Figures {
        reading.0.extend(lock(&self.totals).0.clone());
        let index = self.block_file.index();
        reading.add(
            Figure::DiskFreeBytes,
            "",
            index.free_bytes.min(index.log_free_bytes.unwrap_or(u64::MAX)),
        );
        reading
    }

    fn interval(&self, run_ms: i64, length_ms: i64) -> i64 {
        (self.first_offset_ms + run_ms).div_euclid(length_ms)
    }

    fn change_run(&self, change: impl FnOnce(&mut Run)) {
        let mut progress = lock(&self.progress);
        if !progress.run.has_ended {
            change(&mut progress.run);
            // An error may contain a time or a port, so only its presence makes runs differ.
            let alike =
                Run { error: progress.run.error.as_ref().map(|_| String::new()), ..progress.run.clone() };
            let header = (self.clock)().header(Kind::Run, 0, crc32fast::hash(&alike.encode_to_vec()).into());
            progress.run_id =
                Some(self.block_file.index().put(progress.run_id, header, &progress.run.encode_to_vec()));
        }
    }

    fn store_events(&self) {
        let mut recent = lock(&self.recent_events);
        let now = (self.clock)();
        for RecentEvent { id, event, is_changed } in recent.iter_mut().filter(|known| known.is_changed) {
            let group = crc32fast::hash(format!("{} {}", event.kind, event.source).as_bytes());
            let header =
                Header { end_ms: event.last_ms, ..now.header(Kind::Event, event.time_ms, group.into()) };
            *id = Some(self.block_file.index().put(*id, header, &event.encode_to_vec()));
            *is_changed = false;
        }
        recent.retain(|known| now.run_ms - known.event.last_ms < MINUTE_MS);
    }

    fn save(&self) {
        self.store_events();
        self.block_file.save();
    }
}

/// The interval between two readings. After an idle period or a pause, its counts belong to its end.
fn frame((start, earlier): &(Time, Figures), (end, later): (Time, &Figures), samples: &[Sample]) -> Frame {
    let is_long = end.run_ms - start.run_ms > STEP_MS * 3 / 2;
    let at_ms = if is_long { end.run_ms } else { start.run_ms.midpoint(end.run_ms) };
    Frame { at_ms, figures: later.since(earlier), loads: loads::loads_of_samples(samples) }
}

/// `text`, or its beginning and "..." in `max_bytes`, which is at least 3.
fn shortened(text: &str, max_bytes: usize) -> String {
    if text.len() <= max_bytes {
        return text.to_owned();
    }
    format!("{}...", &text[..text.floor_char_boundary(max_bytes - 3)])
}

/// For the fuzz test: builds a response from any bytes as blocks, whose checksums it corrects.
#[cfg(any(test, feature = "testing"))]
pub fn fuzz_record(bytes: &[u8]) {
    let mut entries = Vec::new();
    for chunk in bytes.chunks(format::BLOCK_BYTES) {
        let mut block = [0; format::BLOCK_BYTES];
        block[..chunk.len()].copy_from_slice(chunk);
        format::set_checksum(&mut block);
        entries.extend(format::decode_block(&block).map(|(header, body)| Entry::in_memory(header, body)));
    }
    let now = Time { run_ms: 1000, offset_ms: 2 * MINUTE_MS };
    for step_seconds in [30, 60] {
        let request =
            RecordRequest { step_seconds, with_events: true, with_loads: true, ..Default::default() };
        report::build(&request, now, &entries, None);
    }
}

/// For the fuzz test: a valid block of each kind, without the zeros at its end.
#[cfg(any(test, feature = "testing"))]
pub fn record_examples() -> Vec<Vec<u8>> {
    let mut frame = Frame { at_ms: 2500, loads: vec![Default::default(); 2], ..Frame::default() };
    frame.figures.add(Figure::Requests, "Put", 7);
    frame.figures.add_latencies(Figure::SyncLatency, "", 900, [(1000, 2)]);
    let run = Run::new(Some(&[("name", "a".to_owned())])).encode_to_vec();
    let event = RecordedEvent { kind: "warning".to_owned(), count: 2, ..Default::default() }.encode_to_vec();
    let block = |(kind, body): (Kind, Vec<u8>)| {
        let header = Header { kind, run: 1, start_ms: 0, end_ms: STEP_MS, offset_ms: MINUTE_MS, group: 1 };
        format::encode_block(&header, &body)[..format::HEADER_BYTES + body.len()].to_vec()
    };
    Kind::ALL.into_iter().zip([run, event, frame.encode(), frame.encode()]).map(block).collect()
}
