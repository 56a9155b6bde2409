//! `watch-get`: reads with concurrent watches that are idle or catching up on history.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Instant;

use api::etcdserverpb::watch_request::RequestUnion;
use api::etcdserverpb::{WatchCancelRequest, WatchCreateRequest, WatchRequest};
use bytes::Bytes;
use prost::Message;
use rand_chacha::ChaCha8Rng;

use super::super::plan::Plan;
use super::super::response;
use super::super::schedule::Clock;
use super::super::stats::Stats;
use super::super::values::Values;
use super::super::workload::{MALFORMED, Range, ReadOptions, RequestSource, Violation, encode};
use super::create::create_request;
use super::tracker::{MISSING_EVENT, OTHER_KEY, UNEXPECTED_EVENT};
use super::{Created, Event, Response, WatchMessage, WatchOptions, create, parse_event, run_number};
use crate::calls::{CallResult, CallSource, NextCall, drive};
use crate::client::{self, Client, Method, is_token_rejection};
use crate::error::{Error, Result};
use crate::load::scenario::{FinishedOp, STREAM_TAG, Scenario, SingleCalls, StreamSamples, Streams};
use crate::measure::Stop;

/// The prefix of the watched keys, which the reads never use.
const PREFIX: &str = "watched";

const CATCH_UP: usize = 1;

const SKIPPED: Violation = "wrong response: a watch skipped an event while catching up";
const REPEATED: Violation =
    "wrong response: a watch delivered an event twice or out of order while catching up";

pub(crate) struct WatchGet {
    reads: SingleCalls,
    /// The thread's share.
    watching: WatchOptions,
    /// The events written to each key before the watches start.
    history: usize,
    names: Vec<Bytes>,
    values: Values,
    random: ChaCha8Rng,
    /// The revisions of each key's events.
    revisions: Vec<Vec<i64>>,
    created: Created,
    /// When each stream was last replaced. Messages from before then belong to its predecessor.
    reopened: Vec<Option<Instant>>,
    watches: Vec<CatchingUp>,
    /// The number of watches that have not caught up.
    behind: usize,
    samples: StreamSamples,
    lost: Option<String>,
    /// Watches are no longer restarted.
    is_ending: bool,
}

/// A watch that is replaying the history.
#[derive(Clone, Debug)]
struct CatchingUp {
    /// Changes with each restart.
    watch_id: i64,
    began: Instant,
    seen: usize,
}

impl WatchGet {
    pub(crate) fn new(
        plan: &Plan,
        thread: usize,
        watching: &WatchOptions,
        history: u32,
        options: ReadOptions,
        counter: &Arc<AtomicU64>,
    ) -> WatchGet {
        let share = |all: u32| plan.share(thread, all as usize) as u32;
        let keys = share(watching.watched_keys);
        let run = run_number();
        let name = |key: u32| format!("{PREFIX}-{run:016x}-{thread}-{key:08}").into();
        let RequestSource { random, values, .. } = RequestSource::new(plan, thread, counter);
        let range = Range::new(RequestSource::new(plan, thread, counter), options);
        WatchGet {
            reads: SingleCalls::new(Box::new(range), plan.share(thread, plan.clients)),
            watching: WatchOptions {
                streams: share(watching.streams),
                watchers: share(watching.watchers),
                watched_keys: keys,
                ..watching.clone()
            },
            history: history as usize,
            names: (0..keys).map(name).collect(),
            values,
            random,
            revisions: Vec::new(),
            created: Created::default(),
            reopened: vec![None; share(watching.streams) as usize],
            watches: Vec::new(),
            behind: 0,
            samples: StreamSamples::new(),
            lost: None,
            is_ending: false,
        }
    }

    fn request(&self, watch: usize, revision: i64) -> WatchCreateRequest {
        WatchCreateRequest {
            key: self.names[watch % self.names.len()].clone(),
            start_revision: revision,
            prev_kv: self.watching.prev_kv,
            ..WatchCreateRequest::default()
        }
    }

    /// Cancels a watch and recreates it at the start of its key's history.
    fn restart(&mut self, watch: usize, grpc: &mut Client) {
        let stream = self.created.streams[watch % self.created.streams.len()];
        let cancel = WatchCancelRequest { watch_id: self.watches[watch].watch_id };
        let request = WatchRequest { request_union: Some(RequestUnion::CancelRequest(cancel)) };
        grpc.send(stream, &request.encode_to_vec());
        self.recreate(watch, grpc);
        self.behind += 1;
    }

    fn recreate(&mut self, watch: usize, grpc: &mut Client) {
        let stream = self.created.streams[watch % self.created.streams.len()];
        let watching = &mut self.watches[watch];
        watching.watch_id += i64::from(self.watching.watchers);
        (watching.seen, watching.began) = (0, Instant::now());
        let watch_id = watching.watch_id;
        let first = self.revisions[watch % self.names.len()][0];
        grpc.send(stream, &create_request(self.request(watch, first), watch_id));
    }

    /// A stream keeps the token with which it was opened. Replaces one whose token no longer creates watches.
    fn reopen(&mut self, event: &client::Event<'_>, response: Response<'_>, grpc: &mut Client) {
        let number = (event.tag & !STREAM_TAG) as usize;
        if self.reopened[number].is_some_and(|reopened| event.at <= reopened) {
            return;
        }
        let stream = self.created.streams[number];
        if !grpc.replace_token_of(stream) {
            self.lost = Some(response.why());
            return;
        }
        grpc.cancel(stream);
        self.created.streams[number] = grpc.open(event.connection, Method::Watch, event.tag);
        self.reopened[number] = Some(Instant::now());
        for watch in (number..self.watches.len()).step_by(self.created.streams.len()) {
            if self.is_behind(watch) {
                self.recreate(watch, grpc);
            }
        }
    }

    /// Checks the next event of a watch.
    fn event(&mut self, watch: usize, event: Event<'_>) -> Result<(), Violation> {
        let key = watch % self.names.len();
        let Event { is_delete, kv, .. } = event;
        if kv.key != self.names[key] {
            return Err(OTHER_KEY);
        }
        let empty = Vec::new();
        let revisions = self.revisions.get(key).unwrap_or(&empty);
        let watching = &mut self.watches[watch];
        match revisions.binary_search(&kv.mod_revision) {
            Ok(position) if !is_delete && position >= watching.seen => {
                let skipped = position - watching.seen;
                watching.seen = position + 1;
                if skipped == 0 { Ok(()) } else { Err(SKIPPED) }
            }
            Ok(_) if !is_delete => Err(REPEATED),
            _ => Err(UNEXPECTED_EVENT),
        }
    }

    fn response(&mut self, response: Response<'_>, at: Instant, grpc: &mut Client) {
        // Events of a watch that was canceled here may still be in flight.
        let Some(watch) = self.find(response.watch_id) else { return };
        let was_behind = self.is_behind(watch);
        let read = response.events(|event| {
            if let Err(why) = self.event(watch, event) {
                self.samples.wrong(why, at);
            }
        });
        if read.is_err() {
            self.samples.wrong(MALFORMED, at);
        }
        if was_behind && !self.is_behind(watch) {
            self.behind -= 1;
            if !self.is_ending {
                let began = self.watches[watch].began;
                self.samples.success(CATCH_UP, began, began, at);
                self.restart(watch, grpc);
            }
        }
    }

    fn is_behind(&self, watch: usize) -> bool {
        self.watches[watch].seen < self.history
    }

    /// The index of the watch with this id. `None` if it was canceled here.
    fn find(&self, watch_id: i64) -> Option<usize> {
        let watch = usize::try_from(watch_id - 1).ok()? % self.watches.len();
        (self.watches[watch].watch_id == watch_id).then_some(watch)
    }
}

impl Scenario for WatchGet {
    fn kinds(&self) -> &'static [&'static str] {
        if self.history > 0 { &["range", "catch up", "watch"] } else { &["range", "watch"] }
    }

    fn begin(&mut self, grpc: &mut Client, connection: usize, client: usize) {
        self.reads.begin(grpc, connection, client);
    }

    fn on_event(&mut self, grpc: &mut Client, event: &client::Event<'_>, finished: &mut Vec<FinishedOp>) {
        if event.tag & STREAM_TAG == 0 {
            return self.reads.on_event(grpc, event, finished);
        }
        match parse_event(event) {
            WatchMessage::Watch(response) => self.response(response, event.at, grpc),
            WatchMessage::Wrong(why) => self.samples.wrong(why, event.at),
            WatchMessage::Canceled(response) if is_token_rejection(response.cancel_reason) => {
                self.reopen(event, response, grpc);
            }
            WatchMessage::Canceled(response) if self.find(response.watch_id).is_some() => {
                self.lost = Some(response.why());
            }
            // The response to a cancellation from `restart`.
            WatchMessage::Canceled(_) => {}
            WatchMessage::End(why) => self.lost = Some(why),
        }
    }

    fn streams(&mut self) -> Option<&mut dyn Streams> {
        Some(self)
    }
}

impl Streams for WatchGet {
    fn prepare(&mut self, grpc: &mut Client, stop: &Stop) -> Result<()> {
        if self.history > 0 {
            let WatchGet { names, history, values, random, .. } = self;
            self.revisions = put_history(grpc, names, *history, values, random, stop)?;
        }
        // These watches start at the current revision. `start` restarts them in the history.
        let WatchOptions { streams, watchers, .. } = self.watching;
        let watches = (0..watchers as usize).map(|watch| self.request(watch, 0)).collect();
        self.created = create(grpc, streams as usize, watches, stop)?;
        let watching = |watch| CatchingUp { watch_id: i64::from(watch) + 1, began: Instant::now(), seen: 0 };
        self.watches = (0..watchers).map(watching).collect();
        Ok(())
    }

    fn start(&mut self, grpc: &mut Client, clock: Clock) {
        self.samples.start(clock);
        if self.history > 0 {
            (0..self.watches.len()).for_each(|watch| self.restart(watch, grpc));
        }
    }

    fn due(&mut self, _: Instant) {}

    fn flush_to(&mut self, stats: &mut Stats) {
        stats.secondary = if self.history > 0 { &[CATCH_UP, 2] } else { &[1] };
        self.created.flush_to(self.kinds().len() - 1, stats);
        self.samples.flush_to(stats);
    }

    fn pending(&mut self, is_ending: bool) -> usize {
        self.is_ending |= is_ending;
        self.behind
    }

    fn expire(&mut self, before: Instant) {
        for watch in 0..self.watches.len() {
            if self.is_behind(watch) && self.watches[watch].began < before {
                self.samples.wrong(MISSING_EVENT, Instant::now());
                self.behind -= 1;
                self.watches[watch].seen = self.history;
            }
        }
    }

    fn lost(&self) -> Option<String> {
        self.lost.clone()
    }
}

/// The number of requests in flight.
const CLIENTS: usize = 256;

/// Writes the history that the watches catch up on.
///
/// Puts each key `events` times. Returns the sorted revisions of each key. Fails with [`Error::Usage`] if the server
/// rejects a put, and on Ctrl-C.
fn put_history(
    client: &mut Client,
    keys: &[Bytes],
    events: usize,
    values: &mut Values,
    random: &mut ChaCha8Rng,
    stop: &Stop,
) -> Result<Vec<Vec<i64>>> {
    let mut puts = Puts {
        keys,
        left: events * keys.len(),
        in_flight: [0; CLIENTS],
        revisions: vec![Vec::with_capacity(events); keys.len()],
        values,
        random,
    };
    drive(client, CLIENTS, stop, None, &mut puts)?;
    puts.revisions.iter_mut().for_each(|of_key| of_key.sort_unstable());
    Ok(puts.revisions)
}

struct Puts<'a> {
    keys: &'a [Bytes],
    left: usize,
    /// The key of each client's current put.
    in_flight: [usize; CLIENTS],
    revisions: Vec<Vec<i64>>,
    values: &'a mut Values,
    random: &'a mut ChaCha8Rng,
}

impl CallSource for Puts<'_> {
    fn next(&mut self, client: usize, _: std::time::Instant, message: &mut Vec<u8>) -> Result<NextCall> {
        let Some(left) = self.left.checked_sub(1) else { return Ok(NextCall::End) };
        self.left = left;
        let key = left % self.keys.len();
        self.in_flight[client] = key;
        encode::put(&self.keys[key], self.values.next(self.random), message);
        Ok(NextCall::Call(Method::Put))
    }

    fn done(&mut self, done: CallResult<'_>) -> Result<()> {
        let rejected = |why: String| Error::Usage(format!("--history: cannot write the events: {why}"));
        let response = done.response.map_err(|failure| rejected(failure.to_string()))?;
        match response::revision(response) {
            Ok(revision @ 1..) => {
                self.revisions[self.in_flight[done.client]].push(revision);
                Ok(())
            }
            _ => Err(rejected("a response has no revision".to_owned())),
        }
    }
}
