//! `snapshot`: measures the speed and integrity of `Maintenance.Snapshot` streams, and their effect on concurrent puts.
//!
//! ```text
//! warm-up      --alone                                        end: streams in progress are read to completion
//! |------------|----------------|-----------------------------|
//! puts ....................................................... (open loop, on a separate thread and connections)
//!                               snapshot snapshot snapshot sna|pshot
//! ```
//!
//! The data is hashed and discarded, so memory does not grow with the database. A snapshot counts only if its length,
//! the `remaining_bytes` of each message, and the final SHA-256 are all correct.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use clap::Args;
use sha2::{Digest, Sha256};

use super::arguments::rate;
use super::document::Streamed;
use super::driver::{
    Ending, IDLE_TIMEOUT, Log, OpResult, Reply, Scenario, Step, ThreadResult, ThreadShare, Transport, Turn,
};
use super::job::calls::JobCalls;
use super::schedule::End;
use super::wire::{Field, Fields, Violation};
use crate::calls::wait;
use crate::client::{Client, Event, Events, Failure, Method, Outcome, StreamId, Target};
use crate::error::{Error, Result};
use crate::measure::{cpu, parse_duration_or_zero, units};
use crate::runner::{POLL_INTERVAL, ThreadSchedule};

/// Snapshot streams, optionally with concurrent puts.
#[derive(Args, Clone, Debug)]
pub(crate) struct SnapshotLoad {
    /// The number of concurrent snapshots, each on its own connection. A new one starts when one ends.
    #[arg(long, value_name = "COUNT", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub(crate) streams: u32,
    /// Also send this many puts per second, on separate --connections, to show how snapshots affect them.
    #[arg(long, value_name = "PER_SECOND", value_parser = rate)]
    pub(crate) puts: Option<f64>,
    /// With --puts: how long the puts run alone before the first snapshot.
    #[arg(long, value_name = "TIME", value_parser = parse_duration_or_zero, default_value = "3s")]
    pub(crate) alone: Duration,
    /// The snapshots in progress.
    #[arg(skip)]
    pub(super) running: Arc<AtomicUsize>,
}

impl SnapshotLoad {
    pub(crate) fn one_stream() -> SnapshotLoad {
        SnapshotLoad { streams: 1, puts: None, alone: Duration::ZERO, running: Arc::default() }
    }

    pub(super) fn details(&self) -> Vec<String> {
        let mut text = vec![units::counted_plain(self.streams.into(), "stream")];
        if let Some(puts) = self.puts {
            text.push(format!("with {} puts/s", units::number(puts)));
            text.push(format!("no snapshots in the first {:?}", self.alone));
        }
        text
    }

    /// The share of the measured `seconds` that belongs to the phase of `kind`. `None` if there is only one phase.
    pub(super) fn part_seconds(&self, kind: &str, seconds: f64, end: End) -> Option<f64> {
        self.puts?;
        let alone = self.alone.as_secs_f64().min(seconds);
        // Streams are read to completion after the end of the load, but no more puts are due.
        let puts = match end {
            End::After(duration) => duration.as_secs_f64().min(seconds),
            End::Total(_) => seconds,
        };
        Some(match KINDS.iter().position(|name| *name == kind) {
            Some(PUT_ALONE) => alone,
            Some(PUT_DURING) => (puts - alone).max(0.0),
            _ => seconds - alone,
        })
    }

    fn kinds(&self) -> &'static [&'static str] {
        if self.puts.is_some() { &KINDS } else { &KINDS[..PUT_ALONE] }
    }
}

static KINDS: [&str; 4] = ["snapshot", "first byte of one", "put alone", "put beside snapshots"];
const SNAPSHOT: usize = 0;
const FIRST_BYTE: usize = 1;
const PUT_ALONE: usize = 2;
const PUT_DURING: usize = 3;

/// How long to wait for the first bytes. After that, the load starts anyway.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Checks before the load that the server streams snapshots.
///
/// Requests the first bytes of a snapshot from each endpoint. Fails with [`Error::Usage`] and the server's message if
/// the request fails.
pub(super) fn probe(target: &Target) -> Result<()> {
    let mut client = Client::connect(target, target.endpoints.len())?;
    let mut events = Events::new();
    for connection in 0..target.endpoints.len() {
        let stream = request_snapshot(&mut client, connection);
        let deadline = Instant::now() + TIMEOUT;
        while Instant::now() < deadline {
            wait(&mut client, deadline, &mut events)?;
            match events.iter().find(|event| event.connection == connection).map(|event| event.outcome) {
                None => {}
                Some(Outcome::Failed(failure)) => {
                    let name = target.name(connection);
                    let what = "the server does not support snapshots or denies them to this client: give another server, \
                         or --user";
                    return Err(Error::Usage(format!("{name}: {failure}; {what}")));
                }
                Some(_) => break,
            }
        }
        client.cancel(stream);
    }
    Ok(())
}

fn request_snapshot(client: &mut Client, connection: usize) -> StreamId {
    let stream = client.open(connection, Method::Snapshot, connection as u64);
    // A `SnapshotRequest` has no fields.
    client.send(stream, &[]);
    client.finish(stream);
    stream
}

/// Puts that are classified by whether a snapshot was in progress when they were sent.
pub(super) struct BackgroundPuts {
    puts: JobCalls,
    load: SnapshotLoad,
    /// That of each client's put.
    kinds: Vec<usize>,
}

impl BackgroundPuts {
    pub(super) fn new(puts: JobCalls, load: SnapshotLoad, clients: usize) -> BackgroundPuts {
        BackgroundPuts { puts, load, kinds: vec![PUT_ALONE; clients] }
    }
}

impl Scenario for BackgroundPuts {
    fn kinds(&self) -> &'static [&'static str] {
        self.load.kinds()
    }

    fn begin(&mut self, grpc: &mut Client, turn: Turn) {
        // Relaxed is enough, because the value only selects a row of the results.
        let is_alone = self.load.running.load(Ordering::Relaxed) == 0;
        self.kinds[turn.client] = if is_alone { PUT_ALONE } else { PUT_DURING };
        self.puts.begin(grpc, turn);
    }

    fn on_reply(&mut self, grpc: &mut Client, reply: Reply<'_>, log: &mut Log) -> OpResult {
        self.puts.on_reply(grpc, reply, log).map(|_| Step::Success(self.kinds[reply.client]))
    }
}

/// Reads concurrent snapshot streams on one thread, each on its own connection.
pub(super) struct Streams<'a> {
    client: &'a mut Client,
    load: &'a SnapshotLoad,
    schedule: ThreadSchedule<'a>,
    /// The start of the warm-up.
    begin: Instant,
    readers: Vec<Option<Reader>>,
    log: Log,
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
    /// Starts snapshots until the end of the load, and reads each to completion. `client` must have one connection per
    /// stream.
    pub(super) fn run(
        client: &'a mut Client,
        load: &'a SnapshotLoad,
        share: ThreadShare<'a>,
    ) -> Result<ThreadResult> {
        let ThreadShare { schedule, ready, shown, .. } = share;
        let (runner, begin) = (schedule.runner, ready()?);
        let mut log = Log::new(load.kinds(), begin + runner.warm_up);
        log.stats.headline = Some(SNAPSHOT);
        let (first, mut events) = (log.start + load.alone, Events::new());
        while Instant::now() < first && !runner.has_ended() {
            wait(client, first.min(Instant::now() + POLL_INTERVAL), &mut events)?;
        }
        let readers = (0..load.streams).map(|_| None).collect();
        let mut streams =
            Streams { client, load, schedule, begin, readers, log, received_bytes: 0, lost: None };
        let (cpu_before, mut last_response_at) = (cpu::of_thread(), Instant::now());
        let ending = loop {
            if runner.has_ended() {
                break Ending::Interrupted;
            }
            streams.begin_all();
            if streams.readers.iter().all(Option::is_none) {
                break streams.lost.take().map_or(Ending::Complete, Ending::Lost);
            }
            if last_response_at.elapsed() > IDLE_TIMEOUT {
                break Ending::Lost(format!("no data for {IDLE_TIMEOUT:?}"));
            }
            wait(streams.client, Instant::now() + POLL_INTERVAL, &mut events)?;
            for event in events.iter() {
                last_response_at = event.at;
                streams.on_event(&event);
            }
            streams.log.stats.show(shown);
        };
        let Streams { client, readers, log: Log { mut stats, .. }, received_bytes: bytes, .. } = streams;
        readers.into_iter().flatten().for_each(|reader| client.cancel(reader.stream));
        load.running.store(0, Ordering::Relaxed);
        let seconds = (last_response_at - first).as_secs_f64();
        stats.streamed =
            Some(Streamed { bytes, seconds, bytes_per_second: bytes as f64 / seconds.max(1e-9) });
        stats.lost_connections = client.lost_connections() as u64;
        Ok(ThreadResult { stats, ending, cpu: cpu::of_thread().saturating_sub(cpu_before) })
    }

    /// Starts a snapshot on each idle connection, unless the load has ended.
    fn begin_all(&mut self) {
        for (connection, reader) in self.readers.iter_mut().enumerate() {
            let now = Instant::now();
            if reader.is_none()
                && self.client.is_alive(connection)
                && self.schedule.admit(now - self.begin).is_some()
            {
                self.load.running.fetch_add(1, Ordering::Relaxed);
                let stream = request_snapshot(self.client, connection);
                *reader =
                    Some(Reader { stream, begun: now, has_first_byte: false, check: Verifier::default() });
            }
        }
    }

    fn on_event(&mut self, event: &Event<'_>) {
        let slot = &mut self.readers[event.tag as usize];
        // Ignore data that was in flight when the stream was canceled.
        let Some(Reader { stream, begun, has_first_byte, check }) = slot else { return };
        let mut success = |kind| self.log.success(kind, *begun, *begun, event.at);
        let result = match event.outcome {
            Outcome::Message(message) => {
                if !std::mem::replace(has_first_byte, true) {
                    success(FIRST_BYTE);
                }
                match check.message(message) {
                    Ok(bytes) => return self.received_bytes += bytes,
                    Err(why) => Err(why),
                }
            }
            Outcome::Ended => std::mem::take(check).end().map(|()| success(SNAPSHOT)),
            Outcome::Failed(Failure::TokenReplaced) => {
                self.schedule.put_back();
                Ok(())
            }
            Outcome::Failed(failure) => {
                self.log.failure(&failure.to_string(), event.at);
                if failure.is_lost() {
                    self.lost = Some(failure.to_string());
                }
                Ok(())
            }
            Outcome::Response(_) => unreachable!("only streams are opened"),
        };
        if let Err(why) = result {
            self.client.cancel(*stream);
            self.log.wrong(why, event.at);
        }
        *slot = None;
        self.load.running.fetch_sub(1, Ordering::Relaxed);
    }
}

const HASH_BYTES: usize = 32;

const REMAINING: Violation = "wrong snapshot: remaining_bytes does not match the received bytes";

/// Verifies a snapshot stream. The database is followed by its 32-byte SHA-256, and each message states how many
/// database bytes remain.
#[derive(Default)]
struct Verifier {
    hash: Sha256,
    /// The size of the database, from the first message.
    total: Option<u64>,
    /// The database bytes received so far.
    received: u64,
    /// The bytes after the database.
    trailer: Vec<u8>,
}

impl Verifier {
    /// Checks a `SnapshotResponse` and returns the size of its blob.
    fn message(&mut self, message: &[u8]) -> Result<u64, Violation> {
        let (mut remaining, mut blob) = (0, &[][..]);
        let mut fields = Fields(message);
        while let Some(field) = fields.next()? {
            match field {
                (2, Field::Number(number)) => remaining = number,
                (3, Field::Bytes(bytes)) => blob = bytes,
                _ => {}
            }
        }
        let length = blob.len() as u64;
        let total = *self.total.get_or_insert(length.saturating_add(remaining));
        if self.received < total {
            if length > total - self.received || remaining != total - self.received - length {
                return Err(REMAINING);
            }
            self.hash.update(blob);
            self.received += length;
        } else {
            if remaining != 0 {
                return Err(REMAINING);
            }
            if self.trailer.len() + blob.len() > HASH_BYTES {
                return Err("wrong snapshot: it is longer than announced");
            }
            self.trailer.extend_from_slice(blob);
        }
        Ok(length)
    }

    /// Checks the size and the hash at the end of the stream.
    fn end(self) -> Result<(), Violation> {
        let hash = self.hash.finalize();
        match self.total {
            None => Err("wrong snapshot: it is empty"),
            Some(total) if self.received < total => Err("wrong snapshot: it is truncated"),
            _ if self.trailer.len() < HASH_BYTES => Err("wrong snapshot: it ended without the SHA-256"),
            _ if self.trailer[..] != hash[..] => {
                Err("wrong snapshot: its SHA-256 does not match the received bytes")
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use api::etcdserverpb::SnapshotResponse;
    use prost::Message;

    use super::*;

    /// For example, 1,480 puts in the three seconds before the snapshots are 493 per second, not 184.
    #[test]
    fn each_row_uses_the_duration_of_its_phase() {
        let alone = Duration::from_secs(3);
        let load = SnapshotLoad { streams: 1, puts: Some(500.0), alone, running: Arc::default() };
        let end = End::After(Duration::from_secs(8));
        let seconds = |name: &str| load.part_seconds(name, 8.5, end).unwrap();
        assert_eq!(KINDS.map(seconds), [5.5, 5.5, 3.0, 5.0]);
        let cut_short = |name: &str| load.part_seconds(name, 2.0, end).unwrap();
        assert_eq!(KINDS.map(cut_short), [0.0, 0.0, 2.0, 0.0]);
        let only = SnapshotLoad { puts: None, ..load };
        assert_eq!(only.part_seconds(KINDS[SNAPSHOT], 8.5, end), None);
    }

    /// Splits a snapshot into messages as etcd does.
    fn messages(database: &[u8], chunk_bytes: usize) -> Vec<SnapshotResponse> {
        let mut left = database.len();
        let mut messages: Vec<SnapshotResponse> = database
            .chunks(chunk_bytes)
            .map(|chunk| {
                left -= chunk.len();
                SnapshotResponse {
                    remaining_bytes: left as u64,
                    blob: chunk.to_vec().into(),
                    ..SnapshotResponse::default()
                }
            })
            .collect();
        let hash = Sha256::digest(database).to_vec();
        messages.push(SnapshotResponse { blob: hash.into(), ..SnapshotResponse::default() });
        messages
    }

    fn check(messages: &[SnapshotResponse]) -> Result<u64, Violation> {
        let mut check = Verifier::default();
        let mut bytes = 0;
        for message in messages {
            bytes += check.message(&message.encode_to_vec())?;
        }
        check.end().map(|()| bytes)
    }

    #[test]
    fn accepts_valid_snapshots_and_detects_corruption() {
        let database: Vec<u8> = (0..10_000u32).map(|byte| byte as u8).collect();
        let whole = messages(&database, 4096);
        assert_eq!(check(&whole), Ok(10_032));
        assert_eq!(check(&messages(&database, 5000)), Ok(10_032));
        let corrupted = |corrupt: fn(&mut Vec<SnapshotResponse>)| {
            let mut messages = whole.clone();
            corrupt(&mut messages);
            check(&messages).unwrap_err()
        };
        assert!(corrupted(|all| drop(all.remove(1))).contains("remaining_bytes"));
        assert!(corrupted(|all| all.swap(0, 1)).contains("remaining_bytes"));
        assert!(corrupted(|all| all[1].remaining_bytes += 1).contains("remaining_bytes"));
        assert!(corrupted(|all| all[1].blob = vec![0; 4096].into()).contains("SHA-256 does not match"));
        assert!(corrupted(|all| all[3].blob = vec![7; 32].into()).contains("SHA-256 does not match"));
        assert!(corrupted(|all| drop(all.pop())).contains("without the SHA-256"));
        assert!(corrupted(|all| all.truncate(2)).contains("truncated"));
        assert!(corrupted(|all| all.push(all[3].clone())).contains("longer than announced"));
        assert!(corrupted(Vec::clear).contains("empty"));
    }
}
