//! The thread `graven-usage`, which owns the summaries and serves requests for space one at a time.

use std::ops::ControlFlow;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use admin_api::gravenpb as pb;
use engine::{Error, Reader};
use front::grpc::{self, Code, Status};
use front::{Counters, Pacer};

use super::index::SpaceIndex;
use crate::scope::Scope;

const MAX_QUEUED_REQUESTS: usize = 64;
/// Below the event loops and the read threads.
const NICENESS: i32 = 10;
/// Between requests the summaries follow the store for at most 1% of the time.
const FOLLOW_INTERVAL: Duration = Duration::from_secs(1);
const FOLLOW_TIME: Duration = Duration::from_millis(10);
/// The summaries are dropped after this long without a request.
const KEEP_FOR: Duration = Duration::from_secs(3600);

/// Receives the revision and the response, which has no header.
type Respond = Box<dyn FnOnce(Result<(i64, pb::SpaceResponse), Error>) + Send>;

struct Job {
    request: pb::SpaceRequest,
    scope: Scope,
    caller: Weak<()>,
    respond: Respond,
}

/// The thread starts with the first request, and ends after this is dropped.
#[derive(Default)]
pub struct SpaceWorker(Mutex<Option<(SyncSender<Job>, JoinHandle<()>)>>);

impl SpaceWorker {
    /// Queues a valid request. The work stops, without a call of `respond`, when `caller` is dropped. The summaries that
    /// it has made by then remain, so a repeated request continues there.
    ///
    /// # Errors
    /// If too many requests are queued, or the thread cannot start.
    pub fn submit(
        &self,
        (reader, counters): (&Reader, Arc<Counters>),
        (request, scope): (pb::SpaceRequest, Scope),
        caller: Weak<()>,
        respond: Respond,
    ) -> Result<(), Status> {
        let mut jobs = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let (jobs, _) = match &mut *jobs {
            Some(jobs) => jobs,
            none => none.insert(start(reader.clone(), counters)?),
        };
        jobs.try_send(Job { request, scope, caller, respond }).map_err(|_| grpc::REQUEST_TOO_MANY_REQUESTS)
    }

    /// Waits until the thread has served its queue and ended.
    pub fn join(&self) {
        let started = self.0.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some((jobs, thread)) = started {
            drop(jobs);
            // The thread has already reported its panic.
            let _ = thread.join();
        }
    }
}

fn start(reader: Reader, counters: Arc<Counters>) -> Result<(SyncSender<Job>, JoinHandle<()>), Status> {
    let (jobs, queued) = sync_channel(MAX_QUEUED_REQUESTS);
    match std::thread::Builder::new()
        .name("graven-usage".to_owned())
        .spawn(move || run(&reader, &counters, &queued))
    {
        Ok(thread) => Ok((jobs, thread)),
        Err(error) => {
            Err(Status::new(Code::ResourceExhausted, format!("etcdserver: cannot start a thread: {error}")))
        }
    }
}

fn run(reader: &Reader, counters: &Arc<Counters>, queued: &Receiver<Job>) {
    // A failure is harmless, because the thread is also paced.
    if files::OptionalCall::SetPriority.is_safe() {
        let _ = rustix::process::setpriority_process(Some(rustix::thread::gettid()), NICENESS);
    }
    let (mut index, mut used_at) = (SpaceIndex::default(), Instant::now());
    loop {
        match queued.recv_timeout(if index.is_empty() { KEEP_FOR } else { FOLLOW_INTERVAL }) {
            Ok(job) => {
                serve(&mut index, reader, counters, job);
                used_at = Instant::now();
            }
            Err(RecvTimeoutError::Timeout) => {
                let until = Instant::now() + FOLLOW_TIME;
                let pause = &mut pause_while(counters, |slept| Instant::now() < until + slept);
                // The next request meets the same error, and reports it.
                if used_at.elapsed() > KEEP_FOR || index.follow(&reader.view(), pause).is_err() {
                    index = SpaceIndex::default();
                }
            }
            Err(RecvTimeoutError::Disconnected) => return,
        }
    }
}

fn serve(index: &mut SpaceIndex, reader: &Reader, counters: &Arc<Counters>, job: Job) {
    let (view, Job { request, scope, caller, respond }) = (reader.view(), job);
    let pause = &mut pause_while(counters, |_| caller.strong_count() > 0);
    match super::report(index, &view, (&request, &scope), pause) {
        Ok(None) => {}
        Ok(Some(response)) => respond(Ok((view.revision(), response))),
        Err(error) => {
            *index = SpaceIndex::default();
            respond(Err(error));
        }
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
