//! Gives up the transfer of a snapshot if its receiver is dead or makes no progress.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use tokio::time::sleep;

use super::PROGRESS_PATH;
use crate::client::Request;
use crate::dial::Url;
use crate::error::Error;
use crate::peer::Peer;
use crate::shared::TransportState;
use crate::timeouts::MAX_SILENT_TIMEOUTS;

/// How long a living receiver may make no progress, in timeouts, while the sender holds a view.
const MAX_STALLED_TIMEOUTS: u32 = 60;
/// The same after the last byte. The receiver may need long to store the snapshot, and no view is held by then.
const MAX_STORING_TIMEOUTS: u32 = 360;

/// What the connection has accepted.
#[derive(Default)]
pub(super) struct Sent {
    pub(super) bytes: AtomicU64,
    pub(super) is_complete: AtomicBool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Observation {
    Progress,
    Alive,
    Nothing,
}

/// Counts observations, one for each timeout.
#[derive(Default)]
struct Stall {
    without_progress: u32,
    without_life: u32,
}

impl Stall {
    fn is_too_long(&mut self, observed: Observation, max_without_progress: u32) -> bool {
        self.without_progress = if observed == Observation::Progress { 0 } else { self.without_progress + 1 };
        self.without_life = if observed == Observation::Nothing { self.without_life + 1 } else { 0 };
        self.without_life >= MAX_SILENT_TIMEOUTS || self.without_progress >= max_without_progress
    }
}

/// Decides when the sender of a snapshot gives up.
///
/// A socket that accepts nothing does not prove a stall: the kernel and proxies buffer megabytes, and take more only in
/// large steps. So the sender then asks the receiver. A receiver that does not know that request closes the connection
/// when it gives up, so it is trusted while anything arrives from it.
///
/// Returns only to abort the transfer.
pub(super) async fn watch(shared: &TransportState, peer: &Peer, url: &Url, sent: &Sent) -> Error {
    let (mut stall, mut sent_bytes, mut received_bytes) = (Stall::default(), 0, 0);
    let timeout = shared.options.write_timeout;
    while !peer.is_stopped() {
        let (period, heard_bytes) = (sleep(timeout), peer.received_bytes.get());
        let is_blocked = !has_changed(&mut sent_bytes, sent.bytes.load(Ordering::Relaxed));
        let report = if is_blocked && sent_bytes > 0 { Some(query(shared, url).await) } else { None };
        period.await;
        let observed = match report {
            None if !is_blocked => Observation::Progress,
            Some(Report::Receiving(bytes)) if has_changed(&mut received_bytes, bytes) => {
                Observation::Progress
            }
            Some(Report::Receiving(_)) => Observation::Alive,
            Some(Report::Unknown) if peer.received_bytes.get() != heard_bytes => Observation::Alive,
            _ => Observation::Nothing,
        };
        let is_complete = sent.is_complete.load(Ordering::Relaxed);
        if stall.is_too_long(observed, if is_complete { MAX_STORING_TIMEOUTS } else { MAX_STALLED_TIMEOUTS })
        {
            return Error::Timeout;
        }
    }
    Error::Stopped
}

fn has_changed(last: &mut u64, now: u64) -> bool {
    std::mem::replace(last, now) != now
}

enum Report {
    /// With the bytes that have arrived.
    Receiving(u64),
    NotReceiving,
    /// The peer is etcd, or has not responded.
    Unknown,
}

async fn query(shared: &TransportState, url: &Url) -> Report {
    let request = shared.with_identity(Request::get(PROGRESS_PATH));
    match shared.client.send_unlimited(url, request, shared.options.write_timeout).await {
        Ok(response) if response.status == 200 => {
            response.text().parse().map_or(Report::Unknown, Report::Receiving)
        }
        Ok(response) if response.status == 204 => Report::NotReceiving,
        _ => Report::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use super::Observation::{Alive, Nothing, Progress};
    use super::*;

    #[test]
    fn only_a_dead_or_hung_receiver_is_given_up() {
        let given_up_after = |pattern: &[(Observation, usize)]| {
            let (mut stall, period) =
                (Stall::default(), pattern.iter().flat_map(|(it, times)| vec![*it; *times]));
            let mut observations = period.cycle().take(10_000);
            observations.position(|it| stall.is_too_long(it, MAX_STALLED_TIMEOUTS)).map(|index| index + 1)
        };
        assert_eq!(given_up_after(&[(Progress, 1), (Nothing, 11)]), None);
        assert_eq!(given_up_after(&[(Progress, 1), (Alive, 48), (Nothing, 11)]), None);
        assert_eq!(given_up_after(&[(Nothing, 1)]), Some(12));
        assert_eq!(given_up_after(&[(Alive, 1), (Nothing, 1)]), Some(60));
    }
}
