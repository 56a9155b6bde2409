//! Committed entries are applied once the log is verified, and a rejected log changes nothing.
//! `src/startup/tests.rs` checks that each entry is applied once and in order.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use replication::{
    Apply, Config, Error, Inspect, Leadership, LogOpener, Maintain, Maintenance, MembershipChange, NoPeers,
    Position, Progress, RejectReason, Snapshot, Snapshots,
};

use crate::support::{self, Callers, Journal, Recorder, Ticket};

/// Panics on calls that a replay must not make.
struct ReplayOnly(Recorder);

impl Apply for ReplayOnly {
    type Ticket = Ticket;

    fn last_applied(&self) -> Position {
        self.0.last_applied()
    }

    fn stored_conf_state(&self) -> Vec<u8> {
        self.0.stored_conf_state()
    }

    fn apply_proposal(&mut self, at: Position, proposal: Bytes, ticket: Option<Ticket>) {
        assert!(ticket.is_none(), "no caller waits during replay");
        self.0.apply_proposal(at, proposal, None);
    }

    fn apply_conf_change(&mut self, _: Position, _: MembershipChange, _: Vec<u8>, _: Option<Ticket>) {
        panic!("replay leaves membership changes to the driver");
    }

    fn apply_empty(&mut self, at: Position) {
        self.0.apply_empty(at);
    }

    fn reject(&mut self, _: Ticket, _: RejectReason) {
        panic!("nothing was proposed");
    }

    fn leadership_changed(&mut self, _: Leadership) {
        panic!("there is no leader during replay");
    }

    fn publish_batch(&mut self, progress: Progress) {
        self.0.publish_batch(progress);
    }
}

impl Inspect for ReplayOnly {
    fn request_id(&self, proposal: &[u8]) -> Option<u64> {
        self.0.request_id(proposal)
    }
}

impl Snapshots for ReplayOnly {
    type View = <Recorder as Snapshots>::View;
    type Received = <Recorder as Snapshots>::Received;

    fn take_snapshot(&self) -> Snapshot<Self::View> {
        self.0.take_snapshot()
    }

    fn install_snapshot(&mut self, snapshot: Snapshot<Self::Received>) {
        self.0.install_snapshot(snapshot);
    }
}

impl Maintain for ReplayOnly {
    fn run_maintenance(&mut self) -> Maintenance {
        panic!("nothing may be stored yet");
    }

    fn storage_failed(&mut self, error: &Error) {
        panic!("{error}");
    }
}

/// More than a replay prefetches at a time.
const PROPOSALS: u64 = 100;

/// Writes a log of `PROPOSALS` entries. Returns the state after the first one, and the journal of all.
fn write_log(dir: &Path) -> (Recorder, Journal) {
    let (state, journal) = Recorder::new();
    let driver = support::start(support::config(dir, 1), state).unwrap();
    let callers = Callers::new();
    for caller in 0..PROPOSALS {
        callers.propose(&driver, caller, format!("proposal {caller}"));
        callers.applied();
    }
    let conf_state = driver.stop().unwrap().conf_state;
    let journal = journal.lock().unwrap().clone();
    (Recorder::from(journal.applied[0].0, conf_state), journal)
}

fn opener(config: &Config, state: &ReplayOnly) -> LogOpener {
    let opener = LogOpener::begin(config, support::io(), state.last_applied()).unwrap();
    opener.check_identity(config.identity).unwrap();
    opener
}

fn files(dir: &Path) -> BTreeMap<String, Vec<u8>> {
    let file = |entry: std::io::Result<std::fs::DirEntry>| {
        let entry = entry.unwrap();
        (entry.file_name().into_string().unwrap(), std::fs::read(entry.path()).unwrap())
    };
    std::fs::read_dir(dir).unwrap().map(file).collect()
}

fn applied(journal: &Arc<Mutex<Journal>>) -> Vec<(Position, Bytes)> {
    journal.lock().unwrap().applied.clone()
}

#[test]
fn replay_applies_committed_entries_and_the_driver_continues_after_them() {
    let dir = tempfile::tempdir().unwrap();
    let (state, whole) = write_log(dir.path());
    let journal = Arc::clone(&state.journal);
    let config = support::config(dir.path(), 2);
    let mut state = ReplayOnly(state);
    let log = opener(&config, &state).replay(&mut state).unwrap();
    let replayed = applied(&journal);
    // The last appends may lack a commit index.
    assert!(replayed.len() as u64 >= PROPOSALS - 4, "{}", replayed.len());
    assert_eq!(replayed, whole.applied[1..=replayed.len()]);
    assert_eq!(journal.lock().unwrap().progress.len(), 1, "published once");

    let driver =
        replication::start(config, log, state.0, Box::new(NoPeers), base::threads::CoreCount::detected())
            .unwrap();
    assert_eq!(driver.status.proposals_applied(), replayed.len() as u64);
    driver.stop().unwrap();
    assert_eq!(applied(&journal), whole.applied[1..], "once each, in order");
}

/// A member that was down for a long time gets a snapshot and the entries after it.
#[test]
fn replay_continues_after_an_installed_snapshot() {
    let dir = tempfile::tempdir().unwrap();
    let (state, whole) = write_log(dir.path());
    let mut ahead = ReplayOnly(state);
    let mut saved = None;
    for (at, proposal) in &whole.applied[1..] {
        ahead.apply_proposal(*at, proposal.clone(), None);
        if saved.is_none() && ahead.last_applied().index > whole.applied[PROPOSALS as usize / 2].0.index {
            saved = Some(ahead.take_snapshot());
        }
    }
    let saved = saved.unwrap();
    assert!(saved.at < ahead.last_applied());
    assert_eq!(saved.state.last().unwrap().0, saved.at, "the snapshot has no later entries");

    let (mut behind, journal) = Recorder::new();
    behind.install_snapshot(saved);
    let driver = support::start(support::config(dir.path(), 2), behind).unwrap();
    let behind = driver.stop().unwrap();
    assert_eq!(applied(&journal), ahead.take_snapshot().state, "once each, in order");
    assert!(behind.last_applied() > ahead.last_applied(), "a new leader has added its empty entry");
}

#[test]
fn a_rejected_log_changes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let (state, _) = write_log(dir.path());
    let wal = dir.path().join("wal");
    let first = wal.join("0000000000000001.wal");
    // Corrupt one of the last frames.
    let mut bytes = std::fs::read(&first).unwrap();
    let used = bytes.iter().rposition(|&byte| byte != 0).unwrap();
    bytes[used - 1500] ^= 1;
    std::fs::write(&first, bytes).unwrap();
    let before = files(&wal);

    let journal = Arc::clone(&state.journal);
    let config = support::config(dir.path(), 2);
    let mut state = ReplayOnly(state);
    let error = opener(&config, &state).replay(&mut state).unwrap_err();
    assert!(error.to_string().contains(first.to_str().unwrap()), "{error}");
    assert!(applied(&journal).is_empty(), "nothing was applied");
    assert!(journal.lock().unwrap().progress.is_empty(), "nothing was published");
    assert!(files(&wal) == before);
}

/// No member writes such a log.
#[test]
fn rejects_a_log_that_replaces_committed_entries() {
    let dir = tempfile::tempdir().unwrap();
    let (state, _) = write_log(dir.path());
    let config = support::config(dir.path(), 2);
    let (mut log, recovered) = wal::Wal::open(&config.wal_dir, support::io(), config.wal.clone()).unwrap();
    let committed = &recovered.entries[recovered.entries.len() - 8];
    let replacement = wal::Entry { term: committed.term + 1, ..committed.clone() };
    for _ in 0..2 {
        let entries = std::slice::from_ref(&replacement);
        log.append(&wal::Batch { entries, hard_state: None }).unwrap();
    }
    log.close().unwrap();
    let mut state = ReplayOnly(state);
    let error = opener(&config, &state).replay(&mut state).unwrap_err();
    // The log's commit index is now beyond its last entry.
    assert!(matches!(error, Error::LogBehindCommit { .. }), "{error}");
    let hard_state =
        recovered.hard_state.map(|state| wal::HardState { commit: committed.index - 3, ..state });
    let (mut log, _) = wal::Wal::open(&config.wal_dir, support::io(), config.wal.clone()).unwrap();
    log.append(&wal::Batch { entries: &[], hard_state }).unwrap();
    log.close().unwrap();
    let at = Position { index: committed.index - 20, term: committed.term };
    let mut state = ReplayOnly(Recorder::from(at, state.0.conf_state));
    let error = opener(&config, &state).replay(&mut state).unwrap_err();
    assert!(
        matches!(&error, Error::Malformed { what: "log", why } if why.contains("was committed")),
        "{error}"
    );
}

#[test]
fn rejects_a_log_whose_last_append_replaces_committed_entries() {
    let dir = tempfile::tempdir().unwrap();
    let (state, _) = write_log(dir.path());
    let config = support::config(dir.path(), 2);
    let (mut log, recovered) = wal::Wal::open(&config.wal_dir, support::io(), config.wal.clone()).unwrap();
    let committed = &recovered.entries[recovered.entries.len() - 8];
    let term = committed.term + 1;
    let hard_state = Some(wal::HardState { term, vote: 0, commit: committed.index - 3 });
    let entries = &[wal::Entry { term, ..committed.clone() }];
    log.append(&wal::Batch { entries, hard_state }).unwrap();
    drop(log);
    let journal = Arc::clone(&state.journal);
    let mut state = ReplayOnly(state);
    let error = opener(&config, &state).replay(&mut state).unwrap_err();
    assert!(
        matches!(&error, Error::Malformed { what: "log", why } if why.contains("was committed")),
        "{error}"
    );
    assert!(journal.lock().unwrap().progress.is_empty(), "nothing was published");
}
