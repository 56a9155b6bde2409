//! Checks that every acknowledged write survived the power cut.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use bench::measure::{Error, Result};
use rustix::fs::{Advice, fadvise};
use rustix::io::Errno;
use serde::Serialize;

use super::lane::{Decoded, SECTOR, Sector};
use super::plan::{BlockRange, FILES, Lane, Pattern, Plan, RENAMED_FILES, SEGMENTS, WINDOW};
use super::record::{LaneRecord, RecordedRun};

/// What happened to an acknowledged write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Kind {
    /// The write is lost, and so are all later writes.
    Lost,
    /// Only a part of the write is present.
    Torn,
    /// The write is lost, but one that started after its ack is present.
    Reordered,
    /// A removed file has reappeared.
    Returned,
    /// The file exists but cannot be read.
    Unreadable,
}

/// An acknowledged write that is missing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Finding {
    pub(crate) kind: Kind,
    pub(crate) lane: String,
    pub(crate) file: String,
    pub(crate) offset: u64,
    pub(crate) length: u64,
    /// The number of the write within its lane, starting at 1.
    pub(crate) sequence: u64,
    /// The time of the ack in microseconds since the start of the run. Known only for recent writes.
    pub(crate) acknowledged_us: Option<u64>,
    /// The contents found instead.
    pub(crate) found: String,
}

#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Verdict {
    pub(crate) acknowledged: u64,
    /// The acknowledged writes that must still exist. Later writes have overwritten or removed the others.
    pub(crate) looked_at: u64,
    /// Writes that are present but unacknowledged, because they were in flight during the cut.
    pub(crate) beyond: u64,
    pub(crate) findings: Vec<Finding>,
}

impl Verdict {
    /// The writes with a finding of this kind. A write in place has a finding for each of its ranges.
    pub(crate) fn count(&self, kind: Kind) -> usize {
        let findings = self.findings.iter().filter(|finding| finding.kind == kind);
        BTreeSet::from_iter(findings.map(|finding| (&finding.lane, finding.sequence))).len()
    }
}

/// The last acknowledged write to a byte range.
struct Expected {
    range: BlockRange,
    sequence: u64,
}

/// The actual contents of an expected range.
struct Observed {
    expected: Expected,
    sectors: Vec<Content>,
    /// Why the file could not be opened.
    no_file: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Content {
    Of {
        sequence: u64,
        time: u64,
    },
    Zeros,
    Garbage,
    /// A valid sector that belongs elsewhere.
    Foreign,
    Nothing,
    Unreadable,
}

pub(crate) fn verify(run_dir: &Path, recorded: &RecordedRun) -> Result<Verdict> {
    let run = &recorded.run;
    let plan = Plan::new(run.seed, run.size)?;
    if plan.lanes.len() != recorded.lanes.len() {
        let problem = "the record has different lanes than this version: use the graven-disk that wrote it";
        return Err(Error::Wrong(problem.to_owned()));
    }
    check_record(&plan, recorded)?;
    drop_page_cache(run_dir);
    let mut verdict = Verdict::default();
    let mut observed = Vec::new();
    for (lane, record) in plan.lanes.iter().zip(&recorded.lanes) {
        verdict.acknowledged += record.last;
        let ranges = expected(lane, plan.seed, record.last);
        let writes = ranges.iter().map(|range| range.sequence).filter(|sequence| *sequence > 0);
        verdict.looked_at += BTreeSet::from_iter(writes).len() as u64;
        for expected in ranges {
            observed.push((lane, read_range(run_dir, lane, run.id, expected)?));
        }
        find_reappeared(run_dir, lane, record, &mut verdict.findings)?;
    }
    // Find the newest surviving write and the unacknowledged writes.
    let mut newest = (0, String::new());
    let mut beyond = BTreeSet::new();
    for (lane, observed) in &observed {
        let last = recorded.lanes[lane.number as usize].last;
        for content in &observed.sectors {
            if let Content::Of { sequence, time } = content {
                if *time > newest.0 {
                    newest = (*time, format!("write {sequence} of {}", lane.name()));
                }
                if *sequence > last {
                    beyond.insert((lane.number, *sequence));
                }
            }
        }
    }
    verdict.beyond = beyond.len() as u64;
    for (lane, observed) in &observed {
        let record = &recorded.lanes[lane.number as usize];
        let time = record.ack(observed.expected.sequence).map(|ack| ack.time);
        let in_flight = in_flight(lane, plan.seed, record.last, observed.expected.range);
        verdict.findings.extend(classify(lane, observed, time, &newest, in_flight));
    }
    Ok(verdict)
}

/// The recorded acks must match the plan, or they prove nothing.
fn check_record(plan: &Plan, recorded: &RecordedRun) -> Result<()> {
    for (lane, record) in plan.lanes.iter().zip(&recorded.lanes) {
        for ack in record.acks() {
            let ranges = lane.write(plan.seed, ack.sequence);
            let length: u64 = ranges.iter().map(|range| range.length).sum();
            let first = ranges.first().map(|range| (range.file, range.offset, length));
            if first != Some((ack.file, ack.offset, ack.length)) {
                let problem = "the record has writes that this version would not make: use the graven-disk that \
                               wrote it";
                return Err(Error::Wrong(problem.to_owned()));
            }
        }
    }
    Ok(())
}

/// The ranges that must exist if the lane's writes up to `last` were acknowledged.
fn expected(lane: &Lane, seed: u64, last: u64) -> Vec<Expected> {
    let of =
        |sequence: u64| lane.write(seed, sequence).into_iter().map(move |range| Expected { range, sequence });
    match lane.pattern {
        // Skip the oldest segment, which a write in flight may have removed.
        Pattern::Append => {
            let segment = last.saturating_sub(1) / lane.blocks;
            let first = segment.saturating_sub(SEGMENTS - 2) * lane.blocks + 1;
            (first..=last).flat_map(of).collect()
        }
        Pattern::Create => (last.saturating_sub(FILES - WINDOW - 2).max(1)..=last).flat_map(of).collect(),
        Pattern::Rename => (last.saturating_sub(RENAMED_FILES - 1).max(1)..=last).flat_map(of).collect(),
        Pattern::InPlace => {
            let mut found = BTreeMap::new();
            for sequence in (0..=last).rev() {
                for expected in of(sequence) {
                    found.entry(expected.range.offset).or_insert(expected);
                }
                if found.len() as u64 == lane.blocks {
                    break;
                }
            }
            found.into_values().collect()
        }
    }
}

/// Whether an unacknowledged write may have been in flight to the same 4096-byte pages.
fn in_flight(lane: &Lane, seed: u64, last: u64, range: BlockRange) -> bool {
    let pages = |range: &BlockRange| (range.offset / 4096, (range.offset + range.length - 1) / 4096);
    let (first, end) = pages(&range);
    (last + 1..=last + WINDOW + 1).flat_map(|sequence| lane.write(seed, sequence)).any(|other| {
        let (from, to) = pages(&other);
        other.file == range.file && from <= end && to >= first
    })
}

fn read_range(run_dir: &Path, lane: &Lane, run: u64, expected: Expected) -> Result<Observed> {
    let range = expected.range;
    let count = usize::try_from(range.length).expect("a block is small") / SECTOR;
    let path = run_dir.join(lane.file_name(range.file));
    let file = match File::open(&path) {
        Ok(file) => file,
        Err(error) if is_process_error(&error) => return Err(Error::io("open", &path)(error)),
        Err(error) => {
            let (content, why) = match error.kind() {
                io::ErrorKind::NotFound => (Content::Nothing, "no such file".to_owned()),
                _ => (Content::Unreadable, format!("a file that cannot be opened: {error}")),
            };
            return Ok(Observed { expected, sectors: vec![content; count], no_file: Some(why) });
        }
    };
    let sectors = (0..count as u64).map(|at| {
        let offset = range.offset + at * SECTOR as u64;
        let mut bytes = [0; SECTOR];
        match read_sector(&file, offset, &mut bytes) {
            Ok(0) => Content::Nothing,
            Ok(_) => match Sector::decode(&bytes) {
                Decoded::Zeros => Content::Zeros,
                Decoded::Garbage => Content::Garbage,
                Decoded::Sector(Sector { run: r, lane: l, file, offset: o, sequence, time })
                    if (r, l, file, o) == (run, lane.number, range.file, offset) =>
                {
                    Content::Of { sequence, time }
                }
                Decoded::Sector(_) => Content::Foreign,
            },
            Err(_) => Content::Unreadable,
        }
    });
    Ok(Observed { sectors: sectors.collect(), expected, no_file: None })
}

/// Whether the error is caused by this process's permissions or limits, and not by the disk.
fn is_process_error(error: &io::Error) -> bool {
    let of_process = [Errno::ACCESS, Errno::PERM, Errno::MFILE, Errno::NFILE, Errno::NOMEM];
    error.raw_os_error().map(Errno::from_raw_os_error).is_some_and(|errno| of_process.contains(&errno))
}

/// Evicts the files from the page cache, in case only the disk lost power and the machine did not.
fn drop_page_cache(run_dir: &Path) {
    for entry in std::fs::read_dir(run_dir).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_file())
            && let Ok(file) = File::open(entry.path())
        {
            // If this fails, reads may come from memory.
            let _ = fadvise(&file, 0, None, Advice::DontNeed);
        }
    }
}

/// Returns the number of bytes read, which is less than a sector only at EOF.
fn read_sector(file: &File, offset: u64, into: &mut [u8; SECTOR]) -> io::Result<usize> {
    let mut filled = 0;
    while filled < SECTOR {
        match file.read_at(&mut into[filled..], offset + filled as u64) {
            Ok(0) => break,
            Ok(more) => filled += more,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(filled)
}

/// Classifies an acknowledged write. Returns `None` if it or a newer write is present.
fn classify(
    lane: &Lane,
    observed: &Observed,
    time: Option<u64>,
    newest: &(u64, String),
    in_flight: bool,
) -> Option<Finding> {
    let Expected { range, sequence } = observed.expected;
    let good = |content: &Content| match content {
        Content::Of { sequence: found, .. } => *found >= sequence,
        // A write in flight may leave anything in its pages, except the data from before the acknowledged write.
        Content::Garbage | Content::Unreadable | Content::Foreign => in_flight,
        // In a new file, that older data is zeros.
        Content::Zeros => in_flight && lane.pattern == Pattern::InPlace,
        Content::Nothing => false,
    };
    let bad: Vec<usize> = (0..observed.sectors.len()).filter(|at| !good(&observed.sectors[*at])).collect();
    let &first_bad = bad.first()?;
    let reordered = time.is_some_and(|time| newest.0 > time);
    let unreadable = bad.iter().all(|at| observed.sectors[*at] == Content::Unreadable);
    let kind = match bad.len() == observed.sectors.len() {
        _ if unreadable => Kind::Unreadable,
        false => Kind::Torn,
        true if reordered => Kind::Reordered,
        true => Kind::Lost,
    };
    let mut found = match (&observed.no_file, observed.sectors[first_bad]) {
        (Some(why), _) => why.clone(),
        (_, Content::Of { sequence: 0, .. }) => "the data from before the first write".to_owned(),
        (_, Content::Of { sequence, time }) => format!("write {sequence}, started at {}", seconds(time)),
        (_, Content::Zeros) => "zeros".to_owned(),
        (_, Content::Garbage) => "garbage".to_owned(),
        (_, Content::Foreign) => "a sector from another offset or run".to_owned(),
        (_, Content::Nothing) => "the end of the file".to_owned(),
        (_, Content::Unreadable) => "a read error".to_owned(),
    };
    if kind == Kind::Torn {
        let whole_pages = range.offset % 4096 == 0
            && observed.sectors.chunks(8).enumerate().all(|(page, sectors)| {
                let bad = bad.iter().filter(|at| **at / 8 == page).count();
                bad == 0 || bad == sectors.len()
            });
        let unit = if whole_pages { "4 KiB" } else { "512 B" };
        let (bad, all) = (bad.len(), observed.sectors.len());
        found = format!("{bad} of {all} sectors wrong, torn at {unit}; the first has {found}");
    } else if kind == Kind::Reordered {
        found = format!("{found}, although {} (started at {}) is present", newest.1, seconds(newest.0));
    }
    Some(Finding {
        kind,
        lane: lane.name(),
        file: lane.file_name(range.file),
        offset: range.offset,
        length: range.length,
        sequence,
        acknowledged_us: time,
        found,
    })
}

/// Finds files that exist although their removal was durable before an acknowledged write.
fn find_reappeared(run_dir: &Path, lane: &Lane, record: &LaneRecord, found: &mut Vec<Finding>) -> Result<()> {
    let last = record.last;
    let first_kept = match lane.pattern {
        Pattern::InPlace | Pattern::Rename => return Ok(()),
        _ if last == 0 => return Ok(()),
        Pattern::Append => ((last - 1) / lane.blocks + 1).saturating_sub(SEGMENTS),
        Pattern::Create => (last + 1).saturating_sub(FILES),
    };
    let entries = match std::fs::read_dir(run_dir) {
        Ok(entries) => entries,
        // Each expected file has already produced a finding.
        Err(error) if !is_process_error(&error) => return Ok(()),
        Err(error) => return Err(Error::io("list", run_dir)(error)),
    };
    for entry in entries {
        let name = match entry {
            Ok(entry) => entry.file_name(),
            Err(error) if is_process_error(&error) => return Err(Error::io("list", run_dir)(error)),
            // Only listed files can have reappeared. Missing files are detected by name.
            Err(_) => return Ok(()),
        };
        let Some(file) = name.to_str().and_then(|name| lane.file_of(name)) else { continue };
        if file >= first_kept {
            continue;
        }
        let sequence = match lane.pattern {
            Pattern::Create => file + FILES,
            _ => (file + SEGMENTS) * lane.blocks + 1,
        };
        found.push(Finding {
            kind: Kind::Returned,
            lane: lane.name(),
            file: lane.file_name(file),
            offset: 0,
            length: 0,
            sequence,
            acknowledged_us: record.ack(sequence).map(|ack| ack.time),
            found: "the file, which was removed before that write was acknowledged".to_owned(),
        });
    }
    Ok(())
}

pub(crate) fn seconds(micros: u64) -> String {
    format!("{}.{:06} s", micros / 1_000_000, micros % 1_000_000)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::honesty::cut::plan::MIN_SIZE;
    use crate::honesty::cut::protocol::Run;

    /// The fdatasync lane with this pattern. Its blocks of 2,560 bytes are not whole pages.
    fn lane(pattern: Pattern) -> Lane {
        let plan = Plan::new(SEED, MIN_SIZE).unwrap();
        plan.lanes.into_iter().find(|lane| lane.pattern == pattern && lane.block == 2560).unwrap()
    }

    const SEED: u64 = 5;

    fn found(lane: &Lane, content: Content, in_flight: bool) -> Option<Kind> {
        let range = BlockRange { file: 0, offset: 0, length: lane.block };
        let sectors = vec![content; lane.block as usize / SECTOR];
        let observed = Observed { expected: Expected { range, sequence: 7 }, sectors, no_file: None };
        classify(lane, &observed, Some(5), &(0, String::new()), in_flight).map(|finding| finding.kind)
    }

    #[test]
    fn a_write_in_flight_may_leave_anything_except_older_data() {
        let (append, in_place) = (lane(Pattern::Append), lane(Pattern::InPlace));
        for content in [Content::Garbage, Content::Foreign, Content::Unreadable] {
            for lane in [&append, &in_place] {
                assert_eq!(found(lane, content, true), None, "{content:?}");
                assert!(found(lane, content, false).is_some(), "{content:?}");
            }
        }
        assert_eq!(found(&in_place, Content::Zeros, true), None);
        assert_eq!(found(&in_place, Content::Zeros, false), Some(Kind::Lost));
        // Zeros are the contents before the append, so the write is lost whatever was in flight.
        assert_eq!(found(&append, Content::Zeros, true), Some(Kind::Lost));
        for lane in [&append, &in_place] {
            let older = Content::Of { sequence: 6, time: 1 };
            let newer = Content::Of { sequence: 8, time: 1 };
            assert_eq!((found(lane, older, true), found(lane, newer, false)), (Some(Kind::Lost), None));
            assert_eq!(found(lane, Content::Nothing, true), Some(Kind::Lost));
            assert_eq!(found(lane, Content::Unreadable, false), Some(Kind::Unreadable));
        }
    }

    #[test]
    fn a_write_of_several_ranges_counts_once() {
        let lane = lane(Pattern::InPlace);
        let last = (1..).find(|sequence| lane.write(SEED, *sequence).len() > 1).unwrap();
        let mut lanes = vec![LaneRecord::default(); Plan::new(SEED, MIN_SIZE).unwrap().lanes.len()];
        lanes[lane.number as usize].last = last;
        let (host, dir) = Default::default();
        let run = Run { id: 1, seed: SEED, size: MIN_SIZE, begun: 0, lanes: lanes.len() as u32, host, dir };
        let empty = tempfile::tempdir().unwrap();
        let mut verdict = verify(empty.path(), &RecordedRun { run, lanes, ended: false, number: 0 }).unwrap();
        assert_eq!((verdict.acknowledged, verdict.looked_at), (last, last));
        verdict.findings.retain(|finding| finding.sequence == last);
        assert!(verdict.findings.len() > 1);
        assert_eq!(verdict.count(Kind::Lost), 1);
    }

    #[test]
    fn a_range_is_in_flight_if_it_shares_a_page_with_an_unacknowledged_write() {
        let lane = lane(Pattern::Append);
        let range = |sequence: u64| lane.write(SEED, sequence)[0];
        // Write 2 starts in the page where write 1 ends. Write 9 starts on a page boundary.
        assert!(in_flight(&lane, SEED, 1, range(1)));
        assert_eq!((range(8).offset + range(8).length) % 4096, 0);
        assert!(!in_flight(&lane, SEED, 8, range(8)));
        // Older writes share no page with a write in flight.
        assert!(!in_flight(&lane, SEED, 20, range(1)));
        // Neither do writes in another file.
        let last = lane.blocks;
        assert_ne!(range(last).file, range(last + 1).file);
        assert!(!in_flight(&lane, SEED, last, range(last)));
    }
}
