//! Several threads read large segments ahead of the scan, and skip stale data.

use std::fs::OpenOptions;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use wal::{Batch, Entry, Error, Fill, Maintenance, Metadata, Options, OsIo, Position, Wal};

const SEGMENT_BYTES: u64 = 6 << 20;
const SECTOR: u64 = 512;

fn options() -> Options {
    Options {
        segment_bytes: SEGMENT_BYTES,
        upkeep: Maintenance::Inline,
        fill: Fill::Allocate,
        ..Options::default()
    }
}

fn entry(index: u64, bytes: usize) -> Entry {
    Entry { index, term: 1, kind: 0, data: Bytes::from(vec![index as u8 | 1; bytes]) }
}

/// A log whose newest and preallocated segments are recycled files. The last entry has 2 MiB.
fn recycled_log(dir: &Path) -> u64 {
    let mut wal =
        Wal::create(dir, Arc::new(OsIo::new()), Metadata::default(), Position::default(), options()).unwrap();
    let mut index = 0;
    while wal.stats().rotations < 6 {
        index += 1;
        wal.append(&Batch { entries: &[entry(index, 300 << 10)], hard_state: None }).unwrap();
        wal.release_before(index.saturating_sub(25)).unwrap();
    }
    index += 1;
    wal.append(&Batch { entries: &[entry(index, 2 << 20)], hard_state: None }).unwrap();
    index
}

fn open(dir: &Path) -> Result<(Wal, wal::Recovered), Error> {
    Wal::open(dir, Arc::new(OsIo::new()), options())
}

fn newest(dir: &Path) -> PathBuf {
    let inspection = wal::inspect(dir, Arc::new(OsIo::new())).unwrap();
    let begun = |report: &&wal::SegmentReport| matches!(report.content, wal::SegmentContent::Frames { .. });
    inspection.segments.iter().rev().find(begun).unwrap().file.clone()
}

/// Overwrites sectors with data that looks stale to the log.
fn overwrite(file: &Path, from: u64, to: u64) {
    let file = OpenOptions::new().write(true).open(file).unwrap();
    file.write_all_at(&vec![0x5a; (to - from) as usize], from).unwrap();
}

#[test]
fn recovers_several_recycled_segments() {
    let dir = tempfile::tempdir().unwrap();
    let last = recycled_log(dir.path());
    for _ in 0..2 {
        let (wal, recovered) = open(dir.path()).unwrap();
        assert!(wal.stats().segments > 1, "several segments are read ahead");
        assert_eq!(wal.last_index(), last);
        assert_eq!(recovered.entries.len() as u64, last - recovered.start.index);
        for found in recovered.entries {
            let bytes = if found.index == last { 2 << 20 } else { 300 << 10 };
            assert_eq!(found, entry(found.index, bytes));
        }
    }
}

/// The middle of the last frame was never written. The first read skips the stale sectors there, and the scan then
/// needs them.
#[test]
fn discards_a_large_torn_frame_in_a_recycled_file() {
    let dir = tempfile::tempdir().unwrap();
    let last = recycled_log(dir.path());
    let file = newest(dir.path());
    let end = {
        let inspection = wal::inspect_segment(&file, Arc::new(OsIo::new())).unwrap().0;
        let wal::SegmentContent::Frames { end, .. } = inspection.content else {
            panic!("the segment was started")
        };
        end
    };
    let middle = (end - (1 << 20)) / 4096 * 4096;
    overwrite(&file, middle, middle + (512 << 10));
    let (wal, recovered) = open(dir.path()).unwrap();
    assert_eq!(wal.last_index(), last - 1);
    assert!(recovered.torn_tail.unwrap().bytes > 2 << 20);
    drop(wal);
    // The log continues after the torn frame.
    let (mut wal, _) = open(dir.path()).unwrap();
    wal.append(&Batch { entries: &[entry(last, 10)], hard_state: None }).unwrap();
    drop(wal);
    assert_eq!(open(dir.path()).unwrap().0.last_index(), last);
}

#[test]
fn rejects_lost_sectors_in_the_middle_of_any_segment() {
    let dir = tempfile::tempdir().unwrap();
    recycled_log(dir.path());
    let valid = wal::inspect(dir.path(), Arc::new(OsIo::new())).unwrap();
    for report in &valid.segments {
        let wal::SegmentContent::Frames { frames, .. } = &report.content else { continue };
        if frames.len() < 2 {
            continue;
        }
        let from = (frames[0].offset / SECTOR + 3) * SECTOR;
        let before = std::fs::read(&report.file).unwrap();
        overwrite(&report.file, from, from + (128 << 10));
        let error = open(dir.path()).map(|_| ()).unwrap_err();
        let message = error.to_string();
        assert!(message.contains(report.file.to_str().unwrap()), "{message}");
        std::fs::write(&report.file, before).unwrap();
    }
    open(dir.path()).unwrap();
}

/// The frame is valid but some of its stamps are not, so the scan needs sectors that the first read skipped.
#[test]
fn reports_lost_stamps_in_a_valid_frame() {
    let dir = tempfile::tempdir().unwrap();
    recycled_log(dir.path());
    let valid = wal::inspect(dir.path(), Arc::new(OsIo::new())).unwrap();
    let closed = valid.segments.iter().find_map(|report| match &report.content {
        wal::SegmentContent::Frames { frames, .. } => Some((&report.file, frames[0].offset)),
        _ => None,
    });
    let (path, offset) = closed.unwrap();
    let file = OpenOptions::new().write(true).open(path).unwrap();
    for sector in offset / SECTOR + 3..offset / SECTOR + 259 {
        file.write_all_at(&[0x5a; 8], sector * SECTOR + SECTOR - 8).unwrap();
    }
    let message = open(dir.path()).map(|_| ()).unwrap_err().to_string();
    assert!(message.contains("in a valid frame"), "{message}");
}
