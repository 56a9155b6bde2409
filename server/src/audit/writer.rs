//! The audit log's queue, and the thread that writes it. No event loop waits for the file.

use std::sync::{Arc, Condvar, Mutex};
use std::time::{Duration, SystemTime};
use std::{io, mem};

use anyhow::Context as _;
use base::mutants::fault;
use base::threads::{self, lock};
use prometheus::IntCounter;

use super::destination::{Destination, LineSink};
use super::loss::Loss;
use super::request::Json;
use super::stream::WriteError;
use crate::config::AuditSettings;
use crate::logging::timestamp;

/// Further lines are dropped. The thread may hold as much again.
const MAX_QUEUED_BYTES: usize = 8 << 20;
/// Lines are written when they have this size, or after `MAX_DELAY`.
const BATCH_BYTES: usize = 256 << 10;
const MAX_DELAY: Duration = Duration::from_millis(100);
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// A pipe without a reader is no error: its lines are dropped until it has one.
pub(crate) fn open(settings: &AuditSettings) -> anyhow::Result<(AuditSettings, Destination)> {
    let context = || format!("cannot write to --audit-log-path {:?}", settings.path);
    Ok((settings.clone(), Destination::open(settings).with_context(context)?))
}

pub(crate) struct Queue {
    pub(super) settings: AuditSettings,
    state: Mutex<State>,
    changed: Condvar,
    dropped: IntCounter,
}

#[derive(Default)]
struct State {
    lines: Vec<u8>,
    /// The lines that were dropped after `lines`.
    dropped: u64,
    is_closed: bool,
    is_written: bool,
}

impl Queue {
    pub(super) fn push(&self, line: &[u8]) {
        let mut state = lock(&self.state);
        let before = state.lines.len();
        if before >= MAX_QUEUED_BYTES {
            state.dropped += 1;
            return self.dropped.inc();
        }
        state.lines.extend_from_slice(line);
        drop(state);
        if before == 0 || (before < BATCH_BYTES && before + line.len() >= BATCH_BYTES) {
            self.changed.notify_all();
        }
    }

    /// `name` has no character that JSON escapes.
    pub(crate) fn write_event(&self, name: &'static str) {
        self.push(&event(&format!("\"{name}\"")));
    }

    /// Writes and syncs the remaining lines and `stop`.
    pub(crate) fn stop(&self) {
        lock(&self.state).is_closed = true;
        self.changed.notify_all();
        drop(self.changed.wait_timeout_while(lock(&self.state), STOP_TIMEOUT, |s| !s.is_written));
        if !lock(&self.state).is_written {
            tracing::warn!(timeout = ?STOP_TIMEOUT, "the audit log did not accept its last lines before the stop");
        }
    }

    /// Writes `start`, the lines until the queue is closed, and `stop`.
    fn drain(&self, sink: &mut impl LineSink, start: Vec<u8>) {
        let mut output = MarkedOutput { sink, start, dropped: 0, loss: None, counter: &self.dropped };
        output.write(b"");
        let (mut lines, mut is_closed) = (Vec::new(), false);
        while !is_closed {
            let has_marks = output.has_marks();
            let is_idle = |state: &mut State| state.lines.is_empty() && !state.is_closed && !has_marks;
            drop(self.changed.wait_while(lock(&self.state), is_idle));
            let can_wait = |state: &mut State| state.lines.len() < BATCH_BYTES && !state.is_closed;
            drop(self.changed.wait_timeout_while(lock(&self.state), MAX_DELAY, can_wait));
            let mut state = lock(&self.state);
            mem::swap(&mut lines, &mut state.lines);
            let dropped = mem::take(&mut state.dropped);
            is_closed = state.is_closed;
            drop(state);
            let mut rest = &lines[..];
            while !rest.is_empty() {
                let end = (BATCH_BYTES..rest.len()).find(|end| rest[end - 1] == b'\n').unwrap_or(rest.len());
                output.write(&rest[..end]);
                rest = &rest[end..];
            }
            output.dropped += dropped;
            if dropped > 0 || (has_marks && lines.is_empty()) {
                output.write(b"");
            }
            lines.clear();
            lines.shrink_to(2 * BATCH_BYTES);
        }
        output.write(&event("\"stop\""));
        if output.has_marks() {
            tracing::warn!(
                dropped = output.dropped,
                "the audit log ends without its last lines, and cannot say so"
            );
        }
    }
}

/// Writes lines, after the events that are due before them.
struct MarkedOutput<'a, S> {
    sink: &'a mut S,
    /// The event `start`, until it is written. It is never dropped, because it also marks a crash of the run before.
    start: Vec<u8>,
    /// The gap that is not yet marked: the lines that were never written, and the cause of a loss of written ones.
    dropped: u64,
    loss: Option<Loss>,
    counter: &'a IntCounter,
}

impl<S: LineSink> MarkedOutput<'_, S> {
    fn has_marks(&self) -> bool {
        !self.start.is_empty() || self.dropped > 0 || self.loss.is_some()
    }

    /// Adds the lines that cannot be written to the gap.
    fn write(&mut self, lines: &[u8]) {
        if let Some(loss) = self.sink.prepare() {
            tracing::warn!(reason = loss.name(), "another program may have discarded lines of the audit log");
            self.loss = Some(loss);
        }
        let marks = [self.start.clone(), self.gap_event()].concat();
        let marked = (!marks.is_empty()).then(|| [&marks[..], lines].concat());
        let result = self.sink.write(marked.as_deref().unwrap_or(lines));
        let written = result.as_ref().map_or_else(|failure| failure.written, |()| marks.len() + lines.len());
        if written >= self.start.len() {
            self.start.clear();
        }
        if written >= marks.len() {
            self.dropped = 0;
            self.loss = None;
        }
        let Err(WriteError { error, .. }) = result else { return };
        let unwritten = &lines[written.saturating_sub(marks.len())..];
        let count = unwritten.split_inclusive(|byte| *byte == b'\n').count() as u64;
        if self.dropped == 0 && count > 0 {
            tracing::warn!(%error, "cannot write to --audit-log-path; dropping lines");
        }
        fault!(AuditFault::ForgetsEarlierDrops, self.dropped = if count > 0 { 0 } else { self.dropped });
        self.dropped += count;
        self.counter.inc_by(count);
    }

    /// Empty without a gap.
    fn gap_event(&self) -> Vec<u8> {
        let mut fields = Json::default();
        fields.number("dropped", self.dropped).text("reason", self.loss.map_or("", Loss::name));
        if fields.0.is_empty() {
            return Vec::new();
        }
        event(&format!("\"gap\"{}", String::from_utf8_lossy(&fields.0)))
    }
}

fn event(fields: &str) -> Vec<u8> {
    format!("{{\"ts\":\"{}\",\"event\":{fields}}}\n", timestamp(SystemTime::now())).into()
}

/// Dropping it writes and syncs the remaining lines.
pub(crate) struct AuditWriter {
    pub(crate) queue: Arc<Queue>,
}

impl AuditWriter {
    pub(crate) fn start(
        (settings, mut destination): (AuditSettings, Destination),
        dropped: IntCounter,
    ) -> io::Result<Self> {
        let queue = Arc::new(Queue { settings, state: Mutex::default(), changed: Condvar::new(), dropped });
        let start = event("\"start\"");
        let shared = Arc::clone(&queue);
        threads::spawn(threads::Kind::Job, move || {
            shared.drain(&mut destination, start);
            destination.sync();
            lock(&shared.state).is_written = true;
            shared.changed.notify_all();
        })?;
        Ok(AuditWriter { queue })
    }
}

impl Drop for AuditWriter {
    fn drop(&mut self) {
        self.queue.stop();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Keeps the lines in short. Writes are numbered from 0, which is that of `start`.
    struct FailingSink<'a> {
        failing_writes: &'a [usize],
        writes: usize,
        text: String,
    }

    impl LineSink for FailingSink<'_> {
        fn prepare(&mut self) -> Option<Loss> {
            None
        }

        fn write(&mut self, lines: &[u8]) -> Result<(), WriteError> {
            self.writes += 1;
            if self.failing_writes.contains(&(self.writes - 1)) {
                return Err(io::Error::from(io::ErrorKind::StorageFull).into());
            }
            for line in str::from_utf8(lines).unwrap().lines() {
                let short =
                    if line.starts_with('{') { line.rsplit(':').next() } else { line.split(' ').next() };
                self.text += short.unwrap();
            }
            Ok(())
        }
    }

    /// Queues 40 numbered lines, each a batch, before the first write. Returns the file in short, and the metric.
    fn written(failing_writes: &[usize]) -> (String, u64) {
        let settings = AuditSettings::of_path("".into());
        let dropped = IntCounter::new("dropped", "lines").unwrap();
        let queue = Queue { settings, state: Mutex::default(), changed: Condvar::new(), dropped };
        let padding = " ".repeat(BATCH_BYTES);
        (0..40).for_each(|number| queue.push(format!("{number}:{padding}\n").as_bytes()));
        lock(&queue.state).is_closed = true;
        let mut sink = FailingSink { failing_writes, writes: 0, text: String::new() };
        queue.drain(&mut sink, b"start:\n".to_vec());
        (sink.text, queue.dropped.get())
    }

    #[test]
    fn dropped_lines_are_counted_and_marked_where_they_are_missing() {
        for (failing_writes, start, end, dropped) in [
            (&[][..], "start:0:1:2:3:", "30:31:8}\"stop\"}", 8),
            (&[2, 3, 32, 33], "start:0:2}3:", "30:9}\"stop\"}", 11),
            (&[0, 1], "start:1}1:2:", "31:8}\"stop\"}", 9),
        ] {
            let (file, counted) = written(failing_writes);
            assert!(file.starts_with(start) && file.ends_with(end), "{file}");
            assert_eq!(counted, dropped);
        }
    }
}
