//! The state with which a member goes on in its cluster.

use std::fs;

use bytes::Bytes;
use etcd_store::etcd::{
    Directory, Error, HardState, LogEntry, LogStart, LogWriter, Member, Position, RaftState,
};

use crate::support::{APPLIED, IDENTITY, database, make, member, put};

const OWN: u64 = IDENTITY.member_id;

/// The snapshot is at [`APPLIED`] in term 3, and the database at `applied`.
fn read(
    members: Vec<Member>,
    entries: &[LogEntry],
    state: HardState,
    applied: u64,
) -> Result<RaftState, Error> {
    let dir = tempfile::tempdir().expect("a directory");
    let (snap, wal) = (dir.path().join("member/snap"), dir.path().join("member/wal"));
    [&snap, &wal].into_iter().for_each(|dir| fs::create_dir_all(dir).expect("a directory"));
    database(&snap.join("db"), applied);
    let at = Position { index: APPLIED, term: 3 };
    let start = LogStart { identity: IDENTITY, members, removed: vec![9], version: "3.5.0".into(), at };
    let mut log = LogWriter::begin(&snap, &wal, &start)?;
    entries.iter().try_for_each(|entry| log.add_entry(entry.clone()))?;
    log.finish_with(state)?;
    Directory::open(dir.path(), None)?.raft_state()
}

fn request(index: u64, term: u64, data: Bytes) -> LogEntry {
    LogEntry { at: Position { index, term }, is_membership: false, data }
}

fn removal(index: u64, id: u8) -> LogEntry {
    LogEntry { is_membership: true, ..request(index, 3, vec![0x10, 1, 0x18, id].into()) }
}

#[test]
fn has_the_members_of_the_applied_entry_and_all_later_entries() {
    let entries = [removal(21, 1), removal(22, 2), request(23, 3, Bytes::new()), request(24, 3, put(1, 9))];
    let stored = HardState { term: 5, vote: 2, commit: 22 };
    let state = read(vec![member(1), member(2), member(OWN)], &entries, stored, 21).expect("valid");
    assert_eq!((state.applied, state.hard_state), (Position { index: 21, term: 3 }, stored));
    assert_eq!((state.members, state.removed), (vec![member(2), member(OWN)], vec![1, 9]));
    assert_eq!(state.entries, entries[1..]);
}

#[test]
fn drops_replaced_entries_and_brings_the_hard_state_up_to_date() {
    let written = [(21, 3), (22, 3), (23, 3), (24, 3), (22, 4), (23, 6)];
    let entries = written.map(|(index, term)| request(index, term, put(term as u8, 9)));
    let state =
        read(vec![member(OWN)], &entries, HardState { term: 4, vote: 7, commit: 20 }, 22).expect("valid");
    assert_eq!((state.applied, &state.entries[..]), (Position { index: 22, term: 4 }, &entries[5..]));
    assert_eq!(state.hard_state, HardState { term: 6, vote: 0, commit: 22 });
}

#[test]
fn a_member_that_is_not_listed_is_joining() {
    for (id, is_joining) in [(1, true), (OWN, false)] {
        let test_dir = make(vec![member(id)], &[]);
        assert_eq!(Directory::open(test_dir.dir.path(), None).expect("valid").is_joining(), is_joining);
    }
}

#[test]
fn finds_the_cluster_version_in_both_kinds_of_request() {
    let version = |data: &'static [u8]| request(1, 1, Bytes::from_static(data)).cluster_version();
    assert_eq!(version(b"\x08\x01\x12\x03PUT\x1a\x0a/0/version\x22\x053.5.0").as_deref(), Some("3.5.0"));
    assert_eq!(version(b"\xa2\x06\x00\xa2\x51\x07\x0a\x053.6.0").as_deref(), Some("3.6.0"));
    assert_eq!(version(b"\xb2\x51\x09\x08\x01\x12\x053.6.0"), None, "a downgrade");
}
