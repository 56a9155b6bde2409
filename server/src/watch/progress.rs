//! A stream's progress notifications, requested and periodic.

use std::time::{Duration, Instant};

use api::etcdserverpb::WatchResponse;
use net::front::grpc::StreamOut;

use super::hub::Hub;
use super::response::{self, NO_WATCHER};
use super::stream_state::StreamState;

pub(super) struct Progress {
    interval: Duration,
    /// `None` while no watcher wants periodic notifications.
    next_tick: Option<Instant>,
}

impl Progress {
    /// Adds up to 10% of jitter by the stream's number, so that streams do not all tick together.
    pub(super) fn new(interval: Duration, stream: u64) -> Progress {
        let jitter = interval / 1000 * (stream.wrapping_mul(37) % 100) as u32;
        Progress { interval: interval.saturating_add(jitter), next_tick: None }
    }

    pub(super) fn start_ticks(&mut self, now: Instant) {
        self.next_tick.get_or_insert_with(|| now + self.interval);
    }

    pub(super) fn next_tick(&self) -> Option<Instant> {
        self.next_tick
    }

    /// Sends the notifications that are due.
    ///
    /// A notification names the revision up to which this loop has seen all events. It follows `deliver`, so synced
    /// watchers have received their events up to there. But history is read from the store, ahead of the posts, so a
    /// response may already have named a higher revision. The notification must not go backward, so it then waits, and
    /// this returns the revision that it waits for.
    pub(super) fn send(
        &mut self,
        hub: &Hub,
        stream: &mut StreamState,
        seen: &mut i64,
        out: &mut StreamOut<'_>,
    ) -> Option<i64> {
        // A watcher that became unsynced after the request must catch up first.
        let requested_at = stream.progress_requested_at.filter(|at| stream.is_synced_at(*at));
        let ticks = self.next_tick.is_some_and(|at| at <= out.now());
        if (requested_at.is_none() && !ticks) || stream.is_between_fragments() {
            return None;
        }
        *seen = hub.router.advance(stream.loop_id, *seen);
        let (seen, from) = (*seen, stream.sent_revision.max(requested_at.unwrap_or(0)));
        if seen < from {
            return Some(from);
        }
        stream.sent_revision = seen;
        let header = Some((hub.header)(seen));
        let notify = |watch_id, out: &mut StreamOut<'_>| {
            let reply = WatchResponse { header, watch_id, ..WatchResponse::default() };
            let frame = response::plain(&reply, out.buffer());
            out.send(frame);
        };
        if requested_at.is_some() {
            stream.progress_requested_at = None;
            notify(NO_WATCHER, out);
        }
        if ticks {
            let mut quiet = Vec::new();
            for (watch_id, watcher) in &mut stream.watchers {
                let active = std::mem::take(&mut watcher.active);
                if watcher.progress && watcher.synced && !active && seen >= watcher.start {
                    quiet.push(*watch_id);
                }
            }
            quiet.sort_unstable();
            for watch_id in quiet {
                if out.ready() {
                    notify(watch_id, out);
                }
            }
            let wanted = stream.watchers.values().any(|watcher| watcher.progress);
            self.next_tick = wanted.then(|| out.now() + self.interval);
        }
        None
    }
}
