//! The watch loads: `watch`, `watch-latency` and `watch-get`.
//!
//! A watch must deliver every event of its key exactly once, in ascending order of `mod_revision`. Speed means nothing
//! otherwise. So each value starts with a stamp that identifies its run and put, and a tracker knows which puts
//! each watch still has to receive. An event may arrive before the response to its put.
//!
//! ```text
//! put 7 to key 2, due at t0 --------> response: revision 40    kind "put": from t0
//!                           \-------> event at watch 2          kind "event": from t0; its mod_revision must be 40
//!                            \------> event at watch 12         one more "event"
//! ```
//!
//! Each thread has its own keys, watches and puts, so the threads share no state.

mod get;
mod watch;

use std::time::{Duration, Instant};

use api::etcdserverpb::watch_request::RequestUnion;
use api::etcdserverpb::{WatchCreateRequest, WatchRequest};
use clap::{Arg, Args};
use prost::Message;

use super::driver::{Log, STREAM_TAG};
use super::job::ReadOptions;
use super::plan::Plan;
use super::wire::{Field, Fields, Kv, Violation, header_revision};
use crate::calls::wait;
use crate::client::{self, Client, Events, Method, Outcome, StreamId};
use crate::error::{Error, Result};
use crate::measure::Stop;
use crate::measure::units::counted_plain;
use crate::runner::POLL_INTERVAL;

pub(super) use get::WatchGet;
pub(super) use watch::{Watch, WatchMode};

/// A number that distinguishes the stamps of this run from those of others.
fn run_number() -> u64 {
    base::text::since_epoch().as_nanos() as u64 ^ u64::from(std::process::id()) << 48
}

// The flags of the watch loads.

/// The number of watches, streams and watched keys.
#[derive(Args, Clone, Debug, PartialEq, Eq)]
pub(crate) struct WatchOptions {
    /// The number of watch streams, spread over the connections.
    #[arg(long, value_name = "COUNT", default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub(crate) streams: u32,
    /// The total number of watches, spread over the streams.
    #[arg(long, value_name = "COUNT", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=10_000_000))]
    pub(crate) watchers: u32,
    /// The number of keys that are watched and written, instead of --key-space. Each watch covers one key.
    #[arg(long, value_name = "COUNT", default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=10_000_000))]
    pub(crate) watched_keys: u32,
    /// Request the previous key-value pair in each event.
    #[arg(long)]
    pub(crate) prev_kv: bool,
}

/// The default rate of puts in `watch-latency`. It is low, so that events do not queue behind each other.
pub(crate) const WATCH_LATENCY_RATE: f64 = 100.0;

/// Gives a flag its default in `watch-latency`, which has one watch of one key.
pub(crate) fn watch_latency_default(flag: Arg) -> Arg {
    let is_count = ["streams", "watchers", "watched_keys"].contains(&flag.get_id().as_str());
    if is_count { flag.default_value("1") } else { flag }
}

/// Reads with concurrent watches.
#[derive(Args, Clone, Debug)]
pub(crate) struct WatchGetArguments {
    #[command(flatten)]
    pub(crate) watching: WatchOptions,
    /// First write this many events to each watched key. The watches then start at the first event, and restart when
    /// they have caught up. Without history they stay idle.
    #[arg(long, value_name = "EVENTS", default_value_t = 0)]
    pub(crate) history: u32,
    #[command(flatten)]
    pub(crate) read_flags: ReadOptions,
}

impl WatchOptions {
    /// A description for the report.
    pub(crate) fn details(&self) -> String {
        let WatchOptions { streams, watchers, watched_keys, prev_kv } = self;
        let prev_kv = if *prev_kv { ", with prev-kv" } else { "" };
        let some = |count: u32, what| counted_plain(count.into(), what);
        let (watchers, streams) = (some(*watchers, "watcher"), some(*streams, "stream"));
        format!("{watchers} on {streams}, {}{prev_kv}", some(*watched_keys, "watched key"))
    }

    /// The share of one thread.
    fn of_thread(&self, plan: &Plan, thread: usize) -> WatchOptions {
        let [streams, watchers, watched_keys] = [self.streams, self.watchers, self.watched_keys]
            .map(|all| plan.share(thread, all as usize) as u32);
        WatchOptions { streams, watchers, watched_keys, prev_kv: self.prev_kv }
    }

    /// Fails with [`Error::Usage`] if the flags conflict with each other or with the plan.
    pub(crate) fn check(&self, plan: &Plan) -> Result<()> {
        let WatchOptions { streams, watchers, watched_keys, .. } = *self;
        let threads = plan.threads as u32;
        let message = if streams > watchers {
            format!(
                "--streams {streams} is more than --watchers {watchers}: some streams would have no watcher; give \
                 fewer"
            )
        } else if watched_keys > watchers {
            format!(
                "--watched-keys {watched_keys} is more than --watchers {watchers}: some keys would have no watcher; give \
                 fewer, or more watchers"
            )
        } else if threads > streams.min(watched_keys) {
            format!(
                "--threads {threads} is more than the number of streams or watched keys: each thread needs at least \
                 one of each"
            )
        } else if plan.value_sizes.min < STAMP_BYTES {
            format!(
                "--value-size {} is too small to identify the put of an event: give at least {}",
                plan.value_sizes, STAMP_BYTES
            )
        } else {
            return Ok(());
        };
        Err(Error::Usage(message))
    }
}

// The stamp at the start of a watched value, which identifies its put.

/// The size of a stamp: the run number and the put number.
pub(crate) const STAMP_BYTES: usize = 16;

/// Overwrites the start of `value` with a stamp.
///
/// # Panics
/// If `value` is shorter than a stamp. The plan rejects such sizes.
fn write_stamp(run: u64, number: u64, value: &mut [u8]) {
    value[..8].copy_from_slice(&run.to_le_bytes());
    value[8..STAMP_BYTES].copy_from_slice(&number.to_le_bytes());
}

/// The put number in `value`, if its stamp belongs to this run.
fn read_stamp(run: u64, value: &[u8]) -> Option<u64> {
    let (head, number) = value.get(..STAMP_BYTES)?.split_at(8);
    (head == run.to_le_bytes()).then(|| u64::from_le_bytes(number.try_into().expect("the slice has 8 bytes")))
}

/// The fields of a `WatchResponse` that the loads check, without a copy. Its events are decoded on demand.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Response<'b> {
    pub(crate) revision: i64,
    pub(crate) watch_id: i64,
    pub(crate) created: bool,
    pub(crate) canceled: bool,
    pub(crate) compact_revision: i64,
    pub(crate) cancel_reason: &'b [u8],
    message: &'b [u8],
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Event<'b> {
    pub(crate) is_delete: bool,
    pub(crate) kv: Kv<'b>,
    pub(crate) prev_kv: Option<Kv<'b>>,
}

const EVENTS: u64 = 11;

impl<'b> Response<'b> {
    /// `None` if it is malformed, which is recorded. Fails with the reason if the stream has ended.
    pub(super) fn of(event: &client::Event<'b>, log: &mut Log) -> Result<Option<Response<'b>>, String> {
        match event.outcome {
            Outcome::Message(message) => {
                Ok(Response::read(message).map_err(|why| log.wrong(why, event.at)).ok())
            }
            Outcome::Failed(failure) => Err(failure.to_string()),
            Outcome::Ended | Outcome::Response(_) => Err("the server ended a watch stream".to_owned()),
        }
    }

    fn read(message: &'b [u8]) -> Result<Response<'b>, Violation> {
        let mut response = Response { message, ..Response::default() };
        let mut fields = Fields(message);
        while let Some(field) = fields.next()? {
            match field {
                (1, Field::Bytes(header)) => response.revision = header_revision(header)?,
                (2, Field::Number(id)) => response.watch_id = id.cast_signed(),
                (3, Field::Number(created)) => response.created = created != 0,
                (4, Field::Number(canceled)) => response.canceled = canceled != 0,
                (5, Field::Number(revision)) => response.compact_revision = revision.cast_signed(),
                (6, Field::Bytes(reason)) => response.cancel_reason = reason,
                _ => {}
            }
        }
        Ok(response)
    }

    /// The reason for the cancellation, as one line.
    pub(crate) fn why(&self) -> String {
        let reason = String::from_utf8_lossy(self.cancel_reason);
        match (self.compact_revision, &reason[..]) {
            (0, "") => "a watch was canceled without a reason".to_owned(),
            (at, "") => {
                format!("a watch was canceled: its remaining events were compacted at revision {at}")
            }
            (_, reason) => format!("a watch was canceled: {reason}"),
        }
    }

    /// Calls `check` for every event, in order, and records what is wrong. They were read at `at`.
    pub(super) fn check_events(
        &self,
        at: Instant,
        log: &mut Log,
        mut check: impl FnMut(Event<'b>, &mut Log) -> Result<(), Violation>,
    ) {
        let read = self.events(|event| check(event, log).unwrap_or_else(|why| log.wrong(why, at)));
        read.unwrap_or_else(|why| log.wrong(why, at));
    }

    fn events(&self, mut each: impl FnMut(Event<'b>)) -> Result<(), Violation> {
        let mut fields = Fields(self.message);
        while let Some(field) = fields.next()? {
            if let (EVENTS, Field::Bytes(event)) = field {
                each(Event::read(event)?);
            }
        }
        Ok(())
    }
}

impl<'b> Event<'b> {
    fn read(message: &'b [u8]) -> Result<Event<'b>, Violation> {
        let mut event = Event::default();
        let mut fields = Fields(message);
        while let Some(field) = fields.next()? {
            match field {
                (1, Field::Number(kind)) => event.is_delete = kind == 1,
                (2, Field::Bytes(kv)) => event.kv = Kv::read(kv)?,
                (3, Field::Bytes(kv)) => event.prev_kv = Some(Kv::read(kv)?),
                _ => {}
            }
        }
        Ok(event)
    }
}

// Opens watch streams and creates watches on them.

/// The server counts as failed if it creates no watch for this long.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Opens `streams` streams and creates the watches, both round-robin. As in etcd's client, each stream creates one
/// watch at a time.
///
/// Watch `n` gets `watch_id` `n + 1`, so the id identifies the watch across all streams. `on_created` gets the time of a
/// watch's request relative to the first, and its latency.
///
/// # Errors
/// [`Error::Usage`] with the server's message if it rejects a watch, or Ctrl-C.
pub(crate) fn create(
    client: &mut Client,
    streams: usize,
    watches: Vec<WatchCreateRequest>,
    stop: &Stop,
    mut on_created: impl FnMut(Duration, Duration),
) -> Result<Vec<StreamId>> {
    let numbered = watches.into_iter().zip(1..);
    let requests: Vec<Vec<u8>> =
        numbered.map(|(request, watch_id)| create_request(request, watch_id)).collect();
    let connections = client.connections();
    let (began, mut opened, mut created) = (Instant::now(), Vec::new(), 0);
    // The watch that each stream is creating now, and when its request was sent.
    let mut current: Vec<(usize, Instant)> = Vec::with_capacity(streams);
    for number in 0..streams {
        let stream = client.open(number % connections, Method::Watch, STREAM_TAG | number as u64);
        opened.push(stream);
        current.push((number, Instant::now()));
        if let Some(request) = requests.get(number) {
            client.send(stream, request);
        }
    }
    let mut events = Events::new();
    let mut last_response_at = Instant::now();
    while created < requests.len() {
        stop.check()?;
        wait(client, Instant::now() + POLL_INTERVAL, &mut events)?;
        for event in events.iter() {
            last_response_at = event.at;
            let rejected = |why: String| Error::Usage(format!("cannot watch: {why}"));
            let message = match event.outcome {
                Outcome::Message(message) => message,
                Outcome::Failed(failure) => return Err(rejected(failure.to_string())),
                Outcome::Ended | Outcome::Response(_) => {
                    return Err(rejected("the server ended the stream".to_owned()));
                }
            };
            let response =
                Response::read(message).map_err(|_| rejected("its response is malformed".to_owned()))?;
            if response.canceled {
                return Err(rejected(response.why()));
            }
            if !response.created {
                // An event for a watch that already exists.
                continue;
            }
            let number = (event.tag & !STREAM_TAG) as usize;
            let (watch, sent) = &mut current[number];
            if response.watch_id != *watch as i64 + 1 {
                return Err(rejected(format!(
                    "watch {} was created with ID {}",
                    *watch + 1,
                    response.watch_id
                )));
            }
            on_created(*sent - began, event.at - *sent);
            created += 1;
            *watch += streams;
            *sent = Instant::now();
            if let Some(request) = requests.get(*watch) {
                client.send(opened[number], request);
            }
        }
        if last_response_at.elapsed() > TIMEOUT {
            let all = requests.len();
            return Err(Error::Usage(format!(
                "cannot watch: the server created {created} of {all} watches, and then no more for {TIMEOUT:?}"
            )));
        }
    }
    Ok(opened)
}

fn create_request(request: WatchCreateRequest, watch_id: i64) -> Vec<u8> {
    let create = RequestUnion::CreateRequest(WatchCreateRequest { watch_id, ..request });
    WatchRequest { request_union: Some(create) }.encode_to_vec()
}

#[cfg(test)]
mod tests {
    use api::etcdserverpb::{ResponseHeader, WatchResponse};
    use api::mvccpb;

    use super::*;

    #[test]
    fn reads_only_stamps_of_the_same_run() {
        let mut value = vec![9; 20];
        write_stamp(5, 77, &mut value);
        assert_eq!(
            (read_stamp(5, &value), read_stamp(6, &value), read_stamp(5, &value[..15])),
            (Some(77), None, None)
        );
        assert_eq!(value[STAMP_BYTES..], [9; 4]);
    }

    #[test]
    fn decodes_messages_encoded_by_prost() {
        let kv = |revision, value: &'static str| mvccpb::KeyValue {
            key: "k".into(),
            create_revision: 2,
            mod_revision: revision,
            version: 3,
            value: value.into(),
            lease: 9,
        };
        let put = mvccpb::Event { r#type: 0, kv: Some(kv(8, "new")), prev_kv: Some(kv(7, "old")) };
        let delete = mvccpb::Event { r#type: 1, kv: Some(kv(9, "")), prev_kv: None };
        let header = Some(ResponseHeader { cluster_id: 1, member_id: 2, revision: 9, raft_term: 4 });
        let message =
            WatchResponse { header, watch_id: 5, events: vec![put, delete], ..WatchResponse::default() };
        let message = message.encode_to_vec();
        let response = Response::read(&message).unwrap();
        assert_eq!((response.revision, response.watch_id, response.created), (9, 5, false));
        let mut events = Vec::new();
        response.events(|event| events.push(event)).unwrap();
        let read = |revision, value: &'static str| Kv {
            key: b"k",
            mod_revision: revision,
            version: 3,
            value: value.as_bytes(),
        };
        let expected = [
            Event { is_delete: false, kv: read(8, "new"), prev_kv: Some(read(7, "old")) },
            Event { is_delete: true, kv: read(9, ""), prev_kv: None },
        ];
        assert_eq!(events, expected);
        for length in 0..message.len() {
            // Truncated input may fail or decode partially, but must not panic.
            let _ = Response::read(&message[..length]).and_then(|cut| cut.events(|_| {}));
        }
        let end = WatchResponse { canceled: true, compact_revision: 6, ..WatchResponse::default() };
        assert!(Response::read(&end.encode_to_vec()).unwrap().why().contains("compacted at revision 6"));
    }
}
