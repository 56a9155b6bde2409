//! Keeps the limits of `gravenctl limit` in force: loads them when their roles change or a bound expires, measures
//! sizes, and reports rates to the peers. Without a limit it does not run.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use net::front::Pacer;
use peers::Request;
use tokio::sync::oneshot::error::TryRecvError;
use tokio::sync::oneshot::{self};

use crate::Member;

/// The path on a peer URL that takes reports.
pub(crate) const LIMIT_REPORT_PATH: &str = "/graven/limits";

/// Each further member can exceed a rate by what it admits in this time, until the others subtract it.
const INTERVAL: Duration = Duration::from_millis(20);
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause after a report failed: the peer is down, or is etcd.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// Reports beyond this are dropped, if a peer is too slow for them.
const MAX_QUEUED_REPORTS: usize = 64;
const MAX_REQUEST_BYTES: usize = 64 << 10;

/// Never returns.
pub(crate) async fn maintain_limits(member: &Arc<Member>) {
    let mut peers = BTreeMap::new();
    let mut measurement = None;
    let mut swept_at = member.now();
    let mut active_at = member.now();
    loop {
        if !member.handles.activity.is_idle() {
            active_at = member.now();
        }
        // Sleeping must delay neither the end of a reservation nor that of a bound.
        let idle_interval = match measurement {
            Some(_) => INTERVAL,
            None if swept_at <= active_at + features::limiter::RESERVATION_TIME => SWEEP_INTERVAL,
            None => member.idle_interval_with_peers(),
        };
        let expires_in = member.limiter.time_to_expiry(member.environment.unix_time());
        tokio::select! {
            biased;
            () = member.authorizer().limits_changed.notified() => member.load_limits(),
            () = member.next_poll(INTERVAL, idle_interval), if member.limiter.is_active() => {}
            () = member.sleep(expires_in), if expires_in < idle_interval => {}
        }
        if member.limiter.has_expired_bound(member.environment.unix_time()) {
            member.load_limits();
        }
        if is_done(&mut measurement) {
            measurement = measure(member, &mut swept_at);
        }
        report(member, &mut peers);
    }
}

fn is_done(work: &mut Option<oneshot::Receiver<()>>) -> bool {
    work.as_mut().is_none_or(|work| work.try_recv() != Err(TryRecvError::Empty))
}

/// Starts the work that grows with the number of keys, if any is due. Dropping the result stops it.
fn measure(member: &Arc<Member>, swept_at: &mut Instant) -> Option<oneshot::Receiver<()>> {
    let is_behind = member.limiter.is_behind(member.reader().view().revision());
    let sweeps = member.elapsed(*swept_at) >= SWEEP_INTERVAL;
    if sweeps {
        *swept_at = member.now();
    } else if !is_behind {
        return None;
    }
    let (running, done) = oneshot::channel();
    let owned = Arc::clone(member);
    member.environment.run_blocking(Box::new(move || {
        let mut pacer = Pacer::new(owned.metrics().front());
        let pause = || {
            pacer.pause();
            if running.is_closed() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        };
        if is_behind && let Err(error) = owned.limiter.measure(owned.reader(), pause) {
            (owned.handles.fail_stop)(&error);
        }
        if sweeps {
            // A write that waits for room keeps its reservation.
            owned.limiter.sweep(owned.writes.waiting_since().unwrap_or_else(|| owned.now()));
        }
    }));
    Some(done)
}

#[derive(Default)]
struct Peer {
    queued: Vec<Vec<u8>>,
    sending: Option<oneshot::Receiver<()>>,
}

impl Peer {
    /// Reports that follow each other are a report too.
    fn queue(&mut self, report: &Bytes) {
        let has_room = self.queued.len() < MAX_QUEUED_REPORTS;
        match self.queued.last_mut() {
            Some(last) if last.len() + report.len() < MAX_REQUEST_BYTES => last.extend_from_slice(report),
            _ if has_room => self.queued.push(report.to_vec()),
            _ => {}
        }
    }
}

/// Each peer has one request in flight, so a slow one delays no other.
fn report(member: &Arc<Member>, peers: &mut BTreeMap<u64, Peer>) {
    let reports = member.limiter.take_reports();
    // A long stream uses its limit without further calls.
    if !reports.is_empty() {
        member.handles.activity.record();
    }
    let membership = member.members().get();
    peers.retain(|id, _| membership.member(*id).is_some());
    // Reports name keys. A connected peer receives all data anyway, but anybody may listen at the URL of another one.
    let is_connected = |id: &u64| member.environment.peers().is_none() || member.is_connected_to(*id);
    for id in membership.others(member.member_id()).map(|peer| peer.id).filter(is_connected) {
        let peer = peers.entry(id).or_default();
        reports.iter().for_each(|report| peer.queue(report));
        if !peer.queued.is_empty() && is_done(&mut peer.sending) {
            let send = send(Arc::clone(member), id, std::mem::take(&mut peer.queued));
            peer.sending = Some(member.tasks.run(send, || {}));
        }
    }
}

async fn send(member: Arc<Member>, peer: u64, reports: Vec<Vec<u8>>) {
    for report in reports {
        let response =
            member.request_peer(peer, Request::post(LIMIT_REPORT_PATH).body(report), REPORT_TIMEOUT).await;
        if response.is_none_or(|response| response.status != 200) {
            return member.sleep(RETRY_INTERVAL).await;
        }
    }
}
