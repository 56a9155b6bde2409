//! The keys below a prefix, their past changes, and the times of revisions, for `changes` and `undo`.
//!
//! Only the times need a member of Graven. Everything else is etcd's API.

use std::time::{Duration, Instant};

use api::etcdserverpb as pb;
use api::etcdserverpb::kv_client::KvClient;
use api::etcdserverpb::watch_create_request::FilterType;
use api::mvccpb::Event;
use bytes::Bytes;
use features::backup::{Archive, ChangeLog, Time};
use server_base::admin_api::gravenpb::usage_client::UsageClient;
use server_base::admin_api::gravenpb::{
    RevisionBounds, RevisionTimesRequest, RevisionTimesResponse, TimeBounds,
};
use tonic::transport::Channel;

use super::watch_stream::{WatchStream, WatchUpdate};
use crate::cli::Exit;
use crate::ctl::client::{CallError, Retry};
use crate::ctl::range::{Extent, ZERO, bounds};
use crate::ctl::session::Session;

pub(super) const COMPACTED: &str = "etcdserver: mvcc: required revision has been compacted";

/// A member ignores a progress request while the watcher is catching up, so it is repeated.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(50);
/// After this long without a response, a read checks that the cluster is still available.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// Above the largest value that a member can store with sensible limits.
const MAX_RESPONSE_BYTES: usize = 64 << 20;
/// Below the limit of `RevisionTimes`.
const REVISIONS_PER_REQUEST: usize = 1000;
const RATE_LIMIT_BACKOFF: Duration = Duration::from_millis(100);
const RATE_LIMIT_TIMEOUT: Duration = Duration::from_secs(30);

/// Repeats a call while a rate of `gravenctl limit` rejects it. The keys to undo are often those that were limited.
pub(super) fn retry_rate_limited<T>(call: impl Fn() -> Result<T, CallError>) -> Result<T, CallError> {
    let started = Instant::now();
    loop {
        match call() {
            Err(CallError::Status(status))
                if features::limiter::is_rate_rejection(status.code().into(), status.message())
                    && started.elapsed() < RATE_LIMIT_TIMEOUT =>
            {
                std::thread::sleep(RATE_LIMIT_BACKOFF);
            }
            result => return result,
        }
    }
}

/// The keys below a prefix, or one key if `range_end` is empty.
pub(super) struct Prefix<'s> {
    pub(super) session: &'s Session,
    pub(super) key: Bytes,
    pub(super) range_end: Bytes,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Events {
    All,
    /// All, each with the key's previous state.
    WithPrevious,
    Deletions,
}

/// How a read of past changes ended.
#[must_use]
pub(super) enum Replayed {
    Completely,
    /// The remaining changes before this revision are gone.
    CompactedAt(i64),
}

impl<'s> Prefix<'s> {
    pub(super) fn new(session: &'s Session, key: &[u8], extent: Extent<'_>) -> Prefix<'s> {
        let (key, range_end) = bounds(key, extent);
        Prefix { session, key, range_end }
    }

    pub(super) fn covers(&self, event: &Event) -> bool {
        event.kv.as_ref().is_some_and(|kv| {
            kv.key == self.key || kv.key > self.key && (self.range_end == ZERO || kv.key < self.range_end)
        })
    }

    pub(super) fn range(&self, request: &pb::RangeRequest) -> Result<pb::RangeResponse, CallError> {
        let limit = if request.limit > 1 { MAX_RESPONSE_BYTES } else { usize::MAX };
        let limit = limit.min(self.session.client.settings.max_receive_bytes);
        let range = async |kv: &mut KvClient<Channel>, sent: tonic::Request<pb::RangeRequest>| {
            kv.clone().max_decoding_message_size(limit).range(sent).await
        };
        retry_rate_limited(|| self.session.unary(Retry::Yes, range, request))
    }

    /// The current revision, by a linearizable read.
    pub(super) fn header(&self) -> Result<pb::ResponseHeader, Exit> {
        Ok(self.count_first_key(0)?.header.unwrap_or_default())
    }

    /// Whether the cluster's history no longer has this revision.
    pub(super) fn is_compacted(&self, revision: i64) -> bool {
        self.count_first_key(revision).is_err_and(|failure| failure.has_message(COMPACTED))
    }

    fn count_first_key(&self, revision: i64) -> Result<pb::RangeResponse, CallError> {
        self.range(&pb::RangeRequest {
            key: self.key.clone(),
            revision,
            count_only: true,
            ..Default::default()
        })
    }

    /// Passes the events after revision `after`, up to `until`, to `each`. A revision is never split.
    pub(super) fn replay(
        &self,
        after: i64,
        until: i64,
        events: Events,
        mut each: impl FnMut(&[Event]) -> Result<(), Exit>,
    ) -> Result<Replayed, Exit> {
        if after >= until {
            return Ok(Replayed::Completely);
        }
        let mut stream = WatchStream::new(&self.session.client).needing_leader();
        let watcher = stream.watch(pb::WatchCreateRequest {
            key: self.key.clone(),
            range_end: self.range_end.clone(),
            start_revision: after + 1,
            prev_kv: events == Events::WithPrevious,
            filters: if events == Events::Deletions { vec![FilterType::Noput.into()] } else { Vec::new() },
            ..Default::default()
        });
        let mut probe_at = Instant::now() + PROBE_INTERVAL;
        loop {
            // Connecting may take longer than the progress interval, and would start over.
            let wait = if stream.is_acknowledged(watcher) { PROGRESS_INTERVAL } else { PROBE_INTERVAL };
            let Ok(updates) = self.session.run(async { tokio::time::timeout(wait, stream.next()).await })
            else {
                if Instant::now() >= probe_at {
                    self.header()?;
                    probe_at = Instant::now() + PROBE_INTERVAL;
                }
                stream.request_progress();
                continue;
            };
            for WatchUpdate { response, end, .. } in updates {
                match (end, response.compact_revision) {
                    (None, _) => {}
                    (Some(_), revision @ 1..) => return Ok(Replayed::CompactedAt(revision)),
                    (Some(why), _) => return Err(Exit::error(why)),
                }
                let events = response.events;
                each(&events[..events.partition_point(|event| revision_of(event) <= until)])?;
                let header = response.header.unwrap_or_default();
                if events.last().map_or(header.revision, revision_of) >= until {
                    return Ok(Replayed::Completely);
                }
            }
        }
    }

    /// `None` if the member is etcd.
    pub(super) fn times(&self, request: RevisionTimesRequest) -> Result<Option<RevisionTimesResponse>, Exit> {
        match self.session.unary(Retry::Yes, UsageClient::revision_times, &request) {
            Err(failure) if failure.has_code(tonic::Code::Unimplemented) => Ok(None),
            response => response.map(Some).map_err(Exit::error),
        }
    }

    /// The events of each revision, with its time. An unknown bound is 0.
    pub(super) fn by_revision<'e>(
        &self,
        events: &'e [Event],
    ) -> Result<Vec<(&'e [Event], TimeBounds)>, Exit> {
        let revisions: Vec<&[Event]> = events.chunk_by(|a, b| revision_of(a) == revision_of(b)).collect();
        let mut timed = Vec::new();
        for revisions in revisions.chunks(REVISIONS_PER_REQUEST) {
            let numbers = revisions.iter().map(|events| revision_of(&events[0])).collect();
            let times = self.times(RevisionTimesRequest { revisions: numbers, ..Default::default() })?;
            let mut times = times.unwrap_or_default().times.into_iter();
            timed.extend(revisions.iter().map(|events| (*events, times.next().unwrap_or_default())));
        }
        Ok(timed)
    }

    /// The member's clock.
    pub(super) fn now(&self) -> Result<Time, Exit> {
        let response = self.times(RevisionTimesRequest::default())?.ok_or_else(has_no_times)?;
        Ok(Time(response.now_ms.saturating_mul(1000)))
    }

    /// The revisions that may have been current at `time`. `at_least` is certainly not from after it.
    pub(super) fn revisions_at(&self, time: Time) -> Result<RevisionBounds, Exit> {
        // The member rounds its times down, so its record for this millisecond may be from after `time`.
        let time_ms = time.0.div_euclid(1000);
        let request = RevisionTimesRequest { times_ms: vec![time_ms - 1, time_ms], ..Default::default() };
        let current = self.header()?.revision;
        let response = self.times(request)?.ok_or_else(has_no_times)?;
        if time_ms > response.now_ms {
            let now = Time(response.now_ms.saturating_mul(1000));
            return Err(Exit::error(format_args!("{time} is in the future: the member's clock shows {now}")));
        }
        // After a failover, the response may be from a member that is behind. Its own revision is then no upper bound.
        let own = response.header.unwrap_or_default().revision;
        match &response.revisions[..] {
            [before, at] if at.at_most == own && own < current => {
                Ok(RevisionBounds { at_least: before.at_least, at_most: current })
            }
            [before, at] => Ok(RevisionBounds { at_least: before.at_least, at_most: at.at_most }),
            _ => Err(has_no_times()),
        }
    }
}

pub(super) fn revision_of(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}

fn has_no_times() -> Exit {
    Exit::error(
        "this member does not record the times of revisions: give a revision, or ask a member of Graven",
    )
}

/// Finds this cluster's log in a continuous backup, for the changes that a compaction has removed. It is the log of the
/// only history with this cluster's ID.
pub(super) fn backup_log<'a>(archive: &'a Archive, prefix: &Prefix<'_>) -> Result<ChangeLog<'a>, Exit> {
    let own = prefix.header()?.cluster_id;
    let mut histories: Vec<String> = archive.ranges().into_iter().map(|range| range.history).collect();
    histories.dedup();
    histories.retain(|history| archive.cluster_id(history) == Some(own));
    match &histories[..] {
        [history] => Ok(archive.change_log(history).expect("the archive has listed this history")),
        [] => Err(Exit::error(format_args!(
            "the backup has no readable history of this cluster, {own:x}{}",
            archive.faults().map(|fault| format!("\n  {fault}")).collect::<String>()
        ))),
        _ => Err(Exit::error(format_args!(
            "the backup has several histories with this cluster's ID: choose one of {} with --history",
            histories.join(", ")
        ))),
    }
}
