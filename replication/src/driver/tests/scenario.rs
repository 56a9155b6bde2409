//! One random run: callers, ticks, failing disks and starts of threads, and a stop, all at once. Then the checks.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;

use super::cluster::{Caller, Cluster, DiskFault, Route, Setup};
use super::history::{Events, RequestId};
use super::scheduler;
use crate::simulation::check;
use crate::{RejectReason, Status, WritePolicy};

/// No other part of the log has eight equal bytes of this value or the following ones.
pub(super) const FIRST_ID: RequestId = 100;
const MAX_REQUESTS_PER_CALLER: u8 = 5;
const EVENT_LOOPS: u8 = 16;
const REQUESTS_PER_LOOP: u8 = 9;

#[derive(Clone, Debug)]
pub(super) struct Scenario {
    setup: Setup,
    /// Caller `n` uses member `n % members`.
    callers: Vec<Vec<Request>>,
    /// For each tick, how often its thread yields before it.
    ticks: Vec<u32>,
    /// The fault of one member's disk: see `Device::fault`.
    fault: Option<(u32, DiskFault)>,
    faulty_member: usize,
    /// With `Some`, the members stop after the main thread has yielded this often. Otherwise they stop when idle.
    stops_after: Option<u32>,
    is_killed: bool,
    /// This many starts of threads fail once the members run.
    failing_starts: usize,
}

#[derive(Clone, Copy, Debug)]
struct Request {
    id: RequestId,
    /// `None` for a read.
    route: Option<Route>,
    bytes: usize,
    /// The caller waits for the response before its next request.
    is_awaited: bool,
}

/// The rare paths that a run has taken.
pub(super) type Coverage = BTreeSet<&'static str>;

impl Scenario {
    pub(super) fn random(seed: u64, members: usize) -> Scenario {
        let random = &mut ChaCha8Rng::seed_from_u64(!seed);
        let setup = Setup {
            members,
            write_depth: *[1, 2, wal::MAX_WRITES_IN_FLIGHT].choose(random).unwrap(),
            write_latency: Duration::from_micros(*[0, 1000].choose(random).unwrap()),
            has_async_writes: random.random_bool(0.7),
            policy: if random.random() { WritePolicy::FewCores } else { WritePolicy::ManyCores },
            applies_early: random.random_bool(0.8),
            is_detached: random.random_bool(0.85),
            has_flusher: random.random_bool(0.8),
        };
        let callers = (0..random.random_range(1..=3)).map(|caller| random_requests(random, caller)).collect();
        let ticks = if random.random() { 0 } else { random.random_range(1..=3) };
        let error = *[DiskFault::DeviceError, DiskFault::Full].choose(random).unwrap();
        Scenario {
            setup,
            callers,
            ticks: (0..ticks).map(|_| random.random_range(0..60)).collect(),
            fault: random.random_bool(0.3).then(|| (random.random_range(0..6), error)),
            faulty_member: random.random_range(0..members),
            stops_after: random.random_bool(0.4).then(|| random.random_range(0..100)),
            is_killed: random.random_bool(0.15),
            failing_starts: *[0, 0, 2, usize::MAX].choose(random).unwrap(),
        }
    }

    /// Like `random`, with many event loops, whose batches are large enough to be prepared by other workers.
    pub(super) fn with_many_loops(seed: u64, members: usize) -> Scenario {
        let random = &mut ChaCha8Rng::seed_from_u64(seed);
        let mut request = |id| Request {
            id,
            route: *[None, Some(Route::Worker)]
                .choose(random)
                .filter(|_| random.random_bool(0.1))
                .unwrap_or(&Some(Route::Buffer)),
            bytes: *[40, 400].choose(random).unwrap(),
            is_awaited: random.random_bool(0.1),
        };
        let first_ids = (0..EVENT_LOOPS).map(|number| FIRST_ID + number * REQUESTS_PER_LOOP);
        let callers =
            first_ids.map(|first| (first..first + REQUESTS_PER_LOOP).map(&mut request).collect()).collect();
        let scenario = Scenario::random(seed, members);
        Scenario { callers, stops_after: scenario.stops_after.map(|yields| 5 * yields), ..scenario }
    }

    pub(super) fn run(&self, seed: u64) -> Result<Coverage, String> {
        let scenario = self.clone();
        scheduler::run(seed, move || scenario.run_threads())?
    }

    fn run_threads(&self) -> Result<Coverage, String> {
        let mut cluster = Cluster::start(self.setup);
        cluster.devices[self.faulty_member].lock().unwrap().fault = self.fault;
        scheduler::fail_next_spawns(self.failing_starts);
        let mut threads = Vec::new();
        for (number, requests) in self.callers.iter().cloned().enumerate() {
            let caller = cluster.caller(number % self.setup.members);
            threads.push(shuttle::thread::spawn(move || send_requests(&caller, &requests)));
        }
        let ticks = self.ticks.clone();
        threads.push(shuttle::thread::spawn(move || {
            for yields in ticks {
                yield_times(yields);
                scheduler::tick();
            }
        }));

        let while_running = match self.stops_after {
            Some(yields) => {
                yield_times(yields);
                Ok(())
            }
            None => {
                scheduler::settle();
                self.check_idle(&cluster)
            }
        };
        let statuses: Vec<_> = cluster.drivers.iter().map(|driver| driver.status.clone()).collect();
        // `None` for a member that is killed.
        let stop = |driver: crate::Driver<_>| (!self.is_killed).then(|| driver.stop().is_ok());
        let stops: Vec<_> = cluster.drivers.drain(..).map(stop).collect();
        cluster.history.end();
        threads.into_iter().for_each(|thread| thread.join().unwrap());

        while_running?;
        let events = cluster.history.events();
        check!(events.violations.is_empty(), "{:?}", events.violations);
        self.check_order(&events, &statuses)?;
        for (member, stop) in stops.into_iter().enumerate() {
            stop.map_or(Ok(()), |is_ok| self.check_stop(&cluster, &events, member, is_ok))?;
        }
        let has_inline_write = statuses.iter().any(|status| status.inline_iterations() > 0);
        Ok(self.coverage(&cluster, &events, has_inline_write))
    }

    fn has_device_error(&self, cluster: &Cluster, member: usize) -> bool {
        let has_failed_write = cluster.devices[member].lock().unwrap().has_failed_write;
        has_failed_write && self.fault.is_some_and(|(_, error)| error == DiskFault::DeviceError)
    }

    /// No thread can run, so any work that is left has lost its wake-up.
    fn check_idle(&self, cluster: &Cluster) -> Result<(), String> {
        if self.has_device_error(cluster, self.faulty_member) {
            let late = cluster.caller(self.faulty_member).propose(FIRST_ID - 1, 40, Route::Worker);
            check!(late == Err(RejectReason::Stopped), "a failed member accepts a proposal");
        }
        let events = cluster.history.events();
        if self.has_device_error(cluster, self.faulty_member) {
            check!(events.members[self.faulty_member].fail_stops == 1, "the failure is not reported");
        }
        if cluster.devices[self.faulty_member].lock().unwrap().has_failed_write {
            return Ok(());
        }
        let is_unfinished = cluster.history.awaits_finish.iter().any(|awaits| awaits.load(Ordering::Relaxed));
        check!(!is_unfinished, "all threads wait, and only a later batch has finished an earlier one");
        for Request { id, .. } in self.callers.iter().flatten() {
            match events.responses.get(id).map(|response| response.result) {
                None => return Err(format!("all threads wait, and request {id} has no response")),
                Some(Err(why)) => check!(self.fault.is_some(), "request {id} is rejected: {why}"),
                Some(Ok(_)) => {}
            }
        }
        let published: Vec<_> = events.members.iter().map(|member| member.published_index).collect();
        let is_level = published.iter().all(|index| *index == published[0]);
        check!(is_level || self.fault.is_some(), "all threads wait, and the members are at {published:?}");
        Ok(())
    }

    /// All members publish one sequence, which has each caller's proposals once and in order. Only a proposal that
    /// was resent after a change of leader may come late, because the next ones go straight to the new leader.
    fn check_order(&self, events: &Events, statuses: &[Status]) -> Result<(), String> {
        let logs = events.members.iter().map(|member| &member.published);
        let log = logs.clone().max_by_key(|log| log.len()).unwrap();
        check!(logs.clone().all(|other| log.starts_with(other)), "the members differ from {log:?}");
        check!(BTreeSet::from_iter(log).len() == log.len(), "{log:?} has a proposal twice");
        for (caller, requests) in self.callers.iter().enumerate() {
            let own: Vec<_> =
                log.iter().filter(|id| requests.iter().any(|request| request.id == **id)).collect();
            let late =
                (0..own.len()).filter(|at| own[..*at].iter().any(|earlier| *earlier > own[*at])).count();
            let resent = statuses[caller % self.setup.members].proposals_resent();
            check!(late as u64 <= resent, "{log:?} is out of order");
        }
        for Request { id, .. } in self.callers.iter().flatten().filter(|request| request.route.is_some()) {
            let may_be_applied = match events.responses.get(id).map(|response| response.result) {
                None => events.accepted.contains_key(id),
                Some(result) => {
                    matches!(result, Ok(_) | Err(RejectReason::Stopped | RejectReason::LeaderChanged))
                }
            };
            check!(may_be_applied || !log.contains(id), "proposal {id} is rejected and applied");
        }
        Ok(())
    }

    /// A stop fails after a device error, or if entries were applied early and cannot be written. Otherwise it completes
    /// every request.
    fn check_stop(
        &self,
        cluster: &Cluster,
        events: &Events,
        member: usize,
        is_ok: bool,
    ) -> Result<(), String> {
        let state = &events.members[member];
        let must_fail = self.has_device_error(cluster, member) || !state.unpublished.is_empty();
        check!(is_ok != must_fail, "member {member} stops with success: {is_ok}");
        check!(state.fail_stops == u32::from(!is_ok), "{} calls of `fail_stop`", state.fail_stops);
        check!(state.has_failed != is_ok, "the state machine is not told of the failure");
        for (id, _) in events.accepted.iter().filter(|(_, at)| is_ok && **at == member) {
            check!(events.responses.contains_key(id), "request {id} has no response after the stop");
        }
        Ok(())
    }

    fn coverage(&self, cluster: &Cluster, events: &Events, has_inline_write: bool) -> Coverage {
        let requests = || self.callers.iter().flatten();
        let response = |request: &Request| events.responses.get(&request.id).copied();
        let faulty = &events.members[self.faulty_member];
        let paths = [
            ("an event loop completes a proposal", has_inline_write),
            (
                "a caller that takes the first step publishes its proposal",
                requests()
                    .filter(|request| request.route == Some(Route::InlineAtOnce))
                    .any(|request| response(request).is_some_and(|response| response.is_inline)),
            ),
            ("an entry is applied early", events.applied_early > 0),
            (
                "several writes are in flight",
                cluster.devices.iter().any(|device| device.lock().unwrap().max_writes_in_flight > 1),
            ),
            ("a write fails", faulty.fail_stops > 0),
            (
                "a write fails after its entry was applied",
                faulty.fail_stops > 0 && !faulty.unpublished.is_empty(),
            ),
            (
                "a stop fails on a full disk",
                faulty.fail_stops > 0 && self.fault.is_some_and(|(_, error)| error == DiskFault::Full),
            ),
            (
                "a stop overtakes a caller",
                self.fault.is_none() && requests().any(|request| !events.accepted.contains_key(&request.id)),
            ),
        ];
        let concurrent = [("another worker prepares entries", events.prepared_elsewhere > 0)];
        let concurrent = concurrent.into_iter().filter(|_| self.callers.len() == usize::from(EVENT_LOOPS));
        paths.into_iter().chain(concurrent).filter(|(_, is_taken)| *is_taken).map(|(path, _)| path).collect()
    }
}

fn random_requests(random: &mut ChaCha8Rng, caller: u8) -> Vec<Request> {
    use Route::{BusyEventLoop, EventLoop, InlineAtOnce, Worker};
    let routes =
        [None, Some(Worker), Some(EventLoop), Some(EventLoop), Some(BusyEventLoop), Some(InlineAtOnce)];
    let count = random.random_range(1..=MAX_REQUESTS_PER_CALLER);
    let request = |number| Request {
        id: FIRST_ID + caller * MAX_REQUESTS_PER_CALLER + number,
        route: *routes.choose(random).unwrap(),
        // The second size may be applied early, and the third gets a batch of its own.
        bytes: *[40, 40, 5000, 5000, 17_000].choose(random).unwrap(),
        is_awaited: random.random_bool(0.6),
    };
    (0..count).map(request).collect()
}

fn send_requests(caller: &Caller, requests: &[Request]) {
    let mut turn = Vec::new();
    for (number, &Request { id, route, bytes, is_awaited }) in requests.iter().enumerate() {
        if route == Some(Route::Buffer) {
            turn.push((id, bytes));
            if is_awaited || requests.get(number + 1).is_none_or(|next| next.route != route) {
                caller.propose_all(&std::mem::take(&mut turn));
            }
            if is_awaited {
                caller.history.wait_for_response(id);
            }
            continue;
        }
        match route.map(|route| caller.propose(id, bytes, route)) {
            None => caller.read(id),
            Some(Ok(_)) => {}
            Some(Err(why)) => {
                caller.history.respond(id, Err(why));
                continue;
            }
        }
        if is_awaited {
            caller.history.wait_for_response(id);
        }
    }
}

fn yield_times(count: u32) {
    (0..count).for_each(|_| shuttle::thread::yield_now());
}
