//! Reads back written directories, and distinguishes torn writes from corruption.

mod raft_state;
mod support;
mod versions;

use std::fs::{self, File};

use bytes::Bytes;
use etcd_store::etcd::{Cluster, Directory, Error, Member};
use harness::test_size::sized;
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use state::recovery::Revisions;
use support::{APPLIED, IDENTITY, TestDir, database, make, member, put, records, varint};

/// Some are longer than a sector, and some shorter.
fn entries() -> Vec<Bytes> {
    [10, 700, 3, 2000, 64].into_iter().zip(1..).map(|(bytes, number)| put(number, bytes)).collect()
}

fn single_member() -> Vec<Member> {
    vec![member(IDENTITY.member_id)]
}

fn requests(test_dir: &TestDir) -> Result<Vec<Bytes>, Error> {
    Ok(Directory::open(test_dir.dir.path(), None)?.state(Cluster::AsIs)?.requests)
}

#[test]
fn reads_back_a_written_directory() {
    let test_dir = make(single_member(), &entries());
    let directory = Directory::open(test_dir.dir.path(), None).expect("it was just written");
    assert_eq!(directory.identity(), IDENTITY);
    assert_eq!(directory.torn_tail(), None);
    let state = directory.state(Cluster::AsIs).expect("it is the only member");
    assert_eq!(state.member, member(IDENTITY.member_id));
    assert_eq!(state.requests, entries());
}

#[test]
fn skips_lease_checkpoints_downgrades_and_v2_versions() {
    let others: [&[u8]; 3] = [
        b"\x5a\x06\x0a\x04\x08\x01\x10\x05",
        b"\xb2\x51\x09\x08\x01\x12\x053.6.0",
        b"\x08\x01\x12\x03PUT\x1a\x0a/0/version\x22\x053.5.0",
    ];
    let mut all = entries();
    all.splice(2..2, others.map(Bytes::from_static));
    assert_eq!(requests(&make(single_member(), &all)).expect("they are known"), entries());
}

#[test]
fn returns_only_unapplied_requests() {
    let test_dir = make(single_member(), &entries());
    database(&test_dir.dir.path().join("member/snap/db"), APPLIED + 3);
    assert_eq!(requests(&test_dir).expect("the directory is valid"), entries()[3..]);
    database(&test_dir.dir.path().join("member/snap/db"), APPLIED + 6);
    let error = requests(&test_dir).expect_err("the log lacks an entry").to_string();
    assert!(error.contains("it has entry 26, and the log ends with entry 25"), "{error}");
}

/// The file is preallocated, and one sector of the last write did not reach the disk.
#[test]
fn discards_a_torn_last_write() {
    let test_dir = make(single_member(), &entries());
    let whole = fs::read(&test_dir.log).expect("the log");
    let starts = records(&whole);
    // The last entry that is longer than a sector. One more entry and the hard state follow it.
    let (start, end) = (starts[starts.len() - 4], starts[starts.len() - 3]);
    let sectors: Vec<usize> = (start.next_multiple_of(512)..end - 512).step_by(512).collect();
    assert!(sectors.len() > 1, "{sectors:?}");
    for lost in sectors {
        let mut file = whole.clone();
        file[lost..lost + 512].fill(0);
        file.resize(1 << 20, 0);
        fs::write(&test_dir.log, &file).expect("written");
        let directory = Directory::open(test_dir.dir.path(), None).expect("a torn write is accepted");
        assert_eq!(directory.torn_tail().expect("the tail is torn").offset, start as u64);
        assert_eq!(directory.state(Cluster::AsIs).expect("it is the only member").requests, entries()[..3]);
    }
}

/// The last write extended the file, and only its beginning reached the disk.
#[test]
fn discards_a_record_in_which_the_file_ends() {
    let test_dir = make(single_member(), &entries());
    let whole = fs::read(&test_dir.log).expect("the log");
    let starts = records(&whole);
    let (start, end) = (starts[starts.len() - 4], starts[starts.len() - 3]);
    for length in (start + 1..end).step_by(sized(7, 1)) {
        fs::write(&test_dir.log, &whole[..length]).expect("written");
        let directory = Directory::open(test_dir.dir.path(), None).expect("a torn write is accepted");
        assert_eq!(directory.torn_tail().expect("the tail is torn").offset, start as u64);
        assert_eq!(directory.state(Cluster::AsIs).expect("it is the only member").requests, entries()[..3]);
    }
}

#[test]
fn a_corrupt_length_is_no_torn_write() {
    let test_dir = make(single_member(), &entries());
    let whole = fs::read(&test_dir.log).expect("the log");
    let starts = records(&whole);
    let (last, earlier) = (starts[starts.len() - 2], starts[starts.len() - 4]);
    // A plausible length, with an intact record or with later ones; an implausible one with neither.
    for (start, length_bytes, record_bytes) in [(last, 3, 0), (earlier, 3, 40), (last, 8, 8)] {
        let mut file = whole.clone();
        file[start..][..length_bytes].fill(0x55);
        file[start + 8..][..record_bytes].fill(0x55);
        fs::write(&test_dir.log, &file).expect("written");
        let error = requests(&test_dir).expect_err("acknowledged records would be lost").to_string();
        assert!(error.contains(&format!("corrupt at byte {start}")), "{error}");
    }
}

/// A flipped bit is detected anywhere but in the padding, and never loses data silently.
#[test]
fn rejects_flipped_bits() {
    let test_dir = make(single_member(), &entries());
    let whole = fs::read(&test_dir.log).expect("the log");
    for seed in harness::test_size::seeds(0..sized(300, 4000)) {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let mut file = whole.clone();
        let (at, bit) = (random.random_range(0..file.len()), random.random_range(0..8));
        file[at] ^= 1 << bit;
        fs::write(&test_dir.log, &file).expect("written");
        match requests(&test_dir) {
            Ok(found) => assert!(found == entries(), "seed {seed}: bit {bit} of byte {at} was not noticed"),
            Err(error) => {
                let error = error.to_string();
                assert!(error.contains("wal") || error.contains("entry"), "seed {seed}: {error}");
            }
        }
    }
}

#[test]
fn checks_the_chain_across_files() {
    let test_dir = make(single_member(), &entries());
    let whole = fs::read(&test_dir.log).expect("the log");
    let starts = records(&whole);
    let cut = starts[starts.len() - 4];
    // The previous record has the running checksum.
    let before = &whole[starts[starts.len() - 5] + 8..];
    assert_eq!((before[0], before[2]), (0x08, 0x10), "type and checksum come first");
    let bytes = 1 + before[3..].iter().position(|byte| byte & 0x80 == 0).expect("it ends");
    let mut second = [&[0x08, 4, 0x10], &before[3..3 + bytes]].concat();
    let padding = second.len().next_multiple_of(8) - second.len();
    let length = second.len() as u64 | (0x80 | padding as u64) << 56;
    second.splice(0..0, length.to_le_bytes());
    second.extend(vec![0; padding]);
    second.extend(&whole[cut..]);
    let path = test_dir.log.with_file_name("0000000000000001-0000000000000018.wal");
    fs::write(&test_dir.log, &whole[..cut]).expect("written");
    fs::write(&path, &second).expect("written");
    fs::write(test_dir.log.with_file_name("0.tmp"), "space for the next one").expect("written");
    assert_eq!(requests(&test_dir).expect("one log in two files"), entries());

    fs::write(&path, &second[..10]).expect("written");
    let error = requests(&test_dir).expect_err("the file is a partial copy").to_string();
    assert!(error.contains("the first record is incomplete"), "{error}");
    fs::write(&path, &second).expect("written");
    fs::write(&test_dir.log, &whole[..starts[starts.len() - 5]]).expect("written");
    let error = requests(&test_dir).expect_err("a record is missing").to_string();
    assert!(error.contains("000018.wal is corrupt at byte 0: it does not continue"), "{error}");
    fs::rename(&path, path.with_file_name("0000000000000002-0000000000000018.wal")).expect("renamed");
    let error = requests(&test_dir).expect_err("a file is missing").to_string();
    assert!(error.contains("file 0000000000000001 is missing"), "{error}");
}

#[test]
fn requires_a_single_member_cluster_unless_forced() {
    let test_dir = make(vec![member(IDENTITY.member_id), member(7)], &entries());
    let directory = Directory::open(test_dir.dir.path(), None).expect("the directory is valid");
    let error = directory.state(Cluster::AsIs).expect_err("there are two").to_string();
    assert_eq!(error, "the cluster has other members: m7 (7)");
    let state = directory.state(Cluster::Forced).expect("a new cluster is forced");
    assert_eq!((state.member.id, state.requests.len()), (IDENTITY.member_id, entries().len()));
    assert_eq!(state.uncommitted, 0);
    let test_dir = make(vec![member(7)], &[]);
    let directory = Directory::open(test_dir.dir.path(), None).expect("the directory is valid");
    for cluster in [Cluster::AsIs, Cluster::Forced] {
        assert!(matches!(directory.state(cluster), Err(Error::Removed(id)) if id == IDENTITY.member_id));
    }
}

#[test]
fn rejects_a_directory_that_etcd_has_locked() {
    let test_dir = make(single_member(), &[]);
    let database = File::open(test_dir.dir.path().join("member/snap/db")).expect("it is there");
    rustix::fs::flock(&database, rustix::fs::FlockOperation::LockExclusive).expect("the file is not locked");
    assert!(matches!(requests(&test_dir), Err(Error::InUse(_))));
    drop(database);
    assert!(requests(&test_dir).is_ok());
}

#[test]
fn reports_unsupported_entries() {
    let v2 = |path: &str| {
        let mut request = vec![0x08, 1, 0x12, 3];
        request.extend(b"PUT\x1a");
        varint(&mut request, path.len() as u64);
        request.extend(path.as_bytes());
        Bytes::from(request)
    };
    for (entry, message) in [
        (v2("/0/members/xyz/attributes"), "entry 22 of the log names a member"),
        (Bytes::from_static(b"\xa2\x7d\x00"), "entry 22 of the log contains a request of a newer etcd"),
        (Bytes::from_static(b"\xff"), "entry 22 of the log holds no request"),
    ] {
        let test_dir = make(single_member(), &[put(1, 1), entry]);
        let error = requests(&test_dir).expect_err("the entry is unsupported").to_string();
        assert!(error.contains(message), "{error}");
        // An applied entry need not be interpreted.
        database(&test_dir.dir.path().join("member/snap/db"), 22);
        assert!(requests(&test_dir).expect("nothing is left").is_empty());
    }
    assert!(requests(&make(single_member(), &[v2("/0/version")])).expect("it is known").is_empty());
    let empty = tempfile::tempdir().expect("a directory");
    assert!(matches!(Directory::open(empty.path(), None), Err(Error::Foreign { .. })));
}

/// etcd records the commit index later than it acknowledges a write.
#[test]
fn a_forced_member_keeps_its_whole_log_and_only_a_sole_voter_its_revisions() {
    for (is_learner, revisions) in [(true, Revisions::Kept), (false, Revisions::Skipped)] {
        let test_dir = make(vec![member(IDENTITY.member_id), Member { is_learner, ..member(7) }], &entries());
        let whole = fs::read(&test_dir.log).expect("the log");
        let starts = records(&whole);
        fs::write(&test_dir.log, &whole[..starts[starts.len() - 2]])
            .expect("written without the last hard state");
        let directory = Directory::open(test_dir.dir.path(), None).expect("the directory is valid");
        assert!(matches!(directory.state(Cluster::AsIs), Err(Error::Others(_))));
        let state = directory.state(Cluster::Forced).expect("a new cluster is forced");
        assert_eq!((state.requests, state.revisions), (entries(), revisions));
        assert_ne!(state.uncommitted, 0);
    }
}
