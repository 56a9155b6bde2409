//! Runs the driver against a simulated server, in simulated time.

use std::ops::Range;

use super::*;
use crate::load::End;
use crate::measure::{Arrivals, Stop};
use crate::runner::{Runner, Schedule};

const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);

/// Responds to each call after 1 ms. A call that arrives during the stall first waits for its end.
struct Server {
    now: Instant,
    stall: Range<Instant>,
    /// The completion time and the tag of each call in flight, in the order of completion.
    calls: VecDeque<(Instant, u64)>,
}

impl Transport for Server {
    fn now(&self) -> Instant {
        self.now
    }

    fn wait_for_events(&mut self, until: Instant, events: &mut Events) -> Result<()> {
        events.clear();
        self.now = self.calls.front().map_or(until, |(at, _)| until.min(*at));
        while let Some((at, tag)) = self.calls.pop_front_if(|(at, _)| *at <= self.now) {
            events.for_call(0, tag, at).response(&[]);
        }
        Ok(())
    }

    fn connections(&self) -> usize {
        1
    }

    fn is_alive(&self, _: usize) -> bool {
        true
    }
}

struct Calls;

impl Scenario<Server> for Calls {
    fn kinds(&self) -> &'static [&'static str] {
        &["call"]
    }

    fn begin(&mut self, server: &mut Server, Turn { client, .. }: Turn) {
        let served_at = if server.stall.contains(&server.now) { server.stall.end } else { server.now };
        server.calls.push_back((served_at + MS, client as u64));
    }

    fn on_reply(&mut self, _: &mut Server, _: Reply<'_>, _: &mut Log) -> OpResult {
        Ok(Step::Success(0))
    }
}

/// Runs a load with a warm-up of one second. The stall begins one second after the warm-up.
fn run(clients: usize, arrivals: Option<Arrivals>, end: End, stall: Duration) -> ThreadResult {
    run_timed(clients, arrivals, end, stall).0
}

/// Also returns the time of the load with its warm-up.
fn run_timed(
    clients: usize,
    arrivals: Option<Arrivals>,
    end: End,
    stall: Duration,
) -> (ThreadResult, Duration) {
    let (stop, schedule) = (Stop::default(), Schedule { warm_up: SECOND, arrivals, ..end.schedule() });
    let runner = Runner::prepared(&stop, schedule.clone());
    let begin = runner.start();
    let stall_at = begin + 2 * SECOND;
    let mut server = Server { now: begin, stall: stall_at..stall_at + stall, calls: VecDeque::new() };
    let (schedule, ready, shown) = (runner.share(schedule), &|| Ok(begin), &LiveLatencies::default());
    let result =
        Driver::run(&mut server, &mut Calls, ThreadShare { clients, schedule, trace: None, ready, shown });
    (result.unwrap(), server.now - begin)
}

/// The median, the p90 and the maximum latency, in milliseconds.
fn percentiles(result: &ThreadResult) -> [f64; 3] {
    [0.5, 0.9, 1.0].map(|share| (result.stats.latencies().micros(share) / 1e3).round())
}

/// A third of the requests are due during the stall, so the slowest tenth waits for 0.7 s or more.
#[test]
fn an_open_loop_shows_a_stall_in_every_request_that_is_due_during_it() {
    for arrivals in [Arrivals::fixed(1000.0), Arrivals::poisson(1000.0, 7)] {
        let result = run(10_000, Some(arrivals), End::Total(3000), SECOND);
        assert_eq!((&result.ending, result.stats.successes()), (&Ending::Complete, 3000));
        let [p50, p90, max] = percentiles(&result);
        assert!(p50 == 1.0 && (670.0..730.0).contains(&p90) && max > 995.0, "{p50} {p90} {max}");
    }
}

/// Its watches and the samples of the server's process need the whole time.
#[test]
fn an_open_loop_lasts_its_time_also_after_its_last_request() {
    let (result, time) = run_timed(1, Some(Arrivals::fixed(0.1)), End::After(15 * SECOND), Duration::ZERO);
    assert_eq!((result.stats.successes(), result.stats.duration, time.as_secs()), (1, 15 * SECOND, 16));
}

#[test]
fn a_closed_loop_hides_a_stall() {
    let result = run(4, None, End::After(3 * SECOND), SECOND);
    // The four clients complete a call each millisecond, except during the stall and the warm-up.
    assert_eq!(result.stats.successes(), 8000);
    assert_eq!(percentiles(&result), [1.0, 1.0, 1001.0]);
}

/// Only ten requests are sent during the stall. The others wait in the backlog.
#[test]
fn an_open_loop_counts_the_wait_for_a_free_client() {
    for end in [End::After(3 * SECOND), End::Total(3000)] {
        let result = run(10, Some(Arrivals::fixed(1000.0)), end, SECOND);
        assert_eq!((result.stats.successes(), result.stats.failed()), (3000, 0));
        assert!((0.25..0.3).contains(&result.stats.usage.queued), "{:?}", result.stats.usage);
        let [_, p90, _] = percentiles(&result);
        assert!((700.0..750.0).contains(&p90), "{p90}");
    }
}

#[test]
fn requests_that_are_never_sent_or_never_completed_are_failures() {
    let result = run(10, Some(Arrivals::fixed(100.0)), End::After(3 * SECOND), 600 * SECOND);
    assert_eq!((&result.ending, result.stats.successes()), (&Ending::Complete, 100));
    let failures = result.stats.failures();
    let count = |prefix| failures.iter().find(|(text, _)| text.starts_with(prefix)).map(|(_, count)| *count);
    assert_eq!((count("never sent"), count("no response within 10s")), (Some(190), Some(10)));
}

#[test]
fn a_silent_server_counts_as_lost() {
    let result = run(4, None, End::After(600 * SECOND), 600 * SECOND);
    assert_eq!((result.ending, result.stats.failed()), (Ending::Lost("no response for 60s".to_owned()), 4));
}
