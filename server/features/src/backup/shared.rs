//! The settings and state that the log shipper and the checkpointer share.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use tracing::{info, warn};

use crate::backup::buffer::{ChangeBuffer, Entries};
use crate::backup::clock::{Clock, micros};
use crate::backup::descent::Anchor;
use crate::backup::digest::Digest;
use crate::backup::head::Head;
use crate::backup::location::{Location, Risk};
use crate::backup::point::{Point, Time};
use crate::backup::remote::Remote;
use crate::backup::schedule::{MAX_HEAD_INTERVAL, MAX_ROUND_INTERVAL};
use crate::backup::timeline::Timeline;
use crate::backup::upload_requests::UploadRequests;
use crate::backup::{Error, secrets};

/// A persistent failure is logged at this interval.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// The operator's settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// Where to store the backup.
    pub location: Location,
    /// How far the backup may lag. The log is uploaded twice in this time.
    pub max_lag: Duration,
    /// Maximum time between two checkpoints.
    pub checkpoint_interval: Duration,
    /// How far back every state stays restorable.
    pub retention: Duration,
}

/// The member whose store is backed up.
pub struct Member {
    /// Cluster ID.
    pub cluster_id: u64,
    /// Member ID.
    pub member_id: u64,
    /// The file in the data directory that stores the history's name.
    pub history_file: PathBuf,
    /// The time within which a deposed leader learns that it was deposed.
    pub doubt: Duration,
    /// Returns the current role.
    pub role: Box<dyn Fn() -> Role + Send + Sync>,
}

/// A member's raft role. The leader writes the backup; the others track it so that they can take over.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Role {
    /// The member's term, or 0 while it knows no leader.
    pub term: u64,
    /// Whether the member believes that it leads.
    pub leads: bool,
}

/// The backup's status. Counters cover only this process.
#[derive(Clone, Copy, Debug, Default)]
pub struct Health {
    /// The newest restorable state, written by any member. Its time is the last at which it was known to be current.
    pub restorable: Option<Point>,
    /// `restorable` is recent, this member's last requests to the store succeeded, and no volume seems to be missing.
    pub is_healthy: bool,
    /// Whether this member writes the backup.
    pub is_writer: bool,
    /// Bytes in memory that are not known to be stored.
    pub buffered_bytes: usize,
    /// Compressed bytes uploaded.
    pub written_bytes: u64,
    /// Checkpoints completed.
    pub checkpoints: u64,
    /// Rounds that failed.
    pub failures: u64,
    /// Gaps caused by entries that were lost before they could be stored.
    pub gaps: u64,
}

/// What the threads of one backup share.
pub(crate) struct BackupState {
    pub(crate) options: Options,
    pub(crate) member: Member,
    pub(crate) buffer: ChangeBuffer,
    pub(crate) is_stopping: AtomicBool,
    pub(crate) upload_requests: Arc<UploadRequests>,
    sessions: AtomicU64,
    state: Mutex<State>,
}

#[derive(Default)]
pub(crate) struct State {
    /// Present while this member is the writer.
    pub(crate) session: Option<WriterSession>,
    /// Only its counters are kept here.
    pub(crate) health: Health,
    pub(crate) freshness: Freshness,
    /// As of the last round.
    pub(crate) risk: Option<Risk>,
    /// This process has created the parent of the backup's directory. Together with a risk, that indicates a missing volume.
    pub(crate) has_created_parent: bool,
    /// For each failing task, when the failure was last logged.
    failing: [Option<Instant>; 3],
}

/// A period in which this member writes the log without a gap.
#[derive(Clone, Debug)]
pub(crate) struct WriterSession {
    pub(crate) history: String,
    pub(crate) term: u64,
    pub(crate) id: u64,
    /// The log is stored up to this point.
    pub(crate) stored: Point,
    /// The digest up to `stored`.
    pub(crate) digest: Digest,
    pub(crate) timeline: Timeline,
    /// A checkpoint that reaches `stored` is known to exist.
    pub(crate) has_checkpoint: bool,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Task {
    Log,
    Checkpoints,
    /// Its failures do not endanger the backup, and are normal in a locked bucket.
    Retention,
}

impl BackupState {
    pub(crate) fn new(options: Options, member: Member, buffer: ChangeBuffer) -> BackupState {
        buffer.go_live();
        BackupState {
            options,
            member,
            buffer,
            is_stopping: AtomicBool::new(false),
            upload_requests: Arc::default(),
            sessions: AtomicU64::new(0),
            state: Mutex::default(),
        }
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        base::threads::lock(&self.state)
    }

    pub(crate) fn session(&self) -> Option<WriterSession> {
        self.state().session.clone()
    }

    /// Returns a session that starts at `end` and is not yet the current one.
    pub(crate) fn new_session(
        &self,
        history: String,
        term: u64,
        end: Anchor,
        timeline: Timeline,
    ) -> WriterSession {
        let (id, Anchor { point: stored, digest }) = (self.sessions.fetch_add(1, Ordering::Relaxed), end);
        WriterSession { history, term, id, stored, digest, timeline, has_checkpoint: false }
    }

    /// Makes the shipper's progress visible to the checkpointer and to later rounds.
    pub(crate) fn publish_session(&self, session: &WriterSession) {
        self.update_session(session, |now| {
            (now.stored, now.digest, now.timeline) =
                (session.stored, session.digest, session.timeline.clone());
        });
    }

    /// The newest restorable state, in history time.
    pub(crate) fn restorable(&self) -> Option<Point> {
        self.state().freshness.restorable()
    }

    pub(crate) fn update_session(&self, session: &WriterSession, change: impl FnOnce(&mut WriterSession)) {
        self.state().session.as_mut().filter(|now| now.id == session.id).map(change);
    }

    pub(crate) fn put(&self, remote: &Remote, name: &str, contents: &[u8]) -> Result<(), Error> {
        let secrets = secrets::find(name, contents, &remote.secret_prefixes);
        let bytes = remote.put(name, contents, &secrets)?;
        self.state().health.written_bytes += bytes;
        Ok(())
    }

    /// Examines the file system of a directory, which a mount may change at any time, and logs a change.
    pub(crate) fn update_risk(&self) {
        let directories = self.options.location.directory().zip(self.member.history_file.parent());
        // The round reports a directory that it cannot reach.
        let Some(Ok(risk)) = directories.map(|(directory, data)| Risk::of(directory, data)) else { return };
        if std::mem::replace(&mut self.state().risk, risk) == risk {
            return;
        }
        let url = &self.options.location;
        match risk {
            Some(risk) => warn!(
                %url,
                file_system = risk.name(),
                "the backup is on {}; mount its volume, or set --backup-url to another disk or a bucket",
                risk.description()
            ),
            None => info!(%url, "the backup is on a file system of its own"),
        }
    }

    /// Counts and logs the result of a round.
    pub(crate) fn report(&self, task: Task, error: Option<&Error>) {
        let mut state = self.state();
        state.health.failures += u64::from(error.is_some());
        let last_logged = &mut state.failing[task as usize];
        match error {
            Some(error) if last_logged.is_none_or(|last_logged| last_logged.elapsed() >= LOG_INTERVAL) => {
                *last_logged = Some(Instant::now());
                match task {
                    Task::Retention => {
                        warn!(%error, "cannot delete expired objects of the backup; they are kept")
                    }
                    _ => warn!(?task, %error, "backup failed; the member keeps running and retries"),
                }
            }
            None if last_logged.is_some() => {
                *last_logged = None;
                info!(?task, "backup has recovered");
            }
            _ => {}
        }
    }

    pub(crate) fn health(&self) -> Health {
        let (clock, has_leader) = (&self.buffer.clock, (self.member.role)().term != 0);
        let now = clock.uptime();
        let recent = self.buffer.recent();
        let (index, buffered_bytes) = (recent.end().index, recent.total_bytes());
        drop(recent);
        let mut state = self.state();
        if has_leader {
            state.freshness.confirm(index, now);
        }
        let (is_writer, age) = (state.session.is_some(), state.freshness.age(now));
        // Followers see the writer's progress one round later.
        let max_age = micros(self.options.max_lag).saturating_mul(if is_writer { 1 } else { 2 });
        let is_failing =
            [Task::Log, Task::Checkpoints].iter().any(|task| state.failing[*task as usize].is_some());
        let lacks_volume = state.has_created_parent && state.risk.is_some();
        let restorable = state.freshness.restorable().zip(age);
        Health {
            restorable: restorable.map(|(point, age)| Point { time: clock.wall().plus(-age), ..point }),
            is_healthy: age.is_some_and(|age| age <= max_age) && !is_failing && !lacks_volume,
            is_writer,
            buffered_bytes,
            ..state.health
        }
    }
}

/// The age of the newest restorable state. It is measured in uptime, and needs no request while the cluster is idle.
#[derive(Default)]
pub(crate) struct Freshness {
    /// As the newest head names it, with the last uptime at which it was known to be the cluster's current state.
    restorable: Option<(Point, Time)>,
    head_end: Point,
    /// Until this uptime, the member's own state stands for the cluster's. Each new head extends it.
    trusts_own_state_until: Time,
}

impl Freshness {
    pub(crate) fn restorable(&self) -> Option<Point> {
        self.restorable.map(|(point, _)| point)
    }

    /// Records a head of this member's history, before the entries up to its end are released.
    pub(crate) fn record(&mut self, head: &Head, recent: &Entries, clock: &dyn Clock) {
        let now = clock.uptime();
        if std::mem::replace(&mut self.head_end, head.end) != head.end
            || self.trusts_own_state_until == Time(0)
        {
            self.trusts_own_state_until = now.plus(micros(2 * (MAX_HEAD_INTERVAL + MAX_ROUND_INTERVAL)));
        }
        let before = self.restorable;
        self.restorable = head.restorable.map(|point| {
            let current_at = match recent.applied_after(point) {
                Some(next) => next,
                None if head.timeline.is_of_this_boot(clock) => {
                    now.plus(point.time.minus(head.timeline.now(clock)))
                }
                None => now.plus(head.timeline.to_wall(point.time).minus(clock.wall())),
            };
            let known = before.filter(|(known, _)| known.index <= point.index);
            (point, known.map_or(current_at, |(_, at)| at.max(current_at)).min(now))
        });
    }

    /// For a member that is behind the backup, or has no history.
    pub(crate) fn distrust_own_state(&mut self) {
        self.trusts_own_state_until = Time(0);
    }

    /// Records that the member, which has a leader, had applied nothing after `index` at the uptime `now`.
    pub(crate) fn confirm(&mut self, index: u64, now: Time) {
        if let Some((point, current_at)) = &mut self.restorable
            && point.index >= index
            && now < self.trusts_own_state_until
        {
            *current_at = now.max(*current_at);
        }
    }

    /// In microseconds.
    pub(crate) fn age(&self, now: Time) -> Option<i64> {
        self.restorable.map(|(_, current_at)| now.minus(current_at).max(0))
    }
}
