//! An etcd WAL and snapshot file with arbitrary contents but valid checksums.
//!
//! The formats are documented in `server/store/src/etcd`. This file encodes them independently.

use std::fs;
use std::path::PathBuf;
use std::sync::{LazyLock, Mutex};

use etcd_store::etcd::{Cluster, Directory, Identity, LogEntry, LogStart, LogWriter, Member, Position};
use state::bolt;

const ENTRY: u8 = 2;
const CHECKSUM: u8 = 4;

/// An etcd data directory and the two files under test.
struct Base {
    dir: tempfile::TempDir,
    log: PathBuf,
    snapshot: PathBuf,
}

impl Base {
    fn make() -> Base {
        let dir = harness::test_support::memory_dir();
        let (snap, wal) = (dir.path().join("member/snap"), dir.path().join("member/wal"));
        [&snap, &wal].into_iter().for_each(|dir| fs::create_dir_all(dir).expect("a temporary directory"));
        let mut sizes = bolt::Sizes::new();
        sizes.bucket(b"key".len()).expect("the name is short");
        let layout = sizes.finish().expect("an empty bucket is valid");
        let mut writer = bolt::Writer::begin(Vec::new(), layout).expect("a write to memory succeeds");
        writer.bucket(b"key").expect("a write to memory succeeds");
        fs::write(snap.join("db"), writer.finish().expect("a write to memory succeeds"))
            .expect("the write succeeds");
        let member =
            Member { id: 7, peer_urls: vec!["http://a:1".into()], name: "a".into(), ..Member::default() };
        let beginning = LogStart {
            identity: Identity { cluster_id: 9, member_id: 7 },
            members: vec![member],
            removed: Vec::new(),
            version: "3.5.0".into(),
            at: Position { index: 1, term: 1 },
        };
        let mut log = LogWriter::begin(&snap, &wal, &beginning).expect("the directory is empty");
        // A put, an empty entry, and the member's name in the encodings of 3.5 and of later versions.
        let v2 = [&b"\x08\x01\x12\x03PUT\x1a\x17/0/members/7/attributes"[..], b"\x22\x02{}"].concat();
        let put = &b"\x22\x06\x0a\x01k\x12\x01v"[..];
        for (index, entry) in (2..).zip([put, b"", &v2, b"\xaa\x51\x07\x08\x07\x12\x03\x0a\x01a"]) {
            let (at, data) = (Position { index, term: 1 }, entry.to_vec().into());
            log.add_entry(LogEntry { at, is_membership: false, data }).expect("the write succeeds");
        }
        log.finish().expect("the write succeeds");
        // As if the member had received a snapshot and not yet installed it.
        fs::copy(snap.join("db"), snap.join("0000000000000001.snap.db")).expect("the copy succeeds");
        Base {
            log: wal.join("0000000000000000-0000000000000000.wal"),
            snapshot: snap.join("0000000000000001-0000000000000001.snap"),
            dir,
        }
    }

    fn read(&self) -> Option<usize> {
        let directory = Directory::open(self.dir.path(), None).ok()?;
        _ = directory.state(Cluster::Forced);
        directory.state(Cluster::AsIs).ok().map(|state| state.requests.len())
    }
}

fn varint(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

fn number(bytes: &mut &[u8]) -> u64 {
    let end = bytes.iter().position(|byte| byte & 0x80 == 0).expect("a complete varint") + 1;
    let number = bytes[..end].iter().rev().fold(0, |number, byte| number << 7 | u64::from(byte & 0x7f));
    *bytes = &bytes[end..];
    number
}

/// Sequences of records. Each is its type (one byte), its length (two bytes) and its data.
pub(super) fn records() -> Vec<Vec<u8>> {
    let base = Base::make();
    assert_eq!(base.read(), Some(1), "the example is valid");
    let file = fs::read(&base.log).expect("the log");
    let (mut rest, mut records) = (file.as_slice(), Vec::new());
    while let Some((length, tail)) = rest.split_first_chunk() {
        let length = u64::from_le_bytes(*length);
        let (mark, length) = (length >> 56, (length & (u64::MAX >> 8)) as usize);
        let mut record = &tail[1..length];
        let kind = number(&mut record) as u8;
        record = &record[1..];
        number(&mut record);
        if kind != CHECKSUM {
            record = &record[1..];
            let bytes = number(&mut record);
            records.push(kind);
            records.extend((bytes as u16).to_le_bytes());
            records.extend(record);
        }
        rest = &tail[length + (mark & 7) as usize..];
    }
    vec![records, vec![ENTRY, 2, 0, 0x18, 1], vec![]]
}

pub(super) fn log(mut records: &[u8]) {
    static BASE: LazyLock<Mutex<Base>> = LazyLock::new(|| Mutex::new(Base::make()));
    let base = BASE.lock().expect("no input runs after a panic");
    let (mut file, mut crc) = (Vec::new(), 0);
    let mut add = |kind: u8, crc: u32, data: Option<&[u8]>| {
        let mut record = vec![0x08, kind & 0x7f, 0x10];
        varint(&mut record, crc.into());
        if let Some(data) = data {
            record.push(0x1a);
            varint(&mut record, data.len() as u64);
            record.extend(data);
        }
        let padding = record.len().next_multiple_of(8) - record.len();
        let mark = if padding == 0 { 0 } else { 0x80 | padding as u64 };
        file.extend((record.len() as u64 | mark << 56).to_le_bytes());
        file.extend(record);
        file.resize(file.len() + padding, 0);
    };
    add(CHECKSUM, 0, None);
    while let Some(([kind, low, high], rest)) = records.split_first_chunk() {
        let (data, rest) = rest.split_at(usize::from(u16::from_le_bytes([*low, *high])).min(rest.len()));
        crc = crc32c::crc32c_append(crc, data);
        add(*kind, crc, Some(data));
        records = rest;
    }
    fs::write(&base.log, file).expect("the write succeeds");
    base.read();
}

/// Each example is a `raftpb.Snapshot`.
pub(super) fn snapshots() -> Vec<Vec<u8>> {
    let file = fs::read(&Base::make().snapshot).expect("the snapshot");
    let mut rest = &file[1..];
    number(&mut rest);
    rest = &rest[1..];
    number(&mut rest);
    // Removes the thousand unused events of the v2 store.
    let find = |text: &[u8]| rest.windows(text.len()).position(|part| part == text);
    let events = find(b"null,null,").expect("the snapshot has events");
    let end = find(b"null]").expect("the snapshot has events");
    let mut short = rest.to_vec();
    short.drain(events..end);
    let head = 1 + short[1..].iter().position(|byte| byte & 0x80 == 0).expect("a complete varint") + 1;
    let bytes = number(&mut &rest[1..]) - (end - events) as u64;
    let mut length = vec![short[0]];
    varint(&mut length, bytes);
    short.splice(..head, length);
    vec![short, vec![]]
}

pub(super) fn snapshot(data: &[u8]) {
    static BASE: LazyLock<Mutex<Base>> = LazyLock::new(|| Mutex::new(Base::make()));
    let base = BASE.lock().expect("no input runs after a panic");
    let mut file = vec![0x08];
    varint(&mut file, crc32c::crc32c(data).into());
    file.push(0x12);
    varint(&mut file, data.len() as u64);
    file.extend(data);
    fs::write(&base.snapshot, file).expect("the write succeeds");
    let found = base.read();
    if data == first_snapshot() {
        assert_eq!(found, Some(1), "the example is valid");
    }
}

fn first_snapshot() -> &'static [u8] {
    static FIRST: LazyLock<Vec<u8>> = LazyLock::new(|| snapshots().swap_remove(0));
    &FIRST
}
