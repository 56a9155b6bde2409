//! `watch-get`: reads with concurrent watches that are idle or catching up on history.

use std::time::Instant;

use api::etcdserverpb::watch_request::RequestUnion;
use api::etcdserverpb::{WatchCancelRequest, WatchCreateRequest, WatchRequest};
use bytes::Bytes;
use prost::Message;

use super::flags::WatchOptions;
use super::response::{Event, Response};
use super::run_number;
use super::streams::{create, create_request};
use super::tracker::{MISSING_EVENT, OTHER_KEY, UNEXPECTED_EVENT};
use crate::calls::{Handled, call_each};
use crate::client::{self, Client, Method, StreamId, is_token_rejection};
use crate::error::{Error, Result};
use crate::load::Plan;
use crate::load::driver::{Log, OpResult, Reply, STREAM_TAG, Scenario, Turn};
use crate::load::job::Source;
use crate::load::job::calls::JobCalls;
use crate::load::stats::Stats;
use crate::load::wire::{self, Violation, encode};
use crate::measure::Stop;

/// The prefix of the watched keys, which the reads never use.
const PREFIX: &str = "watched";

const CATCH_UP: usize = 1;
/// The puts of the history that are in flight.
const HISTORY_CLIENTS: usize = 256;

const SKIPPED: Violation = "wrong response: a watch skipped an event while catching up";
const REPEATED: Violation =
    "wrong response: a watch delivered an event twice or out of order while catching up";

pub(crate) struct WatchGet {
    reads: JobCalls,
    /// The thread's share.
    watching: WatchOptions,
    /// The events written to each key before the watches start.
    history: usize,
    names: Vec<Bytes>,
    source: Source,
    /// The revisions of each key's events.
    revisions: Vec<Vec<i64>>,
    streams: Vec<StreamId>,
    /// When each stream was last replaced. Messages from before then belong to its predecessor.
    reopened: Vec<Option<Instant>>,
    watches: Vec<CatchingUp>,
    /// The number of watches that have not caught up.
    behind: usize,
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
    pub(in crate::load) fn new(
        plan: &Plan,
        thread: usize,
        watching: &WatchOptions,
        history: u32,
        reads: JobCalls,
    ) -> WatchGet {
        let (watching, run) = (watching.of_thread(plan, thread), run_number());
        let name = |key: u32| format!("{PREFIX}-{run:016x}-{thread}-{key:08}").into();
        WatchGet {
            reads,
            history: history as usize,
            names: (0..watching.watched_keys).map(name).collect(),
            source: plan.source(thread),
            revisions: vec![Vec::new(); watching.watched_keys as usize],
            streams: Vec::new(),
            reopened: vec![None; watching.streams as usize],
            watching,
            watches: Vec::new(),
            behind: 0,
            is_ending: false,
        }
    }

    /// Writes the history that the watches catch up on. Fails with [`Error::Usage`] if the server rejects a put.
    fn put_history(&mut self, grpc: &mut Client, stop: &Stop) -> Result<()> {
        let (WatchGet { names, history, source, revisions, .. }, mut value) = (self, Vec::new());
        let puts = (0..names.len()).cycle().take(*history * names.len()).map(|key| {
            let mut message = Vec::new();
            source.value(&names[key], &mut value);
            encode::put(&names[key], &value, &mut message);
            (key, message)
        });
        let rejected = |why: String| Error::Usage(format!("--history: cannot write the events: {why}"));
        call_each(grpc, HISTORY_CLIENTS, stop, Method::Put, puts, |key, done| {
            let response = done.response.map_err(|failure| rejected(failure.to_string()))?;
            let revision = wire::revision(response).ok().filter(|revision| *revision > 0);
            revisions[*key].push(revision.ok_or_else(|| rejected("a response has no revision".to_owned()))?);
            Ok(Handled::Done)
        })?;
        revisions.iter_mut().for_each(|of_key| of_key.sort_unstable());
        Ok(())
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
        let stream = self.streams[watch % self.streams.len()];
        let cancel = WatchCancelRequest { watch_id: self.watches[watch].watch_id };
        let request = WatchRequest { request_union: Some(RequestUnion::CancelRequest(cancel)) };
        grpc.send(stream, &request.encode_to_vec());
        self.recreate(watch, grpc);
        self.behind += 1;
    }

    fn recreate(&mut self, watch: usize, grpc: &mut Client) {
        let stream = self.streams[watch % self.streams.len()];
        let watching = &mut self.watches[watch];
        watching.watch_id += i64::from(self.watching.watchers);
        (watching.seen, watching.began) = (0, Instant::now());
        let watch_id = watching.watch_id;
        let first = self.revisions[watch % self.names.len()][0];
        grpc.send(stream, &create_request(self.request(watch, first), watch_id));
    }

    /// A stream keeps the token with which it was opened. Replaces one whose token no longer creates watches.
    fn reopen(
        &mut self,
        event: &client::Event<'_>,
        response: Response<'_>,
        grpc: &mut Client,
    ) -> Result<(), String> {
        let number = (event.tag & !STREAM_TAG) as usize;
        if self.reopened[number].is_some_and(|reopened| event.at <= reopened) {
            return Ok(());
        }
        let stream = self.streams[number];
        if !grpc.replace_token_of(stream) {
            return Err(response.why());
        }
        grpc.cancel(stream);
        self.streams[number] = grpc.open(event.connection, Method::Watch, event.tag);
        self.reopened[number] = Some(Instant::now());
        for watch in (number..self.watches.len()).step_by(self.streams.len()) {
            if self.is_behind(watch) {
                self.recreate(watch, grpc);
            }
        }
        Ok(())
    }

    /// Checks the next event of a watch.
    fn event(&mut self, watch: usize, event: Event<'_>) -> Result<(), Violation> {
        let key = watch % self.names.len();
        let Event { is_delete, kv, .. } = event;
        if kv.key != self.names[key] {
            return Err(OTHER_KEY);
        }
        let watching = &mut self.watches[watch];
        match self.revisions[key].binary_search(&kv.mod_revision) {
            Ok(position) if !is_delete && position >= watching.seen => {
                let skipped = position - watching.seen;
                watching.seen = position + 1;
                if skipped == 0 { Ok(()) } else { Err(SKIPPED) }
            }
            Ok(_) if !is_delete => Err(REPEATED),
            _ => Err(UNEXPECTED_EVENT),
        }
    }

    fn response(&mut self, response: Response<'_>, at: Instant, grpc: &mut Client, log: &mut Log) {
        // Events of a watch that was canceled here may still be in flight.
        let Some(watch) = self.find(response.watch_id) else { return };
        let was_behind = self.is_behind(watch);
        response.check_events(at, log, |event, _| self.event(watch, event));
        if was_behind && !self.is_behind(watch) {
            self.behind -= 1;
            if !self.is_ending {
                let began = self.watches[watch].began;
                log.success(CATCH_UP, began, began, at);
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

    fn secondary(&self) -> &'static [usize] {
        &[CATCH_UP, 2]
    }

    fn prepare(&mut self, grpc: &mut Client, stop: &Stop, stats: &mut Stats) -> Result<()> {
        self.put_history(grpc, stop)?;
        // These watches start at the current revision. `start` restarts them in the history.
        let WatchOptions { streams, watchers, .. } = self.watching;
        let watches = (0..watchers as usize).map(|watch| self.request(watch, 0)).collect();
        let on_created = |since, latency| stats.before(self.kinds().len() - 1, since, latency);
        self.streams = create(grpc, streams as usize, watches, stop, on_created)?;
        let watching = |watch| CatchingUp { watch_id: i64::from(watch) + 1, began: Instant::now(), seen: 0 };
        self.watches = (0..watchers).map(watching).collect();
        Ok(())
    }

    fn start(&mut self, grpc: &mut Client, _: Instant) {
        if self.history > 0 {
            (0..self.watches.len()).for_each(|watch| self.restart(watch, grpc));
        }
    }

    fn begin(&mut self, grpc: &mut Client, turn: Turn) {
        self.reads.begin(grpc, turn);
    }

    fn on_reply(&mut self, grpc: &mut Client, reply: Reply<'_>, log: &mut Log) -> OpResult {
        self.reads.on_reply(grpc, reply, log)
    }

    fn on_stream(
        &mut self,
        grpc: &mut Client,
        event: &client::Event<'_>,
        log: &mut Log,
    ) -> Result<(), String> {
        match Response::of(event, log)? {
            Some(response) if !response.canceled => self.response(response, event.at, grpc, log),
            Some(response) if is_token_rejection(response.cancel_reason) => {
                self.reopen(event, response, grpc)?
            }
            Some(response) if self.find(response.watch_id).is_some() => return Err(response.why()),
            // A malformed response, or that to a cancellation from `restart`.
            _ => {}
        }
        Ok(())
    }

    fn pending(&mut self, is_ending: bool) -> usize {
        self.is_ending |= is_ending;
        self.behind
    }

    fn expire(&mut self, before: Instant, log: &mut Log) {
        for watch in self.watches.iter_mut().filter(|watch| watch.seen < self.history && watch.began < before)
        {
            log.wrong(MISSING_EVENT, Instant::now());
            self.behind -= 1;
            watch.seen = self.history;
        }
    }
}
