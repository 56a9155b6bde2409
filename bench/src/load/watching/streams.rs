//! Opens watch streams and creates watches on them.

use std::time::{Duration, Instant};

use api::etcdserverpb::watch_request::RequestUnion;
use api::etcdserverpb::{WatchCreateRequest, WatchRequest};
use prost::Message;

use super::response::Response;
use crate::calls::wait;
use crate::client::{Client, Events, Method, Outcome, StreamId};
use crate::error::{Error, Result};
use crate::load::driver::STREAM_TAG;
use crate::measure::Stop;
use crate::runner::POLL_INTERVAL;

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

pub(super) fn create_request(request: WatchCreateRequest, watch_id: i64) -> Vec<u8> {
    let create = RequestUnion::CreateRequest(WatchCreateRequest { watch_id, ..request });
    WatchRequest { request_union: Some(create) }.encode_to_vec()
}
