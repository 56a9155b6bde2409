//! What a member needs from outside the process: time, peers and threads. A server gets them from the system, tokio and
//! the peer transport. The simulation supplies its own, and so runs the same tasks.
//!
//! No other file of `member`, `tasks` or `services` reads the system's clocks.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use base::threads;
use features::witness::{Location, Problem, Seen, Store};
use peers::{Peers, Request, Response};
use rustix::time::{ClockId, clock_gettime};

use crate::Member;

pub(crate) type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

pub(crate) trait Environment: Send + Sync {
    fn now(&self) -> Instant;

    /// The time since some fixed moment. Unlike [`Environment::now`], it also advances while the machine is suspended.
    fn boot_time(&self) -> Duration;

    /// The time since 1970.
    fn unix_time(&self) -> Duration;

    fn sleep(&self, duration: Duration) -> BoxFuture<()>;

    /// `None` if the request fails or takes longer than `limit`.
    fn request(&self, peer: u64, request: Request, limit: Duration) -> BoxFuture<Option<Response>>;

    /// The connections to the peers, if they are real ones.
    fn peers(&self) -> Option<&Peers> {
        None
    }

    /// Runs work that is too slow for the thread of the tasks.
    fn run_blocking(&self, work: Box<dyn FnOnce() + Send>);

    /// The same for a short call, which must not wait behind long jobs.
    fn run_io(&self, work: Box<dyn FnOnce() + Send>) {
        self.run_blocking(work);
    }

    /// With `None` there is a read thread for each loop.
    fn max_read_threads(&self) -> Option<usize> {
        None
    }

    /// `None` if this member cannot have a witness.
    fn witness_host(&self) -> Option<Arc<dyn WitnessHost>> {
        None
    }
}

/// The stores of witnesses, and the member's files for its own. A write is durable when it returns. The defaults suit a
/// member without a data directory.
pub(crate) trait WitnessHost: Send + Sync {
    /// Does no I/O.
    fn open(&self, location: &Location) -> Arc<dyn Store>;

    /// A number that changes when a file with credentials for this URL changes.
    fn credentials_version(&self, _url: &str, _unix_time: Duration) -> Result<u64, Problem> {
        Ok(0)
    }

    /// A random number.
    fn new_instance(&self) -> u64;

    /// The default if none is stored.
    fn load_seen(&self) -> Seen;

    fn save_seen(&self, seen: &Seen) -> io::Result<()>;

    /// Whether the directory had the format of a member with a witness at the start.
    fn had_format(&self) -> bool {
        false
    }

    fn set_format(&self, _has_witness: bool) -> io::Result<()> {
        Ok(())
    }

    /// Records whether the peer has every committed entry, so that this member may repair itself.
    fn set_two_copies(&self, _has_two_copies: bool) -> io::Result<()> {
        Ok(())
    }
}

/// The environment of a server. Its futures must run on a tokio runtime.
#[derive(Default)]
pub(crate) struct ServerEnvironment {
    pub(crate) peers: Option<Peers>,
    pub(crate) witness_host: Option<Arc<dyn WitnessHost>>,
    pub(crate) max_read_threads: Option<usize>,
}

impl Environment for ServerEnvironment {
    fn now(&self) -> Instant {
        Instant::now()
    }

    fn boot_time(&self) -> Duration {
        Duration::try_from(clock_gettime(ClockId::Boottime)).expect("the time since the boot is not negative")
    }

    fn unix_time(&self) -> Duration {
        base::text::since_epoch()
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<()> {
        Box::pin(tokio::time::sleep(duration))
    }

    fn request(&self, peer: u64, request: Request, limit: Duration) -> BoxFuture<Option<Response>> {
        let peers = self.peers.clone();
        Box::pin(async move {
            let response = peers?.request(peer, &request, limit).await;
            response
                .inspect_err(
                    |error| tracing::debug!(peer = format!("{peer:x}"), %error, "failed to reach peer"),
                )
                .ok()
        })
    }

    fn peers(&self) -> Option<&Peers> {
        self.peers.as_ref()
    }

    fn run_blocking(&self, work: Box<dyn FnOnce() + Send>) {
        threads::jobs().run(work);
    }

    fn run_io(&self, work: Box<dyn FnOnce() + Send>) {
        threads::io().run(work);
    }

    fn max_read_threads(&self) -> Option<usize> {
        self.max_read_threads
    }

    fn witness_host(&self) -> Option<Arc<dyn WitnessHost>> {
        self.witness_host.clone()
    }
}

impl Member {
    /// The time for timeouts and latencies. Leases use the lessor's clock.
    pub(crate) fn now(&self) -> Instant {
        self.environment.now()
    }

    pub(crate) fn elapsed(&self, since: Instant) -> Duration {
        self.now().saturating_duration_since(since)
    }

    pub(crate) async fn sleep(&self, duration: Duration) {
        self.environment.sleep(duration).await;
    }

    /// For work that is too slow for the thread of the tasks. `None` if the member stops first. Work that has not
    /// started is dropped with its task.
    pub(crate) async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        let (sender, result) = tokio::sync::oneshot::channel();
        self.environment.run_blocking(Box::new(move || {
            if !sender.is_closed() {
                _ = sender.send(work());
            }
        }));
        result.await.ok()
    }

    /// `None` if `work` takes longer than `limit`.
    pub(crate) async fn within<T>(&self, limit: Duration, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            result = work => Some(result),
            () = self.sleep(limit) => None,
        }
    }
}
