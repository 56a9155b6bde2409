//! The batches streamed during recovery equal the recovered entries, and streaming does not change which logs are
//! rejected, or why.

use std::fs::OpenOptions;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use harness::fake_disk::Disk;
use harness::test_size::sized;
use wal::{
    Entry, Error, Fill, HardState, Io, Maintenance, Metadata, Options, OsIo, Position, Recovered,
    RecoveredBatch, UnopenedLog, Wal,
};

use crate::support::{append, contents, create, dir, entry, options};

/// The log that the streamed batches form.
#[derive(Default)]
struct Streamed {
    entries: Vec<Entry>,
    hard_state: Option<HardState>,
    batches: usize,
}

impl Streamed {
    fn take(&mut self, batch: RecoveredBatch) {
        self.batches += 1;
        if let Some(first) = batch.entries.first() {
            assert_eq!(batch.before.index + 1, first.index);
            self.entries.retain(|entry| entry.index < first.index);
            assert!(self.entries.last().is_none_or(|last| last.index == batch.before.index), "a gap");
            self.entries.extend(batch.entries);
        }
        self.hard_state = batch.hard_state.or(self.hard_state);
    }
}

fn stream(
    dir: &Path,
    io: Arc<dyn Io>,
    options: &Options,
    after: u64,
) -> (Streamed, Result<(Wal, Recovered), Error>) {
    let mut streamed = Streamed::default();
    let opened = UnopenedLog::find(dir, io)
        .and_then(|log| log.open_streaming(options.clone(), after, &mut |batch| streamed.take(batch)));
    (streamed, opened)
}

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

fn all_but_the_last_append(open: impl Fn(u64) -> (Streamed, Result<(Wal, Recovered), Error>)) {
    for after in [0, 1, 5, 6, 150, 300, 390, 1000] {
        let (streamed, opened) = open(after);
        let (wal, recovered) = opened.unwrap();
        let missing = &recovered.entries[recovered.entries.len() - 6..];
        let Some(first) = streamed.entries.first() else {
            assert!(after >= missing[0].index - 1, "after {after} nothing was streamed");
            continue;
        };
        assert!(
            first.index <= after + 1 || after >= missing[0].index - 1,
            "after {after}: from {}",
            first.index
        );
        let expected = recovered.entries.iter().filter(|entry| entry.index >= first.index);
        let expected: Vec<_> = expected.filter(|entry| entry.index < missing[0].index).cloned().collect();
        assert!(streamed.entries == expected, "after {after}");
        assert_eq!(wal.last_index(), recovered.entries.last().unwrap().index);
    }
    let all = open(0).0.batches;
    let some = open(300).0.batches;
    assert!(all == 72 && some < all, "unneeded batches are skipped: {some} of {all}");
}

#[test]
fn streams_all_but_the_last_append() {
    let (io, options) = small();
    all_but_the_last_append(|after| stream(dir(), Arc::new(io.fork()), &options, after));
    let (dir, options) = large();
    all_but_the_last_append(|after| stream(dir.path(), Arc::new(OsIo::new()), &options, after));
}

fn outcome(opened: Result<(Wal, Recovered), Error>) -> Result<(Vec<Entry>, String), String> {
    match opened {
        Ok((_, recovered)) => Ok((recovered.entries, format!("{:?}", recovered.torn_tail))),
        Err(error) => Err(error.to_string()),
    }
}

/// Corrupts a sample of the bytes of every file, and removes or truncates each file.
#[test]
fn streaming_rejects_the_same_corruption() {
    let (io, options) = small();
    let mut rejected = 0;
    let mut streamed_before_error = 0;
    let mut compare = |corrupt: &Disk, what: &str| {
        let plain = outcome(Wal::open(dir(), Arc::new(corrupt.fork()), options.clone()));
        for after in [0, 200] {
            let followed = corrupt.fork();
            let before = contents(&followed);
            let (streamed, opened) = stream(dir(), Arc::new(followed.clone()), &options, after);
            if opened.is_err() {
                rejected += 1;
                streamed_before_error += usize::from(streamed.batches > 0);
                assert!(contents(&followed) == before, "{what}: a rejected log was changed");
            }
            assert_eq!(outcome(opened), plain, "{what}, after {after}");
        }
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
    assert!(
        rejected > sized(50, 500) && streamed_before_error > sized(30, 300),
        "{rejected} rejected, {streamed_before_error} after streaming began"
    );
}

mod long {
    use super::*;

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn streaming_rejects_the_same_corruption_with_several_readers() {
        let (dir, options) = large();
        let io = || Arc::new(OsIo::new());
        let names: Vec<_> = std::fs::read_dir(dir.path()).unwrap().map(|file| file.unwrap().path()).collect();
        let mut streamed_before_error = 0;
        for name in names {
            for offset in sized(vec![3 << 20], vec![0, 1 << 20, 3 << 20, (5 << 20) + 777]) {
                let file = OpenOptions::new().read(true).write(true).open(&name).unwrap();
                let mut old = [0; 3000];
                file.read_exact_at(&mut old, offset).unwrap();
                file.write_all_at(&[0x5a; 3000], offset).unwrap();
                let plain = Wal::open(dir.path(), io(), options.clone());
                let (streamed, followed) = stream(dir.path(), io(), &options, 0);
                streamed_before_error += usize::from(followed.is_err() && streamed.batches > 0);
                assert_eq!(outcome(followed), outcome(plain), "{} at {offset}", name.display());
                file.write_all_at(&old, offset).unwrap();
            }
        }
        assert!(streamed_before_error > 0);
    }
}
