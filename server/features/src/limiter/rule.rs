//! A limit in force: the counters of its target, or of each child.

use std::collections::HashMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use base::text::{byte_size, quote};
use base::threads::lock;
use bytes::Bytes;
use engine::Revision;
use server_base::admin_api::gravenpb::limit_bound::Measure;
use server_base::admin_api::gravenpb::{LimitBound, LimitExpiry, LimitStatus, LimitUsage};
use server_base::grpc::{Code, Status};

use crate::limiter::limit::{Limit, MEASURES, RATES};
use crate::limiter::rate::Bucket;
use crate::limiter::read_queue::Queue;
use crate::limiter::role::{StoredLimit, role_start};
use crate::limiter::space::Space;

/// A pass over all children locks only a part of them at a time.
const SHARDS: usize = 16;
/// After this many requests in a second, threads get credits.
const FREQUENT_REQUESTS: u64 = 2000;
/// Peers learn of a child's requests once they add up to this fraction of a rate.
const REPORT_DIVISOR: u64 = 100;
/// The measure of each bucket: the rates, and then those of the further classes of reads.
pub(crate) const BUCKETS: [Measure; RATES + 2] =
    [MEASURES[0], MEASURES[1], MEASURES[2], Measure::ReadBytes, Measure::ReadBytes];

#[derive(Default)]
pub(crate) struct Counters {
    pub(crate) buckets: [Bucket; BUCKETS.len()],
    /// What this member has taken since its last report.
    pub(crate) unreported: [u64; BUCKETS.len()],
    /// Whether the child is in [`Rule::to_report`].
    pub(crate) is_queued: bool,
    pub(crate) space: Space,
    /// One for each class of reads. Empty before the first read.
    pub(crate) queues: Box<[Queue]>,
}

type Shard = Mutex<HashMap<Box<[u8]>, Box<Counters>>>;

#[derive(Default)]
pub(crate) struct Rejections {
    pub(crate) here: AtomicU64,
    /// The part of `here` that peers know.
    pub(crate) reported: AtomicU64,
    pub(crate) by_peers: AtomicU64,
}

pub(crate) struct Rule {
    pub(crate) role: Arc<str>,
    pub(crate) limit: Limit,
    pub(crate) version: u64,
    /// The limit that holds after the temporary bounds of `limit`.
    permanent: Option<Limit>,
    description: String,
    loaded_at: Instant,
    /// For a target without children.
    whole: Mutex<Counters>,
    credits: OnceLock<Box<Credits>>,
    children: Vec<Shard>,
    pub(crate) to_report: Mutex<Vec<Bytes>>,
    has_reports: Arc<AtomicBool>,
    rejected_by_all_rules: Arc<AtomicU64>,
    pub(crate) rejections: [Rejections; MEASURES.len()],
    /// The limit was changed or removed.
    pub(crate) is_replaced: AtomicBool,
    /// The sizes are unknown or inexact until the keys are read.
    pub(crate) needs_scan: AtomicBool,
    /// The sizes already include the changes before this one.
    pub(crate) measured_before: Mutex<Revision>,
}

impl Rule {
    pub(crate) fn new(
        role: Arc<str>,
        StoredLimit { limit, version }: StoredLimit,
        permanent: Option<Limit>,
        has_reports: Arc<AtomicBool>,
        rejected_by_all_rules: Arc<AtomicU64>,
        now: Instant,
    ) -> Rule {
        let shards = if limit.target.has_children() { SHARDS } else { 0 };
        Rule {
            role,
            description: limit.target.to_string(),
            limit,
            version,
            permanent,
            loaded_at: now,
            whole: Mutex::default(),
            credits: OnceLock::new(),
            children: (0..shards).map(|_| Shard::default()).collect(),
            to_report: Mutex::default(),
            has_reports,
            rejected_by_all_rules,
            rejections: Default::default(),
            is_replaced: AtomicBool::new(false),
            needs_scan: AtomicBool::new(true),
            measured_before: Mutex::default(),
        }
    }

    pub(crate) fn seconds(&self, now: Instant) -> f64 {
        now.saturating_duration_since(self.loaded_at).as_secs_f64()
    }

    pub(crate) fn with<T>(&self, child: &[u8], work: impl FnOnce(&mut Counters) -> T) -> T {
        if self.children.is_empty() {
            let counters = &mut lock(&self.whole);
            let result = work(counters);
            self.update_credits(counters);
            return result;
        }
        let mut shard = lock(&self.children[crc32fast::hash(child) as usize % SHARDS]);
        match shard.get_mut(child) {
            Some(counters) => work(counters),
            None => work(shard.entry(child.into()).or_default()),
        }
    }

    fn update_credits(&self, counters: &Counters) {
        let Some(credits) = self.credits.get() else { return };
        let is_far = |(bucket, measure): (&Bucket, _)| {
            self.limit.max(measure).is_none_or(|max| bucket.is_far_from(max as f64))
        };
        let is_far =
            counters.queues.iter().all(Queue::is_idle) && counters.buckets.iter().zip(BUCKETS).all(is_far);
        if credits.is_limit_far.load(Ordering::Relaxed) != is_far {
            credits.is_limit_far.store(is_far, Ordering::Relaxed);
        }
    }

    /// `Some` only while all rates have room.
    pub(crate) fn credits(&self) -> Option<&Credits> {
        self.credits.get().map(Box::as_ref).filter(|credits| credits.is_limit_far.load(Ordering::Relaxed))
    }

    /// Counts a request without the lock, if this thread's credit covers it.
    pub(crate) fn spend_credit(&self, amounts: &[(Measure, u64)]) -> bool {
        let mut limited = amounts.iter().copied().filter(|(measure, _)| self.limit.max(*measure).is_some());
        self.credits().is_some_and(|credits| credits.spend(&mut limited))
    }

    /// Visits all counters, and drops those of the children for which `keep` returns false.
    pub(crate) fn retain(&self, mut keep: impl FnMut(&[u8], &mut Counters) -> bool) {
        if self.children.is_empty() {
            keep(&[], &mut lock(&self.whole));
        }
        for shard in &self.children {
            let mut shard = lock(shard);
            shard.retain(|child, counters| keep(child, counters));
            let capacity = 4 * shard.len();
            shard.shrink_to(capacity);
        }
    }

    /// The first of these rates that has nothing left.
    pub(crate) fn exhausted(&self, counters: &mut Counters, rates: &[Measure], now: f64) -> Option<Measure> {
        rates.iter().copied().find(|measure| {
            self.limit.max(*measure).is_some_and(|max| {
                let bucket = &mut counters.buckets[*measure as usize];
                bucket.advance(max as f64, now);
                !bucket.admits(max as f64)
            })
        })
    }

    /// Counts a request of this member, after [`Rule::exhausted`]. Returns the amount, with any new credit.
    pub(crate) fn take(&self, child: &[u8], counters: &mut Counters, measure: Measure, amount: u64) -> u64 {
        let Some(max) = self.limit.max(measure) else { return 0 };
        let mut amount = amount;
        if counters.buckets[measure as usize].takes >= FREQUENT_REQUESTS && self.children.is_empty() {
            self.credits.get_or_init(Box::default);
            amount += self.credits().map_or(0, |credits| credits.refill(measure, max, amount));
        }
        counters.buckets[measure as usize].take(max as f64, amount as f64);
        counters.unreported[measure as usize] += amount;
        if counters.unreported[measure as usize] > max / REPORT_DIVISOR && !counters.is_queued {
            counters.is_queued = true;
            lock(&self.to_report).push(Bytes::copy_from_slice(child));
            self.has_reports.store(true, Ordering::Release);
        }
        amount
    }

    pub(crate) fn take_write(&self, child: &[u8], counters: &mut Counters, bytes: u64) {
        self.take(child, counters, Measure::Writes, 1);
        self.take(child, counters, Measure::WriteBytes, bytes);
    }

    /// Counts a rejection, and returns its error. etcd's clients do not retry this code.
    #[cold]
    pub(crate) fn reject(&self, child: &[u8], measure: Measure, reason: &str) -> Status {
        self.rejections[measure as usize].here.fetch_add(1, Ordering::Relaxed);
        self.rejected_by_all_rules.fetch_add(1, Ordering::Relaxed);
        self.has_reports.store(true, Ordering::Release);
        let max = self.limit.max(measure).unwrap_or(0);
        let plural = if max == 1 { "" } else { "s" };
        let bound = match measure {
            Measure::Writes => format!("{max} write{plural}{RATE_SUFFIX}"),
            Measure::WriteBytes => format!("{} written{RATE_SUFFIX}", byte_size(max)),
            Measure::ReadBytes => format!("{} read{RATE_SUFFIX}", byte_size(max)),
            Measure::Bytes => byte_size(max),
            Measure::Keys => format!("{max} key{plural}"),
        };
        // Clients limit the size of the header that carries the message.
        let place = match &child[..child.len().min(200)] {
            [] => String::new(),
            child => format!(" at {}", quote(child)),
        };
        let message =
            format!("{REJECTION_PREFIX}{place}: {reason}{} is limited to {bound}", self.description);
        Status::new(Code::ResourceExhausted, message)
    }

    /// Makes the waiting reads look for their limits again.
    pub(crate) fn retire(&self) {
        self.is_replaced.store(true, Ordering::Relaxed);
        self.retain(|_, counters| {
            counters.queues.iter().for_each(Queue::wake_all);
            true
        });
    }

    /// Ends old reservations, and forgets the children that use nothing.
    pub(crate) fn sweep(&self, now: Instant) {
        let now = self.seconds(now);
        self.retain(|_, counters| {
            counters.space.expire(now);
            counters.is_queued
                || !counters.queues.iter().all(Queue::is_idle)
                || !counters.space.is_empty()
                || !self.buckets_at(counters, now).iter().all(Bucket::is_idle)
        });
    }

    fn buckets_at(&self, counters: &Counters, now: f64) -> [Bucket; BUCKETS.len()] {
        let mut buckets = counters.buckets;
        for (bucket, measure) in buckets.iter_mut().zip(BUCKETS) {
            bucket.advance(self.limit.max(measure).unwrap_or(0) as f64, now);
        }
        buckets
    }

    pub(crate) fn status(&self, now: Instant) -> LimitStatus {
        let unused = |(measure, max): (Measure, u64)| {
            let rejections = &self.rejections[measure as usize];
            let rejected_here = rejections.here.load(Ordering::Relaxed);
            LimitUsage {
                bound: Some(LimitBound { measure: measure.into(), max }),
                rejected: rejected_here.saturating_add(rejections.by_peers.load(Ordering::Relaxed)),
                rejected_here,
                ..LimitUsage::default()
            }
        };
        let mut usage: Vec<_> = self.limit.bounds().map(unused).collect();
        let now = self.seconds(now);
        self.retain(|child, counters| {
            let buckets = self.buckets_at(counters, now);
            for (largest, (measure, _)) in usage.iter_mut().zip(self.limit.bounds()) {
                let size = || counters.space.used.get(measure).max(0).cast_unsigned();
                let used = buckets[..RATES].get(measure as usize).map_or_else(size, Bucket::rate);
                if used > largest.used || (used == largest.used && child < &largest.child[..]) {
                    largest.used = used;
                    largest.child = Bytes::copy_from_slice(child);
                }
            }
            true
        });
        LimitStatus {
            id: self.id(),
            target: Some(self.limit.target.to_message()),
            description: self.description.clone(),
            usage,
        }
    }

    pub(crate) fn expiries(&self, unix_time: Duration) -> impl Iterator<Item = LimitExpiry> {
        self.limit.bounds().filter_map(move |(measure, max)| {
            let expires_at = self.limit.expires_at[measure as usize]?;
            let bound = |max| LimitBound { measure: measure.into(), max };
            Some(LimitExpiry {
                id: self.id(),
                bound: Some(bound(max)),
                expires_at,
                remaining_seconds: Duration::from_secs(expires_at).saturating_sub(unix_time).as_secs(),
                permanent: self.permanent.as_ref().and_then(|limit| limit.max(measure)).map(bound),
            })
        })
    }

    fn id(&self) -> String {
        format!("{:012x}", fnv_1a(role_start(&self.limit.target).as_bytes()) >> 16)
    }
}

fn fnv_1a(bytes: &[u8]) -> u64 {
    bytes
        .iter()
        .fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3))
}

/// As with etcd's errors, the code and these parts of the message identify a rejection. Released clients compare them.
const REJECTION_PREFIX: &str = "graven: limit exceeded";
const RATE_SUFFIX: &str = " a second";

/// Whether a rate has rejected the request, so that it may succeed later.
pub fn is_rate_rejection(code: i32, message: &str) -> bool {
    code == Code::ResourceExhausted as i32
        && message.starts_with(REJECTION_PREFIX)
        && message.ends_with(RATE_SUFFIX)
}

/// Further threads share an account. All accounts together hold less than 1 % of a rate.
const ACCOUNTS: usize = 32;
const RATE_DIVISOR: u64 = 4096;
const MAX_REQUESTS: u64 = 64;

/// Lets frequent requests pass a distant limit without the rule's lock.
///
/// A thread takes a little more from a bucket than its request needs, and its next requests spend that credit. So each
/// request is counted before it passes. Once half of a rate is used or a read waits, all requests take the lock again.
#[derive(Default)]
pub(crate) struct Credits {
    pub(crate) is_limit_far: AtomicBool,
    accounts: [Account; ACCOUNTS],
}

#[derive(Default)]
#[repr(align(128))]
struct Account([AtomicU64; RATES]);

impl Credits {
    /// Fills this thread's credit for requests of this `amount`. Returns what the bucket must pay for that.
    pub(crate) fn refill(&self, measure: Measure, max: u64, amount: u64) -> u64 {
        let full = amount.saturating_mul(MAX_REQUESTS).min(max / RATE_DIVISOR);
        full.saturating_sub(self.own(measure).fetch_max(full, Relaxed))
    }

    /// Spends all of the amounts, or none.
    pub(crate) fn spend(&self, amounts: &mut impl Iterator<Item = (Measure, u64)>) -> bool {
        let Some((measure, amount)) = amounts.next() else { return true };
        let own = self.own(measure);
        if own.try_update(Relaxed, Relaxed, |left| left.checked_sub(amount)).is_err() {
            return false;
        }
        let is_spent = self.spend(amounts);
        if !is_spent {
            own.fetch_add(amount, Relaxed);
        }
        is_spent
    }

    fn own(&self, measure: Measure) -> &AtomicU64 {
        static THREADS: AtomicUsize = AtomicUsize::new(0);
        thread_local!(static ACCOUNT: usize = THREADS.fetch_add(1, Relaxed) % ACCOUNTS);
        &self.accounts[ACCOUNT.with(|account| *account)].0[measure as usize]
    }
}
