//! `watch` and `watch-latency`: puts, and watches that must receive their events.

use std::sync::Arc;
use std::time::Instant;

use api::etcdserverpb::WatchCreateRequest;
use bytes::Bytes;
use rand_chacha::ChaCha8Rng;

use super::super::keys::Keys;
use super::super::plan::Plan;
use super::super::response;
use super::super::schedule::Clock;
use super::super::stats::Stats;
use super::super::values::Values;
use super::super::workload::{MALFORMED, RequestSource, Violation, check_write, encode};
use super::tracker::{EventTracker, MISSING_EVENT, OTHER_KEY, UNEXPECTED_EVENT};
use super::{
    Created, Event, WatchMessage, WatchOptions, create, parse_event, read_stamp, run_number, write_stamp,
};
use crate::client::{self, Client, Method, Outcome};
use crate::error::Result;
use crate::load::scenario::{FinishedOp, OpResult, STREAM_TAG, Scenario, StreamSamples, Streams};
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

impl WatchMode {
    fn kinds(self) -> &'static [&'static str] {
        match self {
            WatchMode::Throughput => &["put", "event", "watch"],
            WatchMode::Latency => &["put", "event", "event after answer", "watch"],
        }
    }

    /// All kinds except the events themselves.
    fn secondary(self) -> &'static [usize] {
        match self {
            WatchMode::Throughput => &[PUT, 2],
            WatchMode::Latency => &[PUT, AFTER_RESPONSE, 3],
        }
    }

    fn creation(self) -> usize {
        self.kinds().len() - 1
    }
}

const PUT: usize = 0;
const EVENT: usize = 1;
const AFTER_RESPONSE: usize = 2;

pub(crate) struct Watch {
    mode: WatchMode,
    watching: WatchOptions,
    names: Vec<Bytes>,
    random: ChaCha8Rng,
    values: Values,
    keys: Keys,
    run: u64,
    tracker: EventTracker,
    created: Created,
    samples: StreamSamples,
    /// The current put of each client.
    puts: Vec<Put>,
    due: Instant,
    /// The highest revision received so far.
    max_revision: i64,
    lost: Option<String>,
    message: Vec<u8>,
    value: Vec<u8>,
}

#[derive(Clone, Copy, Default)]
struct Put {
    number: u64,
    max_revision: i64,
}

impl Watch {
    pub(crate) fn new(plan: &Plan, thread: usize, watching: &WatchOptions, mode: WatchMode) -> Watch {
        let share = |all: u32| plan.share(thread, all as usize);
        let keys = share(watching.watched_keys);
        let RequestSource { random, values, .. } = RequestSource::new(plan, thread, &Arc::default());
        Watch {
            mode,
            // This thread's share.
            watching: WatchOptions {
                streams: share(watching.streams) as u32,
                watchers: share(watching.watchers) as u32,
                watched_keys: keys as u32,
                ..watching.clone()
            },
            // Each thread uses different keys.
            names: (0..keys).map(|key| name(plan, key * plan.threads + thread)).collect(),
            random,
            values,
            keys: Keys::new(plan.key_format, plan.key_size, keys as u64, plan.distribution, &Arc::default()),
            run: run_number(),
            tracker: EventTracker::new(keys, share(watching.watchers)),
            created: Created::default(),
            samples: StreamSamples::new(),
            puts: vec![Put::default(); plan.share(thread, plan.clients)],
            due: Instant::now(),
            max_revision: 0,
            lost: None,
            message: Vec::new(),
            value: Vec::new(),
        }
    }

    fn stream(&mut self, event: &client::Event<'_>) {
        match parse_event(event) {
            WatchMessage::Watch(response) => {
                let watch = usize::try_from(response.watch_id - 1).ok();
                let watch = watch.filter(|watch| *watch < self.watching.watchers as usize);
                let read = response.events(|times| match watch {
                    Some(watch) => self.event(watch, times, response.revision, event.at),
                    None => self.samples.wrong(OTHER_KEY, event.at),
                });
                if read.is_err() {
                    self.samples.wrong(MALFORMED, event.at);
                }
            }
            WatchMessage::Wrong(why) => self.samples.wrong(why, event.at),
            WatchMessage::Canceled(response) => self.lost = Some(response.why()),
            WatchMessage::End(why) => self.lost = Some(why),
        }
    }

    fn event(&mut self, watch: usize, event: Event<'_>, header_revision: i64, at: Instant) {
        let times = self.number(watch, event).and_then(|number| {
            let times = self.tracker.event(watch, number, event.kv.mod_revision, header_revision)?;
            self.check_prev_kv(event).map(|()| times)
        });
        match times {
            Err(why) => self.samples.wrong(why, at),
            Ok(times) => {
                self.samples.success(EVENT, times.intended, times.intended, at);
                if self.mode == WatchMode::Latency {
                    // An event that arrives before the response has zero latency after it.
                    let acknowledged = times.acknowledged.unwrap_or(at).min(at);
                    self.samples.success(AFTER_RESPONSE, times.intended, acknowledged, at);
                }
            }
        }
    }

    /// The number of the put that caused an event.
    fn number(&self, watch: usize, event: Event<'_>) -> Result<u64, Violation> {
        let Event { is_delete, kv, .. } = event;
        if kv.key != self.names[watch % self.names.len()] {
            return Err(OTHER_KEY);
        }
        match read_stamp(self.run, kv.value) {
            Some(number) if !is_delete => Ok(number),
            _ => Err(UNEXPECTED_EVENT),
        }
    }

    fn check_prev_kv(&self, event: Event<'_>) -> Result<(), Violation> {
        let Event { kv, prev_kv, .. } = event;
        match prev_kv {
            None if self.watching.prev_kv && kv.version > 1 => Err(NO_PREV_KV),
            Some(prev) if prev.key != kv.key || prev.version + 1 != kv.version => Err(WRONG_PREV_KV),
            _ => Ok(()),
        }
    }
}

impl Scenario for Watch {
    fn kinds(&self) -> &'static [&'static str] {
        self.mode.kinds()
    }

    fn begin(&mut self, grpc: &mut Client, connection: usize, client: usize) {
        let chosen = self.keys.number(&mut self.random) as usize;
        let number = self.tracker.put(chosen, self.due);
        self.value.clear();
        self.value.extend_from_slice(self.values.next(&mut self.random));
        write_stamp(self.run, number, &mut self.value);
        self.message.clear();
        encode::put(&self.names[chosen], &self.value, &mut self.message);
        self.puts[client] = Put { number, max_revision: self.max_revision };
        grpc.call(connection, Method::Put, &self.message, client as u64);
    }

    fn on_event(&mut self, _: &mut Client, event: &client::Event<'_>, finished: &mut Vec<FinishedOp>) {
        if event.tag & STREAM_TAG != 0 {
            return self.stream(event);
        }
        let client = event.tag as usize;
        let Put { number, max_revision } = self.puts[client];
        let response = match event.outcome {
            Outcome::Response(response) => Ok(response),
            Outcome::Failed(failure) => Err(OpResult::Failed(failure.clone())),
            Outcome::Message(_) | Outcome::Ended => unreachable!("a put is a single call"),
        };
        let revision = response.and_then(|response| {
            let revision = response::revision(response).map_err(|_| MALFORMED);
            revision.and_then(|revision| check_write(revision, max_revision)).map_err(OpResult::Wrong)
        });
        let result = match revision {
            Ok(revision) => {
                self.max_revision = self.max_revision.max(revision);
                match self.tracker.acknowledged(number, revision, event.at) {
                    Ok(()) => OpResult::Success(PUT),
                    Err(why) => OpResult::Wrong(why),
                }
            }
            Err(result) => {
                self.tracker.failed(number);
                result
            }
        };
        finished.push(FinishedOp { client, result });
    }

    fn streams(&mut self) -> Option<&mut dyn Streams> {
        Some(self)
    }
}

impl Streams for Watch {
    fn prepare(&mut self, grpc: &mut Client, stop: &Stop) -> Result<()> {
        let WatchOptions { streams, watchers, prev_kv, .. } = self.watching;
        let names = self.names.iter().cycle().take(watchers as usize);
        let request =
            |key: &Bytes| WatchCreateRequest { key: key.clone(), prev_kv, ..WatchCreateRequest::default() };
        self.created = create(grpc, streams as usize, names.map(request).collect(), stop)?;
        Ok(())
    }

    fn start(&mut self, _: &mut Client, clock: Clock) {
        self.samples.start(clock);
    }

    fn due(&mut self, intended: Instant) {
        self.due = intended;
    }

    fn flush_to(&mut self, stats: &mut Stats) {
        stats.secondary = self.mode.secondary();
        self.created.flush_to(self.mode.creation(), stats);
        self.samples.flush_to(stats);
    }

    fn pending(&mut self, _: bool) -> usize {
        self.tracker.pending()
    }

    fn expire(&mut self, before: Instant) {
        let at = Instant::now();
        (0..self.tracker.expire(before)).for_each(|_| self.samples.wrong(MISSING_EVENT, at));
    }

    fn lost(&self) -> Option<String> {
        self.lost.clone()
    }
}

fn name(plan: &Plan, number: usize) -> Bytes {
    let mut name = Vec::new();
    plan.key_format.write(number as u64, plan.key_size, &mut name);
    name.into()
}
