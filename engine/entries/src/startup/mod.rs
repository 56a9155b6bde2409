//! Startup: opens and replays the log, or bootstraps a new one.

pub(crate) mod logged_changes;
pub(crate) mod long_log;
mod offline;
pub(crate) mod replay;
pub(crate) mod sole_member;

use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use mutants::fault;

use crate::config::{Bootstrap, Config, Identity, InitialMember};
use crate::consistency::LogRange;
use crate::entry::{Entry, EntryKind, HardState, Position, from_wal, hard_state_to_wal, to_wal};
use crate::error::Error;
use crate::markers::{MarkerFile, Markers};
use crate::membership::{MembershipChange, MembershipKind};
use crate::startup::replay::Replay;
use crate::state_machine::ReplicatedState;

const MAX_BOOTSTRAP_BATCH_BYTES: usize = 1 << 20;

/// An opened or newly created log, before the driver starts.
pub struct Log {
    wal: wal::Wal,
    markers: Markers,
    identity: Identity,
    before: Position,
    entries: Vec<Entry>,
    /// Describes the entries of a long log until they are read: see `long_log`.
    unread: Option<wal::Summary>,
    hard_state: HardState,
    replayed: u64,
    is_forced_learner: bool,
    is_replica: bool,
}

/// The contents of a [`Log`].
#[non_exhaustive]
pub struct LogParts {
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
    /// The last stored hard state.
    pub hard_state: HardState,
    /// See [`Log::mark_forced_learner`].
    pub is_forced_learner: bool,
    /// See [`Log::mark_replica`].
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
    /// The length of the started segments, if the log is not open.
    unopened_bytes: u64,
}

impl LogOpener {
    /// Finds the log in `config.wal_dir`, or creates one according to `config.bootstrap`. A state with applied entries
    /// but no log has lost data, and is accepted only with [`Bootstrap::Recover`].
    pub fn begin(config: &Config, io: Arc<dyn wal::Io>, applied: Position) -> Result<LogOpener, Error> {
        config.check()?;
        let config = config.clone();
        if exists(&config, &*io)? {
            let (metadata, unopened_bytes) = wal::Wal::read_headers(&config.wal_dir, &io)?;
            let identity = decode_identity(&metadata.0)?;
            if Markers::read(&config, &io)?.has(MarkerFile::Wiped) {
                return Err(Error::Wiped { member: identity.member_id });
            }
            return Ok(LogOpener { config, io, identity, applied, open: None, unopened_bytes });
        }
        let recovers = config.bootstrap == Bootstrap::Recover;
        if applied.index > 0 && !recovers {
            return Err(Error::LogBehindState { applied: applied.index, last: 0 });
        }
        let mut markers = Markers::read(&config, &io)?;
        fault!(Mutant::DamageIgnored, let recovers = false);
        if recovers {
            markers.set(MarkerFile::Recovering)?;
        }
        let identity = config.identity;
        let metadata = wal::Metadata(encode_identity(identity));
        let start = wal::Start { index: applied.index, term: applied.term };
        let wal = wal::Wal::create(&config.wal_dir, Arc::clone(&io), metadata, start, config.wal.clone())?;
        let mut log = Log {
            wal,
            identity,
            markers,
            before: applied,
            entries: Vec::new(),
            unread: None,
            hard_state: HardState::default(),
            replayed: 0,
            is_forced_learner: false,
            is_replica: false,
        };
        log.bootstrap(&config.bootstrap)?;
        Ok(LogOpener { config, io, identity, applied, open: Some(log), unopened_bytes: 0 })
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
        Ok(LogOpener { config, io, identity: log.identity, applied, open: Some(log), unopened_bytes: 0 })
    }

    /// Reads and verifies the whole log.
    fn finish(self) -> Result<Log, Error> {
        let is_long = self.is_long();
        let LogOpener { config, io, identity, applied, open, .. } = self;
        if let Some(log) = open {
            return Ok(log);
        }
        let dir = &config.wal_dir;
        let options = config.wal.clone();
        let (wal, recovered, unread) = if is_long {
            let (wal, recovered, summary) = wal::Wal::open_without_entries(dir, Arc::clone(&io), options)?;
            (wal, recovered, Some(summary).filter(|summary| summary.last_index > summary.start.index))
        } else {
            let (wal, recovered) = wal::Wal::open(dir, Arc::clone(&io), options)?;
            (wal, recovered, None)
        };
        Log::from_recovered(&config, &io, identity, wal, recovered, unread, applied)
    }

    /// Whether the log may have more entries than a running member keeps in memory, so that `replay` stores the state.
    #[doc(hidden)]
    pub fn is_long(&self) -> bool {
        match &self.open {
            Some(log) => log.unread.is_some(),
            None => self.unopened_bytes > self.config.limits.lag_bytes,
        }
    }

    /// Verifies the whole log, and applies committed entries to `state` while the rest is still being read. Checks the
    /// log against the state both before and after the replay. A log that is already open is left to the driver.
    ///
    /// After an error, discard `state`. Nothing of it has been stored, because `run_maintenance` is not called. The
    /// exception is a log longer than [`Limits::lag_bytes`](crate::Limits::lag_bytes), which is verified first. The
    /// state is then stored while the entries are applied.
    pub fn replay<S: ReplicatedState>(self, state: &mut S) -> Result<Log, Error> {
        if self.open.is_some() || self.is_long() {
            let config = self.config.clone();
            return self.finish()?.read_entries(&config, state);
        }
        let LogOpener { config, io, identity, .. } = self;
        let applied = state.last_applied();
        let mut replay = Replay::new(state);
        let on_batch = &mut |batch| replay.on_batch(batch);
        let (wal, recovered) = wal::Wal::open_streaming(
            &config.wal_dir,
            Arc::clone(&io),
            config.wal.clone(),
            applied.index,
            on_batch,
        )?;
        let log = Log::from_recovered(&config, &io, identity, wal, recovered, None, applied)?;
        log.check_state(applied)?;
        let replayed = replay.finish(|index| log.term_at(index))?;
        Ok(Log { replayed, ..log })
    }
}

impl Log {
    /// The number of proposals applied during the replay.
    pub fn replayed(&self) -> u64 {
        self.replayed
    }

    /// From now on, compresses the entries whose data `filter` accepts.
    #[doc(hidden)]
    pub fn compress(&mut self, filter: wal::CompressionFilter) {
        self.wal.compress(filter);
    }

    /// Makes [`Config::force_new_cluster`] record that committed entries may be lost, as it does with a witness.
    #[doc(hidden)]
    pub fn mark_forced_learner(&mut self) {
        fault!(OperatorFault::ReusesRevisions, return);
        self.is_forced_learner = true;
    }

    /// Makes a learner that has lost acknowledged entries stop, because its recovery would cause an election.
    #[doc(hidden)]
    pub fn mark_replica(&mut self) {
        self.is_replica = true;
    }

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
        let hard_state =
            recovered.hard_state.map(|hs| HardState { term: hs.term, vote: hs.vote, commit: hs.commit });
        let mut log = Log {
            wal,
            identity,
            markers: Markers::read(config, io)?,
            before: Position { index: recovered.start.index, term: recovered.start.term },
            entries: recovered.entries.into_iter().map(from_wal).collect::<Result<_, Error>>()?,
            unread,
            hard_state: hard_state.unwrap_or_default(),
            replayed: 0,
            is_forced_learner: false,
            is_replica: false,
        };
        // The process crashed right after it created the log.
        if log.last_index() == log.before.index && hard_state.is_none() && applied == log.before {
            log.bootstrap(&config.bootstrap)?;
        }
        if log.markers.has(MarkerFile::Installing(applied))
            && log.term_at(applied.index) != Some(applied.term)
        {
            log.finish_snapshot_install(applied)?;
        }
        Ok(log)
    }

    /// Completes a snapshot installation that a crash interrupted; see `raft_core/snapshots.rs`.
    fn finish_snapshot_install(&mut self, at: Position) -> Result<(), Error> {
        let HardState { term, vote, .. } = self.hard_state;
        let leader_term = self.markers.term_of_installation(at.index).unwrap_or(at.term);
        let (term, vote) = if term < leader_term { (leader_term, 0) } else { (term, vote) };
        self.hard_state = HardState { term, vote, commit: at.index };
        self.before = at;
        self.entries = Vec::new();
        self.unread = None;
        let start = wal::Start { index: at.index, term: at.term };
        Ok(self.wal.reset(start, &[], hard_state_to_wal(self.hard_state))?)
    }

    /// Writes a hard state, so that the next start knows that the log is empty on purpose.
    fn init_empty(&mut self) -> Result<(), Error> {
        self.hard_state = HardState { term: self.before.term, vote: 0, commit: self.before.index };
        let hard_state = Some(hard_state_to_wal(self.hard_state));
        Ok(self.wal.append(&wal::Batch { entries: &[], hard_state })?)
    }

    /// Bootstraps as etcd does: the first entries add the initial members, at term 1, already committed.
    fn bootstrap(&mut self, bootstrap: &Bootstrap) -> Result<(), Error> {
        let (members, requests) = match bootstrap {
            _ if self.markers.has(MarkerFile::Recovering) || self.before.index > 0 => {
                return self.init_empty();
            }
            Bootstrap::New(members) => (members, &[][..]),
            Bootstrap::Restored { members, requests } => (members, &requests[..]),
            Bootstrap::Join | Bootstrap::Recover => return self.init_empty(),
        };
        self.entries = bootstrap_entries(members);
        let first = self.entries.len() as u64 + 1;
        let proposal = |(index, data)| Entry { index, term: 1, kind: EntryKind::Proposal, data };
        self.entries.extend((first..).zip(requests.iter().cloned()).map(proposal));
        self.hard_state = HardState { term: 1, vote: 0, commit: self.entries.len() as u64 };
        let entries: Vec<wal::Entry> = self.entries.iter().cloned().map(to_wal).collect();
        let hard_state = hard_state_to_wal(self.hard_state);
        let mut left = &entries[..];
        while !left.is_empty() {
            let mut bytes = 0;
            let fits = |entry: &&wal::Entry| {
                bytes += entry.data.len();
                bytes <= MAX_BOOTSTRAP_BATCH_BYTES
            };
            let count = left.iter().take_while(fits).count().max(1);
            let (entries, rest) = left.split_at(count);
            // The commit index goes with the last batch, when all entries are written.
            let hard_state = rest.is_empty().then_some(hard_state);
            self.wal.append(&wal::Batch { entries, hard_state })?;
            left = rest;
        }
        Ok(())
    }

    /// Rejects a state that this log does not continue.
    fn check_state(&self, applied: Position) -> Result<(), Error> {
        let range = LogRange { before: self.before, last: self.last_index(), commit: self.hard_state.commit };
        range.check_state(applied, |index| self.term_at(index).expect("the index is within the log"))
    }

    fn last_index(&self) -> u64 {
        let unread = self.unread.as_ref().map(|summary| summary.last_index);
        unread.or(self.entries.last().map(|entry| entry.index)).unwrap_or(self.before.index)
    }

    fn term_at(&self, index: u64) -> Option<u64> {
        if let Some(summary) = &self.unread {
            return summary.term_at(index);
        }
        match index.checked_sub(self.before.index + 1) {
            None => (index == self.before.index).then_some(self.before.term),
            Some(offset) => self.entries.get(usize::try_from(offset).ok()?).map(|entry| entry.term),
        }
    }

    /// Hands the log over to the raft driver.
    #[doc(hidden)]
    pub fn into_parts(self) -> LogParts {
        let Log {
            wal, markers, identity, before, entries, hard_state, is_forced_learner, is_replica, ..
        } = self;
        LogParts { wal, markers, identity, before, entries, hard_state, is_forced_learner, is_replica }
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

impl std::fmt::Debug for LogOpener {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LogOpener").field("identity", &self.identity).finish_non_exhaustive()
    }
}

/// All members write the same bytes. No caller waits for these changes, so their IDs are 0.
pub fn bootstrap_entries(members: &[InitialMember]) -> Vec<Entry> {
    let entry = |(index, member): (u64, &InitialMember)| {
        let kind = MembershipKind::AddVoter;
        let context = member.context.clone();
        let change = MembershipChange { id: 0, kind, member_id: member.id, context };
        Entry { index, term: 1, kind: EntryKind::Membership, data: change.encode() }
    };
    (1..).zip(members).map(entry).collect()
}

fn exists(config: &Config, io: &dyn wal::Io) -> Result<bool, Error> {
    let dir = &config.wal_dir;
    let failed = |source| wal::Error::Io { operation: "list", path: dir.clone(), offset: 0, source };
    Ok(wal::exists(dir, io).map_err(failed)?)
}

const METADATA_VERSION: u8 = 1;

/// Encodes a segment's metadata: `version u8 = 1 | cluster id u64 | member id u64`, little-endian.
pub fn encode_identity(identity: Identity) -> Bytes {
    let mut out = BytesMut::with_capacity(17);
    out.put_u8(METADATA_VERSION);
    out.put_u64_le(identity.cluster_id);
    out.put_u64_le(identity.member_id);
    out.freeze()
}

/// Decodes the member and cluster IDs from a segment's metadata.
pub fn decode_identity(mut metadata: &[u8]) -> Result<Identity, Error> {
    if metadata.len() != 17 || metadata.get_u8() != METADATA_VERSION {
        return Err(Error::Metadata("unknown version or length".to_owned()));
    }
    let identity = Identity { cluster_id: metadata.get_u64_le(), member_id: metadata.get_u64_le() };
    if identity.member_id == 0 {
        return Err(Error::Metadata("member 0".to_owned()));
    }
    Ok(identity)
}
