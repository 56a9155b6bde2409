//! Appends on real files, with every method.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use wal::{
    Batch, Entry, Error, Fill, HardState, Maintenance, Metadata, Method, Options, OsIo, Position, Wal,
};

const METHODS: [Method; 5] =
    [Method::Auto, Method::Ring, Method::DirectDsync, Method::Dsync, Method::Fdatasync];

fn options(method: Method) -> Options {
    Options {
        segment_bytes: 16 << 10,
        method,
        upkeep: Maintenance::Inline,
        fill: Fill::Allocate,
        ..Options::default()
    }
}

fn entry(index: u64, term: u64, bytes: usize) -> Entry {
    let data: Vec<u8> = (0..bytes).map(|i| (index as usize * 31 + i) as u8).collect();
    Entry { index, term, kind: (index % 3) as u8, data: Bytes::from(data) }
}

fn create(dir: &Path, options: Options) -> Wal {
    let metadata = Metadata(Bytes::from_static(b"cluster 1 member 2"));
    Wal::create(dir, Arc::new(OsIo::new()), metadata, Position::default(), options).unwrap()
}

fn put(wal: &mut Wal, entries: &[Entry]) {
    wal.append(&Batch { entries, hard_state: None }).unwrap();
}

/// Every second append is asynchronous, and the next call finishes it. Dropping the log finishes the last one.
#[test]
fn recovers_asynchronous_appends() {
    for method in METHODS {
        let dir = tempfile::tempdir().unwrap();
        let mut wal = create(dir.path(), options(method));
        let mut expected = Vec::new();
        for index in 1..=201 {
            let entries = [entry(index, 1, index as usize * 7 % 900)];
            let batch = Batch { entries: &entries, hard_state: None };
            if index % 2 == 0 {
                wal.append(&batch).unwrap();
            } else {
                wal.begin(&batch).unwrap();
                assert_eq!(wal.last_index(), index - 1, "{method:?}: an unfinished append is not visible");
            }
            expected.extend(entries);
        }
        assert_eq!(wal.stats().batches, 200);
        drop(wal);
        let (mut wal, recovered) = Wal::open(dir.path(), Arc::new(OsIo::new()), options(method)).unwrap();
        assert_eq!(recovered.entries, expected, "{method:?}");
        wal.finish().unwrap();
    }
}

#[test]
fn recovers_entries_hard_state_and_metadata() {
    for method in METHODS {
        let dir = tempfile::tempdir().unwrap();
        let mut wal = create(dir.path(), options(method));
        let mut expected = Vec::new();
        for index in 1..=200 {
            let entries = [entry(index, 1 + index / 50, index as usize * 7 % 900)];
            let hard_state =
                (index % 10 == 0).then_some(HardState { term: 1 + index / 50, vote: 3, commit: index - 1 });
            wal.append(&Batch { entries: &entries, hard_state }).unwrap();
            expected.extend(entries);
        }
        assert!(wal.stats().rotations > 4, "{method:?}");
        drop(wal);
        for _ in 0..2 {
            let (wal, recovered) = Wal::open(dir.path(), Arc::new(OsIo::new()), options(method)).unwrap();
            assert_eq!(recovered.entries, expected, "{method:?}");
            assert_eq!(recovered.hard_state, Some(HardState { term: 5, vote: 3, commit: 199 }));
            assert_eq!(recovered.metadata.0, "cluster 1 member 2");
            assert_eq!(recovered.torn_tail, None);
            assert_eq!((wal.first_index(), wal.last_index()), (1, 200));
        }
    }
}

#[test]
fn a_later_frame_replaces_a_conflicting_suffix() {
    let dir = tempfile::tempdir().unwrap();
    let mut wal = create(dir.path(), options(Method::Auto));
    put(&mut wal, &[entry(1, 1, 10), entry(2, 1, 20), entry(3, 1, 30)]);
    put(&mut wal, &[entry(2, 2, 40)]);
    assert_eq!(wal.last_index(), 2);
    let error = wal.append(&Batch { entries: &[entry(4, 2, 1)], hard_state: None }).unwrap_err();
    assert!(matches!(error, Error::Order { found: 4, lowest: 1, highest: 3 }), "{error}");
    put(&mut wal, &[entry(3, 2, 50)]);
    drop(wal);
    let (_, recovered) = Wal::open(dir.path(), Arc::new(OsIo::new()), options(Method::Auto)).unwrap();
    assert_eq!(recovered.entries, [entry(1, 1, 10), entry(2, 2, 40), entry(3, 2, 50)]);
}

#[test]
fn recycles_released_segments_and_keeps_the_hard_state() {
    for upkeep in [Maintenance::Inline, Maintenance::Thread] {
        let dir = tempfile::tempdir().unwrap();
        let options = Options { upkeep, ..options(Method::Auto) };
        let mut wal = create(dir.path(), options.clone());
        let state = HardState { term: 1, vote: 1, commit: 0 };
        wal.append(&Batch { entries: &[], hard_state: Some(state) }).unwrap();
        for index in 1..=400 {
            put(&mut wal, &[entry(index, 1, 300)]);
            if index % 50 == 0 {
                wal.release_before(index - 20).unwrap();
            }
        }
        // The last release is recorded by the next frame, which is this seal.
        wal.seal().unwrap();
        assert!(wal.first_index() > 300);
        let first = wal.first_index();
        let stats = wal.stats();
        assert_eq!(stats.upkeep_failures, 0);
        assert_eq!(stats.entries, 400);
        drop(wal);
        let files = std::fs::read_dir(dir.path()).unwrap().count() as u64;
        assert!(files <= stats.segments + 1 + 2 + 1, "{files} files for {} segments", stats.segments);
        let (wal, recovered) = Wal::open(dir.path(), Arc::new(OsIo::new()), options).unwrap();
        assert_eq!(wal.first_index(), first);
        assert_eq!(recovered.start, Position { index: first - 1, term: 1 });
        assert_eq!(recovered.entries, (first..=400).map(|index| entry(index, 1, 300)).collect::<Vec<_>>());
        assert_eq!(recovered.hard_state, Some(state));
    }
}

#[test]
fn rejected_calls_leave_the_log_usable() {
    let dir = tempfile::tempdir().unwrap();
    let missing = Wal::open(dir.path(), Arc::new(OsIo::new()), options(Method::Auto)).err().unwrap();
    assert!(matches!(missing, Error::NotFound { .. }));
    let mut wal = create(dir.path(), options(Method::Auto));
    let again = Wal::create(
        dir.path(),
        Arc::new(OsIo::new()),
        Metadata::default(),
        Position::default(),
        options(Method::Auto),
    );
    assert!(matches!(again.err().unwrap(), Error::Exists { .. }));
    let huge = wal.append(&Batch { entries: &[entry(1, 1, 20_000)], hard_state: None }).unwrap_err();
    assert!(matches!(huge, Error::TooLarge { .. }) && !huge.is_fatal(), "{huge}");
    put(&mut wal, &[entry(1, 1, 1)]);
    wal.seal().unwrap();
    let syncs = wal.stats().syncs;
    wal.seal().unwrap();
    assert_eq!(wal.stats().syncs, syncs, "sealing twice writes once");
    wal.close().unwrap();
}

/// The next frame rewrites a partial block. Large frames are padded, so they leave none.
#[test]
fn rewrites_no_block_after_a_large_append() {
    const BLOCK: u64 = 4096;
    let dir = tempfile::tempdir().unwrap();
    let options = Options { segment_bytes: 1 << 20, ..options(Method::Auto) };
    let mut wal = create(dir.path(), options.clone());
    let mut expected = vec![entry(1, 1, 100)];
    put(&mut wal, &expected);
    for index in 2..30 {
        let before = wal.stats().bytes;
        let next = entry(index, 1, 20_000 + index as usize * 97);
        put(&mut wal, std::slice::from_ref(&next));
        // Stamps add 1/63, and the frame less than 200 bytes. The first of these frames continues a block.
        let content = next.data.len() as u64 + next.data.len() as u64 / 63 + 200;
        let max_bytes = content.next_multiple_of(BLOCK) + if index == 2 { BLOCK } else { 0 };
        assert!(wal.stats().bytes - before <= max_bytes, "entry {index}");
        expected.push(next);
    }
    drop(wal);
    let (_, recovered) = Wal::open(dir.path(), Arc::new(OsIo::new()), options).unwrap();
    assert_eq!(recovered.entries, expected);
}

/// Counts the files whose names have this suffix.
fn files(dir: &Path, end: &str) -> usize {
    let names = std::fs::read_dir(dir).unwrap().map(|file| file.unwrap().file_name().into_string().unwrap());
    names.filter(|name| name.ends_with(end)).count()
}

#[test]
fn keeps_extra_spares_until_they_are_trimmed() {
    let dir = tempfile::tempdir().unwrap();
    let options = options(Method::Auto);
    let kept = options.spares;
    let mut wal = create(dir.path(), options);
    let mut index = 0;
    let mut grow = |wal: &mut Wal| {
        for _ in 0..100 {
            index += 1;
            put(wal, &[entry(index, 1, 900)]);
        }
        wal.release_before(index).unwrap();
        wal.seal().unwrap();
    };
    let all = |dir: &Path| files(dir, "");
    grow(&mut wal);
    let spares = files(dir.path(), ".spare");
    let long = all(dir.path());
    assert!(spares > kept + 2, "{spares} spares");
    for _ in 0..3 {
        grow(&mut wal);
        assert!(all(dir.path()) <= long + 1, "released segments are recycled");
    }
    wal.trim_spares();
    assert_eq!(files(dir.path(), ".spare"), kept);
}
