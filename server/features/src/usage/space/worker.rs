//! Owns the summaries, and serves requests for space one at a time.

use std::ops::ControlFlow;
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use base::threads::{JobQueue, lock};
use engine::{Error, Reader};
use net::front::grpc::{self, Status};
use net::front::{Counters, Pacer};
use server_base::admin_api::gravenpb as pb;

use super::index::SpaceIndex;
use crate::usage::Scope;

const MAX_QUEUED_REQUESTS: usize = 64;
/// Between requests the summaries follow the store for at most 1% of the time.
const FOLLOW_INTERVAL: Duration = Duration::from_secs(1);
const FOLLOW_TIME: Duration = Duration::from_millis(10);
/// The summaries are dropped after this long without a request.
const KEEP_FOR: Duration = Duration::from_secs(3600);

/// Receives the revision and the response, which has no header.
type Respond = Box<dyn FnOnce(Result<(i64, pb::SpaceResponse), Error>) + Send>;

/// Serves the requests on the pool for long jobs.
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
            let result = super::report(&mut index, &view, (&request, &scope), &mut pause);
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
