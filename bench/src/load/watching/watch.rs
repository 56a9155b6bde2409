//! `watch` and `watch-latency`: puts, and watches that must receive their events.

use std::time::Instant;

use api::etcdserverpb::WatchCreateRequest;
use bytes::Bytes;

use super::flags::WatchOptions;
use super::response::{Event, Response};
use super::run_number;
use super::stamp::{read_stamp, write_stamp};
use super::streams::create;
use super::tracker::{EventTracker, MISSING_EVENT, OTHER_KEY, PutTimes, UNEXPECTED_EVENT};
use crate::client::{self, Client, Method};
use crate::error::Result;
use crate::load::driver::{Log, OpResult, Problem, Reply, Scenario, Step, Turn};
use crate::load::job::Source;
use crate::load::stats::Stats;
use crate::load::wire::{self, Violation, check_write, encode};
use crate::load::{Keys, Plan};
use crate::measure::Stop;

const NO_PREV_KV: Violation = "wrong response: an event has no prev_kv";
const WRONG_PREV_KV: Violation = "wrong response: an event has the wrong prev_kv";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WatchMode {
    /// The rates of watch creations, puts and events.
    Throughput,
    /// The latency of an event, from the start of its put and from the put's response.
    Latency,
}

const PUT: usize = 0;
const EVENT: usize = 1;
const AFTER_RESPONSE: usize = 2;

pub(crate) struct Watch {
    mode: WatchMode,
    /// This thread's share.
    watching: WatchOptions,
    names: Vec<Bytes>,
    source: Source,
    run: u64,
    tracker: EventTracker,
    /// The number of each client's put, and the highest revision that was received before it was sent.
    puts: Vec<(u64, i64)>,
    /// The highest revision received so far.
    max_revision: i64,
    message: Vec<u8>,
    value: Vec<u8>,
}

impl Watch {
    pub(crate) fn new(plan: &Plan, thread: usize, watching: &WatchOptions, mode: WatchMode) -> Watch {
        let (watching, mut source) = (watching.of_thread(plan, thread), plan.source(thread));
        let keys = watching.watched_keys as usize;
        source.job.keys = Keys::new(plan.key_format, plan.key_size, keys as u64, plan.distribution);
        Watch {
            mode,
            // Each thread uses different keys.
            names: (0..keys)
                .map(|key| source.job.keys.key((key * plan.threads + thread) as u64).into())
                .collect(),
            source,
            run: run_number(),
            tracker: EventTracker::new(keys, watching.watchers as usize),
            watching,
            puts: vec![(0, 0); plan.share(thread, plan.clients)],
            max_revision: 0,
            message: Vec::new(),
            value: Vec::new(),
        }
    }

    /// Checks an event of `response`, and returns the times of its put.
    fn check(&mut self, response: &Response<'_>, event: Event<'_>) -> Result<PutTimes, Violation> {
        let Event { is_delete, kv, prev_kv } = event;
        let is_watched = |watch: &usize| {
            *watch < self.watching.watchers as usize && kv.key == self.names[watch % self.names.len()]
        };
        let watch = usize::try_from(response.watch_id - 1).ok().filter(is_watched).ok_or(OTHER_KEY)?;
        let number = read_stamp(self.run, kv.value).filter(|_| !is_delete).ok_or(UNEXPECTED_EVENT)?;
        let times = self.tracker.event(watch, number, kv.mod_revision, response.revision)?;
        match prev_kv {
            None if self.watching.prev_kv && kv.version > 1 => Err(NO_PREV_KV),
            Some(prev) if prev.key != kv.key || prev.version + 1 != kv.version => Err(WRONG_PREV_KV),
            _ => Ok(times),
        }
    }
}

impl Scenario for Watch {
    fn kinds(&self) -> &'static [&'static str] {
        match self.mode {
            WatchMode::Throughput => &["put", "event", "watch"],
            WatchMode::Latency => &["put", "event", "event after answer", "watch"],
        }
    }

    /// All kinds except the events themselves.
    fn secondary(&self) -> &'static [usize] {
        &[PUT, AFTER_RESPONSE, 3]
    }

    fn prepare(&mut self, grpc: &mut Client, stop: &Stop, stats: &mut Stats) -> Result<()> {
        let WatchOptions { streams, watchers, prev_kv, .. } = self.watching;
        let names = self.names.iter().cycle().take(watchers as usize);
        let request =
            |key: &Bytes| WatchCreateRequest { key: key.clone(), prev_kv, ..WatchCreateRequest::default() };
        let on_created = |since, latency| stats.before(self.kinds().len() - 1, since, latency);
        create(grpc, streams as usize, names.map(request).collect(), stop, on_created).map(drop)
    }

    fn begin(&mut self, grpc: &mut Client, turn: Turn) {
        let chosen = self.source.number() as usize;
        let number = self.tracker.put(chosen, turn.due);
        self.source.value(&self.names[chosen], &mut self.value);
        write_stamp(self.run, number, &mut self.value);
        self.message.clear();
        encode::put(&self.names[chosen], &self.value, &mut self.message);
        self.puts[turn.client] = (number, self.max_revision);
        grpc.call(turn.connection, Method::Put, &self.message, turn.client as u64);
    }

    fn on_reply(&mut self, _: &mut Client, reply: Reply<'_>, _: &mut Log) -> OpResult {
        let (number, max_revision) = self.puts[reply.client];
        let revision = || Ok::<_, Problem>(check_write(wire::revision(reply.response?)?, max_revision)?);
        let revision = revision().inspect_err(|_| self.tracker.failed(number))?;
        self.max_revision = self.max_revision.max(revision);
        self.tracker.acknowledged(number, revision, reply.at)?;
        Ok(Step::Success(PUT))
    }

    fn on_stream(&mut self, _: &mut Client, event: &client::Event<'_>, log: &mut Log) -> Result<(), String> {
        let (Some(response), at) = (Response::of(event, log)?, event.at) else { return Ok(()) };
        if response.canceled {
            return Err(response.why());
        }
        response.check_events(at, log, |event, log| {
            let PutTimes { intended, acknowledged } = self.check(&response, event)?;
            log.success(EVENT, intended, intended, at);
            if self.mode == WatchMode::Latency {
                // An event that arrives before the response has zero latency after it.
                log.success(AFTER_RESPONSE, intended, acknowledged.unwrap_or(at).min(at), at);
            }
            Ok(())
        });
        Ok(())
    }

    fn pending(&mut self, _: bool) -> usize {
        self.tracker.pending()
    }

    fn expire(&mut self, before: Instant, log: &mut Log) {
        let at = Instant::now();
        (0..self.tracker.expire(before)).for_each(|_| log.wrong(MISSING_EVENT, at));
    }
}
