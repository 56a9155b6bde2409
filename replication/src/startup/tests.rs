//! Model test with random logs, written under changing leaders, and random initial states. The replay must apply
//! exactly what a simple walk over the log predicts. Replay and driver together must apply each entry once, in order.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::{Arc, Mutex};

use base::mutants::{ReplayFault, plant_fault};
use base::thresholds::Paths;
use bytes::Bytes;
use entries::format_v1::{BatchV1, writer};
use entries::thresholds::TABLE;
use entries::{
    Apply, Bootstrap, Config, EntryKind, Error, Identity, InitialMember, Inspect, Leadership, Limits,
    LogOpener, Maintain, Maintenance, Membership, MembershipChange, MembershipKind, Position, Progress,
    RejectReason, Snapshot, Snapshots, bootstrap_entries, from_wal, to_wal,
};
use harness::fake_disk::Disk;
use harness::test_size;
use harness::test_size::sized;
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;

use crate::driver::tests::scheduler;
use crate::simulation::check;
use crate::transport::NoPeers;

const IDENTITY: Identity = Identity { cluster_id: 0xc1, member_id: 0x8e9e };
/// Upper bound on the size of a generated entry.
const MAX_ENTRY_BYTES: usize = 4 << 10;
/// Small enough that the short logs of this test are published several times.
const PUBLISH_INTERVAL_BYTES: usize = 1 << 10;

#[derive(Clone, Debug, PartialEq, Eq)]
enum Call {
    Proposal(Bytes),
    Empty,
    Change,
}

#[derive(Default)]
struct State {
    at: Position,
    calls: Arc<Mutex<Vec<(Position, Call)>>>,
    published: Vec<Progress>,
    /// Current and maximum bytes of proposals applied but not published.
    unpublished_bytes: usize,
    max_unpublished_bytes: usize,
    /// Memory is full from this index on.
    full_at: Option<u64>,
    /// Maintenance frees no memory.
    is_disk_full: bool,
    /// The applied index at each call of `run_maintenance`.
    stored: Vec<u64>,
    /// The number of proposals in each call of `prefetch`.
    prefetched: Vec<usize>,
}

impl State {
    fn record(&mut self, at: Position, calls: Call) {
        self.at = at;
        self.calls.lock().unwrap().push((at, calls));
    }
}

impl Apply for State {
    type Ticket = ();

    fn last_applied(&self) -> Position {
        self.at
    }

    fn stored_conf_state(&self) -> Vec<u8> {
        if self.at.index == 0 {
            return Vec::new();
        }
        Membership { voters: vec![IDENTITY.member_id], learners: Vec::new() }.encode()
    }

    /// The default of `prefetch` must call it.
    fn prefetch(&mut self, proposals: &mut dyn Iterator<Item = (&Bytes, bool)>) {
        self.prefetched.push(proposals.count());
    }

    fn apply_proposal(&mut self, at: Position, proposal: Bytes, _: Option<()>) {
        self.unpublished_bytes += proposal.len();
        self.max_unpublished_bytes = self.max_unpublished_bytes.max(self.unpublished_bytes);
        self.record(at, Call::Proposal(proposal));
    }

    fn apply_conf_change(&mut self, at: Position, _: MembershipChange, _: Vec<u8>, _: Option<()>) {
        self.record(at, Call::Change);
    }

    fn apply_empty(&mut self, at: Position) {
        self.record(at, Call::Empty);
    }

    fn reject(&mut self, (): (), _: RejectReason) {}

    fn leadership_changed(&mut self, _: Leadership) {}

    fn publish_batch(&mut self, progress: Progress) {
        self.unpublished_bytes = 0;
        self.published.push(progress);
    }
}

impl Inspect for State {
    fn request_id(&self, _: &[u8]) -> Option<u64> {
        Some(0)
    }
}

impl Snapshots for State {
    type View = Vec<(Position, Call)>;
    type Received = Vec<(Position, Call)>;

    fn take_snapshot(&self) -> Snapshot<Self::View> {
        let state = self.calls.lock().unwrap().clone();
        Snapshot { at: self.at, conf_state: self.stored_conf_state(), state }
    }

    fn install_snapshot(&mut self, snapshot: Snapshot<Self::Received>) {
        self.at = snapshot.at;
        *self.calls.lock().unwrap() = snapshot.state;
    }
}

impl Maintain for State {
    fn run_maintenance(&mut self) -> Maintenance {
        self.stored.push(self.at.index);
        if !self.is_disk_full && self.is_memory_full() {
            self.full_at = None;
        }
        Maintenance { short_of_space: self.is_disk_full, ..Maintenance::default() }
    }

    fn is_memory_full(&self) -> bool {
        self.full_at.is_some_and(|index| self.at.index >= index)
    }

    fn storage_failed(&mut self, _: &Error) {}
}

/// Its entries replace all earlier ones from their first index on.
struct Append {
    entries: Vec<wal::Entry>,
    hard_state: Option<wal::HardState>,
}

/// A log's appends, and the true commit index after each. The log records it later, or never.
struct History {
    appends: Vec<Append>,
    committed: Vec<u64>,
}

impl History {
    fn random(random: &mut ChaCha8Rng) -> History {
        let mut history = History { appends: Vec::new(), committed: Vec::new() };
        let members = [InitialMember { id: IDENTITY.member_id, context: Bytes::new() }];
        let bootstrap = bootstrap_entries(&members).into_iter().map(to_wal).collect();
        let mut hard_state = wal::HardState { term: 1, vote: 0, commit: 1 };
        history.append(bootstrap, Some(hard_state), 1);
        let mut log = history.log();
        let mut committed = 1;
        // The first appends use log format 1.
        let is_v1 = random.random_range(0..30);
        for number in 0..random.random_range(1..40) {
            let last = log.len() as u64;
            let mut before = last;
            let replaces = random.random_bool(0.25);
            if replaces {
                before = random.random_range(committed..=last);
                hard_state.term += random.random_range(1..=2);
            }
            log.truncate(before as usize);
            let entries = match random.random_bool(0.1) && !replaces {
                true => Vec::new(),
                false => (0..random.random_range(1..=4))
                    .map(|offset| entry(random, before + 1 + offset, hard_state.term, number < is_v1))
                    .collect(),
            };
            log.extend(entries.iter().cloned());
            if random.random_bool(0.6) {
                committed = random.random_range(committed..=log.len() as u64);
            }
            let records_commit = random.random_bool(0.6);
            if records_commit {
                hard_state.commit = random.random_range(hard_state.commit..=committed);
            }
            // A new term is persisted before or with its first entries.
            let calls = (records_commit || replaces || entries.is_empty()).then_some(hard_state);
            history.append(entries, calls, committed);
        }
        history
    }

    fn append(&mut self, entries: Vec<wal::Entry>, hard_state: Option<wal::HardState>, committed: u64) {
        self.appends.push(Append { entries, hard_state });
        self.committed.push(committed);
    }

    /// The entries that remain after all appends.
    fn log(&self) -> Vec<wal::Entry> {
        let mut log = Vec::new();
        for append in &self.appends {
            if let Some(first) = append.entries.first() {
                log.truncate(first.index as usize - 1);
            }
            log.extend(append.entries.iter().cloned());
        }
        log
    }

    /// A position at which a state may have been stored.
    fn stored(&self, random: &mut ChaCha8Rng) -> Position {
        let committed = *self.committed.last().expect("there is a bootstrap entry");
        position(&self.log(), random.random_range(0..=committed))
    }

    /// The commit index that the log records.
    fn commit(&self) -> u64 {
        self.appends.iter().rev().find_map(|append| append.hard_state).expect("the bootstrap has one").commit
    }

    /// The index that a replay reaches from `applied` without storing the state.
    fn reach(&self, applied: u64, full_at: Option<u64>) -> u64 {
        let change = self.log().into_iter().find(|entry| entry.index > applied && is_change(entry));
        let before_change = change.map_or(u64::MAX, |entry| entry.index - 1);
        self.commit().min(before_change).min(full_at.unwrap_or(u64::MAX)).max(applied)
    }

    fn write(&self, config: &Config, io: Arc<dyn wal::Io>) -> wal::Wal {
        // This also writes the first append of every history.
        drop(LogOpener::begin(config, Arc::clone(&io), Position::default()).unwrap());
        let (mut log, _) = wal::Wal::open(&config.wal_dir, io, config.wal.clone()).unwrap();
        for append in &self.appends[1..] {
            log.append(&wal::Batch { entries: &append.entries, hard_state: append.hard_state }).unwrap();
        }
        log
    }
}

fn position(log: &[wal::Entry], index: u64) -> Position {
    let term = index.checked_sub(1).map_or(0, |offset| log[offset as usize].term);
    Position { index, term }
}

fn is_change(entry: &wal::Entry) -> bool {
    [EntryKind::Membership, EntryKind::FormerMembership].iter().any(|kind| *kind as u8 == entry.kind)
}

fn entry(random: &mut ChaCha8Rng, index: u64, term: u64, is_v1: bool) -> wal::Entry {
    let (kind, data) = match random.random_range(0..24) {
        0 => {
            let kind = MembershipKind::Update;
            let member_id = IDENTITY.member_id;
            let change = MembershipChange { id: index, kind, member_id, context: Bytes::new() };
            match is_v1 {
                true => (EntryKind::FormerMembership, writer::change(&change)),
                false => (EntryKind::Membership, change.encode()),
            }
        }
        1 | 2 if is_v1 => (EntryKind::FormerProposals, Bytes::new()),
        1 | 2 => (EntryKind::Proposal, Bytes::new()),
        number => {
            let count = if is_v1 { random.random_range(1..=3) } else { 1 };
            let mut proposal = |proposal| {
                let limit = if number == 3 { MAX_ENTRY_BYTES / 4 } else { 100 };
                let length = random.random_range(0..limit);
                let name = format!("{index}.{term}.{proposal}");
                [name.as_bytes(), &vec![b'.'; length]].concat()
            };
            let proposals: Vec<Vec<u8>> = (0..count).map(&mut proposal).collect();
            match is_v1 {
                true => (EntryKind::FormerProposals, writer::batch(proposals.iter().map(Vec::as_slice))),
                false => (EntryKind::Proposal, proposals.concat().into()),
            }
        }
    };
    wal::Entry { index, term, kind: kind as u8, data }
}

/// The calls that these entries cause.
fn calls(entries: &[wal::Entry]) -> Vec<(Position, Call)> {
    let mut calls = Vec::new();
    for entry in entries {
        let at = Position { index: entry.index, term: entry.term };
        match entry.kind {
            _ if is_change(entry) => calls.push((at, Call::Change)),
            _ if entry.data.is_empty() => calls.push((at, Call::Empty)),
            kind if kind == EntryKind::Proposal as u8 => {
                calls.push((at, Call::Proposal(entry.data.clone())));
            }
            _ => {
                let batch = BatchV1::decode(entry.data.clone()).expect("the test encoded it");
                calls.extend(batch.map(|proposal| (at, Call::Proposal(proposal))));
            }
        }
    }
    calls
}

/// Counts the seeds that exercised each case.
#[derive(Debug, Default)]
struct Coverage {
    replayed: u64,
    stale: u64,
    full: u64,
    changes: u64,
    views: u64,
    stored: u64,
}

/// Short segments on the fake disk.
fn fake_disk_config(seed: u64) -> Config {
    let mut config = config(Path::new("/log"), seed);
    config.wal.segment_bytes = 32 << 10;
    config.wal.upkeep = wal::Maintenance::Inline;
    config.limits.batch_bytes = 1;
    config
}

/// Replays one log. Most of them are longer than the memory for entries.
fn check_replay(seed: u64, coverage: &mut Coverage) -> Result<(), String> {
    let random = &mut ChaCha8Rng::seed_from_u64(seed);
    let history = History::random(random);
    let log = history.log();
    let initial = history.stored(random);
    let mut config = fake_disk_config(seed);
    config.limits.committed_bytes_per_turn = PUBLISH_INTERVAL_BYTES as u64;
    config.limits.catch_up_entries = random.random_range(0..10);
    match random.random_range(0..4) {
        0 => {}
        1 => config.limits.lag_bytes = Limits::for_memory(0).lag_bytes,
        _ => config.limits.lag_bytes = random.random_range(0..4 << 10),
    }
    let io: Arc<dyn wal::Io> = Arc::new(Disk::default());
    drop(history.write(&config, Arc::clone(&io)));

    let full_at = random.random_bool(0.4).then(|| initial.index + random.random_range(1..10));
    let mut state = State { at: initial, full_at, is_disk_full: random.random_bool(0.5), ..State::default() };
    let is_foreign = initial.index > 0 && random.random_bool(0.1);
    if is_foreign {
        state.at.term = initial.term + 1;
    }
    let opener = LogOpener::begin(&config, io, state.at).map_err(|error| error.to_string())?;
    let is_long = opener.is_long();
    let result = opener.replay(&mut state);
    let found = state.calls.lock().unwrap().clone();
    if is_foreign {
        check!(matches!(result, Err(Error::TermMismatch { .. })), "{result:?} for another state");
        check!(found.is_empty(), "applied to another state");
        return Ok(());
    }

    // The entries that have left the memory are applied, and so are the later ones as far as that stores nothing.
    let replayed = result.map_err(|error| error.to_string())?;
    let before = replayed.before.index;
    let kept = replayed.entries;
    let newest = Vec::from_iter(log[before as usize..].iter().map(|entry| from_wal(entry.clone()).unwrap()));
    check!(replayed.before == position(&log, before) && kept == newest, "kept {kept:?}");
    check!(before <= history.commit().max(initial.index), "entry {before} is not committed");
    check!(is_long || (before == 0 && state.stored.is_empty()), "a short log is stored: {:?}", state.stored);
    let reach = history.reach(before.max(initial.index), state.full_at);
    check!(state.at.index == reach, "applied up to {}, not to {reach}", state.at.index);
    let expected = calls(&log[initial.index as usize..reach as usize]);
    check!(found == expected, "{found:?} instead of {expected:?}");

    let kept_bytes: usize = kept.iter().map(|entry| entry.data.len()).sum();
    let is_stuck = state.is_disk_full && state.is_memory_full();
    let fits = kept_bytes as u64 <= config.limits.lag_bytes / 2;
    check!(!is_long || fits || is_stuck || before >= history.commit(), "{kept_bytes} bytes are kept");
    let mut beyond_memory =
        found.iter().filter(|(at, _)| state.full_at.is_some_and(|index| at.index > index));
    // Maintenance runs after a request, not after a change.
    let first_request = beyond_memory.find(|(_, call)| *call != Call::Change).map(|(at, _)| *at);
    check!(first_request.is_none_or(|at| at == state.at), "applied beyond the memory from {first_request:?}");
    check_views(&state, &log)?;

    coverage.replayed += u64::from(!found.is_empty());
    coverage.stale += u64::from(log.len() < history.appends.iter().map(|append| append.entries.len()).sum());
    coverage.full += u64::from(state.is_memory_full() && reach < history.commit());
    let next = log.get(reach as usize);
    coverage.changes += u64::from(reach > initial.index && next.is_some_and(is_change));
    coverage.views += u64::from(state.published.len() > 1);
    coverage.stored += u64::from(!state.stored.is_empty());
    Ok(())
}

fn check_views(state: &State, log: &[wal::Entry]) -> Result<(), String> {
    let largest_entry = log.iter().map(|entry| entry.data.len()).max().unwrap_or(0);
    check!(state.unpublished_bytes == 0, "the last {} bytes are not published", state.unpublished_bytes);
    check!(
        state.max_unpublished_bytes < PUBLISH_INTERVAL_BYTES + largest_entry,
        "{} bytes without a view",
        state.max_unpublished_bytes
    );
    let views = state.published.iter().all(|view| view.applied <= view.commit);
    check!(views, "published before it was committed: {:?}", state.published);
    Ok(())
}

/// Creates a log with the requests of another one, and replays it.
fn check_bootstrap(seed: u64) -> Result<(), String> {
    let random = &mut ChaCha8Rng::seed_from_u64(seed);
    let count = random.random_range(0..10);
    let requests =
        Vec::from_iter((0..count).map(|number| Bytes::from(vec![number; random.random_range(1..2000)])));
    let members = vec![InitialMember { id: IDENTITY.member_id, context: Bytes::new() }];
    let bootstrap = Bootstrap::Restored { members, requests: requests.clone() };
    let config = Config { bootstrap, ..fake_disk_config(seed) };
    let io: Arc<dyn wal::Io> = Arc::new(Disk::default());
    drop(LogOpener::begin(&config, Arc::clone(&io), Position::default()).map_err(|error| error.to_string())?);

    let mut state = State { at: Position { index: 1, term: 1 }, ..State::default() };
    let replayed = LogOpener::begin(&config, io, state.at).and_then(|opener| opener.replay(&mut state));
    replayed.map_err(|error| error.to_string())?;
    let found = Vec::from_iter(state.calls.lock().unwrap().drain(..).map(|(_, call)| call));
    check!(found == Vec::from_iter(requests.into_iter().map(Call::Proposal)), "restored {found:?}");
    Ok(())
}

fn seeds() -> u64 {
    sized(100, 3000)
}

#[test]
fn replay_applies_exactly_the_committed_entries() {
    let mut coverage = Coverage::default();
    let check =
        |seed, coverage: &mut Coverage| check_bootstrap(seed).and_then(|()| check_replay(seed, coverage));
    let paths = Paths::default();
    for seed in test_size::seeds(0..seeds()) {
        paths.run(seed, || check(seed, &mut coverage)).unwrap_or_else(|why| panic!("seed {seed}: {why}"));
    }
    let Coverage { replayed, stale, full, changes, views, stored } = coverage;
    let rarest = [replayed, stale, full, changes, views, stored].into_iter().min().unwrap_or(0);
    if test_size::has_usual_seeds() {
        assert!(rarest > seeds() / 50, "{coverage:?}");
        assert_eq!(paths.untaken(TABLE), [""; 0]);
        assert_eq!(paths.undetected(TABLE, |seed| check(seed, &mut Coverage::default()).is_ok()), [""; 0]);
    }
}

#[test]
fn detects_every_planted_fault() {
    let faults = [
        ReplayFault::SkipsEntry,
        ReplayFault::AppliesPastCommit,
        ReplayFault::KeepsTruncatedEntries,
        ReplayFault::IgnoresTermMismatch,
        ReplayFault::SkipsConfChange,
        ReplayFault::NeverPublishes,
        ReplayFault::IgnoresFullMemory,
    ];
    for fault in faults {
        plant_fault(Some(fault.into()));
        let found = |seed: &u64| {
            let run = || check_replay(*seed, &mut Coverage::default());
            catch_unwind(AssertUnwindSafe(run)).map_or(true, |result| result.is_err())
        };
        let found = (0..seeds()).filter(found).count() as u64;
        plant_fault(None);
        println!("{fault:?} is found with {found} of {} seeds", seeds());
        assert!(found > seeds() / 200, "{fault:?} is found with {found} of {} seeds", seeds());
    }
}

fn config(dir: &Path, seed: u64) -> Config {
    let members = vec![InitialMember { id: IDENTITY.member_id, context: Bytes::new() }];
    let fail_stop = Arc::new(|_: &Error| {});
    let mut config = Config::new(IDENTITY, Bootstrap::New(members), dir.to_owned(), seed, fail_stop);
    config.wal.segment_bytes = 8 << 20;
    config.wal.fill = wal::Fill::Allocate;
    config
}

/// How the process that wrote the log exited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    Closed,
    Killed,
    /// Killed during one more append.
    TornWrite,
}

fn io() -> Arc<dyn wal::Io> {
    Arc::new(wal::OsIo::new())
}

fn write(dir: &Path, history: &History, end: End) {
    let mut log = history.write(&config(dir, 1), io());
    match end {
        End::Closed => log.close().unwrap(),
        End::Killed => {}
        End::TornWrite => {
            let index = log.last_index() + 1;
            let kind = EntryKind::Proposal as u8;
            // This entry must not be applied.
            let entry = wal::Entry { index, term: 100, kind, data: vec![b'.'; MAX_ENTRY_BYTES].into() };
            log.append(&wal::Batch { entries: &[entry], hard_state: None }).unwrap();
            drop(log);
            zero_last_sector(&dir.join("0000000000000001.wal"));
        }
    }
}

fn zero_last_sector(path: &Path) {
    let mut bytes = std::fs::read(path).unwrap();
    let used = bytes.iter().rposition(|&byte| byte != 0).expect("there are entries");
    let sector = used / 512 * 512;
    bytes[sector..sector + 512].fill(0);
    std::fs::write(path, bytes).unwrap();
}

/// Starts and stops a member with its log on disk.
fn start(seed: u64, end: End) -> Result<(), String> {
    let random = &mut ChaCha8Rng::seed_from_u64(seed);
    let history = History::random(random);
    let log = history.log();
    let initial = history.stored(random);
    let dir = tempfile::tempdir().unwrap();
    write(dir.path(), &history, end);

    let mut state = State { at: initial, ..State::default() };
    if random.random_bool(0.2) {
        state.full_at = Some(initial.index + random.random_range(1..10));
    }
    let recorded = Arc::clone(&state.calls);
    let reach = history.reach(initial.index, state.full_at);
    let config = config(dir.path(), seed);
    let opener = LogOpener::begin(&config, io(), initial).map_err(|error| error.to_string())?;
    let opened_log = opener.replay(&mut state).map_err(|error| error.to_string())?;
    check!(state.at.index == reach, "applied up to {}, not to {reach}", state.at.index);
    let config = Config { tick: scheduler::TICK, ..config };
    let start_and_stop = || {
        crate::start(config, opened_log, state, Box::new(NoPeers), base::threads::CoreCount::detected())?
            .stop()
    };
    let last = scheduler::run(seed, start_and_stop)?.map_err(|error| error.to_string())?.at;

    let mut expected = calls(&log[initial.index as usize..]);
    // The new leader's empty entry.
    expected.push((last, Call::Empty));
    check!(last.index == log.len() as u64 + 1, "it ends with {last:?}");
    let found = recorded.lock().unwrap().clone();
    check!(found == expected, "{found:?} instead of {expected:?}");
    Ok(())
}

const STARTS: u64 = 36;

#[test]
fn replay_and_driver_apply_the_whole_log_once() {
    for seed in test_size::seeds(0..sized(6, STARTS)) {
        let end = [End::Closed, End::Killed, End::TornWrite][seed as usize % 3];
        start(seed, end).unwrap_or_else(|why| panic!("seed {seed}, {end:?}: {why}"));
    }
}

#[test]
fn detects_a_start_that_skips_entries_or_applies_too_many() {
    for fault in [ReplayFault::SkipsEntry, ReplayFault::AppliesPastCommit, ReplayFault::SkipsConfChange] {
        plant_fault(Some(fault.into()));
        let found = |seed: &u64| {
            let run = || start(*seed, End::Killed);
            catch_unwind(AssertUnwindSafe(run)).map_or(true, |result| result.is_err())
        };
        let found = (0..STARTS).find(found);
        plant_fault(None);
        assert!(found.is_some(), "{fault:?} is not found with {STARTS} seeds");
    }
}

#[test]
fn entries_that_were_written_one_by_one_are_announced_together() {
    let config = fake_disk_config(1);
    let io: Arc<dyn wal::Io> = Arc::new(Disk::default());
    let mut log = LogOpener::begin(&config, Arc::clone(&io), Position::default())
        .and_then(|opener| opener.replay(&mut State::default()))
        .unwrap();
    for index in 2..=151 {
        let entries =
            &[to_wal(entries::Entry { index, term: 1, kind: EntryKind::Proposal, data: "put".into() })];
        let hard_state = Some(wal::HardState { term: 1, vote: 0, commit: index - 1 });
        log.wal.append(&wal::Batch { entries, hard_state }).unwrap();
    }
    drop(log);

    let mut state = State { at: Position { index: 1, term: 1 }, ..State::default() };
    let log = LogOpener::begin(&config, io, state.at).unwrap().replay(&mut state).unwrap();
    assert_eq!(log.replayed, 149);
    assert_eq!(state.prefetched, [64, 64, 21]);
}
