//! The audit log's queue, and the thread that writes it. No event loop waits for the file.

use std::os::unix::fs::OpenOptionsExt;
use std::sync::{Arc, Condvar, Mutex};
use std::time::{Duration, SystemTime};
use std::{fs, io, mem};

use anyhow::Context as _;
use prometheus::IntCounter;
use threads::lock;

use crate::config::{AuditSettings, Rotation};
use crate::logging::{rotated::RotatedFile, timestamp};

/// Further lines are dropped. The thread may hold as much again.
const MAX_QUEUED_BYTES: usize = 8 << 20;
/// Lines are written when they have this size, or after `MAX_DELAY`.
const BATCH_BYTES: usize = 256 << 10;
const MAX_DELAY: Duration = Duration::from_millis(100);
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
const NO_ROTATION: Rotation = Rotation { largest_bytes: u64::MAX, days: 0, backups: 0, compress: false };

pub(crate) fn open(settings: &AuditSettings) -> anyhow::Result<(AuditSettings, RotatedFile)> {
    let (path, flags) = (&settings.path, rustix::fs::OFlags::NONBLOCK.bits().cast_signed());
    // This fails for a missing directory, and for a pipe without a reader.
    let probe = fs::File::options().create(true).append(true).mode(0o600).custom_flags(flags).open(path);
    let rotation = settings.rotation.filter(|_| path.is_file() && !path.is_symlink());
    let file = probe.and_then(|_open| RotatedFile::open(path, rotation.unwrap_or(NO_ROTATION)));
    Ok((settings.clone(), file.with_context(|| format!("cannot write to --audit-log-path {path:?}"))?))
}

pub(super) struct Queue {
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

    /// Writes until the queue is closed.
    fn drain(&self, mut write: impl FnMut(&[u8]) -> io::Result<()>) {
        let (mut lines, mut gap, mut is_closed) = (Vec::new(), 0, false);
        while !is_closed {
            let is_idle = |state: &mut State| state.lines.is_empty() && !state.is_closed && gap == 0;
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
                gap = self.write_batch(&mut write, gap, &rest[..end]);
                rest = &rest[end..];
            }
            if dropped > 0 || (gap > 0 && lines.is_empty()) {
                gap = self.write_batch(&mut write, gap + dropped, b"");
            }
            lines.clear();
            lines.shrink_to(2 * BATCH_BYTES);
        }
        self.write_batch(&mut write, gap, &event("\"stop\""));
    }

    /// Writes the mark of `gap` dropped lines, and then `lines`. Returns the gap that is still unmarked.
    fn write_batch(&self, mut write: impl FnMut(&[u8]) -> io::Result<()>, gap: u64, lines: &[u8]) -> u64 {
        let marked = (gap > 0).then(|| [&event(&format!("\"gap\",\"dropped\":{gap}"))[..], lines].concat());
        let Err(error) = write(marked.as_deref().unwrap_or(lines)) else { return 0 };
        if gap == 0 {
            tracing::warn!(%error, "cannot write to --audit-log-path; dropping lines");
        }
        let count = lines.split_inclusive(|byte| *byte == b'\n').count() as u64;
        self.dropped.inc_by(count);
        gap + count
    }
}

fn event(fields: &str) -> Vec<u8> {
    format!("{{\"ts\":\"{}\",\"event\":{fields}}}\n", timestamp::for_line(SystemTime::now())).into()
}

/// Dropping it writes and syncs the remaining lines.
pub(crate) struct AuditWriter {
    pub(super) queue: Arc<Queue>,
}

impl AuditWriter {
    pub(crate) fn start(
        (settings, mut file): (AuditSettings, RotatedFile),
        dropped: IntCounter,
    ) -> io::Result<Self> {
        let queue = Arc::new(Queue { settings, state: Mutex::default(), changed: Condvar::new(), dropped });
        queue.push(&event("\"start\""));
        let shared = Arc::clone(&queue);
        threads::spawn(threads::Kind::Job, move || {
            shared.drain(|lines| file.reopen_if_moved().and_then(|()| file.write(lines)));
            // A pipe cannot be synced.
            let _ = file.file.sync_data();
            lock(&shared.state).is_written = true;
            shared.changed.notify_all();
        })?;
        Ok(AuditWriter { queue })
    }
}

/// Lets the thread that restarts the process write to the log, and stop it.
pub(crate) struct AuditHandle(Arc<Queue>);

impl AuditHandle {
    pub(crate) fn of(writer: &AuditWriter) -> AuditHandle {
        AuditHandle(Arc::clone(&writer.queue))
    }

    /// `name` has no character that JSON escapes.
    pub(crate) fn write_event(&self, name: &'static str) {
        self.0.push(&event(&format!("\"{name}\"")));
    }

    /// Writes and syncs the remaining lines and `stop`.
    pub(crate) fn stop(&self) {
        drop(AuditWriter { queue: Arc::clone(&self.0) });
    }
}

impl Drop for AuditWriter {
    fn drop(&mut self) {
        lock(&self.queue.state).is_closed = true;
        self.queue.changed.notify_all();
        drop(self.queue.changed.wait_timeout_while(lock(&self.queue.state), STOP_TIMEOUT, |s| !s.is_written));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Queues 40 numbered lines, each a batch, before the first write. Returns the file in short, and the metric.
    fn written(failing_writes: &[usize]) -> (String, u64) {
        let settings =
            AuditSettings { path: "".into(), logs_reads: true, prefixes: Vec::new(), rotation: None };
        let dropped = IntCounter::new("dropped", "lines").unwrap();
        let queue = Queue { settings, state: Mutex::default(), changed: Condvar::new(), dropped };
        let padding = " ".repeat(BATCH_BYTES);
        (0..40).for_each(|number| queue.push(format!("{number}:{padding}\n").as_bytes()));
        lock(&queue.state).is_closed = true;
        let (mut file, mut writes) = (String::new(), 0..);
        queue.drain(|lines| {
            if failing_writes.contains(&writes.next().unwrap()) {
                return Err(io::ErrorKind::StorageFull.into());
            }
            for line in str::from_utf8(lines).unwrap().lines() {
                file += if line.starts_with('{') { line.rsplit(':').next() } else { line.split(' ').next() }
                    .unwrap();
            }
            Ok(())
        });
        (file, queue.dropped.get())
    }

    #[test]
    fn dropped_lines_are_counted_and_marked_where_they_are_missing() {
        for (failing_writes, start, end, dropped) in
            [(&[][..], "0:1:2:3:", "30:31:8}\"stop\"}", 8), (&[1, 2, 31, 32], "0:2}3:", "30:9}\"stop\"}", 11)]
        {
            let (file, counted) = written(failing_writes);
            assert!(file.starts_with(start) && file.ends_with(end), "{file}");
            assert_eq!(counted, dropped);
        }
    }
}
