//! Measures the loops, and applies the decisions of `scaling.rs`. It runs on loop 0, and has no timer while that is the
//! only loop in use and has little work.

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use base::threads::CoreCount;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout, timeout_at};

use super::measure::{MachineMeter, ThreadTimes};
use super::running::LoopThreads;
use super::scaling::{Load, PERIOD, Scaling, transfers};
use crate::front::call::{EventLoop, LoopId, NOTABLE_SHARE};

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
