//! Runs a scenario on one thread, in a closed or an open loop, and records the results.

#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::plan::End;
use super::scenario::{FinishedOp, OpResult, Scenario};
use super::schedule::Clock;
use super::stats::{EMPTY_READS, LiveLatencies, Stats};
use crate::client::{Client, Event, Events};
use crate::error::{Error, Result};
use crate::measure::{Arrivals, Stop, cpu};
use crate::runner::CATCH_UP_TIMEOUT;

/// How often the loop checks for Ctrl-C, the end of the load and timeouts.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How often the thread publishes its latencies for the progress line.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// The idle timeout for the remaining responses after the last request was sent.
const FINAL_RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// The server counts as lost if it sends nothing for this long while requests are in flight.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the operations in flight may take to finish, in a scenario that needs draining.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// The connections that the driver waits on, and its source of time. Tests simulate both.
pub(super) trait Transport {
    fn now(&self) -> Instant;

    /// Sends the queued requests, waits for an event or for `until`, and replaces the contents of `events`.
    fn wait_for_events(&mut self, until: Instant, events: &mut Events) -> Result<()>;

    /// The number of connections, including lost ones.
    fn connections(&self) -> usize;

    fn is_alive(&self, connection: usize) -> bool;
}

impl Transport for Client {
    fn now(&self) -> Instant {
        Instant::now()
    }

    fn wait_for_events(&mut self, until: Instant, events: &mut Events) -> Result<()> {
        let polled = self.poll(until, events);
        polled.map_err(|error| Error::Wrong(format!("cannot wait for responses: {error}")))
    }

    fn connections(&self) -> usize {
        Client::connections(self)
    }

    fn is_alive(&self, connection: usize) -> bool {
        Client::is_alive(self, connection)
    }
}

pub(super) struct ThreadShare {
    /// The limit on operations in flight.
    pub(super) clients: usize,
    pub(super) end: End,
    /// Ends a number of operations early.
    pub(super) max_time: Option<Duration>,
    pub(super) trace: Option<Arc<super::Trace>>,
    /// The due times, relative to the start of the warm-up. `None` in a closed loop.
    pub(super) arrivals: Option<Arrivals>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Ending {
    Complete,
    Interrupted,
    /// The servers were lost, for this reason.
    Lost(String),
}

pub(super) struct ThreadResult {
    pub(super) stats: Stats,
    pub(super) ending: Ending,
    /// CPU time of the thread during the measurement.
    pub(super) cpu: Duration,
}

/// Responses that were read together usually belong to requests that were sent together, and are recorded at once.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Success {
    kind: usize,
    intended: Instant,
    at: Instant,
}

pub(super) struct Driver<'a, C, W> {
    client: &'a mut C,
    scenario: W,
    part: ThreadShare,
    clock: Clock,
    /// The intended start of each client's current operation.
    intended: Vec<Instant>,
    free: Vec<usize>,
    /// The due times of operations that wait for an idle client.
    backlog: VecDeque<Instant>,
    /// The next connection to use in an open loop.
    connection: usize,
    outstanding: usize,
    /// The number of measured operations that are still to be started.
    left: u64,
    stats: Stats,
    /// The latest success, and how many equal ones are not yet in `stats`.
    unrecorded: Option<(Success, u64)>,
    /// Why the most recently lost connection was lost.
    lost: Option<String>,
}

impl<'a, C: Transport, W: Scenario<C>> Driver<'a, C, W> {
    pub(super) fn new(client: &'a mut C, scenario: W, part: ThreadShare, clock: Clock) -> Self {
        let stats = Stats::new(scenario.kinds());
        let left = match part.end {
            End::Total(total) => total,
            End::After(_) => u64::MAX,
        };
        Driver {
            intended: vec![clock.begin; part.clients],
            free: (0..part.clients).rev().collect(),
            client,
            scenario,
            part,
            clock,
            backlog: VecDeque::new(),
            connection: 0,
            outstanding: 0,
            left,
            stats,
            unrecorded: None,
            lost: None,
        }
    }

    /// Runs until the load ends or all connections are lost.
    pub(super) fn run(mut self, stop: &Stop, shown: &LiveLatencies) -> Result<ThreadResult> {
        let mut arrivals = self.part.arrivals.take();
        let mut due = arrivals.as_mut().and_then(Iterator::next).map(|at| self.clock.begin + at);
        let is_open = due.is_some();
        let (mut events, mut finished_ops) = (Events::new(), Vec::new());
        let mut cpu_before = cpu::of_thread();
        let mut is_measuring = false;
        let mut last_response_at = self.client.now();
        let mut next_show = self.clock.begin + PROGRESS_INTERVAL;
        let mut ending = Ending::Complete;
        let (mut arrived, mut queued) = (0_u64, 0_u64);
        let mut catch_up_by: Option<Instant> = None;
        if let Some(streams) = self.scenario.streams() {
            streams.start(self.client, self.clock);
        }
        if !is_open {
            self.fill_slots(self.clock.begin);
        }
        loop {
            let now = self.client.now();
            if !is_measuring && now >= self.clock.start {
                is_measuring = true;
                cpu_before = cpu::of_thread();
            }
            while let Some(at) = due.filter(|at| *at <= now) {
                if self.may_send(at) {
                    arrived += 1;
                    queued += u64::from(self.free.is_empty());
                    self.arrive(at);
                    due = arrivals.as_mut().and_then(Iterator::next).map(|at| self.clock.begin + at);
                } else {
                    due = None;
                }
            }
            if is_open && due.is_none() && !self.backlog.is_empty() {
                let deadline = *catch_up_by.get_or_insert(now + CATCH_UP_TIMEOUT);
                if now >= deadline {
                    self.drop_backlog();
                }
            }
            let is_ending =
                if is_open { due.is_none() && self.backlog.is_empty() } else { !self.may_send(now) };
            let pending = self.scenario.streams().map_or(0, |streams| streams.pending(is_ending));
            if is_ending && self.outstanding + pending == 0 {
                break;
            }
            if let Some(why) = self
                .scenario
                .streams()
                .and_then(|streams| streams.lost())
                .or_else(|| self.all_connections_lost())
            {
                ending = Ending::Lost(why);
                break;
            }
            if stop.check().is_err() {
                ending = Ending::Interrupted;
                break;
            }
            let timeout = if is_ending { FINAL_RESPONSE_TIMEOUT } else { IDLE_TIMEOUT };
            if self.outstanding + pending > 0 && now.saturating_duration_since(last_response_at) > timeout {
                if self.outstanding > 0 {
                    let text = format!("no response within {timeout:?}");
                    self.stats.add_failures(&text, self.outstanding as u64);
                }
                self.expire(now);
                if !is_ending {
                    ending = Ending::Lost(format!("no response for {timeout:?}"));
                }
                break;
            }
            if now >= next_show {
                next_show = now + PROGRESS_INTERVAL;
                self.stats.show(shown);
                if let Some(before) = now.checked_sub(IDLE_TIMEOUT) {
                    self.expire(before);
                }
            }
            let tick = now + POLL_INTERVAL;
            let until = due.map_or(tick, |due| due.min(tick));
            self.client.wait_for_events(until, &mut events)?;
            for event in events.iter() {
                last_response_at = event.at;
                self.on_event(&event, &mut finished_ops, is_open);
            }
            self.record_successes();
            if let Some(streams) = self.scenario.streams() {
                streams.flush_to(&mut self.stats);
            }
            if self.outstanding + pending == 0 {
                last_response_at = self.client.now();
            }
        }
        let cpu = cpu::of_thread().saturating_sub(cpu_before);
        self.stats.usage.queued = queued as f64 / arrived.max(1) as f64;
        if self.scenario.needs_drain() {
            self.drain(&mut events)?;
        }
        self.scenario.close(self.client, &mut self.stats);
        // A connection can be lost without any call failing.
        let connections = 0..self.client.connections();
        self.stats.lost_connections = connections.filter(|one| !self.client.is_alive(*one)).count() as u64;
        Ok(ThreadResult { stats: self.stats, ending, cpu })
    }

    /// Stops waiting for the events of writes that were due before `before`.
    fn expire(&mut self, before: Instant) {
        if let Some(streams) = self.scenario.streams() {
            streams.expire(before);
            streams.flush_to(&mut self.stats);
        }
    }

    /// Closed loop: starts the first operation of every client.
    fn fill_slots(&mut self, at: Instant) {
        while let Some(slot) = self.free.pop() {
            if !self.may_send(at) {
                return;
            }
            self.send(slot, slot % self.client.connections(), at);
        }
    }

    /// Whether an operation that is due at `at` is still part of the load.
    fn may_send(&self, at: Instant) -> bool {
        match self.part.end {
            _ if self.part.trace.as_ref().and_then(|trace| trace.end.get()).is_some_and(|end| at >= *end) => {
                false
            }
            End::Total(_) if self.part.max_time.is_some_and(|time| at >= self.clock.start + time) => false,
            End::Total(_) => at < self.clock.start || self.left > 0,
            End::After(duration) => at < self.clock.start + duration,
        }
    }

    /// Open loop: starts an operation that is due, or queues it.
    fn arrive(&mut self, at: Instant) {
        match self.free.pop() {
            Some(slot) => self.send_anywhere(slot, at),
            None => {
                // It counts toward the total now, although it is sent later.
                if at >= self.clock.start {
                    self.left = self.left.saturating_sub(1);
                }
                self.backlog.push_back(at);
            }
        }
    }

    /// Records the backlog as failed, because the server is too far behind.
    fn drop_backlog(&mut self) {
        let counted = self.backlog.drain(..).filter(|at| *at >= self.clock.start).count();
        let text = format!(
            "never sent: no client became free within {CATCH_UP_TIMEOUT:?} after the end of the load"
        );
        self.stats.add_failures(&text, counted as u64);
    }

    fn send_anywhere(&mut self, slot: usize, at: Instant) {
        let connections = self.client.connections();
        let living = (0..connections).map(|step| (self.connection + step) % connections);
        let chosen = living.into_iter().find(|connection| self.client.is_alive(*connection));
        // If no connection is alive, the call fails at once and the load stops.
        let chosen = chosen.unwrap_or(self.connection % connections);
        self.connection = chosen + 1;
        self.send(slot, chosen, at);
    }

    fn send(&mut self, slot: usize, connection: usize, at: Instant) {
        if at >= self.clock.start {
            self.left = self.left.saturating_sub(1);
        }
        self.launch(slot, connection, at);
    }

    fn launch(&mut self, index: usize, connection: usize, at: Instant) {
        self.intended[index] = at;
        self.outstanding += 1;
        if let Some(streams) = self.scenario.streams() {
            streams.due(at);
        }
        self.scenario.begin(self.client, connection, index);
    }

    fn on_event(&mut self, event: &Event<'_>, finished: &mut Vec<FinishedOp>, is_open: bool) {
        self.scenario.on_event(self.client, event, finished);
        for finished in finished.drain(..) {
            self.finish_operation(finished, event, is_open);
        }
    }

    /// Records a finished operation and starts the client's next one.
    fn finish_operation(&mut self, finished: FinishedOp, event: &Event<'_>, is_open: bool) {
        self.outstanding -= 1;
        let FinishedOp { client: index, result } = finished;
        let (at, intended) = (event.at, self.intended[index]);
        let start = self.clock.start;
        let since = |at: Instant| at.saturating_duration_since(start);
        let is_measured = intended >= self.clock.start;
        let mut is_lost = false;
        match result {
            OpResult::Success(kind) if is_measured => self.count_success(Success { kind, intended, at }),
            OpResult::Empty(kind) if is_measured => {
                self.count_success(Success { kind, intended, at });
                self.stats.count(EMPTY_READS, 1);
            }
            OpResult::Success(_) | OpResult::Empty(_) => {}
            // A wrong response counts even during the warm-up.
            OpResult::Wrong(why) => {
                self.stats.failure(why, since(at));
                self.stats.wrong += 1;
            }
            OpResult::Failed(failure) => {
                let text = failure.to_string();
                is_lost = failure.is_lost();
                // A lost connection counts even during the warm-up.
                if is_measured || is_lost {
                    self.stats.failure(&text, since(at));
                }
                if is_lost {
                    self.lost = Some(text);
                }
            }
        }
        if is_open {
            match self.backlog.pop_front() {
                Some(at) => self.launch_anywhere(index, at),
                None => self.free.push(index),
            }
        } else if !is_lost && self.may_send(at) {
            // The next operation starts when the response was read, so the load generator's own delay counts as
            // latency.
            self.send(index, event.connection, at);
        }
    }

    fn count_success(&mut self, success: Success) {
        match &mut self.unrecorded {
            Some((latest, count)) if *latest == success => *count += 1,
            _ => {
                self.record_successes();
                self.unrecorded = Some((success, 1));
            }
        }
    }

    fn record_successes(&mut self) {
        if let Some((Success { kind, intended, at }, count)) = self.unrecorded.take() {
            let start = self.clock.start;
            let times = (intended.saturating_duration_since(start), at.saturating_duration_since(start));
            self.stats.equal_successes(kind, times, count);
            if let Some(trace) = &self.part.trace {
                let name = self.scenario.kinds()[kind];
                trace.requests().extend((0..count).map(|_| (name, intended..at)));
            }
        }
    }

    /// Waits for the operations in flight, without recording them.
    fn drain(&mut self, events: &mut Events) -> Result<()> {
        let deadline = self.client.now() + DRAIN_TIMEOUT;
        let mut finished = Vec::new();
        while self.outstanding > 0 && self.client.now() < deadline {
            self.client.wait_for_events(deadline, events)?;
            for event in events.iter() {
                self.scenario.on_event(self.client, &event, &mut finished);
                self.outstanding -= finished.drain(..).count();
            }
        }
        Ok(())
    }

    fn launch_anywhere(&mut self, slot: usize, at: Instant) {
        // `arrive` has already counted it.
        let left = self.left;
        self.send_anywhere(slot, at);
        self.left = left;
    }

    /// The reason, if all connections are lost and no operation is in flight.
    fn all_connections_lost(&self) -> Option<String> {
        let lost = self.lost.as_ref()?;
        let alive = (0..self.client.connections()).any(|connection| self.client.is_alive(connection));
        (!alive && self.outstanding == 0).then(|| lost.clone())
    }
}
