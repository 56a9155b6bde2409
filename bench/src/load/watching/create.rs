//! Opens watch streams and creates watches on them.

use std::time::{Duration, Instant};

use api::etcdserverpb::watch_request::RequestUnion;
use api::etcdserverpb::{WatchCreateRequest, WatchRequest};
use prost::Message;

use super::super::response::Malformed;
use super::super::stats::Stats;
use super::super::workload::{MALFORMED, Violation};
use super::Response;
use crate::client::{Client, Event, Events, Method, Outcome, StreamId};
use crate::error::{Error, Result};
use crate::load::scenario::STREAM_TAG;
use crate::measure::Stop;

/// How often the loop checks for Ctrl-C.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The server counts as failed if it creates no watch for this long.
const TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(crate) struct Created {
    pub(super) streams: Vec<StreamId>,
    /// For each watch: the time of its request relative to the first, and the latency of its creation.
    took: Vec<(Duration, Duration)>,
}

impl Created {
    /// Moves the creation latencies into `stats`.
    pub(crate) fn flush_to(&mut self, kind: usize, stats: &mut Stats) {
        self.took.drain(..).for_each(|(since, latency)| stats.before(kind, since, latency));
    }
}

/// A decoded event on a watch stream.
pub(crate) enum WatchMessage<'e> {
    /// A response, possibly with events.
    Watch(Response<'e>),
    Canceled(Response<'e>),
    Wrong(Violation),
    /// The stream was closed, for this reason.
    End(String),
}

pub(crate) fn parse_event<'e>(event: &Event<'e>) -> WatchMessage<'e> {
    match event.outcome {
        Outcome::Message(message) => match Response::read(message) {
            Ok(response) if response.canceled => WatchMessage::Canceled(response),
            Ok(response) => WatchMessage::Watch(response),
            Err(Malformed) => WatchMessage::Wrong(MALFORMED),
        },
        Outcome::Failed(failure) => WatchMessage::End(failure.to_string()),
        Outcome::Ended | Outcome::Response(_) => {
            WatchMessage::End("the server ended a watch stream".to_owned())
        }
    }
}

/// Opens `streams` streams and creates the watches, both round-robin. As in etcd's client, each stream creates one
/// watch at a time.
///
/// Watch `n` gets `watch_id` `n + 1`, so the id identifies the watch across all streams.
///
/// # Errors
/// [`Error::Usage`] with the server's message if it rejects a watch, or Ctrl-C.
pub(crate) fn create(
    client: &mut Client,
    streams: usize,
    watches: Vec<WatchCreateRequest>,
    stop: &Stop,
) -> Result<Created> {
    let numbered = watches.into_iter().zip(1..);
    let requests: Vec<Vec<u8>> =
        numbered.map(|(request, watch_id)| create_request(request, watch_id)).collect();
    let connections = client.connections();
    let mut created = Created::default();
    let began = Instant::now();
    // The watch that each stream is creating now, and when its request was sent.
    let mut current: Vec<(usize, Instant)> = Vec::with_capacity(streams);
    for number in 0..streams {
        let stream = client.open(number % connections, Method::Watch, STREAM_TAG | number as u64);
        created.streams.push(stream);
        current.push((number, Instant::now()));
        if let Some(request) = requests.get(number) {
            client.send(stream, request);
        }
    }
    let mut events = Events::new();
    let mut last_response_at = Instant::now();
    while created.took.len() < requests.len() {
        stop.check()?;
        client
            .poll(Instant::now() + POLL_INTERVAL, &mut events)
            .map_err(|error| Error::Wrong(format!("cannot wait for watches: {error}")))?;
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
            created.took.push((sent.duration_since(began), event.at.saturating_duration_since(*sent)));
            *watch += streams;
            *sent = Instant::now();
            if let Some(request) = requests.get(*watch) {
                client.send(created.streams[number], request);
            }
        }
        if last_response_at.elapsed() > TIMEOUT {
            let (there, all) = (created.took.len(), requests.len());
            return Err(Error::Usage(format!(
                "cannot watch: the server created {there} of {all} watches, and then no more for {TIMEOUT:?}"
            )));
        }
    }
    Ok(created)
}

pub(super) fn create_request(request: WatchCreateRequest, watch_id: i64) -> Vec<u8> {
    let create = RequestUnion::CreateRequest(WatchCreateRequest { watch_id, ..request });
    WatchRequest { request_union: Some(create) }.encode_to_vec()
}
