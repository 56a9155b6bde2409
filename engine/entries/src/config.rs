//! The configuration of a log: its owner, how it is created, and the limits for memory.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::entry::ENTRY_OVERHEAD;
use crate::error::Error;
use crate::thresholds::MIN_LAG_BYTES;

/// Called once after a storage failure, as the last action of the thread that drives raft.
pub type FailStop = Arc<dyn Fn(&Error) + Send + Sync>;

/// The owner of a log. Stored when the log is created, and checked whenever it is opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Identity {
    /// Cluster ID.
    pub cluster_id: u64,
    /// Member ID; never 0.
    pub member_id: u64,
}

/// A member of a new cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitialMember {
    /// Member ID; never 0.
    pub id: u64,
    /// Passed unchanged to `Apply::apply_conf_change` (etcd: the member's attributes).
    pub context: Bytes,
}

/// How to create the log if none exists.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Bootstrap {
    /// A new cluster: one committed entry per member, at term 1. All members must get the same list, in order.
    New(Vec<InitialMember>),
    /// Like `New`, followed by proposals that another log had committed but its state machine had not applied.
    Restored {
        /// As in `New`.
        members: Vec<InitialMember>,
        /// The proposals, in log order.
        requests: Vec<Bytes>,
    },
    /// An empty log that a leader will fill.
    Join,
    /// Replaces a corrupt log, or the log of a corrupt state. The new log starts where the state, which may be empty,
    /// ends. The member does not vote until it has everything it may have acknowledged, so the others must form a
    /// quorum without it. See [`Status::is_recovering`](crate::Status::is_recovering).
    Recover,
}

/// Memory limits. Each is checked before the memory is allocated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Maximum size of a proposal.
    pub proposal_bytes: usize,
    /// Maximum bytes of proposals in one iteration. A larger proposal gets its own iteration.
    pub batch_bytes: usize,
    /// Maximum number of pending proposals.
    pub pending: usize,
    /// Maximum bytes of pending proposals.
    pub pending_bytes: usize,
    /// Applied entries kept in memory for slow followers.
    pub catch_up_entries: u64,
    /// Maximum bytes of those entries. The oldest are released first.
    pub catch_up_bytes: u64,
    /// Maximum bytes that a leader keeps beyond that, for a follower that is catching up or receiving a snapshot. At
    /// most an eighth of this is in flight to each follower.
    pub lag_bytes: u64,
    /// Bytes of committed entries applied in one iteration.
    pub committed_bytes_per_turn: u64,
}

impl Default for Limits {
    #[inline]
    fn default() -> Limits {
        Limits {
            proposal_bytes: 2 << 20,
            batch_bytes: 1 << 20,
            pending: 100_000,
            pending_bytes: 256 << 20,
            catch_up_entries: 5000,
            catch_up_bytes: 64 << 20,
            lag_bytes: 1 << 30,
            committed_bytes_per_turn: 4 << 20,
        }
    }
}

impl Limits {
    /// The defaults, with pending proposals and the entries kept for followers scaled down for a member that may use
    /// `memory` bytes.
    #[inline]
    pub fn for_memory(memory: u64) -> Limits {
        let defaults = Limits::default();
        Limits {
            pending_bytes: (memory / 8).clamp(8 << 20, defaults.pending_bytes as u64) as usize,
            catch_up_bytes: (memory / 32).clamp(2 << 20, defaults.catch_up_bytes),
            lag_bytes: (memory / 8).clamp(MIN_LAG_BYTES.get(), defaults.lag_bytes),
            ..defaults
        }
    }

    /// These limits, as far as `memory` bytes allow them.
    #[inline]
    pub fn within_memory(&self, memory: u64) -> Limits {
        let allowed = Limits::for_memory(memory).with_proposal_bytes(self.proposal_bytes);
        Limits {
            pending_bytes: self.pending_bytes.min(allowed.pending_bytes),
            catch_up_bytes: self.catch_up_bytes.min(allowed.catch_up_bytes),
            lag_bytes: self.lag_bytes.min(allowed.lag_bytes),
            ..*self
        }
    }

    /// Sets the maximum size of a proposal, and raises `pending_bytes` so that two such proposals fit, up to its default.
    #[must_use]
    #[inline]
    pub fn with_proposal_bytes(self, proposal_bytes: usize) -> Limits {
        let needed = proposal_bytes.saturating_mul(3).min(Limits::default().pending_bytes);
        Limits { proposal_bytes, pending_bytes: self.pending_bytes.max(needed), ..self }
    }

    /// The pending bytes up to which a proposal of `bytes` is accepted, when `waiting` bytes are pending already. Large
    /// proposals leave an eighth to small ones.
    #[inline]
    pub fn pending_bytes_for(&self, bytes: usize, waiting: usize) -> usize {
        let is_limited = bytes > LARGE_PROPOSAL_BYTES && waiting > 0;
        let reserved = if is_limited { self.pending_bytes / 8 } else { 0 };
        self.pending_bytes - reserved
    }

    /// Maximum bytes of entries that a transport should queue for one follower: twice the in-flight window or more.
    pub fn unsent_bytes(&self) -> u64 {
        self.lag_bytes / 4
    }

    /// Maximum bytes of entries in flight to one follower.
    #[inline]
    pub fn inflight_bytes(&self) -> u64 {
        (self.lag_bytes / 8).min(MAX_INFLIGHT_BYTES)
    }

    /// Replaces `catch_up_bytes` while the log is idle and no follower is known to need its entries.
    #[inline]
    pub fn idle_bytes(&self) -> u64 {
        self.catch_up_bytes / 16
    }
}

/// A large proposal leaves a share of the pending bytes to smaller ones. It gains nothing from a shared batch, so it is
/// copied into its own before the queue is locked.
pub const LARGE_PROPOSAL_BYTES: usize = 16 << 10;

/// A larger in-flight window only fills queues.
const MAX_INFLIGHT_BYTES: u64 = 16 << 20;

/// Upper bound on the log's framing around an entry.
const MAX_FRAMING_BYTES: usize = 4096;

/// The configuration of the log, and of raft if the member runs it.
#[derive(Clone)]
pub struct Config {
    /// The member that owns the log.
    pub identity: Identity,
    /// How to create the log if none exists.
    pub bootstrap: Bootstrap,
    /// The log's directory. Must exist, but may be empty.
    pub wal_dir: PathBuf,
    /// Options of the write-ahead log.
    pub wal: wal::Options,
    /// The heartbeat interval.
    pub tick: Duration,
    /// The election timeout, in ticks.
    pub election_ticks: usize,
    /// Shortens the first election timeout by all but two ticks (etcd: `--initial-election-tick-advance`).
    pub advance_election: bool,
    /// Commits the whole log and removes all other members. A learner is promoted, with these bytes as context.
    pub force_new_cluster: Option<Bytes>,
    /// The revision at which a forced member continues, if it may lack committed entries.
    pub revision_after_forcing: Option<u64>,
    /// Memory limits.
    pub limits: Limits,
    /// Seeds election timeouts and ReadIndex contexts. Must differ for every start of every member.
    pub seed: u64,
    /// Handles a storage failure. A server logs it and exits.
    pub fail_stop: FailStop,
}

impl Config {
    /// etcd's defaults: 100 ms heartbeats and an election timeout of 10 ticks.
    pub fn new(
        identity: Identity,
        bootstrap: Bootstrap,
        wal_dir: PathBuf,
        seed: u64,
        fail_stop: FailStop,
    ) -> Config {
        Config {
            identity,
            bootstrap,
            wal_dir,
            wal: wal::Options::default(),
            tick: Duration::from_millis(100),
            election_ticks: 10,
            advance_election: false,
            force_new_cluster: None,
            revision_after_forcing: None,
            limits: Limits::default(),
            seed,
            fail_stop,
        }
    }

    /// Rejects invalid values. Runs before the log is opened.
    pub fn check(&self) -> Result<(), Error> {
        if self.election_ticks < 2 || self.tick.is_zero() {
            return Err(Error::Config("the election timeout must be at least two non-zero ticks".to_owned()));
        }
        let limits = &self.limits;
        if limits.pending == 0 || limits.batch_bytes == 0 {
            return Err(Error::Config("the proposal limits must not be zero".to_owned()));
        }
        // Only a batch must fit. A single proposal that is larger gets a longer segment.
        let max_batch_bytes = limits.batch_bytes + ENTRY_OVERHEAD + MAX_FRAMING_BYTES;
        if max_batch_bytes > self.append_bytes() {
            let why = format!("batches of {max_batch_bytes} bytes need segments of at least twice that");
            return Err(Error::Config(why));
        }
        Ok(())
    }

    /// Converts a duration to ticks, rounding up.
    pub fn ticks_in(&self, time: Duration) -> u64 {
        time.as_millis().div_ceil(self.tick.as_millis().max(1)) as u64
    }

    /// Maximum bytes of entries in one append: half a segment.
    pub fn append_bytes(&self) -> usize {
        usize::try_from(self.wal.segment_bytes / 2).unwrap_or(usize::MAX)
    }
}
