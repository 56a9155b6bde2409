//! Measures the loops, and applies the decisions of `scaling.rs`. It runs on loop 0, and has no timer while that is the
//! only loop in use and has little work.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use base::host;
use base::host::{CpuTicks, KernelStats};
use base::threads::CoreCount;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout, timeout_at};

use super::running::LoopThreads;
use super::scaling::{Load, Machine, PERIOD, Scaling, transfers};
use crate::front::call::{EventLoop, LoopId, NOTABLE_SHARE, thread_cpu_time};

/// The time between two periods while no loop has much work.
const PAUSE: Duration = Duration::from_secs(1);

pub(super) enum Command {
    /// Report the load since the last such command.
    Measure(oneshot::Sender<Load>),
    /// Move this share of the work to that loop.
    Shed(f64, LoopId),
    /// The loop is no longer in use.
    Retire,
}

/// Each loop's side.
pub(super) async fn serve(event_loop: Rc<EventLoop>, mut commands: UnboundedReceiver<Command>) {
    let mut times = ThreadTimes::now();
    while let Some(command) = commands.recv().await {
        match command {
            Command::Measure(reply) => {
                let before = std::mem::replace(&mut times, ThreadTimes::now());
                let (seconds, cpu, wait) = times.since(&before);
                let (active_connections, calls) =
                    event_loop.end_period((seconds / PERIOD.as_secs_f64()) as u64);
                let (connections, calls_per_second) =
                    (event_loop.open_connections(), f64::from(calls) / seconds);
                let _ = reply.send(Load { cpu, wait, connections, active_connections, calls_per_second });
            }
            Command::Shed(share, to) => event_loop.shed(share, to),
            Command::Retire => {
                event_loop.wake_all();
                event_loop.inbox.parking.wake_loop();
            }
        }
    }
}

/// `allowed_cores` is called whenever the loops would grow, because a CPU limit can be raised while the process runs.
pub(super) async fn run(shared: Arc<LoopThreads>, allowed_cores: fn() -> CoreCount) {
    let (inboxes, started) = (&shared.inboxes, Instant::now());
    let mut scaling = Scaling::new(inboxes.len(), shared.policy.idle_timeout.unwrap_or(Duration::MAX));
    let (mut machine, mut is_busy) = (MachineMeter::default(), false);
    loop {
        if !is_busy {
            match inboxes.in_use() {
                1 => inboxes.busy.notified().await,
                _ => _ = timeout(PAUSE, inboxes.busy.notified()).await,
            }
            measure(&shared).await;
        }
        sleep(PERIOD).await;
        let mut loads = measure(&shared).await;
        is_busy = loads.iter().any(|load| load.busy() >= NOTABLE_SHARE && load.connections > 1);
        let wanted = scaling.decide(started.elapsed(), &loads, || machine.read(allowed_cores().get()));
        if wanted < loads.len() {
            inboxes.in_use.store(wanted, Ordering::SeqCst);
            (wanted..loads.len()).for_each(|index| shared.send(index, Command::Retire));
            continue;
        }
        for index in loads.len()..wanted {
            // The assignment keeps its thread until it is in use.
            if !shared.start_and_assign(index) {
                scaling.back_off(started.elapsed());
                break;
            }
            inboxes.in_use.store(index + 1, Ordering::SeqCst);
            inboxes[index].connection_ended();
            // A thread that was about to end begins its period now.
            shared.send(index, Command::Measure(oneshot::channel().0));
            loads.push(Load::default());
            tokio::task::yield_now().await;
        }
        for (from, to, share) in transfers(&loads) {
            shared.send(from, Command::Shed(share, LoopId(to as u16)));
        }
    }
}

async fn measure(shared: &LoopThreads) -> Vec<Load> {
    let ask = |index| {
        let (sender, reply) = oneshot::channel();
        shared.send(index, Command::Measure(sender));
        reply
    };
    let replies: Vec<_> = (0..shared.inboxes.in_use()).map(ask).collect();
    let (deadline, mut loads) = (tokio::time::Instant::now() + PERIOD, Vec::new());
    for reply in replies {
        loads.push(timeout_at(deadline, reply).await.ok().and_then(Result::ok).unwrap_or(Load::BLOCKED));
    }
    loads
}

// Reads the times from which `scaling.rs` decides. Only the clocks are required; `/proc` adds precision.

thread_local! {
    static SLEEPS_SINCE: Cell<Option<Instant>> = const { Cell::new(None) };
    static SLEPT: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

pub(super) fn before_sleep() {
    SLEEPS_SINCE.set(Some(Instant::now()));
}

pub(super) fn after_sleep() {
    SLEPT.set(SLEPT.get() + SLEEPS_SINCE.take().map_or(Duration::ZERO, |since| since.elapsed()));
}

/// The totals of a loop's thread.
pub(super) struct ThreadTimes {
    at: Instant,
    slept: Duration,
    cpu: Duration,
    in_run_queue: Option<Duration>,
}

impl ThreadTimes {
    pub(super) fn now() -> ThreadTimes {
        let in_run_queue = host::run_queue_wait();
        ThreadTimes { at: Instant::now(), slept: SLEPT.get(), cpu: thread_cpu_time(), in_run_queue }
    }

    /// The seconds since `before`, and the shares of them in which the thread ran, and had work but did not run.
    pub(super) fn since(&self, before: &ThreadTimes) -> (f64, f64, f64) {
        let (elapsed, cpu) = ((self.at - before.at).max(Duration::from_nanos(1)), self.cpu - before.cpu);
        // This includes throttling by a quota and waits for locks, but not the wait for a core after a sleep.
        let stopped = elapsed.saturating_sub(self.slept - before.slept + cpu);
        let queued =
            self.in_run_queue.zip(before.in_run_queue).map(|(now, before)| now.saturating_sub(before));
        let wait = stopped.max(queued.unwrap_or_default());
        (elapsed.as_secs_f64(), cpu.div_duration_f64(elapsed), wait.div_duration_f64(elapsed))
    }
}

/// Measures the machine's idle cores. It keeps the last reading.
#[derive(Default)]
pub struct MachineMeter(Option<(Instant, CpuTicks)>);

impl MachineMeter {
    /// The mean since the last call, or 0 if that was not recent. `None` if the system does not tell.
    pub fn idle_cores(&mut self) -> Option<f64> {
        self.read(usize::MAX).idle_cores
    }

    pub(super) fn read(&mut self, allowed_cores: usize) -> Machine {
        self.update(Instant::now(), host::read_in_units("/proc/stat"), allowed_cores)
    }

    fn update(&mut self, now: Instant, stats: Option<KernelStats>, allowed_cores: usize) -> Machine {
        let (ticks, cores) =
            stats.map(|stats| (CpuTicks::of(&stats), stats.cpu_time.len())).unwrap_or_default();
        if cores == 0 || ticks.all == 0 {
            return Machine { cores: allowed_cores, idle_cores: None };
        }
        // Without a recent reading, the decision waits for the next period.
        let before = self.0.replace((now, ticks)).filter(|(at, _)| now - *at < 5 * PERIOD);
        let passed = ticks.since(before.map_or(ticks, |(_, before)| before));
        let idle = passed.share_of(passed.idle);
        Machine { cores: cores.min(allowed_cores), idle_cores: Some(idle * cores as f64) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_without_a_core_is_found_with_and_without_the_schedulers_statistics() {
        let (start, seconds) = (Instant::now(), Duration::from_secs);
        let times = |at, slept, cpu, queued: Option<u64>| ThreadTimes {
            at: start + seconds(at),
            slept: seconds(slept),
            cpu: seconds(cpu),
            in_run_queue: queued.map(seconds),
        };
        // Free, slow to wake, throttled, and without the file.
        for (slept, queued, wait) in
            [(2, Some(0), 0.0), (2, Some(1), 0.25), (0, Some(0), 0.5), (0, None, 0.5)]
        {
            assert_eq!(times(4, slept, 2, queued).since(&times(0, 0, 0, Some(0))), (4.0, 0.5, wait));
        }
    }

    #[test]
    fn idle_cores_need_two_recent_readings() {
        let (mut meter, start) = (MachineMeter::default(), Instant::now());
        for (period, sums, cores, idle_cores) in [
            (0, "cpu  10 0 10 90 0 0 0 0 7 0", 2, Some(0.0)),
            (1, "cpu  13 0 12 100 5 0 0 0 9 0", 2, Some(1.5)),
            (9, "cpu  13 0 12 260 5 0 0 0 9 0", 2, Some(0.0)),
            (10, "cpu  0 0 0 0 0 0 0 0 0 0", 192, None),
            (11, "", 192, None),
        ] {
            let stat = format!("{sums}\ncpu0 1 1 1 1\ncpu1 1 1 1 1\nctxt 1\nbtime 1\nprocesses 1");
            let machine = meter.update(start + period * PERIOD, host::parse_in_units(&stat), 192);
            assert_eq!((machine.cores, machine.idle_cores), (cores, idle_cores), "{sums}");
        }
    }
}
