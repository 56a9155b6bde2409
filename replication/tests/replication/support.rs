//! A state machine that records its calls, and helpers to start a member.

use std::fs;
use std::hash::{Hash as _, Hasher as _};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Condvar, Mutex};

use bytes::Bytes;
use replication::{
    Apply, Bootstrap, Config, Detached, Driver, Error, Identity, InitialMember, Inspect, Leadership,
    Maintain, Maintenance, MembershipChange, MembershipKind, NoPeers, Position, Progress, RejectReason,
    Snapshot, Snapshots, SpaceEffect,
};

pub(crate) const IDENTITY: Identity = Identity { cluster_id: 0xc1, member_id: 0x8e9e };

/// Only a failing test waits this long.
pub(crate) const TIMEOUT: std::time::Duration = std::time::Duration::from_secs(120);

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
    /// The thread that last responded to a caller.
    pub(crate) publisher: Option<std::thread::ThreadId>,
    pub(crate) failed: Option<String>,
    pub(crate) responses_after_failure: usize,
}

/// Lets a test report log corruption to a member.
#[derive(Debug, Default)]
pub(crate) struct LogHealth {
    state: Mutex<HealthState>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct HealthState {
    corrupt: bool,
    /// The state is stored up to the applied index.
    stored: bool,
    /// Maintenance runs since the last change. The second shows that raft has the result of the first.
    runs: u32,
    restarted: bool,
}

impl LogHealth {
    fn update(&self, change: impl FnOnce(&mut HealthState)) {
        let mut state = self.state.lock().unwrap();
        change(&mut state);
        state.runs = 0;
        let waited =
            self.changed.wait_timeout_while(state, TIMEOUT, |state| state.runs < 2 && !state.restarted);
        assert!(!waited.unwrap().1.timed_out(), "the driver never runs maintenance");
    }

    /// Reports corruption, and waits until the driver has seen it.
    pub(crate) fn report_corruption(&self) {
        self.update(|state| state.corrupt = true);
    }

    /// Reports the state as stored, and waits until the log has restarted.
    pub(crate) fn report_stored(&self) {
        self.update(|state| state.stored = true);
        let state = self.state.lock().unwrap();
        let waited = self.changed.wait_timeout_while(state, TIMEOUT, |state| !state.restarted).unwrap();
        assert!(!waited.1.timed_out(), "the log does not restart");
    }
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
    pub(crate) releases: Arc<AtomicBool>,
    /// Whether the disk is too full to store the state.
    pub(crate) short_of_space: Arc<AtomicBool>,
    pub(crate) health: Arc<LogHealth>,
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
        if journal.failed.is_some() {
            journal.responses_after_failure += self.waiting.len();
        }
        for (ticket, response) in self.waiting.drain(..) {
            journal.publisher = Some(std::thread::current().id());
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
        (self.at, self.conf_state) = (at, conf_state);
        self.journal.lock().unwrap().applied = state;
    }
}

impl Maintain for Recorder {
    fn run_maintenance(&mut self) -> Maintenance {
        let mut state = self.health.state.lock().unwrap();
        state.runs += 1;
        self.health.changed.notify_all();
        let released = self.releases.load(Ordering::Relaxed).then_some(self.at.index);
        let release_before = if state.stored { Some(self.at.index + 1) } else { released };
        let short_of_space = self.short_of_space.load(Ordering::Relaxed);
        Maintenance { release_before, short_of_space, log_damaged: state.corrupt, ..Maintenance::default() }
    }

    fn log_durable(&mut self, index: u64) {
        self.log_durable = index;
    }

    fn is_memory_full(&self) -> bool {
        self.is_memory_full
    }

    fn log_restarted(&mut self) {
        *self.health.state.lock().unwrap() = HealthState { restarted: true, ..HealthState::default() };
        self.health.changed.notify_all();
    }

    fn storage_failed(&mut self, error: &Error) {
        self.journal.lock().unwrap().failed = Some(error.to_string());
    }
}

/// A single-member cluster with its log in `dir`.
pub(crate) fn config(dir: &Path, seed: u64) -> Config {
    fs::create_dir_all(dir.join("wal")).unwrap();
    let members = vec![InitialMember { id: IDENTITY.member_id, context: Bytes::from_static(b"me") }];
    let fail_stop = Arc::new(|_: &Error| {});
    let mut config = Config::new(IDENTITY, Bootstrap::New(members), dir.join("wal"), seed, fail_stop);
    (config.wal.segment_bytes, config.wal.fill) = (8 << 20, wal::Fill::Allocate);
    config
}

pub(crate) fn io() -> Arc<dyn wal::Io> {
    Arc::new(wal::OsIo::default())
}

pub(crate) fn start(config: Config, state: Recorder) -> Result<Driver<Recorder>, Error> {
    replication::start(config, io(), state, Box::new(NoPeers))
}

#[track_caller]
pub(crate) fn wait_until(mut condition: impl FnMut() -> bool) {
    let started = std::time::Instant::now();
    while !condition() {
        assert!(started.elapsed() < TIMEOUT, "timed out");
        std::thread::sleep(std::time::Duration::from_millis(1));
    }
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
        driver.proposer().propose(data.as_ref(), self.ticket(caller), SpaceEffect::Needs).unwrap();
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
