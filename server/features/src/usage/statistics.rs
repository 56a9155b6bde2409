//! The statistics that a member's threads share.

use std::collections::{HashMap, VecDeque};
use std::net::SocketAddr;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::{Duration, Instant};

use base::threads::lock;
use bytes::Bytes;
use engine::Reader;
use net::front::grpc::CallId;
use server_base::admin_api::gravenpb as pb;

use crate::usage::Scope;
use crate::usage::clients::{Clients, ConnectionId, Watchers};
use crate::usage::limits::{MAX_SLOW_REQUESTS, or_default};
use crate::usage::request_key::RequestKey;
use crate::usage::times::{Mark, ReadIndex, RevisionTimes, Sampler, TimesFile, wall_ms};
use crate::usage::traffic::{Sample, Traffic};

const DEFAULT_SLOW_REQUESTS: usize = 20;

/// Returns the last completed period in which the member applied nothing, in milliseconds since 1970.
pub(crate) type LastIdle = Box<dyn Fn() -> Range<i64> + Send>;

/// Everything but space. The responses have no header. They need neither a disk nor a quorum, but may take milliseconds.
pub struct Statistics {
    created: Instant,
    counts_requests: AtomicBool,
    pub(crate) clients: Clients,
    pub(crate) traffic: Traffic,
    pub(crate) times: Mutex<RevisionTimes>,
    /// Set while a `StatisticsUpdater` exists.
    pub(crate) sampler: Mutex<Option<(Sampler, LastIdle)>>,
    pub(crate) on_call: OnceLock<OnCall>,
    /// Newest first.
    slow: Mutex<VecDeque<(RequestKey, pb::SlowRequest)>>,
}

/// Receives a sampled call: its method, the code and error of its failure, its sender, its key and its weight.
type OnCall = Box<dyn Fn(&str, Option<(&str, &str)>, &pb::ClientName, &[u8], u32) + Send + Sync>;

impl Default for Statistics {
    fn default() -> Statistics {
        Statistics {
            created: Instant::now(),
            counts_requests: AtomicBool::new(true),
            clients: Clients::default(),
            traffic: Traffic::default(),
            times: Mutex::default(),
            sampler: Mutex::default(),
            on_call: OnceLock::new(),
            slow: Mutex::default(),
        }
    }
}

impl Statistics {
    /// Leaves later connections out of traffic and clients.
    pub fn stop_counting_requests(&self) {
        self.counts_requests.store(false, Ordering::Relaxed);
    }

    /// False after [`Statistics::stop_counting_requests`].
    pub fn counts_requests(&self) -> bool {
        self.counts_requests.load(Ordering::Relaxed)
    }

    /// Keeps a slow request that has just ended, and fills in its time, key and client.
    pub fn record_slow(
        &self,
        call: CallId,
        address: Option<SocketAddr>,
        key: RequestKey,
        request: pb::SlowRequest,
    ) {
        let client = Some(self.clients.name(ConnectionId::of(call), address));
        let request = pb::SlowRequest {
            time_ms: wall_ms(),
            key: Bytes::copy_from_slice(&key.bytes),
            client,
            ..request
        };
        let mut slow = lock(&self.slow);
        slow.truncate(MAX_SLOW_REQUESTS - 1);
        slow.push_front((key, request));
    }

    /// Records an HTTP request for a path that is not served. Only its start is kept: the rest may be secret.
    pub fn record_unknown_path(&self, path: &str) {
        let top = String::from_iter(path.chars().skip(1).take_while(char::is_ascii_alphanumeric).take(12));
        let (error, client) = (format!("the path starts with /{top}"), pb::ClientName::default());
        self.on_call.get().inspect(|on_call| on_call("HTTP", Some(("NotFound", &error)), &client, b"", 0));
    }

    /// The newest slow requests that the caller may see.
    pub fn slow_requests(&self, limit: u32, scope: &Scope) -> Vec<pb::SlowRequest> {
        let slow = lock(&self.slow);
        let visible = slow.iter().filter(|(key, _)| key.is_visible(scope)).map(|(_, request)| {
            pb::SlowRequest { client: request.client.clone().filter(|_| scope.is_root()), ..request.clone() }
        });
        visible.take(or_default(limit, DEFAULT_SLOW_REQUESTS)).collect()
    }

    /// Responds to a valid request.
    pub fn traffic(&self, request: &pb::TrafficRequest, scope: &Scope) -> pb::TrafficResponse {
        let response = self.traffic.report(request, scope, self.age_ms());
        pb::TrafficResponse { start_ms: wall_ms() - response.duration_ms.cast_signed(), ..response }
    }

    /// The reads and puts of the last `seconds` whose user and key `covers` accepts, and the seconds of a step.
    pub fn traffic_steps(
        &self,
        seconds: u64,
        covers: impl Fn(&str, &[u8]) -> bool,
    ) -> (Vec<pb::LimitStep>, u64) {
        self.traffic.steps(seconds, covers, self.age_ms())
    }

    /// Responds to a valid request.
    pub fn clients(
        &self,
        request: &pb::ClientsRequest,
        watchers: &HashMap<ConnectionId, Watchers>,
    ) -> pb::ClientsResponse {
        self.clients.report(request, watchers, self.age_ms())
    }

    /// Responds to a valid request. Also returns the current revision.
    pub fn revision_times(
        &self,
        request: &pb::RevisionTimesRequest,
        reader: &Reader,
    ) -> (i64, pb::RevisionTimesResponse) {
        let (times, now) = self.observe_revision(reader);
        let response = pb::RevisionTimesResponse {
            header: None,
            times: request.revisions.iter().map(|revision| times.time_of(*revision)).collect(),
            revisions: request.times_ms.iter().map(|time_ms| times.revision_at(*time_ms, now)).collect(),
            now_ms: now.time_ms,
        };
        (now.revision, response)
    }

    /// The samples of requests since the last frame of the record.
    pub(crate) fn unrecorded_samples(&self) -> MutexGuard<'_, Vec<Sample>> {
        self.traffic.collect(self.age_ms());
        lock(&self.traffic.unrecorded)
    }

    /// Advances everything that depends on time.
    pub(crate) fn tick(&self, reader: &Reader) {
        let age_ms = self.age_ms();
        drop(self.observe_revision(reader));
        self.traffic.collect(age_ms);
        self.clients.tick(age_ms);
    }

    fn observe_revision(&self, reader: &Reader) -> (MutexGuard<'_, RevisionTimes>, Mark) {
        let mut times = lock(&self.times);
        let mut now = Mark::now(reader);
        let read = || {
            now = Mark::now(reader);
            now
        };
        if let Some((sampler, last_idle)) = lock(&self.sampler).as_mut() {
            let marks = [sampler.end_of_idle(&last_idle()), sampler.sample(read)];
            marks.into_iter().flatten().for_each(|mark| times.observe(mark, self.age_ms()));
        }
        (times, now)
    }

    fn age_ms(&self) -> u64 {
        self.created.elapsed().as_millis() as u64
    }
}

const SAVE_INTERVAL: Duration = Duration::from_secs(1);

/// Advances the statistics and saves the times of revisions, in steps that the member's thread calls.
///
/// Dropping it saves the times.
pub struct StatisticsUpdater {
    statistics: Arc<Statistics>,
    reader: Reader,
    file: TimesFile,
    saved_at: Instant,
}

impl StatisticsUpdater {
    /// The time between two steps of an active member.
    pub const TICK: Duration = Duration::from_millis(100);

    /// Loads the times of revisions from `path`, if the member with this cluster id and member id wrote them. A file that
    /// cannot be read or written costs only a warning and the older times. A time is recorded only after `read_index`
    /// has confirmed that the store had the cluster's revision.
    pub fn open(
        statistics: Arc<Statistics>,
        reader: Reader,
        (path, ids): (PathBuf, [u64; 2]),
        read_index: ReadIndex,
        last_idle: LastIdle,
    ) -> StatisticsUpdater {
        let (file, marks) = TimesFile::open(path, ids);
        *lock(&statistics.times) = RevisionTimes::new(marks);
        *lock(&statistics.sampler) = Some((Sampler::new(read_index), last_idle));
        statistics.tick(&reader);
        StatisticsUpdater { statistics, reader, file, saved_at: Instant::now() }
    }

    /// Advances everything that depends on time. It may wait for the disk.
    pub fn step(&mut self) {
        self.statistics.tick(&self.reader);
        if self.saved_at.elapsed() >= SAVE_INTERVAL {
            self.saved_at = Instant::now();
            self.file.save(&self.statistics.times);
        }
    }

    /// Whether a ReadIndex request is in flight.
    pub fn is_confirming(&self) -> bool {
        lock(&self.statistics.sampler).as_ref().is_some_and(|(sampler, _)| sampler.is_pending())
    }

    /// Takes the response to that request, and starts no other. Call it before a long pause: after the next write, it
    /// confirms nothing.
    pub fn take_confirmation(&self) {
        let mut times = lock(&self.statistics.times);
        if let Some((sampler, _)) = lock(&self.statistics.sampler).as_mut()
            && let (Some(mark), _) = sampler.take_response(|| Mark::now(&self.reader))
        {
            times.observe(mark, self.statistics.age_ms());
        }
    }
}

impl Drop for StatisticsUpdater {
    fn drop(&mut self) {
        self.statistics.tick(&self.reader);
        self.file.save(&self.statistics.times);
        *lock(&self.statistics.sampler) = None;
    }
}
