//! The event loop of one thread of a run on a cluster. It gives each call that is due to a scenario, and records the
//! results.

mod scenario;

#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::stats::{EMPTY_READS, LiveLatencies, Stats, Trace};
use crate::calls;
use crate::client::{Client, Event, Events, Outcome};
use crate::error::Result;
use crate::measure::cpu;
use crate::runner::{CATCH_UP_TIMEOUT, POLL_INTERVAL, ThreadSchedule};
pub(super) use scenario::{Log, OpResult, Problem, Reply, STREAM_TAG, Scenario, Step, Turn};

/// How often the thread publishes its latencies for the progress line.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// The idle timeout for the remaining responses after the last request was sent.
const FINAL_RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// The server counts as lost if it sends nothing for this long while requests are in flight.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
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

    /// A connection can be lost without any call failing.
    fn lost_connections(&self) -> usize {
        (0..self.connections()).filter(|one| !self.is_alive(*one)).count()
    }
}

impl Transport for Client {
    fn now(&self) -> Instant {
        Instant::now()
    }

    fn wait_for_events(&mut self, until: Instant, events: &mut Events) -> Result<()> {
        calls::wait(self, until, events)?;
        if events.is_empty() && self.is_closed() {
            std::thread::sleep(until.saturating_duration_since(Instant::now()));
        }
        Ok(())
    }

    fn connections(&self) -> usize {
        Client::connections(self)
    }

    fn is_alive(&self, connection: usize) -> bool {
        Client::is_alive(self, connection)
    }
}

/// What one thread of a load is to do.
pub(super) struct ThreadShare<'a> {
    /// The limit on operations in flight.
    pub(super) clients: usize,
    pub(super) schedule: ThreadSchedule<'a>,
    pub(super) trace: Option<&'a Trace>,
    /// Waits until all threads are ready, and returns the start of the warm-up.
    pub(super) ready: &'a dyn Fn() -> Result<Instant>,
    pub(super) shown: &'a LiveLatencies,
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

impl ThreadResult {
    pub(super) fn add(mut self, other: ThreadResult) -> ThreadResult {
        self.stats.merge(&other.stats);
        let ending = if self.ending == Ending::Complete { other.ending } else { self.ending };
        ThreadResult { stats: self.stats, ending, cpu: self.cpu + other.cpu }
    }
}

/// Responses that were read together usually belong to requests that were sent together, and are recorded at once.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Success {
    kind: usize,
    intended: Instant,
    at: Instant,
}

pub(super) struct Driver<'a, C> {
    client: &'a mut C,
    scenario: &'a mut dyn Scenario<C>,
    share: ThreadShare<'a>,
    /// The start of the warm-up.
    begin: Instant,
    /// The intended start of each client's current operation.
    intended: Vec<Instant>,
    free: Vec<usize>,
    /// The due times of operations that wait for an idle client.
    backlog: VecDeque<Instant>,
    /// The next connection to use in an open loop.
    connection: usize,
    outstanding: usize,
    log: Log,
    /// The latest success, and how many equal ones are not yet in the log.
    unrecorded: Option<(Success, u64)>,
    /// Why the most recently lost connection was lost.
    lost: Option<String>,
    /// Why a stream cannot continue.
    lost_stream: Option<String>,
}

impl<'a, C: Transport> Driver<'a, C> {
    /// Prepares the scenario, and runs it until the load ends or all connections are lost.
    pub(super) fn run(
        client: &'a mut C,
        scenario: &'a mut dyn Scenario<C>,
        share: ThreadShare<'a>,
    ) -> Result<ThreadResult> {
        let mut log = Log::new(scenario.kinds(), client.now());
        log.stats.secondary = scenario.secondary();
        let runner = share.schedule.runner;
        let prepared = scenario.prepare(client, runner.stop, &mut log.stats).and_then(|()| (share.ready)());
        let begin = prepared.inspect_err(|_| scenario.close(client, &mut log))?;
        log.start = begin + runner.warm_up;
        let mut driver = Driver {
            intended: vec![begin; share.clients],
            free: (0..share.clients).rev().collect(),
            client,
            scenario,
            share,
            begin,
            backlog: VecDeque::new(),
            connection: 0,
            outstanding: 0,
            log,
            unrecorded: None,
            lost: None,
            lost_stream: None,
        };
        let (ending, cpu) = driver.measure()?;
        if driver.scenario.needs_drain() {
            driver.drain()?;
        }
        let Driver { client, scenario, mut log, .. } = driver;
        scenario.close(client, &mut log);
        log.stats.lost_connections = client.lost_connections() as u64;
        Ok(ThreadResult { stats: log.stats, ending, cpu })
    }

    /// Also returns the CPU time after the warm-up.
    fn measure(&mut self) -> Result<(Ending, Duration)> {
        let (begin, is_open) = (self.begin, self.share.schedule.is_open_loop());
        let mut events = Events::new();
        let mut cpu_before = cpu::of_thread();
        let mut is_measuring = false;
        let mut last_response_at = self.client.now();
        let mut next_show = begin + PROGRESS_INTERVAL;
        let (mut arrived, mut queued) = (0_u64, 0_u64);
        let mut catch_up_by: Option<Instant> = None;
        self.scenario.start(self.client, begin);
        while !is_open
            && let Some(client) = self.free.pop()
            && self.share.schedule.admit(Duration::ZERO).is_some()
        {
            self.launch(Turn { client, connection: client % self.client.connections(), due: begin });
        }
        let ending = loop {
            let now = self.client.now();
            if !is_measuring && now >= self.log.start {
                is_measuring = true;
                cpu_before = cpu::of_thread();
            }
            while let Some(at) = self.share.schedule.take_due(now - begin).map(|due| begin + due) {
                arrived += 1;
                queued += u64::from(self.free.is_empty());
                match self.free.pop() {
                    Some(client) => self.launch_anywhere(client, at),
                    None => self.backlog.push_back(at),
                }
            }
            let due = self.share.schedule.next_due().map(|due| begin + due);
            if due.is_none()
                && !self.backlog.is_empty()
                && now >= *catch_up_by.get_or_insert(now + CATCH_UP_TIMEOUT)
            {
                let unsent = self.backlog.drain(..).filter(|at| *at >= self.log.start).count();
                self.log.stats.add_unsent(unsent as u64);
            }
            let is_ending =
                due.is_none() && self.backlog.is_empty() && !self.share.schedule.includes(now - begin);
            let pending = self.scenario.pending(is_ending);
            if is_ending && self.outstanding + pending == 0 {
                break Ending::Complete;
            }
            if let Some(why) = self.lost_stream.take().or_else(|| self.all_connections_lost()) {
                break Ending::Lost(why);
            }
            if self.share.schedule.runner.has_ended() {
                break Ending::Interrupted;
            }
            let timeout = if is_ending { FINAL_RESPONSE_TIMEOUT } else { IDLE_TIMEOUT };
            if self.outstanding + pending > 0 && now - last_response_at > timeout {
                if self.outstanding > 0 {
                    let text = format!("no response within {timeout:?}");
                    self.log.stats.add_failures(&text, self.outstanding as u64);
                }
                self.scenario.expire(now, &mut self.log);
                break if is_ending {
                    Ending::Complete
                } else {
                    Ending::Lost(format!("no response for {timeout:?}"))
                };
            }
            if now >= next_show {
                next_show = now + PROGRESS_INTERVAL;
                self.log.stats.show(self.share.shown);
                if let Some(before) = now.checked_sub(IDLE_TIMEOUT) {
                    self.scenario.expire(before, &mut self.log);
                }
            }
            let tick = now + POLL_INTERVAL;
            self.client.wait_for_events(due.map_or(tick, |due| due.min(tick)), &mut events)?;
            for event in events.iter() {
                last_response_at = event.at;
                self.on_event(&event);
                while let Some((client, result)) = self.log.finished.pop() {
                    self.finish_operation(client, result, &event, is_open);
                }
            }
            self.record_successes();
            if self.outstanding + pending == 0 {
                last_response_at = self.client.now();
            }
        };
        // The time after an open loop's last request counts too, or its rate would be too high.
        let end = begin + self.share.schedule.runner.end_time();
        if is_open && ending == Ending::Complete && self.client.now() >= end {
            self.log.stats.duration = self.log.stats.duration.max(end - self.log.start);
        }
        self.log.stats.usage.queued = queued as f64 / arrived.max(1) as f64;
        Ok((ending, cpu::of_thread().saturating_sub(cpu_before)))
    }

    fn launch_anywhere(&mut self, client: usize, due: Instant) {
        let connections = self.client.connections();
        let mut all = (0..connections).map(|step| (self.connection + step) % connections);
        // If no connection is alive, the call fails at once and the load stops.
        let connection = all.find(|one| self.client.is_alive(*one)).unwrap_or(self.connection % connections);
        self.connection = connection + 1;
        self.launch(Turn { client, connection, due });
    }

    fn launch(&mut self, turn: Turn) {
        self.intended[turn.client] = turn.due;
        self.outstanding += 1;
        self.scenario.begin(self.client, turn);
    }

    /// Adds the operations that end with it to the log's finished ones.
    fn on_event(&mut self, event: &Event<'_>) {
        let response = match event.outcome {
            _ if event.tag & STREAM_TAG != 0 => {
                let result = self.scenario.on_stream(self.client, event, &mut self.log);
                return result.unwrap_or_else(|why| self.lost_stream = Some(why));
            }
            Outcome::Response(response) => Ok(response),
            Outcome::Failed(failure) => Err(failure),
            Outcome::Message(_) | Outcome::Ended => unreachable!("streams have tags of their own"),
        };
        let reply =
            Reply { client: event.tag as usize, connection: event.connection, at: event.at, response };
        match self.scenario.on_reply(self.client, reply, &mut self.log) {
            Ok(Step::Pending) => {}
            result => self.log.finished.push((reply.client, result)),
        }
    }

    /// Records a finished operation and starts the client's next one.
    fn finish_operation(&mut self, client: usize, result: OpResult, event: &Event<'_>, is_open: bool) {
        self.outstanding -= 1;
        let (at, intended) = (event.at, self.intended[client]);
        let is_measured = intended >= self.log.start;
        let is_lost = matches!(&result, Err(Problem::Failed(failure)) if failure.is_lost());
        match result {
            Ok(Step::Success(kind)) if is_measured => self.count_success(Success { kind, intended, at }),
            Ok(Step::Empty(kind)) if is_measured => {
                self.count_success(Success { kind, intended, at });
                self.log.stats.count(EMPTY_READS, 1);
            }
            Err(Problem::Wrong(why)) => self.log.wrong(why, at),
            // A lost connection counts even during the warm-up.
            Err(Problem::Failed(failure)) if is_measured || is_lost => {
                let text = failure.to_string();
                self.log.failure(&text, at);
                if is_lost {
                    self.lost = Some(text);
                }
            }
            _ => {}
        }
        if is_open {
            match self.backlog.pop_front() {
                Some(due) => self.launch_anywhere(client, due),
                None => self.free.push(client),
            }
        } else if !is_lost && self.share.schedule.admit(at - self.begin).is_some() {
            // The next operation starts when the response was read, so the load generator's own delay counts as
            // latency.
            self.launch(Turn { client, connection: event.connection, due: at });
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
            self.log.stats.successes_at(kind, intended - self.log.start, at - self.log.start, count);
            if let Some(trace) = self.share.trace {
                let name = self.scenario.kinds()[kind];
                trace.requests().extend((0..count).map(|_| (name, intended..at)));
            }
        }
    }

    /// Waits for the operations in flight, without recording them.
    fn drain(&mut self) -> Result<()> {
        let (deadline, mut events) = (self.client.now() + DRAIN_TIMEOUT, Events::new());
        while self.outstanding > 0 && self.client.now() < deadline {
            self.client.wait_for_events(deadline, &mut events)?;
            events.iter().for_each(|event| self.on_event(&event));
            self.outstanding -= self.log.finished.drain(..).count();
        }
        Ok(())
    }

    /// The reason, if all connections are lost and no operation is in flight.
    fn all_connections_lost(&self) -> Option<String> {
        let lost = self.lost.as_ref()?;
        let has_lost_all = self.client.lost_connections() == self.client.connections();
        (has_lost_all && self.outstanding == 0).then(|| lost.clone())
    }
}
