//! Recovery detects corruption, and never drops acknowledged data silently.

use std::sync::Arc;

use bytes::Bytes;
use harness::fake_disk::{Disk, Fault, SECTOR};
use harness::test_size::{sized, variable};
use wal::{
    Batch, Entry, Error, Evidence, HardState, Metadata, Options, Position, SegmentContent, Wal, inspect,
};

use crate::support::{self, Model, append, contents, create, dir, entry, open, options};

const SEGMENT: u64 = 8 << 10;

/// Whether unwritten parts of the files contain zeros or older segments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Files {
    Fresh,
    Recycled,
}

fn name(id: u64) -> String {
    format!("{id:016x}.wal")
}

/// A log of several segments, whose last one is partly filled.
struct TestLog {
    io: Disk,
    options: Options,
    model: Model,
    released_before: u64,
    newest: u64,
    oldest: u64,
}

fn build(files: Files, entries: u64, sealed: bool) -> TestLog {
    let io = Disk::default();
    let options = options(SEGMENT);
    let mut wal = create(&io, &options).unwrap();
    let mut model = Model::default();
    let mut index = 0;
    let mut released_before = 0;
    let add = |wal: &mut wal::Wal, model: &mut Model, index: u64| {
        let entries = [entry(index, 1 + index / 20, (index as usize * 37) % 400)];
        let hard_state = (index.is_multiple_of(7)).then_some(HardState { term: 1, vote: 2, commit: index });
        wal.append(&Batch { entries: &entries, hard_state }).unwrap();
        model.append(&entries, hard_state);
    };
    if files == Files::Recycled {
        while wal.stats().rotations < 4 {
            index += 1;
            add(&mut wal, &mut model, index);
        }
        released_before = index;
        wal.release_before(index).unwrap();
    }
    for _ in 0..entries {
        index += 1;
        add(&mut wal, &mut model, index);
    }
    if sealed {
        wal.seal().unwrap();
    }
    let rotations = wal.stats().rotations;
    let oldest = rotations + 2 - wal.stats().segments;
    drop(wal);
    TestLog { io, options, model, released_before, newest: rotations + 1, oldest }
}

impl TestLog {
    fn check(&self, io: &Disk) -> Result<bool, String> {
        match open(io, &self.options) {
            Ok((_, recovered)) => {
                self.model.check(&recovered, self.released_before)?;
                Ok(recovered.torn_tail.is_some())
            }
            Err(_) => Ok(true),
        }
    }

    fn segments(&self) -> impl Iterator<Item = String> + use<> {
        (self.oldest..=self.newest).map(name)
    }
}

/// Flips each bit of each segment: the log must be rejected or complete. For recycled or sealed logs it flips one bit
/// per byte, unless `GRAVEN_WAL_ALL_BITS=1`. The quick size takes a sample of the bytes.
#[test]
fn detects_a_flipped_bit_anywhere() {
    for (files, sealed) in [(Files::Fresh, false), (Files::Fresh, true), (Files::Recycled, false)] {
        let all_bits =
            (files, sealed) == (Files::Fresh, false) || variable("GRAVEN_WAL_ALL_BITS").unwrap_or(0_u64) > 0;
        let log = build(files, 55, sealed);
        assert!(log.newest > log.oldest + 1, "several segments");
        let before = contents(&log.io);
        let mut detected = 0u64;
        let mut harmless = 0u64;
        for segment in log.segments() {
            for byte in (0..log.io.bytes(&segment).len()).step_by(sized(61, 1)) {
                for bit in 0..8 {
                    if !all_bits && bit as usize != (byte + byte / 8) % 8 {
                        continue;
                    }
                    log.io.flip_bits(&segment, byte, 1 << bit);
                    let seen = log.check(&log.io);
                    let seen = seen
                        .unwrap_or_else(|lost| panic!("{files:?} {segment} byte {byte} bit {bit}: {lost}"));
                    if seen {
                        detected += 1
                    } else {
                        harmless += 1
                    }
                    log.io.flip_bits(&segment, byte, 1 << bit);
                }
            }
        }
        assert!(contents(&log.io) == before, "opening a corrupt log changes nothing");
        assert!(detected > 2 * harmless, "{detected} detected, {harmless} in unwritten parts");
    }
}

/// A segment's contents before and after the last write.
struct LastWrite {
    log: TestLog,
    segment: String,
    before: Vec<u8>,
    after: Vec<u8>,
    with: Model,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WritePosition {
    Within,
    /// The batch is written together with the header of a new segment.
    NextSegment,
}

impl LastWrite {
    fn new(files: Files, position: WritePosition) -> Self {
        let mut log = build(files, 10, false);
        loop {
            let (mut wal, _) = open(&log.io, &log.options).unwrap();
            let first = wal.last_index() + 1;
            let last: Vec<Entry> = (first..first + 3).map(|index| entry(index, 9, 650)).collect();
            let before = log.io.fork();
            append(&mut wal, &last).unwrap();
            if (wal.stats().rotations == 1) == (position == WritePosition::NextSegment) {
                drop(wal);
                let after = contents(&log.io);
                let changed =
                    |name: &&String| contents(&before).get(*name).is_some_and(|old| *old != after[*name]);
                let segment = after.keys().find(changed).unwrap().clone();
                let mut with = log.model.clone();
                with.append(&last, None);
                log.io = before;
                let before = log.io.bytes(&segment);
                let after = after[&segment].clone();
                return Self { log, segment, before, after, with };
            }
            drop(wal);
            log.io = before;
            let (mut wal, _) = open(&log.io, &log.options).unwrap();
            let filler = [entry(first, 9, 200)];
            append(&mut wal, &filler).unwrap();
            log.model.append(&filler, None);
        }
    }

    /// Opens the log with these bytes in the segment, and returns whether the last batch was recovered. All earlier
    /// ones must be. Then appends and reopens.
    fn recovers(&self, bytes: Vec<u8>, what: &str) -> bool {
        let io = self.log.io.fork();
        io.put_file(&self.segment, bytes);
        let (mut wal, recovered) =
            open(&io, &self.log.options).unwrap_or_else(|error| panic!("{what}: rejected: {error}"));
        let whole = self.with.check(&recovered, self.log.released_before).is_ok();
        let mut model = if whole { self.with.clone() } else { self.log.model.clone() };
        model.check(&recovered, self.log.released_before).unwrap_or_else(|lost| panic!("{what}: {lost}"));
        let next = [entry(wal.last_index() + 1, 12, 100)];
        append(&mut wal, &next).unwrap();
        model.append(&next, None);
        drop(wal);
        let (_, recovered) =
            open(&io, &self.log.options).unwrap_or_else(|error| panic!("{what}, then: {error}"));
        model
            .check(&recovered, self.log.released_before)
            .unwrap_or_else(|lost| panic!("{what}, then: {lost}"));
        assert_eq!(recovered.torn_tail, None, "{what}: a new segment follows the torn write");
        whole
    }

    /// A segment has its full length before it is used, so a short file is corrupt, not torn. Only a file without a
    /// header may have another length.
    fn rejects_truncation_at(&self, cut: usize, what: &str) {
        let io = self.log.io.fork();
        io.put_file(&self.segment, self.after[..cut].to_vec());
        match open(&io, &self.log.options) {
            Ok(_) => assert!(cut < SECTOR || cut == self.after.len(), "{what}: accepted"),
            Err(Error::Damaged(corruption)) => {
                assert_eq!(corruption.offset, cut as u64, "{what}: {corruption}");
                assert!(corruption.path.ends_with(&self.segment), "{what}: {corruption}");
            }
            Err(other) => panic!("{what}: {other}"),
        }
    }

    fn each() -> impl Iterator<Item = (String, Self)> {
        let kinds = [Files::Fresh, Files::Recycled].into_iter();
        kinds.flat_map(|files| {
            [WritePosition::Within, WritePosition::NextSegment]
                .into_iter()
                .map(move |position| (format!("{files:?} {position:?}"), Self::new(files, position)))
        })
    }

    fn changed(&self) -> std::ops::Range<usize> {
        let differs = |&at: &usize| self.before[at] != self.after[at];
        let first = (0..self.after.len()).find(differs).unwrap();
        let last = (0..self.after.len()).rfind(differs).unwrap();
        first..last + 1
    }
}

#[test]
fn recovers_from_a_tear_at_every_byte_of_the_last_batch() {
    for (kind, write) in LastWrite::each() {
        let range = write.changed();
        let mut whole_from = None;
        let stride = sized(31, 1);
        let is_tried = |cut: &usize| (range.end - cut).is_multiple_of(stride) || cut.is_multiple_of(SECTOR);
        for cut in (range.start..=range.end).filter(is_tried) {
            let written = &write.after[..cut];
            let zeros = [written, &vec![0; write.after.len() - cut]].concat();
            write.rejects_truncation_at(cut, &format!("{kind}: ends at {cut}"));
            let whole = write.recovers(zeros, &format!("{kind}: zeros from {cut}"));
            if cut.is_multiple_of(SECTOR) {
                // A device writes a sector atomically.
                let old = [written, &write.before[cut..]].concat();
                assert_eq!(write.recovers(old, &format!("{kind}: old from {cut}")), whole, "{kind} {cut}");
            }
            match whole_from {
                None if whole => whole_from = Some(cut),
                None => {}
                Some(from) => assert!(whole, "{kind}: whole when cut at {from}, not at {cut}"),
            }
        }
        let from = whole_from.unwrap();
        assert!(range.end - from < SECTOR, "{kind}: whole from {from} on, written {range:?}");
    }
}

#[test]
fn recovers_from_every_subset_of_the_last_sectors() {
    for (kind, write) in LastWrite::each() {
        let range = write.changed();
        let sectors: Vec<usize> = (range.start / SECTOR..=(range.end - 1) / SECTOR).collect();
        assert!((4..=8).contains(&sectors.len()), "{kind}: {} sectors", sectors.len());
        let all = (1 << sectors.len()) - 1;
        for subset in 0..=all {
            let mut bytes = write.before.clone();
            for (bit, sector) in sectors.iter().enumerate() {
                if subset & 1 << bit != 0 {
                    let position = sector * SECTOR..(sector + 1) * SECTOR;
                    bytes[position.clone()].copy_from_slice(&write.after[position]);
                }
            }
            let whole = write.recovers(bytes, &format!("{kind}: sectors {subset:b} of {all:b}"));
            assert_eq!(whole, subset == all, "{kind}: sectors {subset:b} of {all:b}");
        }
    }
}

/// Flips each bit of the last batch. All its sectors are present, so it cannot be mistaken for a torn write.
#[test]
fn the_last_batch_is_safe_without_a_seal() {
    for (kind, write) in LastWrite::each() {
        for byte in write.changed().step_by(sized(61, 1)) {
            for bit in 0..8 {
                let io = write.log.io.fork();
                io.put_file(&write.segment, write.after.clone());
                io.flip_bits(&write.segment, byte, 1 << bit);
                let error = open(&io, &write.log.options).err();
                let error = error.unwrap_or_else(|| panic!("{kind}: byte {byte} bit {bit} was not noticed"));
                let Error::Damaged(corruption) = error else {
                    panic!("{kind}: byte {byte} bit {bit}: {error}")
                };
                assert_eq!(corruption.evidence, Evidence::WholeOnDisk);
                assert!(corruption.path.ends_with(&write.segment));
            }
        }
    }
}

fn rejected(io: &Disk, options: &Options, what: &str) -> Error {
    let before = contents(io);
    let error = match open(io, options) {
        Ok(_) => panic!("{what}: not noticed"),
        Err(error) => error,
    };
    assert!(contents(io) == before, "{what}: a rejected log was changed");
    error
}

#[test]
fn a_later_frame_exposes_a_lost_sector() {
    for sealed in [false, true] {
        let log = build(Files::Fresh, 95, sealed);
        let segment = name(log.newest);
        let bytes = log.io.bytes(&segment);
        let used = bytes.iter().rposition(|&b| b != 0).unwrap() / SECTOR;
        let walk = inspect(dir(), Arc::new(log.io.clone())).unwrap();
        let mut frames = walk.segments.iter().filter_map(|segment| match &segment.content {
            SegmentContent::Frames { frames, .. } => frames.last(),
            _ => None,
        });
        let last_frame = frames.next_back().unwrap().offset as usize;
        let mut detected = 0;
        for sector in 1..=used {
            let io = log.io.fork();
            let mut corrupt = bytes.clone();
            corrupt[sector * SECTOR..(sector + 1) * SECTOR].fill(0);
            io.put_file(&segment, corrupt);
            match open(&io, &log.options) {
                Err(Error::Damaged(corruption)) => {
                    assert!(corruption.evidence != Evidence::WholeOnDisk, "{corruption}");
                    assert!(
                        corruption.offset as usize / SECTOR <= sector
                            && corruption.expected.starts_with("frame ")
                    );
                    detected += 1;
                }
                Err(error) => panic!("{error}"),
                // Only the last write (the last batch, or the seal) can look torn, and recovery reports it.
                Ok((_, recovered)) => {
                    assert!(recovered.torn_tail.is_some(), "sector {sector} of {used}");
                    if sealed {
                        log.model.check(&recovered, 0).unwrap();
                    } else {
                        // No frame begins in a later sector, or it would have proved the corruption.
                        assert_eq!(recovered.entries, log.model.entries[..recovered.entries.len()]);
                        assert!(
                            last_frame <= (sector + 1) * SECTOR,
                            "sector {sector}, last frame at {last_frame}"
                        );
                    }
                }
            }
        }
        assert!(used > 8 && detected >= used - 2, "{detected} of {used}");
    }
}

#[test]
fn rejects_missing_segments() {
    for files in [Files::Fresh, Files::Recycled] {
        let log = build(files, 75, true);
        for id in log.oldest..=log.newest {
            let io = log.io.fork();
            io.remove_files(|file| file == name(id));
            let error = rejected(&io, &log.options, "missing");
            assert!(
                matches!(error, Error::MissingSegment { id: missing, .. } if missing == id),
                "{id}: {error}"
            );
            assert!(error.to_string().contains(&name(id)), "{error}");
        }
        // The preallocated segment is not needed.
        let io = log.io.fork();
        io.remove_files(|file| file == name(log.newest + 1));
        assert_eq!(log.check(&io), Ok(false));
    }
}

#[test]
fn rejects_swapped_and_duplicated_segments() {
    for files in [Files::Fresh, Files::Recycled] {
        let log = build(files, 75, true);
        for a in log.oldest..=log.newest + 1 {
            for b in log.oldest..=log.newest + 2 {
                let io = log.io.fork();
                if a < b && b <= log.newest + 1 {
                    let one = io.bytes(&name(a));
                    let two = io.bytes(&name(b));
                    io.put_file(&name(a), two);
                    io.put_file(&name(b), one);
                    let error = rejected(&io, &log.options, "swapped");
                    assert!(
                        matches!(&error, Error::Misplaced { path, expected, .. } if path.ends_with(name(*expected)))
                            || matches!(&error, Error::Damaged(_)),
                        "{error}"
                    );
                }
                let io = log.io.fork();
                if a != b {
                    let copy = io.bytes(&name(a));
                    io.put_file(&name(b), copy);
                    rejected(&io, &log.options, &format!("{a} copied over {b}"));
                }
            }
        }
    }
}

#[test]
fn rejects_a_segment_of_another_log() {
    let log = build(Files::Fresh, 75, true);
    for foreign_metadata in [support::metadata(), Metadata(Bytes::from_static(b"cluster 8 member 9"))] {
        let other = Disk::default();
        let start = Position::default();
        let mut wal =
            Wal::create(dir(), Arc::new(other.clone()), foreign_metadata, start, log.options.clone())
                .unwrap();
        for index in 1..=45 {
            append(&mut wal, &[entry(index, 1, 350)]).unwrap();
        }
        drop(wal);
        for id in log.oldest..=log.newest {
            let io = log.io.fork();
            io.put_file(&name(id), other.bytes(&name(id)));
            let error = rejected(&io, &log.options, "foreign");
            assert!(matches!(error, Error::Foreign { .. } | Error::Damaged(_)), "{error}");
        }
    }
}

#[test]
fn detects_garbage_after_the_end() {
    for files in [Files::Fresh, Files::Recycled] {
        for sealed in [false, true] {
            let log = build(files, 75, sealed);
            let segment = name(log.newest);
            let whole = log.io.bytes(&segment);
            // Appended to the file.
            for garbage in [&b"x"[..], &[0xff; 5000], &whole[..4096]] {
                let io = log.io.fork();
                io.put_file(&segment, [&whole[..], garbage].concat());
                let error = rejected(&io, &log.options, "longer file");
                assert!(
                    matches!(&error, Error::Damaged(corruption) if corruption.offset == SEGMENT),
                    "{error}"
                );
            }
            // Written over the unused part, at various distances from the last frame.
            let (wal, _) = open(&log.io.fork(), &log.options).unwrap();
            drop(wal);
            let last_stamp = (0..whole.len() / SECTOR).rfind(|sector| {
                let fresh = whole[sector * SECTOR..(sector + 1) * SECTOR].iter().any(|&b| b != 0);
                fresh && files == Files::Fresh
            });
            let Some(last_stamp) = last_stamp else { continue };
            for from in (last_stamp + 1) * SECTOR..whole.len() - 600 {
                if !from.is_multiple_of(97) {
                    continue;
                }
                let io = log.io.fork();
                let mut bytes = whole.clone();
                bytes[from..from + 600].fill(0x5a);
                io.put_file(&segment, bytes);
                match open(&io, &log.options) {
                    Ok((_, recovered)) => {
                        log.model.check(&recovered, log.released_before).unwrap();
                        assert!(recovered.torn_tail.is_some(), "garbage at {from} was not noticed");
                    }
                    Err(error) => assert!(matches!(error, Error::Damaged(_)), "{error}"),
                }
            }
        }
    }
}

/// A recycled file contains valid stale frames at every position where the new ones can end.
#[test]
fn ignores_stale_frames_in_a_recycled_segment() {
    let io = Disk::default();
    let options = Options { spares: 4, ..options(SEGMENT) };
    let mut wal = create(&io, &options).unwrap();
    let mut model = Model::default();
    let mut released_before = 0;
    // All frames have one size, so a stale frame begins exactly where the new ones end.
    for index in 1..=300 {
        let entries = [entry(index, 1, 300)];
        append(&mut wal, &entries).unwrap();
        model.append(&entries, None);
        if index % 40 == 0 {
            released_before = index - 10;
            wal.release_before(released_before).unwrap();
        }
        let (_, recovered) = open(&io.fork(), &options).unwrap();
        model.check(&recovered, released_before).unwrap();
        assert_eq!(recovered.entries.last().unwrap().index, index);
        assert_eq!(recovered.torn_tail, None);
    }
    assert!(io.names().iter().all(|file| file.ends_with(".wal") || file.ends_with(".spare")));
}

/// A running member replaces its corrupt log with two writes. A crash before the second leaves a log that is rejected
/// for that corruption; after it, the log opens empty.
#[test]
fn rejects_a_corrupt_log_until_release_all_completes() {
    let mut rejected = 0;
    let mut replaced = 0;
    for number in 1.. {
        let log = build(Files::Fresh, 60, true);
        let (mut wal, _) = open(&log.io, &log.options).unwrap();
        let walk = inspect(dir(), Arc::new(log.io.clone())).unwrap();
        let frame = walk.segments.iter().find_map(|segment| match &segment.content {
            SegmentContent::Frames { frames, .. } => frames.get(3).map(|frame| (&segment.file, frame.offset)),
            _ => None,
        });
        let (path, offset) = frame.unwrap();
        let segment = path.file_name().unwrap().to_str().unwrap();
        log.io.flip_bits(segment, offset as usize + 20, 1 << 3);
        log.io.fail_at(number - 1, Fault::Eio);
        let outcome = wal.release_all();
        let reached = log.io.operations() >= number;
        let left = log.io.fork();
        drop(wal);
        match open(&left, &log.options) {
            Ok((_, recovered)) => {
                assert!(outcome.is_ok(), "operation {number}: {outcome:?}");
                assert!(recovered.entries.is_empty());
                replaced += 1;
            }
            Err(Error::Damaged(corruption)) => {
                assert!(outcome.is_err(), "operation {number}: {corruption}");
                assert!(
                    corruption.path == *path && corruption.offset == offset,
                    "operation {number}: {corruption}"
                );
                let message = corruption.to_string();
                assert!(message.contains(segment) && message.contains(&offset.to_string()), "{message}");
                rejected += 1;
            }
            Err(error) => panic!("operation {number}: {error}"),
        }
        if !reached {
            break;
        }
    }
    assert!(rejected >= 2 && replaced >= 1, "{rejected} rejected, {replaced} replaced");
}
