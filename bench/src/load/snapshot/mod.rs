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

mod check;
mod streams;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use clap::Args;
pub(super) use streams::Streams;

use super::arguments::rate;
use super::plan::End;
use super::workload::{Expected, Put, RequestInfo, RequestSource, Success, Violation, Workload};
use crate::client::{Client, Events, Method, Outcome, Target};
use crate::error::{Error, Result};
use crate::measure::{parse_duration_or_zero, units};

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
        let mut text =
            vec![if self.streams == 1 { "1 stream".to_owned() } else { format!("{} streams", self.streams) }];
        if let Some(puts) = self.puts {
            text.push(format!("with {} puts/s", units::number(puts)));
            text.push(format!("no snapshots in the first {:?}", self.alone));
        }
        text
    }

    /// The share of the measured `seconds` that belongs to one phase. `None` if there is only one phase.
    pub(super) fn part_seconds(&self, part: SnapshotPart, seconds: f64, end: End) -> Option<f64> {
        self.puts?;
        let alone = self.alone.as_secs_f64().min(seconds);
        // Streams are read to completion after the end of the load, but no more puts are due.
        let puts = match end {
            End::After(duration) => duration.as_secs_f64().min(seconds),
            End::Total(_) => seconds,
        };
        Some(match part {
            SnapshotPart::Streams => seconds - alone,
            SnapshotPart::PutsAlone => alone,
            SnapshotPart::PutsDuring => (puts - alone).max(0.0),
        })
    }

    fn kinds(&self) -> &'static [&'static str] {
        if self.puts.is_some() { &KINDS } else { &KINDS[..PUT_ALONE] }
    }
}

/// The phase that a row of the results covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SnapshotPart {
    Streams,
    PutsAlone,
    PutsDuring,
}

impl SnapshotPart {
    /// The phase of the kind with this name.
    pub(super) fn of(kind: &str) -> SnapshotPart {
        match KINDS.iter().position(|name| *name == kind) {
            Some(PUT_ALONE) => SnapshotPart::PutsAlone,
            Some(PUT_DURING) => SnapshotPart::PutsDuring,
            _ => SnapshotPart::Streams,
        }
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
        let stream = client.open(connection, Method::Snapshot, connection as u64);
        client.send(stream, &[]);
        client.finish(stream);
        let deadline = Instant::now() + TIMEOUT;
        while Instant::now() < deadline {
            let polled = client.poll(deadline, &mut events);
            polled.map_err(|error| Error::Wrong(format!("cannot wait for responses: {error}")))?;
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

/// Puts that are classified by whether a snapshot was in progress when they were sent.
pub(super) struct BackgroundPuts {
    put: Put,
    load: SnapshotLoad,
}

impl BackgroundPuts {
    pub(super) fn new(source: RequestSource, load: SnapshotLoad) -> BackgroundPuts {
        BackgroundPuts { put: Put::new(source), load }
    }
}

impl Workload for BackgroundPuts {
    fn kinds(&self) -> &'static [&'static str] {
        self.load.kinds()
    }

    fn next(&mut self, message: &mut Vec<u8>, key: &mut Vec<u8>) -> RequestInfo {
        // Relaxed is enough, because the value only selects a row of the results.
        let is_alone = self.load.running.load(Ordering::Relaxed) == 0;
        RequestInfo { kind: if is_alone { PUT_ALONE } else { PUT_DURING }, ..self.put.next(message, key) }
    }

    fn check(&self, expected: Expected<'_>, response: &[u8]) -> std::result::Result<Success, Violation> {
        self.put.check(expected, response)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// For example, 1,480 puts in the three seconds before the snapshots are 493 per second, not 184.
    #[test]
    fn each_row_uses_the_duration_of_its_phase() {
        let alone = Duration::from_secs(3);
        let load = SnapshotLoad { streams: 1, puts: Some(500.0), alone, running: Arc::default() };
        let end = End::After(Duration::from_secs(8));
        let seconds = |name| load.part_seconds(SnapshotPart::of(name), 8.5, end).unwrap();
        assert_eq!(KINDS.map(seconds), [5.5, 5.5, 3.0, 5.0]);
        let cut_short = |name| load.part_seconds(SnapshotPart::of(name), 2.0, end).unwrap();
        assert_eq!(KINDS.map(cut_short), [0.0, 0.0, 2.0, 0.0]);
        let only = SnapshotLoad { puts: None, ..load };
        assert_eq!(only.part_seconds(SnapshotPart::Streams, 8.5, end), None);
    }
}
