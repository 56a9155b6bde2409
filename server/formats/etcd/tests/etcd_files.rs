//! What is written reads back; what a crash leaves is told from damage.

mod support;

use std::fs::{self, File};

use bytes::Bytes;
use etcd::{Cluster, Directory, Error, Member};
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use support::{APPLIED, IDENTITY, Made, database, make, member, put, records, varint};

/// Longer than a sector, and shorter.
fn entries() -> Vec<Bytes> {
    [10, 700, 3, 2000, 64].into_iter().zip(1..).map(|(bytes, number)| put(number, bytes)).collect()
}

fn alone() -> Vec<Member> {
    vec![member(IDENTITY.member_id)]
}

fn requests(made: &Made) -> Result<Vec<Bytes>, Error> {
    Ok(Directory::open(made.dir.path(), None)?.state(Cluster::AsIs)?.requests)
}

#[test]
fn what_is_written_reads_back() {
    let made = make(alone(), &entries());
    let directory = Directory::open(made.dir.path(), None).expect("it was just written");
    assert_eq!(directory.identity(), IDENTITY);
    assert_eq!(directory.cut(), None);
    let state = directory.state(Cluster::AsIs).expect("it is alone");
    assert_eq!(state.member, member(IDENTITY.member_id));
    assert_eq!(state.requests, entries());
}

#[test]
fn lease_checkpoints_downgrades_and_v2_versions_are_passed_over() {
    let others: [&[u8]; 3] = [
        b"\x5a\x06\x0a\x04\x08\x01\x10\x05",
        b"\xb2\x51\x09\x08\x01\x12\x053.6.0",
        b"\x08\x01\x12\x03PUT\x1a\x0a/0/version\x22\x053.5.0",
    ];
    let mut all = entries();
    all.splice(2..2, others.map(Bytes::from_static));
    assert_eq!(requests(&make(alone(), &all)).expect("they are known"), entries());
}

#[test]
fn only_what_the_database_lacks_is_left_to_do() {
    let made = make(alone(), &entries());
    database(&made.dir.path().join("member/snap/db"), APPLIED + 3);
    assert_eq!(requests(&made).expect("it is sound"), entries()[3..]);
    database(&made.dir.path().join("member/snap/db"), APPLIED + 6);
    let error = requests(&made).expect_err("the log lacks an entry").to_string();
    assert!(error.contains("it has entry 26, and the log ends with entry 25"), "{error}");
}

/// Space that was made before the records came, and any number of sectors of the last one that did not get to the disk.
#[test]
fn a_last_write_that_was_cut_short_is_left_out() {
    let made = make(alone(), &entries());
    let whole = fs::read(&made.log).expect("the log");
    let starts = records(&whole);
    // The last entry that is longer than a sector; behind it are one more, and the state.
    let (start, end) = (starts[starts.len() - 4], starts[starts.len() - 3]);
    let sectors: Vec<usize> = (start.next_multiple_of(512)..end - 512).step_by(512).collect();
    assert!(sectors.len() > 1, "{sectors:?}");
    for lost in sectors {
        let mut file = whole.clone();
        file[lost..lost + 512].fill(0);
        file.resize(1 << 20, 0);
        fs::write(&made.log, &file).expect("written");
        let directory = Directory::open(made.dir.path(), None).expect("a crash does that");
        assert_eq!(directory.cut().expect("it was cut").offset, start as u64);
        assert_eq!(directory.state(Cluster::AsIs).expect("it is alone").requests, entries()[..3]);
    }
    fs::write(&made.log, &whole[..end - 8]).expect("written");
    let error = requests(&made).expect_err("no crash does that").to_string();
    assert!(error.contains(&format!("damaged at byte {start}")), "{error}");
}

/// One flipped bit anywhere is noticed, but for the zeros between records, and nothing is lost by it silently.
#[test]
fn flipped_bits_are_refused() {
    let made = make(alone(), &entries());
    let whole = fs::read(&made.log).expect("the log");
    for seed in 0..4000 {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let mut file = whole.clone();
        let (at, bit) = (random.random_range(0..file.len()), random.random_range(0..8));
        file[at] ^= 1 << bit;
        fs::write(&made.log, &file).expect("written");
        match requests(&made) {
            Ok(found) => assert!(found == entries(), "seed {seed}: bit {bit} of byte {at} was not noticed"),
            Err(error) => {
                let error = error.to_string();
                assert!(error.contains("wal") || error.contains("entry"), "seed {seed}: {error}");
            }
        }
    }
}

#[test]
fn files_continue_each_other() {
    let made = make(alone(), &entries());
    let whole = fs::read(&made.log).expect("the log");
    let starts = records(&whole);
    let cut = starts[starts.len() - 4];
    // The record before says where the checksum stands.
    let before = &whole[starts[starts.len() - 5] + 8..];
    assert_eq!((before[0], before[2]), (0x08, 0x10), "type and checksum come first");
    let bytes = 1 + before[3..].iter().position(|byte| byte & 0x80 == 0).expect("it ends");
    let mut second = [&[0x08, 4, 0x10], &before[3..3 + bytes]].concat();
    let padding = second.len().next_multiple_of(8) - second.len();
    let length = second.len() as u64 | (0x80 | padding as u64) << 56;
    second.splice(0..0, length.to_le_bytes());
    second.extend(vec![0; padding]);
    second.extend(&whole[cut..]);
    let path = made.log.with_file_name("0000000000000001-0000000000000018.wal");
    fs::write(&made.log, &whole[..cut]).expect("written");
    fs::write(&path, &second).expect("written");
    fs::write(made.log.with_file_name("0.tmp"), "space for the next one").expect("written");
    assert_eq!(requests(&made).expect("one log in two files"), entries());

    fs::write(&made.log, &whole[..starts[starts.len() - 5]]).expect("written");
    let error = requests(&made).expect_err("a record is missing").to_string();
    assert!(error.contains("000018.wal is damaged at byte 0: it does not continue"), "{error}");
    fs::rename(&path, path.with_file_name("0000000000000002-0000000000000018.wal")).expect("renamed");
    let error = requests(&made).expect_err("a file is missing").to_string();
    assert!(error.contains("file 0000000000000001 is missing"), "{error}");
}

#[test]
fn only_a_member_that_is_alone_goes_on() {
    let made = make(vec![member(IDENTITY.member_id), member(7)], &entries());
    let directory = Directory::open(made.dir.path(), None).expect("it is sound");
    let error = directory.state(Cluster::AsIs).expect_err("there are two").to_string();
    assert_eq!(error, "the cluster has other members: m7 (7)");
    let state = directory.state(Cluster::Forced).expect("it is asked to");
    assert_eq!((state.member.id, state.requests.len()), (IDENTITY.member_id, entries().len()));
    let made = make(vec![member(7)], &[]);
    let directory = Directory::open(made.dir.path(), None).expect("it is sound");
    for cluster in [Cluster::AsIs, Cluster::Forced] {
        assert!(matches!(directory.state(cluster), Err(Error::Removed(id)) if id == IDENTITY.member_id));
    }
}

#[test]
fn what_etcd_still_runs_on_is_left_alone() {
    let made = make(alone(), &[]);
    let database = File::open(made.dir.path().join("member/snap/db")).expect("it is there");
    rustix::fs::flock(&database, rustix::fs::FlockOperation::LockExclusive).expect("nobody has it");
    assert!(matches!(requests(&made), Err(Error::InUse(_))));
    drop(database);
    assert!(requests(&made).is_ok());
}

#[test]
fn what_is_strange_is_named() {
    let v2 = |path: &str| {
        let mut request = vec![0x08, 1, 0x12, 3];
        request.extend(b"PUT\x1a");
        varint(&mut request, path.len() as u64);
        request.extend(path.as_bytes());
        Bytes::from(request)
    };
    for (entry, says) in [
        (v2("/1/k"), "entry 22 of the log is a PUT of /1/k by the v2 API"),
        (
            Bytes::from_static(b"\xa2\x7d\x00"),
            "entry 22 of the log asks for something that only a newer etcd knows",
        ),
        (Bytes::from_static(b"\xff"), "entry 22 of the log holds no request"),
    ] {
        let made = make(alone(), &[put(1, 1), entry]);
        let error = requests(&made).expect_err("it can't be carried out").to_string();
        assert!(error.contains(says), "{error}");
        // Done already, nobody needs to understand it.
        database(&made.dir.path().join("member/snap/db"), 22);
        assert!(requests(&made).expect("nothing is left").is_empty());
    }
    assert!(requests(&make(alone(), &[v2("/0/version")])).expect("it is known").is_empty());
    let empty = tempfile::tempdir().expect("a folder");
    assert!(matches!(Directory::open(empty.path(), None), Err(Error::Foreign { .. })));
}
