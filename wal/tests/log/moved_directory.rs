//! A log whose directory is moved or deleted while it is open.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use wal::{Batch, Directory, Entry, Error, Fill, Maintenance, Metadata, Options, OsIo, Position, Wal};

fn options() -> Options {
    Options { segment_bytes: 16384, upkeep: Maintenance::Inline, fill: Fill::Allocate, ..Options::default() }
}

fn create(dir: &Path) -> Wal {
    fs::create_dir(dir).unwrap();
    let io = Arc::new(OsIo::new().with_directory(Arc::new(Directory::open(dir).unwrap())));
    Wal::create(dir, io, Metadata::default(), Position::default(), options()).unwrap()
}

fn entry(index: u64) -> [Entry; 1] {
    [Entry { index, term: 1, kind: 0, data: vec![7; 1000].into() }]
}

fn append(wal: &mut Wal, index: u64) -> Result<(), Error> {
    wal.append(&Batch { entries: &entry(index), hard_state: None })
}

#[test]
fn segments_are_created_recycled_and_removed_in_the_moved_directory() {
    let parent = tempfile::tempdir().unwrap();
    let path = parent.path().join("log");
    let moved = parent.path().join("moved");
    let mut wal = create(&path);
    fs::rename(&path, &moved).unwrap();
    fs::create_dir(&path).unwrap();
    for index in 1..=200 {
        append(&mut wal, index).unwrap();
        if index % 90 == 0 {
            wal.release_before(index).unwrap();
            wal.trim_spares();
        }
    }
    assert_eq!(wal.stats().upkeep_failures, 0);
    wal.close().unwrap();
    assert_eq!(fs::read_dir(&path).unwrap().count(), 0);
    let (wal, _) = Wal::open(&moved, Arc::new(OsIo::new()), options()).unwrap();
    assert_eq!(wal.last_index(), 200);
}

#[test]
fn a_write_to_a_deleted_segment_is_not_acknowledged() {
    let asynchronously: fn(&mut Wal, u64) -> _ = |wal, index| {
        wal.begin(&Batch { entries: &entry(index), hard_state: None }).and_then(|()| wal.finish())
    };
    for write in [append, asynchronously] {
        // On a disk.
        let parent = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let path = parent.path().join("log");
        let mut wal = create(&path);
        write(&mut wal, 1).unwrap();
        fs::remove_dir_all(&path).unwrap();
        let error = write(&mut wal, 2).unwrap_err();
        assert!(error.is_fatal() && error.to_string().contains("was deleted"), "{error}");
    }
}
