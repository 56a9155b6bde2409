//! Builds an etcd data directory that is small enough for exhaustive corruption.

use std::fs;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use etcd_store::etcd::{Identity, LogEntry, LogStart, LogWriter, Member, Position};
use state::bolt;

pub(crate) const IDENTITY: Identity = Identity { cluster_id: 0xcdf8, member_id: 0x8e9e };
/// The last entry applied to the database.
pub(crate) const APPLIED: u64 = 20;

pub(crate) struct TestDir {
    pub(crate) dir: tempfile::TempDir,
    pub(crate) log: PathBuf,
}

pub(crate) fn member(id: u64) -> Member {
    Member {
        id,
        peer_urls: vec![format!("http://{id}:2380")],
        name: format!("m{id}"),
        client_urls: vec![format!("http://{id}:2379")],
        is_learner: false,
    }
}

pub(crate) fn put(number: u8, bytes: usize) -> Bytes {
    let value = vec![number; bytes];
    let mut request = vec![0x12];
    varint(&mut request, bytes as u64);
    request.extend(value);
    let mut wrapped = vec![0x22];
    varint(&mut wrapped, request.len() as u64 + 3);
    wrapped.extend([0x0a, 1, b'k']);
    wrapped.extend(request);
    wrapped.into()
}

pub(crate) fn varint(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

/// Builds a directory whose log has these entries after the applied index.
pub(crate) fn make(members: Vec<Member>, entries: &[Bytes]) -> TestDir {
    let dir = tempfile::tempdir().expect("a directory");
    let (snap, wal) = (dir.path().join("member/snap"), dir.path().join("member/wal"));
    [&snap, &wal].into_iter().for_each(|dir| fs::create_dir_all(dir).expect("a directory"));
    database(&snap.join("db"), APPLIED);
    let at = Position { index: APPLIED, term: 3 };
    let start = LogStart { identity: IDENTITY, members, removed: Vec::new(), version: "3.5.0".into(), at };
    let mut log = LogWriter::begin(&snap, &wal, &start).expect("nothing is there");
    for (index, entry) in (APPLIED + 1..).zip(entries) {
        let at = Position { index, term: 3 };
        log.add_entry(LogEntry { at, is_membership: false, data: entry.clone() })
            .expect("the write succeeds");
    }
    log.finish().expect("the write succeeds");
    TestDir { log: wal.join("0000000000000000-0000000000000000.wal"), dir }
}

/// Writes a database with only a consistent index.
pub(crate) fn database(path: &Path, applied: u64) {
    write_buckets(path, &[("meta", vec![("consistent_index".into(), applied.to_be_bytes().into())])]);
}

/// Writes a database with a cluster version, members, and the position of its last entry.
pub(crate) fn cluster_database(path: &Path, applied: Position, version: &str, members: &[Member]) {
    let record = |member: &Member| (format!("{:x}", member.id), serde_json::to_vec(member).expect("JSON"));
    let number = |key: &str, number: u64| (key.to_owned(), number.to_be_bytes().into());
    let mut members: Records = members.iter().map(record).collect();
    members.sort();
    write_buckets(
        path,
        &[
            ("cluster", vec![("clusterVersion".into(), version.into())]),
            ("members", members),
            ("meta", vec![number("consistent_index", applied.index), number("term", applied.term)]),
        ],
    );
}

type Records = Vec<(String, Vec<u8>)>;

fn write_buckets(path: &Path, buckets: &[(&str, Records)]) {
    let mut sizes = bolt::Sizes::new();
    for (name, records) in buckets {
        sizes.bucket(name.len()).expect("a short name");
        records.iter().try_for_each(|(key, value)| sizes.record(key.len(), value.len())).expect("short ones");
    }
    let mut writer = bolt::Writer::begin(Vec::new(), sizes.finish().expect("a layout")).expect("memory");
    for (name, records) in buckets {
        writer.bucket(name.as_bytes()).expect("as before");
        records.iter().try_for_each(|(key, value)| writer.record(key.as_bytes(), value)).expect("as before");
    }
    fs::write(path, writer.finish().expect("memory")).expect("written");
}

/// The offsets of a log file's records, and the end of the last one.
pub(crate) fn records(file: &[u8]) -> Vec<usize> {
    let mut starts = vec![0];
    loop {
        let at = *starts.last().expect("there is one");
        let Some(length) = file.get(at..at + 8) else { return starts };
        let length = u64::from_le_bytes(length.try_into().expect("8 bytes"));
        if length == 0 {
            return starts;
        }
        let padding = if length >> 63 == 1 { length >> 56 & 7 } else { 0 };
        starts.push(at + 8 + (length & (u64::MAX >> 8)) as usize + padding as usize);
    }
}
