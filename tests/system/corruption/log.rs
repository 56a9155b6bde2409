//! Corruption of the WAL.

use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tests::SeededRng;

use super::base::Bases;
use super::{Case, Expect, Origin};

const SECTOR: usize = 512;

struct Segment {
    name: String,
    bytes: Vec<u8>,
    /// The end of the last frame. After it, a recycled file has frames from its previous use.
    used: usize,
}

impl Segment {
    fn is_blank(&self) -> bool {
        self.bytes[..SECTOR].iter().all(|byte| *byte == 0)
    }
}

fn file(data: &Path, name: &str) -> PathBuf {
    data.join("member/wal").join(name)
}

/// `None` for a segment that is only preallocated.
fn end_of_frames(path: &Path) -> Option<usize> {
    let (report, _) = wal::inspect_segment(path, Arc::new(wal::OsIo::new()))?;
    match report.content {
        wal::SegmentContent::Frames { end, .. } => Some(usize::try_from(end).unwrap()),
        wal::SegmentContent::Unused => None,
        wal::SegmentContent::Unreadable(error) => panic!("{}: {error}", path.display()),
    }
}

fn segments(data: &Path) -> Vec<Segment> {
    let dir = data.join("member/wal");
    let mut found: Vec<Segment> = fs::read_dir(&dir)
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .filter(|name| name.ends_with(".wal"))
        .map(|name| {
            let bytes = fs::read(dir.join(&name)).unwrap();
            let used = end_of_frames(&dir.join(&name)).unwrap_or(0);
            Segment { name, bytes, used }
        })
        .collect();
    found.sort_by(|a, b| a.name.cmp(&b.name));
    found
}

pub(crate) fn cases(bases: &Bases, rng: &mut SeededRng) -> Vec<Case> {
    let mut cases = Vec::new();
    for origin in [Origin::FullWal, Origin::ReleasedWal] {
        let all = segments(&bases.of(origin).data);
        let written: Vec<&Segment> = all.iter().filter(|segment| !segment.is_blank()).collect();
        if origin == Origin::FullWal {
            assert!(written.len() >= 4, "a log of {} segments", written.len());
        } else {
            assert!(!all[0].name.starts_with("0000000000000001"), "nothing was released");
        }
        for (at, segment) in written.iter().enumerate() {
            let newest = at + 1 == written.len();
            bytes(segment, newest, origin, rng, &mut cases);
            lengths(segment, at == 0, origin, &mut cases);
        }
        let foreign = segments(&bases.other.data);
        files(&written, &foreign, origin, &mut cases);
        unrelated_files(&all, origin, &mut cases);
    }
    cases
}

fn write_at(data: &Path, name: &str, offset: usize, bytes: &[u8]) {
    let file = OpenOptions::new().write(true).open(file(data, name)).unwrap();
    file.write_all_at(bytes, offset as u64).unwrap();
}

/// Bit flips and runs of zeros, between the header and the last frame.
fn bytes(segment: &Segment, newest: bool, origin: Origin, rng: &mut SeededRng, cases: &mut Vec<Case>) {
    let end = segment.used;
    for number in 0..60 {
        let offset = if number < 8 { rng.below(SECTOR) } else { rng.below(end) };
        let bit = rng.below(8);
        let byte = segment.bytes[offset] ^ 1 << bit;
        let expect = expected(segment, newest, offset, end);
        let (name, what) = (segment.name.clone(), format!("bit {bit} of byte {offset} of {}", segment.name));
        let case =
            Case::new("segment", what, origin, expect, move |data| write_at(data, &name, offset, &[byte]));
        cases.push(case.sampled(number + 1));
    }
    for number in 0..40 {
        let offset = rng.below(end.saturating_sub(8));
        if segment.bytes[offset..offset + 8] == [0; 8] {
            continue;
        }
        let expect = expected(segment, newest, offset + 7, end);
        let (name, what) = (segment.name.clone(), format!("eight zeros at {offset} of {}", segment.name));
        let case =
            Case::new("segment", what, origin, expect, move |data| write_at(data, &name, offset, &[0; 8]));
        cases.push(case.sampled(number));
    }
    let (name, mut future) = (segment.name.clone(), segment.bytes[..SECTOR - 8].to_vec());
    future[8] = 99;
    seal_header(&mut future);
    let expect = Expect::Unknown(segment.name.clone());
    cases.push(Case::new("future", format!("{name} of a future format"), origin, expect, move |data| {
        write_at(data, &name, 0, &future);
    }));
}

/// The newest segment ends with a seal that holds no data, and corruption of it looks like a torn tail. So only the
/// invariants apply in its last two sectors.
fn expected(segment: &Segment, newest: bool, offset: usize, end: usize) -> Expect {
    if newest && offset + 2 * SECTOR >= end { Expect::Any } else { Case::corrupt_file(&segment.name) }
}

/// Recomputes the header's checksum, which is seeded with a hash of the segment id and position 0.
fn seal_header(lane: &mut [u8]) {
    let id = u64::from_le_bytes(lane[16..24].try_into().unwrap());

    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&fuzz::position_seed(id, 0));
    let end = lane.len() - 4;
    hasher.update(&lane[..end]);
    let sum = hasher.finalize();
    lane[end..].copy_from_slice(&sum.to_le_bytes());
}

/// Truncates a segment at every sixteenth sector (one segment at every sector), and appends junk to it.
fn lengths(segment: &Segment, thorough: bool, origin: Origin, cases: &mut Vec<Case>) {
    let step = if thorough && origin == Origin::FullWal { SECTOR } else { 16 * SECTOR };
    let lengths =
        (0..segment.bytes.len()).step_by(step).chain([1, 100, segment.used, segment.bytes.len() - 1]);
    for (number, length) in lengths.filter(|length| *length < segment.bytes.len()).enumerate() {
        let (name, what) = (segment.name.clone(), format!("{} is {length} bytes long", segment.name));
        let case =
            Case::new("segment length", what, origin, Case::corrupt_file(&name.clone()), move |data| {
                let file = OpenOptions::new().write(true).open(file(data, &name)).unwrap();
                file.set_len(length as u64).unwrap();
            });
        cases.push(case.sampled(number));
    }
    for (number, more) in [1, SECTOR, 100_000].into_iter().enumerate() {
        let (name, what) =
            (segment.name.clone(), format!("{more} bytes of junk appended to {}", segment.name));
        let case =
            Case::new("segment length", what, origin, Case::corrupt_file(&name.clone()), move |data| {
                let file = OpenOptions::new().write(true).open(file(data, &name)).unwrap();
                let end = file.metadata().unwrap().len();
                file.write_all_at(&vec![0x5a; more], end).unwrap();
            });
        cases.push(case.sampled(number));
    }
}

/// Segments that are missing, misnamed or from another WAL.
fn files(written: &[&Segment], foreign: &[Segment], origin: Origin, cases: &mut Vec<Case>) {
    for (at, segment) in written.iter().enumerate() {
        let name = segment.name.clone();
        let what = format!("{name} is missing");
        cases.push(Case::new("segment", what, origin, Case::corrupt_file(&name.clone()), move |data| {
            fs::remove_file(file(data, &name)).unwrap();
        }));
        if let Some(other) = written.get(at + 1) {
            let (one, two) = (segment.name.clone(), other.name.clone());
            let what = format!("{one} and {two} are swapped");
            cases.push(Case::new("segment", what, origin, Case::corrupt_file(&one.clone()), move |data| {
                let (a, b) = (file(data, &one), file(data, &two));
                let (x, y) = (fs::read(&a).unwrap(), fs::read(&b).unwrap());
                fs::write(a, y).unwrap();
                fs::write(b, x).unwrap();
            }));
            let (one, two) = (segment.name.clone(), other.name.clone());
            let what = format!("{two} is a copy of {one}");
            cases.push(Case::new("segment", what, origin, Case::corrupt_file(&two.clone()), move |data| {
                fs::copy(file(data, &one), file(data, &two)).unwrap();
            }));
        }
        if let Some(theirs) = foreign.iter().find(|theirs| theirs.name == segment.name && !theirs.is_blank())
        {
            let (name, bytes) = (segment.name.clone(), theirs.bytes.clone());
            let what = format!("{name} is another cluster's");
            let case = Case::new("segment", what, origin, Expect::Rejected, move |data| {
                fs::write(file(data, &name), &bytes).unwrap();
            });
            cases.push(case);
        }
    }
    let (last, beyond) = (written[written.len() - 1].name.clone(), "00000000000000ff.wal");
    let what = format!("a second {last} with a much higher id");
    cases.push(Case::new("segment", what, origin, Expect::Rejected, move |data| {
        fs::copy(file(data, &last), file(data, beyond)).unwrap();
    }));
    let name = written[written.len() / 2].name.clone();
    let what = format!("{name} is a directory");
    let expect = Expect::Unknown(name.clone());
    let corrupted = name.clone();
    cases.push(Case::new("file", what, origin, expect.clone(), move |data| {
        fs::remove_file(file(data, &corrupted)).unwrap();
        fs::create_dir(file(data, &corrupted)).unwrap();
    }));
    let what = format!("{name} is a link to itself");
    cases.push(Case::new("file", what, origin, expect, move |data| {
        fs::remove_file(file(data, &name)).unwrap();
        std::os::unix::fs::symlink(file(data, &name), file(data, &name)).unwrap();
    }));
    cases.push(Case::new("file", "the log is missing", origin, Case::corrupt_file("member/wal"), |data| {
        fs::remove_dir_all(data.join("member/wal")).unwrap();
    }));
    cases.push(Case::new("file", "the log is empty", origin, Case::corrupt_file("member/wal"), |data| {
        fs::remove_dir_all(data.join("member/wal")).unwrap();
        fs::create_dir(data.join("member/wal")).unwrap();
    }));
    cases.push(Case::new("file", "the log is a file", origin, Case::corrupt_file("member/wal"), |data| {
        fs::remove_dir_all(data.join("member/wal")).unwrap();
        fs::write(data.join("member/wal"), "a file").unwrap();
    }));
}

/// Files that are not part of the WAL, and on which nothing depends.
fn unrelated_files(all: &[Segment], origin: Origin, cases: &mut Vec<Case>) {
    let mut harmless = |what: &str, corrupt: Box<dyn Fn(&Path) + Send + Sync>| {
        cases.push(Case::new("unrelated", what, origin, Expect::Intact, corrupt));
    };
    if let Some(blank) = all.iter().find(|segment| segment.is_blank()) {
        let name = blank.name.clone();
        harmless(
            "the preallocated segment is missing",
            Box::new(move |data| fs::remove_file(file(data, &name)).unwrap()),
        );
        let name = blank.name.clone();
        harmless(
            "the preallocated segment is short",
            Box::new(move |data| {
                OpenOptions::new().write(true).open(file(data, &name)).unwrap().set_len(5000).unwrap();
            }),
        );
    }
    harmless(
        "an unfinished segment and a spare of junk",
        Box::new(|data| {
            fs::write(file(data, "00000000000000aa.new"), "junk").unwrap();
            fs::write(file(data, "00000000000000bb.spare"), "junk").unwrap();
        }),
    );
    harmless(
        "foreign files",
        Box::new(|data| {
            fs::create_dir(file(data, "lost+found")).unwrap();
            fs::write(file(data, "notes.txt"), "dear diary").unwrap();
        }),
    );
}
