//! A log that is verified first and then read has the same entries as one that is opened in one pass, and is rejected
//! for the same reasons.

use std::fs::OpenOptions;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use harness::fake_disk::Disk;
use harness::test_size::sized;
use wal::{Entry, Error, Fill, Io, Maintenance, Metadata, Options, OsIo, Position, Recovered, Wal};

use crate::support::{append, contents, create, dir, entry, open_in_two_passes, options};

/// Six entries per append. Every tenth append replaces some with a later term.
fn fill(wal: &mut Wal, appends: u64, bytes: usize) {
    for number in 1..=appends {
        let back = if number.is_multiple_of(10) { 4.min(wal.last_index()) } else { 0 };
        let first = wal.last_index() + 1 - back;
        let term = 1 + number / 10;
        let entries: Vec<Entry> = (first..first + 6).map(|index| entry(index, term, bytes)).collect();
        append(wal, &entries).unwrap();
    }
}

fn small() -> (Disk, Options) {
    let io = Disk::default();
    let options = options(16 << 10);
    let mut wal = create(&io, &options).unwrap();
    fill(&mut wal, 73, 100);
    drop(wal);
    (io, options)
}

/// Segments large enough to be read by several threads.
fn large() -> (tempfile::TempDir, Options) {
    let dir = tempfile::tempdir().unwrap();
    let options = Options {
        segment_bytes: 6 << 20,
        upkeep: Maintenance::Inline,
        fill: Fill::Allocate,
        ..Options::default()
    };
    let io = Arc::new(OsIo::new());
    let mut wal =
        Wal::create(dir.path(), io, Metadata::default(), Position::default(), options.clone()).unwrap();
    fill(&mut wal, 73, 40 << 10);
    (dir, options)
}

fn check_entries_after_any_index(dir: &Path, io: Arc<dyn Io>, options: &Options) {
    let all = Wal::open(dir, Arc::clone(&io), options.clone()).unwrap().1.entries;
    let (wal, _, summary) = Wal::open_without_entries(dir, io, options.clone()).unwrap();
    for after in [0, 1, 5, 6, 150, 300, 390, 1000] {
        let mut read = Vec::new();
        wal.read_entries(dir, &summary, after, &mut |entry| read.push(entry)).unwrap();
        assert!(read.iter().eq(all.iter().filter(|entry| entry.index > after)), "after {after}");
    }
}

#[test]
fn the_second_pass_begins_at_any_index() {
    let (disk, options) = small();
    check_entries_after_any_index(dir(), Arc::new(disk), &options);
    let (dir, options) = large();
    check_entries_after_any_index(dir.path(), Arc::new(OsIo::new()), &options);
}

fn outcome(opened: Result<(Wal, Recovered), Error>) -> Result<(Vec<Entry>, String), String> {
    match opened {
        Ok((_, recovered)) => Ok((recovered.entries, format!("{:?}", recovered.torn_tail))),
        Err(error) => Err(error.to_string()),
    }
}

/// Corrupts a sample of the bytes of every file, and removes or truncates each file.
#[test]
fn two_passes_reject_the_same_corruption() {
    let (io, options) = small();
    let mut rejected = 0;
    let mut compare = |corrupt: &Disk, what: &str| {
        let plain = outcome(Wal::open(dir(), Arc::new(corrupt.fork()), options.clone()));
        let before = contents(corrupt);
        let opened = open_in_two_passes(dir(), Arc::new(corrupt.clone()), options.clone());
        if opened.is_err() {
            rejected += 1;
            assert!(contents(corrupt) == before, "{what}: a rejected log was changed");
        }
        assert_eq!(outcome(opened), plain, "{what}");
    };
    for name in io.names() {
        let bytes = io.bytes(&name);
        for at in (0..bytes.len()).step_by(sized(997, 97)) {
            let corrupt = io.fork();
            corrupt.flip_bits(&name, at, 1 << (at % 8));
            compare(&corrupt, &format!("{name}, byte {at}"));
        }
        for sector in (0..bytes.len()).step_by(2048) {
            let corrupt = io.fork();
            let mut without = bytes.clone();
            without[sector..sector + 512].fill(0);
            corrupt.put_file(&name, without);
            compare(&corrupt, &format!("{name}, no sector at {sector}"));
        }
        let corrupt = io.fork();
        corrupt.put_file(&name, bytes[..bytes.len() / 2].to_vec());
        compare(&corrupt, &format!("{name} cut"));
        let corrupt = io.fork();
        corrupt.remove_files(|file| file == name);
        compare(&corrupt, &format!("{name} missing"));
    }
    assert!(rejected > sized(25, 250), "{rejected} rejected");
}

mod long {
    use super::*;

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn two_passes_reject_the_same_corruption_with_several_readers() {
        let (dir, options) = large();
        let io = || Arc::new(OsIo::new());
        let names: Vec<_> = std::fs::read_dir(dir.path()).unwrap().map(|file| file.unwrap().path()).collect();
        let mut rejected = 0;
        for name in names {
            for offset in sized(vec![3 << 20], vec![0, 1 << 20, 3 << 20, (5 << 20) + 777]) {
                let file = OpenOptions::new().read(true).write(true).open(&name).unwrap();
                let mut old = [0; 3000];
                file.read_exact_at(&mut old, offset).unwrap();
                file.write_all_at(&[0x5a; 3000], offset).unwrap();
                let plain = outcome(Wal::open(dir.path(), io(), options.clone()));
                let opened = open_in_two_passes(dir.path(), io(), options.clone());
                rejected += usize::from(opened.is_err());
                assert_eq!(outcome(opened), plain, "{} at {offset}", name.display());
                file.write_all_at(&old, offset).unwrap();
            }
        }
        assert!(rejected > 0);
    }
}
