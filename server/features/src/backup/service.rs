//! Starts and stops the two backup threads. A running member never waits for them.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel, sync_channel};
use std::thread::{self, Thread};
use std::time::Duration;

use base::threads::{self, Kind};
use tracing::{info, warn};

use crate::backup::archive::Archive;
use crate::backup::backoff::RetryPolicy;
use crate::backup::buffer::ChangeBuffer;
use crate::backup::checkpointer::Checkpointer;
use crate::backup::history::HistoryRange;
use crate::backup::location::Risk;
use crate::backup::object::Key;
use crate::backup::remote::Remote;
use crate::backup::shared::{BackupState, Health, Member, Options, Task};
use crate::backup::shipper::Shipper;
use crate::backup::upload_requests::Uploader;
use crate::backup::{Error, clock};

/// How often the threads check for due work.
const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// After this many polls without new entries, the interval grows to a twentieth of the maximum lag, up to the limit.
const POLLS_BEFORE_IDLE: u32 = 40;
const MAX_IDLE_INTERVAL: Duration = Duration::from_millis(500);
/// How long a stopping member waits for its last entries to be stored.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(5);
/// The next round repeats a failed upload of the log, so its requests are retried only briefly.
pub(crate) const LOG_RETRY_PERIOD: Duration = Duration::from_secs(2);
/// A checkpoint starts over after a failed part, so each part is retried for longer.
pub(crate) const CHECKPOINT_RETRY_PERIOD: Duration = Duration::from_secs(120);

/// A backup with validated settings that has not done any I/O yet.
pub struct Prepared {
    options: Options,
    encrypted: bool,
    for_log: Remote,
    for_checkpoints: Remote,
}

/// A running backup. Dropping it uploads the remaining entries, for at most a few seconds.
pub struct Backup {
    shared: Arc<BackupState>,
    shipping: Thread,
    ended: Receiver<()>,
}

impl Prepared {
    /// Fails only for invalid settings, never for an unreachable store.
    pub fn new(options: Options, key: Option<Key>) -> Result<Prepared, Error> {
        let remote = |period| {
            Remote::new(
                options.location.clone(),
                key.clone(),
                RetryPolicy::new(clock::system(), period, |_| {}),
            )
            .map(Remote::without_threads)
        };
        let (for_log, for_checkpoints) = (remote(LOG_RETRY_PERIOD)?, remote(CHECKPOINT_RETRY_PERIOD)?);
        Ok(Prepared { for_log, for_checkpoints, encrypted: key.is_some(), options })
    }

    /// Keeps the keys with these prefixes, and their values, out of compression, as passwords always are.
    #[must_use]
    pub fn with_secret_prefixes(mut self, prefixes: &[Vec<u8>]) -> Prepared {
        self.for_log.secret_prefixes = prefixes.to_vec();
        self.for_checkpoints.secret_prefixes = prefixes.to_vec();
        self
    }

    /// Reads the restorable range that this cluster has written last. Its requests end once `is_abandoned` holds, and
    /// the result then means nothing.
    pub fn newest_range(
        self,
        cluster_id: u64,
        is_abandoned: impl Fn() -> bool + Send + Sync + 'static,
    ) -> Result<Option<HistoryRange>, Error> {
        let archive = Archive::read(self.for_log.abandoned_if(is_abandoned), clock::system(), None)?;
        let is_own =
            |range: &HistoryRange| !range.is_gap && archive.cluster_id(&range.history) == Some(cluster_id);
        Ok(archive.ranges().into_iter().filter(is_own).max_by_key(|range| range.to.time))
    }

    /// Starts the threads. Call it after the member has replayed its log.
    pub fn start(self, member: Member, buffer: ChangeBuffer) -> Result<Backup, Error> {
        let Prepared { options, encrypted, for_log, for_checkpoints } = self;
        info!(url = %options.location, encrypted, max_lag = ?options.max_lag, "continuous backup is on; this member writes it only while it leads");
        let shared = Arc::new(BackupState::new(options, member, buffer));
        let (running, ended) = channel();
        let (poll, polls) = sync_channel(1);
        let mut shipper = Shipper::new(Arc::clone(&shared), for_log);
        let mut checkpointer = Checkpointer::new(Arc::clone(&shared), for_checkpoints);
        let own = Arc::clone(&shared);
        let shipping = threads::spawn(Kind::Backup, move || {
            let mut pace = Pace::default();
            while !own.is_stopping.load(Ordering::Relaxed) {
                shipper.poll();
                // One poll that waits is enough.
                let _ = poll.try_send(());
                thread::park_timeout(pace.next_interval(&own.buffer, own.options.max_lag));
            }
            own.report(Task::Log, shipper.finish().err().as_ref());
            drop(poll);
        })?;
        let backup = Backup { shared, shipping: shipping.thread().clone(), ended };
        threads::spawn(Kind::Backup, move || {
            let _running = running;
            // The timeout is for a long upload of the other thread.
            while polls.recv_timeout(2 * MAX_IDLE_INTERVAL) != Err(RecvTimeoutError::Disconnected) {
                checkpointer.poll();
            }
            checkpointer.poll();
        })?;
        Ok(backup)
    }
}

/// Slows the polls down while the member applies nothing.
#[derive(Default)]
struct Pace {
    index: u64,
    polls_without_entries: u32,
}

impl Pace {
    /// After a long interval is returned, the next batch unparks the current thread.
    fn next_interval(&mut self, buffer: &ChangeBuffer, max_lag: Duration) -> Duration {
        let is_idle = self.polls_without_entries >= POLLS_BEFORE_IDLE;
        if is_idle {
            buffer.unpark_at_next_batch();
        }
        let index = buffer.recent().end().index;
        if std::mem::replace(&mut self.index, index) != index {
            self.polls_without_entries = 0;
        } else if is_idle {
            return (max_lag / 20).clamp(POLL_INTERVAL, MAX_IDLE_INTERVAL);
        } else {
            self.polls_without_entries += 1;
        }
        POLL_INTERVAL
    }
}

impl Backup {
    /// Returns a function that reads the current health.
    pub fn health_reader(&self) -> impl Fn() -> Health + Send + Sync + use<> {
        let shared = Arc::clone(&self.shared);
        move || shared.health()
    }

    /// Returns a function that reads the risk of the backup's directory, without I/O.
    pub fn risk_reader(&self) -> impl Fn() -> Option<Risk> + Send + Sync + use<> {
        let shared = Arc::clone(&self.shared);
        move || shared.state().risk
    }

    /// Returns a handle with which a leader requests uploads.
    pub fn uploader(&self) -> Uploader {
        Uploader { requests: Arc::clone(&self.shared.upload_requests), shipping: self.shipping.clone() }
    }
}

impl Drop for Backup {
    fn drop(&mut self) {
        self.shared.is_stopping.store(true, Ordering::Relaxed);
        self.shipping.unpark();
        if self.ended.recv_timeout(SHUTDOWN_GRACE) == Err(RecvTimeoutError::Timeout) {
            warn!(waited = ?SHUTDOWN_GRACE, "stopping before the backup has finished writing");
        }
    }
}
