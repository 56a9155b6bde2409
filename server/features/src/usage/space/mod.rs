//! Keys and bytes by prefix. The sums are exact, and writes do nothing for them.
//!
//! The first request for a range reads its keys, and leaves a summary for every few hundred of them (`index.rs`). Later
//! requests add up the summaries that lie within one child, and read keys only where a child ends. Before each request,
//! and once a second for an hour after it, the summaries are brought up to date from the store's history ([`SpaceWorker`]).

mod children;
mod index;
#[cfg(test)]
mod tests;

use std::ops::ControlFlow;
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use base::threads::{JobQueue, lock};
pub use children::count_children;
use engine::{Error, KeyRange, KeySizes, Reader, View};
use index::{Pause, SpaceIndex, Visitor};
use net::front::grpc::{self, Status};
use net::front::{Counters, Pacer};
use server_base::admin_api::gravenpb as pb;
use server_base::admin_api::gravenpb::space_request::Order;

use crate::usage::Scope;

const DEFAULT_CHILDREN: usize = 100;

/// The response without its header. `None` if `pause` has ended the work.
fn report(
    index: &mut SpaceIndex,
    view: &View,
    (request, scope): (&pb::SpaceRequest, &Scope),
    pause: Pause<'_>,
) -> Result<Option<pb::SpaceResponse>, Error> {
    let mut is_canceled = false;
    let pause = &mut || {
        is_canceled |= pause().is_break();
        if is_canceled { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    };
    if index.follow(view, pause)?.is_break() {
        return Ok(None);
    }
    let response = match request.order() {
        Order::Size => {
            let mut children = children::Largest::new(request);
            walk(index, view, scope.within(range_of(request)), &mut children, pause)?;
            children.into_response()
        }
        Order::Key => {
            let mut children = children::Page::new(request);
            walk(index, view, scope.within(range_of(request)), &mut children, pause)?;
            children.into_response()
        }
    };
    let compact_revision = view.compact_revision().max(0);
    Ok((!is_canceled).then_some(pb::SpaceResponse { compact_revision, ..response }))
}

fn walk(
    index: &mut SpaceIndex,
    view: &View,
    ranges: impl Iterator<Item = KeyRange>,
    visitor: &mut impl Visitor,
    pause: Pause<'_>,
) -> Result<(), Error> {
    for range in ranges {
        if index.walk(view, &range, visitor, pause)?.is_break() {
            break;
        }
    }
    Ok(())
}

/// The keys of the request's prefix, from its start on.
fn range_of(request: &pb::SpaceRequest) -> KeyRange {
    KeyRange { start: (&request.start).max(&request.prefix).clone(), ..KeyRange::prefix(&request.prefix) }
}

#[inline]
fn add(sum: &mut KeySizes, more: KeySizes) {
    sum.keys += more.keys;
    sum.live_bytes += more.live_bytes;
    sum.history_bytes += more.history_bytes;
}

fn to_message(sizes: KeySizes) -> Option<pb::SpaceSums> {
    let [keys, live_bytes, history_bytes] =
        [sizes.keys, sizes.live_bytes, sizes.history_bytes].map(i64::cast_unsigned);
    Some(pb::SpaceSums { keys, live_bytes, history_bytes })
}

const MAX_QUEUED_REQUESTS: usize = 64;
/// Between requests the summaries follow the store for at most 1% of the time.
const FOLLOW_INTERVAL: Duration = Duration::from_secs(1);
const FOLLOW_TIME: Duration = Duration::from_millis(10);
/// The summaries are dropped after this long without a request.
const KEEP_FOR: Duration = Duration::from_secs(3600);

/// Receives the revision and the response, which has no header.
type Respond = Box<dyn FnOnce(Result<(i64, pb::SpaceResponse), Error>) + Send>;

/// Owns the summaries, and serves the requests one at a time on the pool for long jobs.
pub struct SpaceWorker {
    jobs: JobQueue,
    summaries: Arc<Mutex<Option<Summaries>>>,
}

struct Summaries {
    index: SpaceIndex,
    used_at: Instant,
    followed_at: Instant,
}

impl Default for SpaceWorker {
    fn default() -> SpaceWorker {
        SpaceWorker { jobs: JobQueue::new(base::threads::jobs(), 1), summaries: Arc::default() }
    }
}

impl SpaceWorker {
    /// Queues a valid request. The work stops, without a call of `respond`, when `caller` is dropped. The summaries that
    /// it has made by then remain, so a repeated request continues there.
    ///
    /// # Errors
    /// If too many requests are queued.
    pub fn submit(
        &self,
        (reader, counters): (&Reader, Arc<Counters>),
        (request, scope): (pb::SpaceRequest, Scope),
        caller: Weak<()>,
        respond: Respond,
    ) -> Result<(), Status> {
        if self.jobs.waiting() >= MAX_QUEUED_REQUESTS {
            return Err(grpc::REQUEST_TOO_MANY_REQUESTS);
        }
        let (reader, summaries) = (reader.clone(), Arc::clone(&self.summaries));
        self.jobs.run(move || {
            let mut index = lock(&summaries).take().map(|kept| kept.index).unwrap_or_default();
            let (view, mut pause) = (reader.view(), pause_while(&counters, |_| caller.strong_count() > 0));
            let result = report(&mut index, &view, (&request, &scope), &mut pause);
            if result.is_ok() && !index.is_empty() {
                let now = Instant::now();
                *lock(&summaries) = Some(Summaries { index, used_at: now, followed_at: now });
            }
            if let Some(result) = result.transpose() {
                respond(result.map(|response| (view.revision(), response)));
            }
        });
        Ok(())
    }

    /// Call it regularly, so that the summaries follow the store between requests. It does not wait.
    pub fn follow(&self, reader: &Reader, counters: Arc<Counters>) {
        let is_due = |kept: &Summaries| kept.followed_at.elapsed() >= FOLLOW_INTERVAL;
        if self.jobs.is_busy() || !lock(&self.summaries).as_ref().is_some_and(is_due) {
            return;
        }
        let (reader, summaries) = (reader.clone(), Arc::clone(&self.summaries));
        self.jobs.run(move || {
            let Some(mut kept) = lock(&summaries).take() else { return };
            let until = Instant::now() + FOLLOW_TIME;
            let pause = &mut pause_while(&counters, |slept| Instant::now() < until + slept);
            // The next request meets the same error, and reports it.
            if kept.used_at.elapsed() <= KEEP_FOR
                && kept.index.follow(&reader.view(), pause).is_ok()
                && !kept.index.is_empty()
            {
                *lock(&summaries) = Some(Summaries { followed_at: Instant::now(), ..kept });
            }
        });
    }

    /// Waits until the queue is served, and drops the summaries.
    pub fn join(&self) {
        self.jobs.wait();
        *lock(&self.summaries) = None;
    }
}

/// The pauses of work that ends when `goes_on` is false. That gets the time of the pauses so far.
fn pause_while(
    counters: &Arc<Counters>,
    goes_on: impl Fn(Duration) -> bool,
) -> impl FnMut() -> ControlFlow<()> {
    let mut pacer = Pacer::new(Arc::clone(counters));
    move || {
        pacer.pause();
        if goes_on(pacer.slept()) { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    }
}
