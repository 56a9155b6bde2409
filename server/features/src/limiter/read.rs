//! One read under limits: whether it runs, waits for its turn, or is rejected.
//!
//! The length of a response is known only when it is built. So a read runs while its rates have anything left, and its
//! response is a debt that later reads wait for. If other reads have used up a rate meanwhile, the response is discarded
//! and the read waits, now with a known length. Every read may first try to be a small one.
//!
//! A read is rejected if it cannot have its turn in time. The next page of a list (`lists.rs`) is not: it waits as long as
//! it can, and then adds to the debt. No other list begins until that is paid, so the average holds.

use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, Release};
use std::task::Waker;
use std::time::{Duration, Instant};

use api::etcdserverpb::RangeRequest;
use base::threads::lock;
use bytes::Bytes;
use engine::{Error, Reader};
use server_base::admin_api::gravenpb::limit_bound::Measure;
use server_base::grpc::Status;

use crate::limiter::lists::{NextPage, Origin, Page};
use crate::limiter::read_queue::{Kind, Waiter};
use crate::limiter::read_rates::{Class, Delay, Keys, ReadRate};
use crate::limiter::{ClientLimit, Limiter};

/// The longest wait of a request without a deadline.
pub(crate) const MAX_WAIT: Duration = Duration::from_secs(60);
/// A read is rejected at most this long before its deadline, so that its client learns the reason.
const MAX_REJECTION_LEAD: Duration = Duration::from_millis(100);
/// A waiting read looks this often for a larger debt, or a compaction.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// A page may arrive this long before a peer's report on the previous one.
const REPORT_DELAY: Duration = Duration::from_millis(250);
const REPORT_CHECK_INTERVAL: Duration = Duration::from_millis(25);
const MIN_CHECK_INTERVAL: Duration = Duration::from_millis(1);
/// The memory of all waiting reads of a member. Each counts with its request and a copy of its keys, and its task.
const MAX_WAITING_BYTES: usize = 32 << 20;
const TASK_BYTES: usize = 2 << 10;
/// `endpoint health` and kube-apiserver read these keys to probe a member.
pub(crate) const PROBE_KEYS: [&[u8]; 2] = [b"health", b"/registry/health"];
/// A response without a value is shorter.
const MAX_PROBE_BYTES: usize = 256;

/// The longest response of a small read under this rate. A member finds out cheaply that a response is longer.
pub fn max_small_read_bytes(rate: u64) -> u64 {
    (rate / 4).min(32_000)
}

/// A request that returns keys.
pub struct Read<'r> {
    /// The limit of its client.
    pub client: ClientLimit,
    /// The member's store.
    pub reader: &'r Reader,
    /// The length of its message.
    pub request_bytes: usize,
    /// When it arrived.
    pub now: Instant,
    /// When its client gives up.
    pub deadline: Option<Instant>,
}

/// What a read does next.
#[derive(Debug, PartialEq, Eq)]
pub enum Turn {
    /// It runs, or sends its response.
    Now,
    /// It calls [`LimitedRead::poll`] after this time, or when it is woken.
    Wait(Duration),
    /// It fails with this error.
    Rejected(Status),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Arrived,
    Waiting,
    /// It has its turn.
    Running,
    /// It runs in spite of its rates.
    Overdrawing,
}

/// A read under at least one limit. Dropping it gives its turn to the next.
pub struct LimitedRead {
    limiter: Arc<Limiter>,
    reader: Reader,
    ranges: Vec<Keys<Bytes>>,
    client: ClientLimit,
    rates: Vec<ReadRate>,
    page: Option<Page>,
    /// The record that this page continues.
    continues: Option<NextPage>,
    is_stream: bool,
    /// `None` while the size of the response is unknown.
    class: Option<Class>,
    stage: Stage,
    waiter: Waiter,
    arrived_at: Instant,
    deadline: Option<Instant>,
    /// See [`NextPage::reserve_ms`].
    reserve: Duration,
    /// What it adds to [`Limiter::waiting_bytes`] in the stage `Waiting`.
    memory_bytes: usize,
}

impl Limiter {
    /// `None` if no limit covers any of the ranges, which are those of all branches.
    pub fn limit_read(self: &Arc<Self>, ranges: &[&RangeRequest], read: Read<'_>) -> Option<LimitedRead> {
        let keys = || ranges.iter().map(|range| Keys::of(range));
        let rates = ReadRate::find(&self.table.load(), keys(), read.client.0.as_ref());
        if rates.is_empty() {
            return None;
        }
        let page = if let [range] = ranges { Page::of(range) } else { None };
        let kind = if page.as_ref().is_some_and(Page::has_limit) { Kind::FirstPage } else { Kind::Other };
        let timeout = read.deadline.map_or(Duration::ZERO, |at| at.saturating_duration_since(read.now));
        let copy = |keys: Keys<&[u8]>| Keys {
            prefix: Bytes::copy_from_slice(keys.prefix),
            is_one_key: keys.is_one_key,
        };
        Some(LimitedRead {
            limiter: Arc::clone(self),
            reader: read.reader.clone(),
            ranges: keys().map(copy).collect(),
            client: read.client,
            rates,
            page,
            continues: None,
            is_stream: false,
            class: None,
            stage: Stage::Arrived,
            waiter: Waiter { kind, number: 0, bytes: 0 },
            arrived_at: read.now,
            deadline: read.deadline,
            reserve: (timeout / 4).max((timeout / 2).min(Duration::from_secs(1))),
            memory_bytes: TASK_BYTES + 2 * read.request_bytes,
        })
    }
}

impl LimitedRead {
    /// Whether the read may run, at first only for a small response. If it must wait, it has a place in a queue.
    pub fn poll(&mut self, now: Instant, waker: &Waker) -> Turn {
        if matches!(self.stage, Stage::Running | Stage::Overdrawing)
            || (self.is_probe() && self.waiter.bytes == 0)
        {
            return Turn::Now;
        }
        self.follow_changed_limits();
        if let Some(rate) = self.rates.iter().find(|rate| rate.max == 0) {
            return Turn::Rejected(rate.rule.reject(&rate.child, Measure::ReadBytes, ""));
        }
        self.find_list(now);
        if self.is_compacted() {
            // The read fails at once. If the range is in a branch that does not run, its response is checked.
            self.end_by_compaction(now);
            self.page = None;
            self.leave_queues();
            return self.enter(Stage::Running);
        }
        if self.class.is_none() {
            return Turn::Now;
        }
        match self.poll_rates(now, waker) {
            Some((at, delay)) => self.wait_or_give_up(at, &delay, now),
            None => self.enter(Stage::Running),
        }
    }

    /// Whether a read that has turned out to be large may go on.
    pub fn admit_large(&mut self, now: Instant) -> Turn {
        self.set_class(Class::Large);
        self.poll(now, Waker::noop())
    }

    /// Counts a response of `bytes`, unless the read must wait and run again. `revision` is that of its header.
    pub fn admit_response(&mut self, bytes: usize, revision: i64, now: Instant) -> Result<Turn, Error> {
        if self.is_probe() && bytes <= MAX_PROBE_BYTES {
            return Ok(Turn::Now);
        }
        let is_small = self.rates.iter().all(|rate| bytes as u64 <= max_small_read_bytes(rate.max));
        let next = match &self.page {
            Some(page) => page.next(&self.reader.view().for_random_reads(), revision, bytes)?,
            None => None,
        };
        let small = if next.is_some() || self.continues.is_some() { Class::SmallPage } else { Class::Small };
        self.set_class(if is_small { small } else { Class::Large });
        let has_turn = self.stage == Stage::Running
            && (self.waiter.bytes > 0 || self.rates.iter().all(|rate| rate.debt(now).is_none()));
        if !has_turn && self.stage != Stage::Overdrawing {
            self.leave_queues();
            self.enter(Stage::Arrived);
            self.waiter.bytes = bytes.max(1) as u64;
            match self.poll(now, Waker::noop()) {
                Turn::Now => {}
                turn => return Ok(turn),
            }
        }
        self.count(bytes, now);
        let Some(page) = self.page.take() else { return Ok(Turn::Now) };
        if next.is_some() {
            self.find_restart(&page, now);
        }
        let reserve_ms = u64::try_from(self.reserve.as_millis()).unwrap_or(u64::MAX);
        let (used, is_small) = (self.continues.take(), self.class != Some(Class::Large));
        self.advance_list(used, next.map(|next| next.of_list(reserve_ms, is_small)), now);
        Ok(Turn::Now)
    }

    /// Takes the bytes from each rate.
    pub(crate) fn count(&mut self, bytes: usize, now: Instant) {
        self.rates.iter_mut().for_each(|rate| rate.take(bytes, now));
    }

    /// For a range that is sent in chunks, each of which has a turn like a page.
    pub fn into_stream(mut self) -> LimitedRead {
        self.is_stream = true;
        self.class = Some(Class::Large);
        self.waiter.kind = Kind::FirstPage;
        self
    }

    /// Counts a chunk of a stream. The next one needs a new turn.
    pub fn count_chunk(&mut self, bytes: usize, now: Instant) {
        self.count(bytes, now);
        if self.waiter.kind == Kind::FirstPage
            && let Some(page) = self.page.take()
        {
            self.find_restart(&page, now);
            self.page = Some(page);
        }
        self.enter(Stage::Arrived);
        self.waiter = Waiter { kind: Kind::NextPage, number: 0, bytes: 0 };
        self.arrived_at = now;
    }

    /// The revision of this page or chunk was compacted, so its client will begin the list again.
    pub fn end_by_compaction(&mut self, now: Instant) {
        if let Some(page) = self.page.take_if(|_| self.waiter.kind == Kind::NextPage) {
            let used = self.continues.take();
            self.advance_list(used, Some(page.restart()), now);
        }
    }

    /// How much longer the read can wait.
    pub fn time_left(&self, now: Instant) -> Duration {
        let timeout = self.deadline.map_or(MAX_WAIT, |at| at.saturating_duration_since(self.arrived_at));
        let lead = match self.waiter.kind {
            Kind::NextPage => self.reserve,
            Kind::FirstPage | Kind::Other => (timeout / 10).min(MAX_REJECTION_LEAD),
        };
        timeout.saturating_sub(lead).saturating_sub(now.saturating_duration_since(self.arrived_at))
    }

    /// A large read stays large. A turn among the small reads is not valid for it, and neither is that of its list.
    fn set_class(&mut self, class: Class) {
        if self.class != Some(class) && self.class != Some(Class::Large) {
            self.leave_queues();
            self.enter(Stage::Arrived);
            self.class = Some(class);
            self.rates.iter_mut().for_each(|rate| rate.class = class);
        }
        if self.class == Some(Class::Large) && self.continues.as_ref().is_some_and(|record| record.is_small) {
            self.waiter.kind = Kind::FirstPage;
        }
    }

    fn is_probe(&self) -> bool {
        self.ranges.iter().all(|keys| keys.is_one_key && PROBE_KEYS.contains(&&keys.prefix[..]))
    }

    fn is_compacted(&self) -> bool {
        let is_old = |page: &Page| page.revision > 0 && page.revision < self.reader.view().compact_revision();
        self.page.as_ref().is_some_and(is_old)
    }

    fn follow_changed_limits(&mut self) {
        if self.rates.iter().any(|rate| rate.rule.is_replaced.load(Relaxed)) {
            let table = self.limiter.table.load();
            let client = self.client.0.as_ref().and_then(|rule| table.clients.get(&rule.limit.target.name));
            let keys =
                self.ranges.iter().map(|keys| Keys { prefix: &keys.prefix[..], is_one_key: keys.is_one_key });
            self.rates = ReadRate::find(&table, keys, client);
            self.rates.iter_mut().for_each(|rate| rate.class = self.class.unwrap_or(Class::Large));
        }
    }

    /// A read that already waits cannot continue a page that this member has sent since.
    fn find_list(&mut self, now: Instant) {
        let Some(page) = self.page.as_ref().filter(|_| !self.is_stream && self.continues.is_none()) else {
            return;
        };
        let is_new = self.waiter.number == 0;
        let origins: &[_] = if is_new { &[Origin::Here, Origin::Peer] } else { &[Origin::Peer] };
        self.continues = lock(&self.limiter.lists).take_for(page, origins, now);
        if let Some(record) = &self.continues {
            self.reserve = self.reserve.max(Duration::from_millis(record.reserve_ms));
            let class = if record.is_small { self.class } else { Some(Class::Large) };
            self.leave_queues();
            self.waiter.kind = Kind::NextPage;
            if let Some(class) = class {
                self.set_class(class);
            }
        }
    }

    /// Whether a first page begins a list again that a compaction has ended.
    fn find_restart(&mut self, page: &Page, now: Instant) {
        if self.waiter.kind != Kind::FirstPage {
            return;
        }
        let restart = lock(&self.limiter.lists).remove(&page.restart());
        if restart.is_some() {
            self.reserve = Duration::MAX;
            self.advance_list(restart, None, now);
        }
    }

    fn advance_list(&self, used: Option<NextPage>, next: Option<NextPage>, now: Instant) {
        if used.is_some() || next.is_some() {
            lock(&self.limiter.lists).advance(used, next, now);
            self.limiter.table.load().has_reports.store(true, Release);
        }
    }

    /// Passes one rate after the other, the most indebted first. Returns the rate that the read waits for.
    fn poll_rates(&mut self, now: Instant, waker: &Waker) -> Option<(usize, Delay)> {
        // A chunk cannot be discarded, so a stream always takes a turn.
        if self.stage == Stage::Arrived && !self.is_stream && self.rates.iter().all(|rate| rate.is_free(now))
        {
            return None;
        }
        let is_last = self.waiter.number == 0;
        if is_last {
            self.waiter.number = self.limiter.last_waiter.fetch_add(1, Relaxed) + 1;
        }
        if self.rates.len() > 1 && !self.rates.iter().any(ReadRate::is_waiting) {
            self.rates.sort_by_cached_key(|rate| Reverse(rate.debt(now)));
        }
        let mut remaining = self.rates.iter_mut().enumerate().filter(|(_, rate)| !rate.has_passed());
        let delay =
            remaining.find_map(|(at, rate)| Some((at, rate.poll(self.waiter, is_last, waker, now)?)))?;
        self.rates.iter_mut().for_each(ReadRate::suspend);
        Some(delay)
    }

    fn wait_or_give_up(&mut self, at: usize, delay: &Delay, now: Instant) -> Turn {
        let lacks_memory = self.stage != Stage::Waiting
            && self.limiter.waiting_bytes.load(Relaxed) + self.memory_bytes > MAX_WAITING_BYTES;
        let is_full = lacks_memory || delay.is_queue_full;
        let left = self.time_left(now);
        let is_next_page = self.waiter.kind == Kind::NextPage;
        let awaits_report = self.waiter.kind == Kind::FirstPage && now < self.arrived_at + REPORT_DELAY;
        if !is_full && !left.is_zero() && (delay.at_least <= left || is_next_page || awaits_report) {
            let interval = if awaits_report { REPORT_CHECK_INTERVAL } else { CHECK_INTERVAL };
            self.enter(Stage::Waiting);
            return Turn::Wait(
                delay.check_after.unwrap_or(interval).min(interval).min(left).max(MIN_CHECK_INTERVAL),
            );
        }
        self.leave_queues();
        if is_next_page {
            return self.enter(Stage::Overdrawing);
        }
        self.enter(Stage::Arrived);
        let seconds = delay.at_least.as_secs() + 1;
        let reason = match self.deadline {
            _ if is_full => "too many reads wait for their turn, so retry later; ".to_owned(),
            Some(_) => format!(
                "this read's turn is after its deadline, so retry in {seconds} s or allow more time; "
            ),
            None => {
                format!("this read would wait for over {} s, so retry in {seconds} s; ", MAX_WAIT.as_secs())
            }
        };
        Turn::Rejected(self.rates[at].rule.reject(&self.rates[at].child, Measure::ReadBytes, &reason))
    }

    fn leave_queues(&mut self) {
        self.rates.iter_mut().for_each(ReadRate::leave);
    }

    fn enter(&mut self, stage: Stage) -> Turn {
        match (std::mem::replace(&mut self.stage, stage) == Stage::Waiting, stage == Stage::Waiting) {
            (false, true) => _ = self.limiter.waiting_bytes.fetch_add(self.memory_bytes, Relaxed),
            (true, false) => _ = self.limiter.waiting_bytes.fetch_sub(self.memory_bytes, Relaxed),
            _ => {}
        }
        Turn::Now
    }
}

impl Drop for LimitedRead {
    fn drop(&mut self) {
        self.enter(Stage::Arrived);
        // The client may send the page again.
        if let Some(record) = self.continues.take() {
            lock(&self.limiter.lists).insert(record, Origin::Here, self.arrived_at);
        }
    }
}
