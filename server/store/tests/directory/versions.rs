//! The versions of etcd differ in the files that they read, and in the states that a crash can leave.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

use bytes::Bytes;
use etcd_store::etcd::{Cluster, Directory, Error, Member, Position, RaftState};

use crate::support::{APPLIED, IDENTITY, TestDir, cluster_database, database, make, member, put};

const OWN: u64 = IDENTITY.member_id;
const V2_PUT: Bytes = Bytes::from_static(b"\x08\x01\x12\x03PUT\x1a\x04/1/k");

fn in_snap_dir(test_dir: &TestDir, name: &str) -> PathBuf {
    test_dir.dir.path().join("member/snap").join(name)
}

fn snapshot_file(test_dir: &TestDir) -> PathBuf {
    in_snap_dir(test_dir, &format!("{:016x}-{APPLIED:016x}.snap", 3))
}

fn open(test_dir: &TestDir) -> Directory {
    Directory::open(test_dir.dir.path(), None).expect("the directory is valid")
}

fn raft_state(test_dir: &TestDir) -> Result<RaftState, Error> {
    Directory::open(test_dir.dir.path(), None)?.raft_state()
}

fn three() -> Vec<Member> {
    vec![member(1), Member { is_learner: true, ..member(2) }, member(OWN)]
}

#[test]
fn only_a_cluster_of_version_3_5_needs_its_snapshot_file() {
    for (version, is_needed) in [("3.5.0", true), ("3.6.0", false), ("3.7.0", false)] {
        let test_dir = make(three(), &[put(1, 1), put(2, 1)]);
        let applied = Position { index: APPLIED + 1, term: 3 };
        cluster_database(&in_snap_dir(&test_dir, "db"), applied, version, &three());
        fs::write(snapshot_file(&test_dir), "").expect("written");
        for is_removed in [false, true] {
            if is_removed {
                fs::remove_file(snapshot_file(&test_dir)).expect("it is there");
            }
            match raft_state(&test_dir) {
                Ok(state) if !is_needed => {
                    assert_eq!((state.applied, state.members, state.entries.len()), (applied, three(), 1));
                }
                Err(error) if is_needed => {
                    assert!(error.to_string().contains("missing .snap file"), "{error}")
                }
                other => panic!("{version}: {other:?}"),
            }
        }
    }
}

#[test]
fn a_received_database_needs_no_snapshot_file() {
    let test_dir = make(three(), &[put(1, 1)]);
    fs::remove_file(snapshot_file(&test_dir)).expect("it is there");
    database(&in_snap_dir(&test_dir, "db"), 0);
    let error = raft_state(&test_dir).expect_err("entries are missing").to_string();
    assert!(error.contains("empty, and the log begins with a snapshot"), "{error}");
    let (received, at) = (format!("{APPLIED:016x}.snap.db"), Position { index: APPLIED, term: 3 });
    cluster_database(&in_snap_dir(&test_dir, &received), at, "3.7.0", &three());
    let state = raft_state(&test_dir).expect("the received database has them");
    assert_eq!((state.applied, state.members, state.entries.len()), (at, three(), 1));
}

#[test]
fn a_follower_may_have_applied_entries_that_are_not_in_its_log() {
    let applied = Position { index: APPLIED + 5, term: 4 };
    let with = |members: Vec<Member>, change: fn(&File)| {
        let test_dir = make(members.clone(), &vec![put(1, 500); 4]);
        cluster_database(&in_snap_dir(&test_dir, "db"), applied, "3.6.0", &members);
        change(&File::options().read(true).write(true).open(&test_dir.log).expect("the log"));
        raft_state(&test_dir)
    };
    fn preallocate(log: &File) {
        log.set_len(64_000_000).expect("a sparse file");
    }
    fn lose_a_sector(log: &File) {
        preallocate(log);
        log.write_all_at(&[0; 512], 512).expect("written");
    }
    let state = with(three(), preallocate).expect("etcd starts on it");
    assert_eq!((state.applied, state.members, state.entries.len()), (applied, three(), 0));
    assert_eq!((state.hard_state.term, state.hard_state.commit), (4, applied.index));
    // The only voter is never ahead. The others have lost records that they may have acknowledged.
    for lost in [with(vec![member(OWN)], preallocate), with(three(), |_| ()), with(three(), lose_a_sector)] {
        let error = lost.expect_err("a part of the log is lost").to_string();
        assert!(error.contains("do not belong together"), "{error}");
    }
}

#[test]
fn keys_of_the_v2_api_are_reported_and_skipped() {
    assert!(!open(&make(vec![member(OWN)], &[put(1, 1)])).has_v2_keys());
    let test_dir = make(vec![member(OWN)], &[V2_PUT, V2_PUT, put(1, 1)]);
    database(&in_snap_dir(&test_dir, "db"), APPLIED + 1);
    let directory = open(&test_dir);
    assert!(directory.has_v2_keys());
    assert_eq!(directory.state(Cluster::AsIs).expect("it is the only member").requests, [put(1, 1)]);
    let entries = directory.raft_state().expect("it is a member").entries;
    assert_eq!(entries.into_iter().map(|entry| entry.data).collect::<Vec<_>>(), [Bytes::new(), put(1, 1)]);
}

#[test]
fn finds_a_cluster_version_that_the_database_lacks() {
    let set_version = Bytes::from_static(b"\x08\x01\x12\x03PUT\x1a\x0a/0/version\x22\x053.6.0");
    let test_dir = make(vec![member(OWN)], &[set_version]);
    assert_eq!(open(&test_dir).cluster_version(), Some("3.5.0"), "the snapshot file has it");
    database(&in_snap_dir(&test_dir, "db"), APPLIED + 1);
    assert_eq!(open(&test_dir).cluster_version(), Some("3.6.0"), "the log has it");
}

#[test]
fn the_published_attributes_show_the_version_of_etcd() {
    let v2 = Bytes::from_static(b"\x08\x01\x12\x03PUT\x1a\x17/0/members/7/attributes\x22\x02{}");
    let v3 = Bytes::from_static(b"\xaa\x51\x07\x08\x07\x12\x03\x0a\x01a");
    for (entries, version) in [(vec![], None), (vec![v3.clone()], Some("3.6.0")), (vec![v2, v3], None)] {
        assert_eq!(open(&make(vec![member(OWN)], &entries)).min_etcd_version(), version);
    }
}
