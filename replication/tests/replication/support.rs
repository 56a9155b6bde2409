//! A state machine that records its calls, and helpers to start a member.

use std::fs;
use std::hash::{Hash as _, Hasher as _};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use replication::{
    Apply, Bootstrap, Config, Detached, Driver, Error, Identity, InitialMember, Inspect, Leadership,
    Maintain, Maintenance, MembershipChange, MembershipKind, NoPeers, Position, Progress, RejectReason,
    Snapshot, Snapshots, SpaceEffect,
};

pub(crate) const IDENTITY: Identity = Identity { cluster_id: 0xc1, member_id: 0x8e9e };

/// Only a failing test waits this long.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(120);

/// No tick comes during a test, so no timeout depends on the speed of the machine.
pub(crate) const LONG_TICK: Duration = Duration::from_secs(3600);

pub(crate) type State = Vec<(Position, Bytes)>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Response {
    Applied(Position),
    Rejected(RejectReason),
}

/// A caller's number and its response channel.
#[derive(Clone, Debug)]
pub(crate) struct Ticket {
    pub(crate) caller: u64,
    pub(crate) response: Sender<(u64, Response)>,
}

/// All calls, in order. Shared with the test.
#[derive(Clone, Debug, Default)]
pub(crate) struct Journal {
    pub(crate) applied: Vec<(Position, Bytes)>,
    pub(crate) empty: Vec<Position>,
    pub(crate) changes: Vec<(Position, MembershipChange)>,
    pub(crate) leaderships: Vec<Leadership>,
    pub(crate) progress: Vec<Progress>,
}

/// Prefix of proposals with immediately visible effects.
pub(crate) const VISIBLE: &[u8] = b"seen ";

/// Prefix of proposals from peers that free space.
pub(crate) const FREES: &[u8] = b"frees ";

/// Prefix of proposals that the state machine does not recognize.
pub(crate) const UNKNOWN: &[u8] = b"unknown ";

/// Stores nothing. A test copies the position to a new recorder to simulate a stored state.
#[derive(Debug, Default)]
pub(crate) struct Recorder {
    pub(crate) at: Position,
    pub(crate) conf_state: Vec<u8>,
    pub(crate) journal: Arc<Mutex<Journal>>,
    /// Whether applied entries may be released.
    pub(crate) releases: bool,
    /// Whether the disk is too full to store the state.
    pub(crate) is_short_of_space: bool,
    /// Until the log restarts: it is corrupt, and the state is stored up to the applied index.
    pub(crate) is_log_corrupt: bool,
    pub(crate) is_stored: bool,
    /// Whether proposals are applied early, except those that start with `VISIBLE`.
    pub(crate) applies_early: bool,
    pub(crate) is_memory_full: bool,
    /// Like a state machine that does not implement `detach`.
    pub(crate) is_attached: bool,
    pub(crate) log_durable: u64,
    waiting: Vec<(Ticket, Response)>,
}

impl Recorder {
    pub(crate) fn new() -> (Recorder, Arc<Mutex<Journal>>) {
        let recorder = Recorder::default();
        let journal = Arc::clone(&recorder.journal);
        (recorder, journal)
    }

    /// A recorder that starts at `at`, with an empty journal.
    pub(crate) fn from(at: Position, conf_state: Vec<u8>) -> Recorder {
        Recorder { at, conf_state, ..Recorder::default() }
    }

    fn advance(&mut self, at: Position) {
        assert!(at.index == self.at.index + 1 || at == self.at, "{:?} after {:?}", at, self.at);
        assert!(at.term >= self.at.term);
        self.at = at;
    }
}

impl Apply for Recorder {
    type Ticket = Ticket;

    fn last_applied(&self) -> Position {
        self.at
    }

    fn stored_conf_state(&self) -> Vec<u8> {
        self.conf_state.clone()
    }

    fn apply_proposal(&mut self, at: Position, proposal: Bytes, ticket: Option<Ticket>) {
        self.advance(at);
        self.journal.lock().unwrap().applied.push((at, proposal));
        self.waiting.extend(ticket.map(|ticket| (ticket, Response::Applied(at))));
    }

    fn apply_conf_change(
        &mut self,
        at: Position,
        change: MembershipChange,
        conf_state: Vec<u8>,
        ticket: Option<Ticket>,
    ) {
        self.advance(at);
        self.conf_state = conf_state;
        self.journal.lock().unwrap().changes.push((at, change));
        self.waiting.extend(ticket.map(|ticket| (ticket, Response::Applied(at))));
    }

    fn apply_empty(&mut self, at: Position) {
        self.advance(at);
        self.journal.lock().unwrap().empty.push(at);
    }

    fn reject(&mut self, ticket: Ticket, why: RejectReason) {
        self.waiting.push((ticket, Response::Rejected(why)));
    }

    fn caller_id(&self, ticket: &Ticket) -> Option<u128> {
        Some(ticket.caller.into())
    }

    fn detach(&self) -> Option<Box<dyn Detached<Ticket>>> {
        let inspector = Recorder { applies_early: self.applies_early, ..Recorder::default() };
        (!self.is_attached).then(|| Box::new(inspector) as _)
    }

    fn leadership_changed(&mut self, leadership: Leadership) {
        self.journal.lock().unwrap().leaderships.push(leadership);
    }

    fn publish_batch(&mut self, progress: Progress) {
        let mut journal = self.journal.lock().unwrap();
        assert_eq!(progress.applied, self.at.index);
        assert!(progress.applied <= progress.commit);
        journal.progress.push(progress);
        for (ticket, response) in self.waiting.drain(..) {
            // The caller may be gone.
            let _ = ticket.response.send((ticket.caller, response));
        }
    }
}

impl Inspect for Recorder {
    /// The ID is a hash of the proposal.
    fn request_id(&self, proposal: &[u8]) -> Option<u64> {
        let mut hasher = std::hash::DefaultHasher::new();
        proposal.hash(&mut hasher);
        (!proposal.starts_with(UNKNOWN)).then(|| hasher.finish())
    }

    fn space_effect(&self, proposal: &[u8]) -> SpaceEffect {
        if proposal.starts_with(FREES) { SpaceEffect::Frees } else { SpaceEffect::Needs }
    }

    fn can_apply_early(&self, proposal: &Bytes) -> bool {
        self.applies_early && !proposal.starts_with(VISIBLE)
    }
}

impl Detached<Ticket> for Recorder {
    fn caller_id(&self, ticket: &Ticket) -> Option<u128> {
        Apply::caller_id(self, ticket)
    }
}

impl Snapshots for Recorder {
    type View = State;
    type Received = State;

    fn take_snapshot(&self) -> Snapshot<Self::View> {
        let state = self.journal.lock().unwrap().applied.clone();
        Snapshot { at: self.at, conf_state: self.conf_state.clone(), state }
    }

    fn install_snapshot(&mut self, snapshot: Snapshot<Self::Received>) {
        let Snapshot { at, conf_state, state } = snapshot;
        assert!(at.index > self.at.index, "{at:?} after {:?}", self.at);
        self.at = at;
        self.conf_state = conf_state;
        self.journal.lock().unwrap().applied = state;
    }
}

impl Maintain for Recorder {
    fn run_maintenance(&mut self) -> Maintenance {
        let released = self.releases.then_some(self.at.index);
        Maintenance {
            release_before: if self.is_stored { Some(self.at.index + 1) } else { released },
            short_of_space: self.is_short_of_space,
            log_damaged: self.is_log_corrupt,
            ..Maintenance::default()
        }
    }

    fn log_durable(&mut self, index: u64) {
        self.log_durable = index;
    }

    fn is_memory_full(&self) -> bool {
        self.is_memory_full
    }

    fn log_restarted(&mut self) {
        self.is_log_corrupt = false;
        self.is_stored = false;
    }

    fn storage_failed(&mut self, _: &Error) {}
}

fn single_member_config(wal_dir: PathBuf, seed: u64) -> Config {
    let members = vec![InitialMember { id: IDENTITY.member_id, context: Bytes::from_static(b"me") }];
    let mut config = Config::new(IDENTITY, Bootstrap::New(members), wal_dir, seed, Arc::new(|_| {}));
    config.wal.fill = wal::Fill::Allocate;
    config
}

/// A single-member cluster with its log in `dir`.
pub(crate) fn config(dir: &Path, seed: u64) -> Config {
    fs::create_dir_all(dir.join("wal")).unwrap();
    let mut config = single_member_config(dir.join("wal"), seed);
    config.wal.segment_bytes = 8 << 20;
    config
}

/// A single-member cluster with small segments. The log has no thread, so its operations have a fixed order.
pub(crate) fn fake_disk_config(seed: u64) -> Config {
    let mut config = single_member_config("wal".into(), seed);
    config.tick = LONG_TICK;
    config.wal.upkeep = wal::Maintenance::Inline;
    config.wal.segment_bytes = 256 << 10;
    config.limits.proposal_bytes = 8 << 10;
    config.limits.batch_bytes = 8 << 10;
    config
}

pub(crate) fn io() -> Arc<dyn wal::Io> {
    Arc::new(wal::OsIo::default())
}

pub(crate) fn start(config: Config, state: Recorder) -> Result<Driver<Recorder>, Error> {
    open_and_start(Config { tick: LONG_TICK, ..config }, io(), state, Box::new(NoPeers))
}

pub(crate) fn open_and_start(
    config: Config,
    io: Arc<dyn wal::Io>,
    mut state: Recorder,
    transport: Box<dyn replication::Transport<State>>,
) -> Result<Driver<Recorder>, Error> {
    let opener = replication::LogOpener::begin(&config, io, state.last_applied())?;
    opener.check_identity(config.identity)?;
    let log = opener.replay(&mut state)?;
    replication::start(config, log, state, transport, base::threads::CoreCount::detected())
}

/// Creates tickets and receives their responses.
pub(crate) struct Callers {
    sender: Sender<(u64, Response)>,
    pub(crate) responses: Receiver<(u64, Response)>,
}

impl Callers {
    pub(crate) fn new() -> Callers {
        let (sender, responses) = channel();
        Callers { sender, responses }
    }

    pub(crate) fn ticket(&self, caller: u64) -> Ticket {
        Ticket { caller, response: self.sender.clone() }
    }

    pub(crate) fn propose(&self, driver: &Driver<Recorder>, caller: u64, data: impl AsRef<[u8]>) {
        driver.proposer.propose(data.as_ref(), self.ticket(caller), SpaceEffect::Needs).unwrap();
    }

    pub(crate) fn next(&self) -> (u64, Response) {
        self.responses.recv_timeout(TIMEOUT).expect("a response")
    }

    /// The next response, which must be a success.
    pub(crate) fn applied(&self) -> (u64, Position) {
        match self.next() {
            (caller, Response::Applied(at)) => (caller, at),
            rejected => panic!("{rejected:?}"),
        }
    }
}

pub(crate) fn proposals(journal: &Mutex<Journal>) -> Vec<Bytes> {
    journal.lock().unwrap().applied.iter().map(|(_, data)| data.clone()).collect()
}

pub(crate) fn change(kind: MembershipKind, member_id: u64) -> MembershipChange {
    MembershipChange { id: 0, kind, member_id, context: Bytes::from_static(b"x") }
}
