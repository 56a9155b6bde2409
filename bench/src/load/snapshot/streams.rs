//! Reads concurrent snapshot streams on one thread.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::super::document::Streamed;
use super::super::driver::{Ending, ThreadResult, Transport};
use super::super::plan::End;
use super::super::schedule::Clock;
use super::super::stats::{LiveLatencies, Stats};
use super::super::workload::Violation;
use super::check::Verifier;
use super::{FIRST_BYTE, SNAPSHOT, SnapshotLoad};
use crate::client::{Client, Event, Events, Failure, Method, Outcome, StreamId};
use crate::error::Result;
use crate::measure::{Stop, cpu};

/// How often the loop checks for Ctrl-C and the end of the load.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The server counts as lost if it sends nothing for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// The streams, each on its own connection.
pub(in crate::load) struct Streams<'a> {
    client: &'a mut Client,
    load: &'a SnapshotLoad,
    clock: Clock,
    end: End,
    readers: Vec<Option<Reader>>,
    left: u64,
    stats: Stats,
    received_bytes: u64,
    lost: Option<String>,
}

struct Reader {
    stream: StreamId,
    begun: Instant,
    has_first_byte: bool,
    check: Verifier,
}

impl<'a> Streams<'a> {
    /// `client` must have one connection per stream.
    pub(in crate::load) fn new(
        client: &'a mut Client,
        load: &'a SnapshotLoad,
        end: End,
        clock: Clock,
    ) -> Streams<'a> {
        let mut stats = Stats::new(load.kinds());
        stats.headline = Some(SNAPSHOT);
        let left = match end {
            End::Total(total) => total,
            End::After(_) => u64::MAX,
        };
        let readers = (0..load.streams).map(|_| None).collect();
        Streams { client, load, clock, end, readers, left, stats, received_bytes: 0, lost: None }
    }

    /// Starts snapshots until the end of the load, and reads each to completion.
    pub(in crate::load) fn run(mut self, stop: &Stop, shown: &LiveLatencies) -> Result<ThreadResult> {
        let first = self.clock.start + self.load.alone;
        let mut events = Events::new();
        while Instant::now() < first && stop.check().is_ok() {
            self.client.wait_for_events(first.min(Instant::now() + POLL_INTERVAL), &mut events)?;
        }
        let cpu_before = cpu::of_thread();
        let mut last_response_at = Instant::now();
        let ending = loop {
            if stop.check().is_err() {
                break Ending::Interrupted;
            }
            self.begin_all();
            if self.readers.iter().all(Option::is_none) {
                break self.lost.take().map_or(Ending::Complete, Ending::Lost);
            }
            if last_response_at.elapsed() > IDLE_TIMEOUT {
                break Ending::Lost(format!("no data for {IDLE_TIMEOUT:?}"));
            }
            self.client.wait_for_events(Instant::now() + POLL_INTERVAL, &mut events)?;
            for event in events.iter() {
                last_response_at = event.at;
                self.on_event(&event);
            }
            self.stats.show(shown);
        };
        for reader in self.readers.iter_mut().filter_map(Option::take) {
            self.client.cancel(reader.stream);
        }
        self.load.running.store(0, Ordering::Relaxed);
        let (bytes, seconds) =
            (self.received_bytes, last_response_at.saturating_duration_since(first).as_secs_f64());
        self.stats.streamed =
            Some(Streamed { bytes, seconds, bytes_per_second: bytes as f64 / seconds.max(1e-9) });
        let connections = 0..self.client.connections();
        self.stats.lost_connections = connections.filter(|one| !self.client.is_alive(*one)).count() as u64;
        Ok(ThreadResult { stats: self.stats, ending, cpu: cpu::of_thread().saturating_sub(cpu_before) })
    }

    /// Starts a snapshot on each idle connection, unless the load has ended.
    fn begin_all(&mut self) {
        for (connection, reader) in self.readers.iter_mut().enumerate() {
            let now = Instant::now();
            let is_ending = match self.end {
                End::Total(_) => self.left == 0,
                End::After(duration) => now >= self.clock.start + duration,
            };
            if reader.is_some() || is_ending || !self.client.is_alive(connection) {
                continue;
            }
            self.left -= 1;
            self.load.running.fetch_add(1, Ordering::Relaxed);
            let stream = self.client.open(connection, Method::Snapshot, connection as u64);
            // A `SnapshotRequest` has no fields.
            self.client.send(stream, &[]);
            self.client.finish(stream);
            *reader = Some(Reader { stream, begun: now, has_first_byte: false, check: Verifier::default() });
        }
    }

    fn on_event(&mut self, event: &Event<'_>) {
        let since = |at: Instant| at.saturating_duration_since(self.clock.start);
        let at = event.tag as usize;
        // Ignore data that was in flight when the stream was canceled.
        let Some(reader) = &mut self.readers[at] else { return };
        let (begun, now) = (since(reader.begun), since(event.at));
        let result: std::result::Result<(), Violation> = match event.outcome {
            Outcome::Message(message) => {
                if !reader.has_first_byte {
                    reader.has_first_byte = true;
                    self.stats.success(FIRST_BYTE, begun, now);
                }
                match reader.check.message(message) {
                    Ok(bytes) => {
                        self.received_bytes += bytes;
                        return;
                    }
                    Err(why) => Err(why),
                }
            }
            Outcome::Ended => std::mem::take(&mut reader.check).end(),
            Outcome::Failed(Failure::TokenReplaced) => {
                self.left += 1;
                return self.finish_stream(at);
            }
            Outcome::Failed(failure) => {
                self.stats.failure(&failure.to_string(), now);
                if failure.is_lost() {
                    self.lost = Some(failure.to_string());
                }
                return self.finish_stream(at);
            }
            Outcome::Response(_) => unreachable!("only streams are opened"),
        };
        match result {
            Ok(()) => self.stats.success(SNAPSHOT, begun, now),
            Err(why) => {
                self.client.cancel(reader.stream);
                self.stats.failure(why, now);
                self.stats.wrong += 1;
            }
        }
        self.finish_stream(at);
    }

    fn finish_stream(&mut self, at: usize) {
        self.readers[at] = None;
        self.load.running.fetch_sub(1, Ordering::Relaxed);
    }
}
