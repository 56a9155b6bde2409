//! Why a peer is turned away. Each time is counted; the log hears of it once a minute for each peer.

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use front::http::HttpAnswer;

use crate::codec::Malformed;
use crate::headers::hex;
use crate::peer::NOBODY;
use crate::transport::Shared;
use crate::{Error, lock};

const PERIOD: Duration = Duration::from_secs(60);

/// Ids can be made up: with so many in the log within a period, all further unknown ones count as one.
const UNKNOWN_MAX: usize = 32;

/// The texts are etcd's, whose members compare them.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("incompatible version")]
    Version,
    #[error("cluster ID mismatch")]
    Cluster,
    #[error("to field mismatch")]
    Receiver,
    #[error("invalid from")]
    Sender,
    #[error("error sender not found")]
    Unknown,
    #[error("invalid path")]
    Path,
    #[error("removed member")]
    Gone,
    #[error("cannot process message from removed member")]
    Removed,
    #[error("certificate is not valid for a peer URL of this member")]
    Certificate,
    #[error("too much is being received")]
    Busy,
    #[error("too many connections")]
    Crowded,
    #[error("error unmarshalling raft message ({0})")]
    Malformed(#[from] Malformed),
    #[error("error reading raft message ({0})")]
    Unread(#[from] Error),
    #[error("failed to save KV snapshot ({0})")]
    Snapshot(#[from] std::io::Error),
}

impl Refusal {
    /// 403 and 410 make etcd stop for good, so only a removed member gets them.
    pub(crate) fn answer(&self) -> HttpAnswer {
        let status = match self {
            Refusal::Malformed(_) | Refusal::Unread(_) => 400,
            Refusal::Removed => 403,
            Refusal::Sender | Refusal::Unknown | Refusal::Path => 404,
            Refusal::Gone => 410,
            Refusal::Version | Refusal::Cluster | Refusal::Receiver | Refusal::Certificate => 412,
            Refusal::Snapshot(_) => 500,
            Refusal::Busy | Refusal::Crowded => 503,
        };
        let mut answer = HttpAnswer::text(status, format!("{self}\n"));
        if matches!(self, Refusal::Crowded) {
            answer.headers.push(("Connection", "close".to_owned()));
        }
        answer
    }
}

/// What a line of the log is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Topic {
    Refused,
    RefusedUnknown,
    Unreached,
    Probe,
}

/// When the log last heard what about whom.
#[derive(Default)]
pub(crate) struct Refusals(Mutex<HashMap<(Topic, u64), Instant>>);

impl Refusals {
    /// Whether to log it now.
    pub(crate) fn is_due(&self, topic: Topic, id: u64) -> bool {
        self.is_due_at(topic, id, Instant::now())
    }

    fn is_due_at(&self, topic: Topic, id: u64, now: Instant) -> bool {
        let mut told = lock(&self.0);
        told.retain(|_, when| now.duration_since(*when) < PERIOD);
        let key = (topic, if topic == Topic::RefusedUnknown && told.len() >= UNKNOWN_MAX { 0 } else { id });
        !told.contains_key(&key) && told.insert(key, now).is_none()
    }
}

impl Shared {
    /// Counts and logs a refusal of whoever says that it is `from`.
    pub(crate) fn refuse(&self, from: u64, refusal: &Refusal) {
        let peer = lock(&self.roster).member(from);
        let (label, topic) =
            peer.as_ref().map_or((NOBODY, Topic::RefusedUnknown), |peer| (&peer.label, Topic::Refused));
        self.meters.received_failures.with_label_values(&[label]).inc();
        if self.refusals.is_due(topic, from) {
            tracing::warn!(
                local_member_id = self.label,
                local_member_cluster_id = hex(self.options.cluster_id),
                remote_peer_id = hex(from),
                error = %refusal,
                "rejected request from remote peer"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_peer_is_logged_once_a_minute_and_made_up_ones_are_bounded() {
        let (refusals, start) = (Refusals::default(), Instant::now());
        let made_up = (1..10_000).filter(|id| refusals.is_due_at(Topic::RefusedUnknown, *id, start));
        assert_eq!(made_up.count(), UNKNOWN_MAX + 1);
        let due = [(1, 0), (1, 0), (2, 1), (1, 59), (1, 60), (2, 60)]
            .map(|(id, second)| refusals.is_due_at(Topic::Refused, id, start + Duration::from_secs(second)));
        assert_eq!(due, [true, false, true, false, true, false]);
    }
}
