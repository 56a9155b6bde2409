//! A log that is longer than the memory for entries is stored during its replay.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use replication::{Config, Error, LogOpener, NoPeers, Position};

use crate::support::{self, Callers, Journal, Recorder};

const PROPOSALS: usize = 100;
const PROPOSAL_BYTES: usize = 20_000;
/// The driver gets half of this.
const LAG_BYTES: u64 = 400_000;

fn config(dir: &Path, seed: u64) -> Config {
    let mut config = support::config(dir, seed);
    config.wal.segment_bytes = 256 << 10;
    config.limits.batch_bytes = 32 << 10;
    config.limits.committed_bytes_per_turn = 100_000;
    config.limits.lag_bytes = LAG_BYTES;
    config
}

/// Returns the membership, and the journal of all entries.
fn write_log(dir: &Path) -> (Vec<u8>, Journal) {
    let (state, journal) = Recorder::new();
    let driver = support::start(config(dir, 1), state).unwrap();
    let callers = Callers::new();
    for caller in 0..PROPOSALS {
        callers.propose(&driver, caller as u64, vec![caller as u8; PROPOSAL_BYTES]);
        callers.applied();
    }
    let conf_state = driver.stop().unwrap().conf_state;
    (conf_state, journal.lock().unwrap().clone())
}

/// Starts and stops a member. Returns whether the replay has stored the state, and all proposals that were applied.
fn restart(
    dir: &Path,
    mut state: Recorder,
    verifies_first: bool,
) -> (bool, Vec<(Position, Bytes)>, Recorder) {
    let config = config(dir, 2);
    let journal = Arc::clone(&state.journal);
    let mut opener = LogOpener::begin(&config, support::io(), state.at).unwrap();
    if verifies_first {
        opener = opener.verify().unwrap();
    }
    let log = opener.replay(&mut state).unwrap();
    let kept_bytes: usize = log.entries.iter().map(|entry| entry.data.len()).sum();
    assert!(kept_bytes as u64 <= LAG_BYTES / 2, "{kept_bytes}");
    let is_stored = state.log_durable > 0;
    let state =
        replication::start(config, log, state, Box::new(NoPeers), base::threads::CoreCount::detected())
            .unwrap()
            .stop()
            .unwrap();
    let applied = journal.lock().unwrap().applied.clone();
    (is_stored, applied, state)
}

#[test]
fn the_driver_gets_only_the_newest_entries_and_each_is_applied_once() {
    // The proposals that the state has at the start; without any, it lacks the first membership change too.
    for (stored, verifies_first) in [(0, true), (0, false), (30, false), (95, true), (PROPOSALS, false)] {
        let dir = tempfile::tempdir().unwrap();
        let (conf_state, whole) = write_log(dir.path());
        let state = match stored {
            0 => Recorder::default(),
            _ => Recorder::from(whole.applied[stored - 1].0, conf_state.clone()),
        };
        let (is_stored, applied, state) = restart(dir.path(), state, verifies_first);
        assert_eq!(is_stored, (PROPOSALS - stored) * PROPOSAL_BYTES > LAG_BYTES as usize / 2, "{stored}");
        assert!(applied == whole.applied[stored..], "{stored}");
        assert_eq!(state.conf_state, conf_state);
    }
}

#[test]
fn entries_that_the_replay_has_stored_are_released_without_another_checkpoint() {
    let dir = tempfile::tempdir().unwrap();
    write_log(dir.path());
    let mut state = Recorder::default();
    state.is_stored = true;
    let empty = state.at;
    let open = || LogOpener::begin(&config(dir.path(), 2), support::io(), empty);
    let log = open().unwrap().replay(&mut state).unwrap();
    state.is_stored = false;
    let driver = replication::start(
        config(dir.path(), 2),
        log,
        state,
        Box::new(NoPeers),
        base::threads::CoreCount::detected(),
    )
    .unwrap();
    let callers = Callers::new();
    callers.propose(&driver, 0, "records the release");
    callers.applied();
    driver.stop().unwrap();
    let error = open().and_then(LogOpener::verify).err();
    assert!(matches!(error, Some(Error::StateBehindLog { .. })), "{error:?}");
}

#[test]
fn replaced_entries_are_not_applied() {
    let dir = tempfile::tempdir().unwrap();
    let (conf_state, whole) = write_log(dir.path());
    let config = config(dir.path(), 2);
    let last = whole.applied[PROPOSALS - 1].0;
    let (mut log, recovered) = wal::Wal::open(&config.wal_dir, support::io(), config.wal).unwrap();
    let proposal = recovered.entries.last().unwrap().clone();
    // The second leader replaces all but two of the entries that the first has left uncommitted.
    for (term, indexes) in [(last.term + 1, 1..=40), (last.term + 2, 3..=30)] {
        for index in indexes.map(|offset| last.index + offset) {
            let entry =
                wal::Entry { index, term, data: vec![term as u8; PROPOSAL_BYTES].into(), ..proposal.clone() };
            let commit = if term == last.term + 1 { last.index } else { index };
            let hard_state = Some(wal::HardState { term, vote: 0, commit });
            log.append(&wal::Batch { entries: &[entry], hard_state }).unwrap();
        }
    }
    drop(log);
    let (_, applied, _) = restart(dir.path(), Recorder::from(last, conf_state), false);
    let terms: Vec<u64> = applied.iter().map(|(_, data)| u64::from(data[0]) - last.term).collect();
    assert_eq!(terms, [vec![1; 2], vec![2; 28]].concat());
}
