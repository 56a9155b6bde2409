//! Opens and replays the log, or creates a new one.
//!
//! 1. [`LogOpener::begin`] reads the owner from the headers of the segments. Without a log, it creates one.
//! 2. [`LogOpener::replay`] verifies the log, checks that it continues the stored state, and applies committed entries.
//! 3. The resulting [`Log`] has the entries that remain. A store without peers applies them at once (`sole_member.rs`),
//!    and a member of a cluster passes them to raft.
//!
//! All of this assumes that the stored state has only committed entries. A crash during a start is harmless:
//!
//! - Nothing is applied before the whole log is verified. The next start continues after the last state that the replay
//!   has stored (`replay.rs`).
//! - A log that was created but never written is bootstrapped again.
//! - A marker stays until the state and the log agree, so the next start completes the installation of a snapshot.

pub(crate) mod bootstrap;
pub(crate) mod logged_changes;
pub(crate) mod metadata;
mod offline;
pub(crate) mod replay;
pub(crate) mod sole_member;

use std::sync::Arc;

use base::mutants::fault;

use self::metadata::{decode_identity, encode_identity};
use crate::config::{Bootstrap, Config, Identity};
use crate::consistency::LogRange;
use crate::entry::{Entry, HardState, Position, from_wal};
use crate::error::Error;
use crate::markers::{MarkerFile, Markers};
use crate::state_machine::ReplayedState;

/// An opened or newly created log, before the member begins to append to it. The raft driver takes over its fields.
pub struct Log {
    /// The open log.
    pub wal: wal::Wal,
    /// The marker files in its directory.
    pub markers: Markers,
    /// The member and cluster that own it.
    pub identity: Identity,
    /// The position before the first of `entries`.
    pub before: Position,
    /// The entries that are in memory.
    pub entries: Vec<Entry>,
    /// Describes the entries of a long log until the replay reads them.
    unread: Option<wal::Summary>,
    /// See [`wal::Recovered::replaced_commit`].
    replaced_commit: Option<u64>,
    /// The last stored hard state.
    pub hard_state: HardState,
    /// The number of proposals applied during the replay.
    pub replayed: u64,
    /// Makes a learner that has lost acknowledged entries stop, because its recovery would cause an election.
    pub is_replica: bool,
}

/// A log of which only the headers have been read, unless it was just created or verified.
pub struct LogOpener {
    config: Config,
    io: Arc<dyn wal::Io>,
    identity: Identity,
    applied: Position,
    /// Set if the log is already fully open.
    open: Option<Log>,
    /// The headers, if they were read after all writes of an earlier process. Otherwise opening reads them again.
    unopened: Option<wal::UnopenedLog>,
    /// The length of the started segments, if the log is not open.
    unopened_bytes: u64,
}

impl LogOpener {
    /// Finds the log in `config.wal_dir`, or creates one according to `config.bootstrap`. A state with applied entries
    /// but no log has lost data, and is accepted only with [`Bootstrap::Recover`].
    pub fn begin(config: &Config, io: Arc<dyn wal::Io>, applied: Position) -> Result<LogOpener, Error> {
        LogOpener::begin_with(wal::Access::Read, config, io, applied)
    }

    /// Like [`LogOpener::begin`]. With any access but `Read`, it first waits for the writes that a killed process has
    /// left in flight, and the replay does not read the headers again. Nothing else may change the segments until then.
    pub fn begin_with(
        access: wal::Access,
        config: &Config,
        io: Arc<dyn wal::Io>,
        applied: Position,
    ) -> Result<LogOpener, Error> {
        config.check()?;
        let config = config.clone();
        if !exists(&config, &*io)? {
            let log = Log::create(&config, &io, applied)?;
            return Ok(LogOpener::of_open_log(log, config, io, applied));
        }

        let ((metadata, unopened_bytes), unopened) = if access == wal::Access::Read {
            (wal::Wal::read_headers(&config.wal_dir, &io)?, None)
        } else {
            let unopened = wal::UnopenedLog::find(&config.wal_dir, Arc::clone(&io))?;
            (unopened.metadata_and_bytes(), Some(unopened))
        };
        let identity = decode_identity(&metadata.0)?;
        if Markers::read(&config, &io)?.has(MarkerFile::Wiped) {
            return Err(Error::Wiped { member: identity.member_id });
        }
        Ok(LogOpener { config, io, identity, applied, open: None, unopened, unopened_bytes })
    }

    /// Replaces the settings, for a caller that has learned the log's identity. The log's directory must be the same.
    pub fn with_config(self, config: &Config) -> Result<LogOpener, Error> {
        config.check()?;
        Ok(LogOpener { config: config.clone(), ..self })
    }

    /// The member and cluster that own the log.
    pub fn identity(&self) -> Identity {
        self.identity
    }

    /// Rejects a log that belongs to another member or cluster.
    pub fn check_identity(&self, expected: Identity) -> Result<(), Error> {
        if self.identity == expected {
            return Ok(());
        }
        Err(Error::ForeignLog {
            found_member: self.identity.member_id,
            found_cluster: self.identity.cluster_id,
            member: expected.member_id,
            cluster: expected.cluster_id,
        })
    }

    /// Verifies the whole log and checks it against the applied position, without applying anything. For callers that
    /// modify files before they have a state machine.
    pub fn verify(self) -> Result<LogOpener, Error> {
        let config = self.config.clone();
        let io = Arc::clone(&self.io);
        let applied = self.applied;
        let log = self.finish()?;
        log.check_state(applied)?;
        Ok(LogOpener::of_open_log(log, config, io, applied))
    }

    fn of_open_log(log: Log, config: Config, io: Arc<dyn wal::Io>, applied: Position) -> LogOpener {
        let identity = log.identity;
        LogOpener { config, io, identity, applied, open: Some(log), unopened: None, unopened_bytes: 0 }
    }

    /// Reads and verifies the whole log. Keeps its entries unless it is long, which saves the replay a second read.
    fn finish(self) -> Result<Log, Error> {
        let is_long = self.is_long();
        let LogOpener { config, io, identity, applied, open, unopened, .. } = self;
        if let Some(log) = open {
            return Ok(log);
        }
        let unopened = match unopened {
            Some(unopened) => unopened,
            None => wal::UnopenedLog::find(&config.wal_dir, Arc::clone(&io))?,
        };
        let options = config.wal.clone();
        if !is_long {
            let (wal, recovered) = unopened.open(options)?;
            return Log::from_recovered(&config, &io, identity, wal, recovered, None, applied);
        }
        let (wal, recovered, summary) = unopened.open_without_entries(options)?;
        let has_entries = summary.last_index > summary.start.index;
        let unread = has_entries.then_some(summary);
        Log::from_recovered(&config, &io, identity, wal, recovered, unread, applied)
    }

    /// Whether the log may have more entries than a running member keeps in memory, so that `replay` stores the state.
    pub fn is_long(&self) -> bool {
        match &self.open {
            Some(log) => log.unread.is_some(),
            None => self.unopened_bytes > self.config.limits.lag_bytes,
        }
    }

    /// Verifies the whole log, checks that it continues `state`, and then applies committed entries. Those from the first
    /// membership change on, or for which the state has no memory, may remain.
    ///
    /// After an error, discard `state`. Nothing of it has been stored, unless the log [is long](LogOpener::is_long).
    pub fn replay<S: ReplayedState>(self, state: &mut S) -> Result<Log, Error> {
        let config = self.config.clone();
        self.finish()?.replay(&config, state)
    }
}

impl Log {
    /// From now on, compresses the entries whose data `filter` accepts.
    pub fn compress(&mut self, filter: wal::CompressionFilter) {
        self.wal.compress(filter);
    }

    /// Creates a log that starts after `applied`.
    fn create(config: &Config, io: &Arc<dyn wal::Io>, applied: Position) -> Result<Log, Error> {
        let recovers = config.bootstrap == Bootstrap::Recover;
        if applied.index > 0 && !recovers {
            return Err(Error::LogBehindState { applied: applied.index, last: 0 });
        }

        // The marker comes first. Otherwise a crash could leave a log that looks complete, and the member would vote.
        let mut markers = Markers::read(config, io)?;
        fault!(Mutant::DamageIgnored, let recovers = false);
        if recovers {
            markers.set(MarkerFile::Recovering)?;
        }

        let identity = config.identity;
        let metadata = wal::Metadata(encode_identity(identity));
        let wal = wal::Wal::create(&config.wal_dir, Arc::clone(io), metadata, applied, config.wal.clone())?;
        let mut log = Log {
            wal,
            identity,
            markers,
            before: applied,
            entries: Vec::new(),
            unread: None,
            replaced_commit: None,
            hard_state: HardState::default(),
            replayed: 0,
            is_replica: false,
        };
        log.bootstrap(&config.bootstrap)?;
        Ok(log)
    }

    /// Takes a log that `graven-wal` has opened, and completes the work that a crash has interrupted.
    fn from_recovered(
        config: &Config,
        io: &Arc<dyn wal::Io>,
        identity: Identity,
        wal: wal::Wal,
        recovered: wal::Recovered,
        unread: Option<wal::Summary>,
        applied: Position,
    ) -> Result<Log, Error> {
        if decode_identity(&recovered.metadata.0)? != identity {
            return Err(Error::Metadata("its segments belong to different members".to_owned()));
        }
        if let Some(torn) = &recovered.torn_tail {
            tracing::warn!(
                name: "starting",
                ?torn,
                "truncated a torn, unacknowledged write at the end of the log"
            );
        }

        let hard_state = recovered.hard_state;
        let mut log = Log {
            wal,
            identity,
            markers: Markers::read(config, io)?,
            before: recovered.start,
            entries: recovered.entries.into_iter().map(from_wal).collect::<Result<_, Error>>()?,
            unread,
            replaced_commit: recovered.replaced_commit,
            hard_state: hard_state.unwrap_or_default(),
            replayed: 0,
            is_replica: false,
        };

        // The process crashed right after it created the log.
        let was_never_written = log.last_index() == log.before.index && hard_state.is_none();
        if was_never_written && applied == log.before {
            log.bootstrap(&config.bootstrap)?;
        }

        // The process crashed after it replaced the state by a snapshot, and before it restarted the log.
        let was_installing = log.markers.has(MarkerFile::Installing(applied));
        if was_installing && log.term_at(applied.index) != Some(applied.term) {
            log.finish_snapshot_install(applied)?;
        }
        Ok(log)
    }

    /// Restarts the log after the snapshot at `at`, which the state has already.
    fn finish_snapshot_install(&mut self, at: Position) -> Result<(), Error> {
        let leader_term = self.markers.term_of_installation(at.index).unwrap_or(at.term);
        if self.hard_state.term < leader_term {
            self.hard_state.term = leader_term;
            // The vote was for the earlier term.
            self.hard_state.vote = 0;
        }
        self.hard_state.commit = at.index;
        self.before = at;
        self.entries = Vec::new();
        self.unread = None;
        self.replaced_commit = None;
        Ok(self.wal.reset(at, &[], self.hard_state)?)
    }

    /// Rejects a state that this log does not continue.
    fn check_state(&self, applied: Position) -> Result<(), Error> {
        let range = LogRange { before: self.before, last: self.last_index(), commit: self.hard_state.commit };
        range.check_state(applied, |index| self.term_at(index).expect("the index is within the log"))?;
        if let Some(index) = self.replaced_commit.filter(|&index| index > applied.index) {
            let why = format!("entry {index} was committed, but is replaced later in the log");
            return Err(Error::Malformed { what: "log", why });
        }
        Ok(())
    }

    fn last_index(&self) -> u64 {
        match &self.unread {
            Some(summary) => summary.last_index,
            None => self.entries.last().map_or(self.before.index, |entry| entry.index),
        }
    }

    fn term_at(&self, index: u64) -> Option<u64> {
        if let Some(summary) = &self.unread {
            return summary.term_at(index);
        }
        if index == self.before.index {
            return Some(self.before.term);
        }
        let offset = index.checked_sub(self.before.index + 1)?;
        let entry = self.entries.get(usize::try_from(offset).ok()?)?;
        Some(entry.term)
    }
}

impl std::fmt::Debug for Log {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Log")
            .field("identity", &self.identity)
            .field("before", &self.before)
            .finish_non_exhaustive()
    }
}

fn exists(config: &Config, io: &dyn wal::Io) -> Result<bool, Error> {
    let dir = &config.wal_dir;
    let failed = |source| wal::Error::Io { operation: "list", path: dir.clone(), offset: 0, source };
    Ok(wal::exists(dir, io).map_err(failed)?)
}
