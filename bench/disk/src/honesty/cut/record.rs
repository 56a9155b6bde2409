//! The witness's record: an append-only file of protocol lines, and its summary in memory.

use std::collections::{BTreeMap, VecDeque};
use std::fs::{File, OpenOptions};
use std::io::{self, BufRead, BufReader, Read as _, Write};
use std::path::{Path, PathBuf};

use bench::measure::{Error, Result};
use rustix::fs::{FlockOperation, flock};

use super::protocol::{Ack, Line, MAX_LINE_BYTES, Run, read_line};

/// The acks kept per lane. Verification needs only the last; the others supply timestamps for findings.
const MAX_RECENT_ACKS: usize = 16_384;

const MAX_RUNS: usize = 1000;
const TOO_MANY_RUNS: &str = "there are too many runs in the record";

const NOT_A_RECORD: &str = "is not a witness's record: give the file that the witness wrote with --record";

#[derive(Clone, Debug)]
pub(crate) struct RecordedRun {
    pub(crate) run: Run,
    pub(crate) lanes: Vec<LaneRecord>,
    /// The run finished without a power cut.
    pub(crate) ended: bool,
    /// The position in the record. Timestamps cannot order runs, because the clock may jump after a power cut.
    pub(crate) number: usize,
}

impl RecordedRun {
    /// The number of acknowledged writes over all lanes.
    pub(crate) fn acknowledged(&self) -> u64 {
        self.lanes.iter().map(|lane| lane.last).sum()
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct LaneRecord {
    /// The last acknowledged write. All earlier writes were acknowledged too.
    pub(crate) last: u64,
    recent: VecDeque<Ack>,
}

impl LaneRecord {
    /// The ack of a write, if it is recent enough.
    pub(crate) fn ack(&self, sequence: u64) -> Option<&Ack> {
        let back = usize::try_from(self.last.checked_sub(sequence)?).ok()?;
        self.recent.get(self.recent.len().checked_sub(back + 1)?)
    }

    /// The recent acks, oldest first.
    pub(crate) fn acks(&self) -> impl Iterator<Item = &Ack> {
        self.recent.iter()
    }

    fn add(&mut self, ack: &Ack) -> Result<LineStatus, String> {
        match ack.sequence.checked_sub(self.last) {
            None | Some(0) => return Ok(LineStatus::Duplicate),
            Some(1) => self.last = ack.sequence,
            Some(_) => return Err(format!("gap: write {} is followed by write {}", self.last, ack.sequence)),
        }
        self.recent.push_back(*ack);
        if self.recent.len() > MAX_RECENT_ACKS {
            self.recent.pop_front();
        }
        Ok(LineStatus::New)
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Runs(BTreeMap<u64, RecordedRun>);

impl Runs {
    pub(crate) fn get(&self, run: u64) -> Option<&RecordedRun> {
        self.0.get(&run)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &RecordedRun> {
        self.0.values()
    }

    /// Later runs at the same location. Each durably removes the previous run directory before its first write.
    pub(crate) fn later<'r>(&'r self, than: &'r RecordedRun) -> impl Iterator<Item = &'r RecordedRun> {
        let place = |found: &'r RecordedRun| (&found.run.host, &found.run.dir);
        self.iter().filter(move |other| other.number > than.number && place(other) == place(than))
    }

    /// Validates a line against the earlier lines, and applies it unless it is a duplicate.
    fn add(&mut self, line: &Line) -> Result<LineStatus, String> {
        match line {
            Line::Run(run) => match self.0.get(&run.id) {
                Some(found) if found.run == *run => return Ok(LineStatus::Duplicate),
                Some(_) => {
                    return Err(format!("run {:016x} differs from the recorded run with that id", run.id));
                }
                None if self.0.len() == MAX_RUNS => return Err(TOO_MANY_RUNS.to_owned()),
                None => {
                    let (lanes, number) = (vec![LaneRecord::default(); run.lanes as usize], self.0.len());
                    self.0.insert(run.id, RecordedRun { run: run.clone(), lanes, ended: false, number });
                }
            },
            Line::Ack(ack) => {
                let lane = self.announced(ack.run)?.lanes.get_mut(ack.lane as usize);
                return lane.ok_or_else(|| format!("there is no lane {}", ack.lane))?.add(ack);
            }
            Line::End(run) => self.announced(*run)?.ended = true,
            _ => return Err("this line is not allowed in a record".to_owned()),
        }
        Ok(LineStatus::New)
    }

    fn announced(&mut self, run: u64) -> Result<&mut RecordedRun, String> {
        self.0.get_mut(&run).ok_or_else(|| format!("run {run:016x} was not announced"))
    }

    /// Copies the state needed to validate `lines`: their runs, without the recent acks.
    fn clone_for_check(&self, lines: &[Line]) -> Runs {
        let ids = lines.iter().filter_map(|line| match line {
            Line::Run(run) => Some(run.id),
            Line::Ack(ack) => Some(ack.run),
            Line::End(run) => Some(*run),
            _ => None,
        });
        let bare = |found: &RecordedRun| {
            let lanes =
                found.lanes.iter().map(|lane| LaneRecord { last: lane.last, recent: VecDeque::new() });
            RecordedRun { run: found.run.clone(), lanes: lanes.collect(), ..*found }
        };
        let ids: std::collections::BTreeSet<_> = ids.collect();
        Runs(ids.into_iter().filter_map(|id| Some((id, bare(self.0.get(&id)?)))).collect())
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LineStatus {
    New,
    Duplicate,
}

/// Reads a record. Also returns the length of its valid lines in bytes.
pub(crate) fn read(path: &Path) -> Result<(Runs, u64)> {
    let file = File::open(path).map_err(|error| record_error(path, &format!("cannot be read: {error}")))?;
    read_from(&mut BufReader::new(file), path, Source::File)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    /// The file may have a torn tail.
    File,
    /// The witness sends the number of lines at the end.
    Witness,
}

pub(crate) fn read_from(from: &mut impl BufRead, name: &Path, source: Source) -> Result<(Runs, u64)> {
    let (mut runs, mut whole, mut number) = (Runs::default(), 0, 0_u64);
    let mut bad: Option<(u64, String)> = None;
    let rejected = |what: &str| record_error(name, what);
    loop {
        let line = read_line(from).map_err(|error| match error.kind() {
            io::ErrorKind::InvalidData => rejected(NOT_A_RECORD),
            _ => rejected(&format!("cannot be read: {error}")),
        })?;
        if line.is_empty() {
            return match source {
                Source::File => Ok((runs, whole)),
                Source::Witness => {
                    Err(rejected("closed the connection before the end of the record: try again"))
                }
            };
        }
        number += 1;
        let decoded = Line::decode(&line);
        let whole_line = decoded.is_ok() && line.last() == Some(&b'\n');
        let good = match decoded {
            Ok(Line::Head) if number == 1 => Ok(()),
            Ok(Line::No(reason)) if source == Source::Witness => {
                return Err(rejected(&format!("rejected the request: {reason}")));
            }
            Err(what) if number == 1 && what.starts_with("a newer") => return Err(rejected(&what)),
            _ if number == 1 => return Err(rejected(NOT_A_RECORD)),
            Ok(Line::Recorded(lines))
                if source == Source::Witness && lines == number - 1 && bad.is_none() =>
            {
                return Ok((runs, whole));
            }
            Ok(_) if line.last() != Some(&b'\n') => Err("an unterminated line".to_owned()),
            Ok(line) => runs.add(&line).map(drop),
            Err(what) => Err(what),
        };
        match (good, &bad) {
            // A bad line at the end is a torn tail, which the witness never synced or confirmed.
            (Err(what), None) => bad = Some((number, what)),
            (Err(_), Some(_)) if !whole_line => {}
            (Ok(()), None) => whole += line.len() as u64,
            (_, Some((number, what))) => {
                return Err(rejected(&format!("is corrupt at line {number} ({what}) and cannot be used")));
            }
        }
    }
}

fn record_error(path: &Path, what: &str) -> Error {
    Error::Usage(format!("{} {what}", path.display()))
}

#[derive(Debug)]
pub(crate) struct RecordFile {
    file: File,
    path: PathBuf,
    runs: Runs,
    length: u64,
    limit: u64,
    /// Set after a failed write or sync, when the end of the file is unknown.
    poisoned: bool,
}

impl RecordFile {
    pub(crate) fn open(path: &Path, limit: u64) -> Result<RecordFile> {
        let fail = |error: io::Error| record_error(path, &format!("cannot be written: {error}"));
        let options = OpenOptions::new().read(true).append(true).create(true).clone();
        let mut file = options.open(path).map_err(fail)?;
        flock(&file, FlockOperation::NonBlockingLockExclusive)
            .map_err(|_| record_error(path, "is in use: another witness writes to it"))?;
        let (runs, mut length) =
            if file.metadata().map_err(fail)?.len() == 0 { (Runs::default(), 0) } else { read(path)? };
        file.set_len(length).map_err(fail)?;
        if length == 0 {
            let head = Line::Head.encode();
            file.write_all(head.as_bytes()).map_err(fail)?;
            length = head.len() as u64;
        }
        file.sync_all().map_err(fail)?;
        base::files::sync_parent(path).map_err(fail)?;
        Ok(RecordFile { file, path: path.to_owned(), runs, length, limit, poisoned: false })
    }

    pub(crate) fn runs(&self) -> &Runs {
        &self.runs
    }

    /// A reader for the current contents, which does not block appends.
    pub(crate) fn content(&self) -> io::Result<impl BufRead + use<>> {
        Ok(BufReader::new(File::open(&self.path)?.take(self.length)))
    }

    /// Appends the lines and syncs them. Skips duplicates.
    pub(crate) fn append(&mut self, lines: &[Line]) -> Result<(), String> {
        if self.poisoned {
            return Err("the record is not writable after an earlier error".to_owned());
        }
        let (mut next, mut text) = (self.runs.clone_for_check(lines), String::new());
        for line in lines {
            if next.add(line)? == LineStatus::New {
                text.push_str(&line.encode());
            }
        }
        if text.is_empty() {
            return Ok(());
        }
        // The copy lacks the runs that these lines do not name.
        if self.runs.0.len() + next.0.keys().filter(|id| self.runs.get(**id).is_none()).count() > MAX_RUNS {
            return Err(TOO_MANY_RUNS.to_owned());
        }
        if self.length + (text.len() + MAX_LINE_BYTES) as u64 > self.limit {
            return Err("the record has reached --max-record".to_owned());
        }
        if let Err(error) = self.file.write_all(text.as_bytes()).and_then(|()| self.file.sync_data()) {
            // A failed sync cannot be retried, because the kernel may have dropped the data.
            self.poisoned = true;
            return Err(format!("{} cannot be written: {error}", self.path.display()));
        }
        self.length += text.len() as u64;
        lines.iter().try_for_each(|line| self.runs.add(line).map(drop))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(id: u64) -> Line {
        let (host, dir) = ("host".to_owned(), "/dir".to_owned());
        Line::Run(Run { id, seed: 1, size: 1 << 24, begun: 0, lanes: 12, host, dir })
    }

    fn ack(run: u64, lane: u32, sequence: u64) -> Line {
        Line::Ack(Ack { run, lane, sequence, time: sequence, file: 0, offset: 0, length: 512 })
    }

    #[test]
    fn a_record_resumes_after_reopening_and_rejects_gaps() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("record");
        let mut record = RecordFile::open(&path, 1 << 20).unwrap();
        assert!(RecordFile::open(&path, 1 << 20).unwrap_err().to_string().contains("is in use"));
        record.append(&[run(1), ack(1, 0, 1), ack(1, 0, 2), ack(1, 11, 1)]).unwrap();
        // Duplicates, as sent after a reconnect.
        record.append(&[run(1), ack(1, 0, 1), ack(1, 0, 2), ack(1, 0, 3)]).unwrap();
        for bad in [ack(1, 0, 6), ack(1, 12, 1), ack(2, 0, 1), Line::End(2), Line::Heartbeat] {
            assert!(record.append(&[ack(1, 0, 4), bad]).is_err());
        }
        assert_eq!(record.runs().get(1).unwrap().lanes[0].last, 3, "a rejected batch is not applied");
        drop(record);
        let mut record = RecordFile::open(&path, 1 << 20).unwrap();
        record.append(&[ack(1, 0, 4), Line::End(1)]).unwrap();
        let (runs, _) = read(&path).unwrap();
        let found = runs.get(1).unwrap();
        assert!(found.ended && found.lanes[0].last == 4 && found.lanes[11].last == 1);
        assert_eq!(found.lanes[0].ack(3).unwrap().time, 3);
        assert!(found.lanes[0].ack(5).is_none() && found.lanes[1].ack(0).is_none());
    }

    #[test]
    fn a_run_beyond_the_limit_is_rejected_and_not_written() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("record");
        let mut record = RecordFile::open(&path, 1 << 20).unwrap();
        record.append(&(0..MAX_RUNS as u64).map(run).collect::<Vec<_>>()).unwrap();
        assert_eq!(record.append(&[run(MAX_RUNS as u64)]), Err(TOO_MANY_RUNS.to_owned()));
        record.append(&[run(0), ack(0, 0, 1)]).unwrap();
        assert_eq!(read(&path).unwrap().0.iter().count(), MAX_RUNS);
    }

    #[test]
    fn drops_a_torn_tail_but_rejects_earlier_corruption() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("record");
        let mut record = RecordFile::open(&path, 1 << 20).unwrap();
        record.append(&[run(1), ack(1, 0, 1), ack(1, 0, 2)]).unwrap();
        drop(record);
        let whole = std::fs::read(&path).unwrap();
        for cut in 1..40 {
            std::fs::write(&path, &whole[..whole.len() - cut]).unwrap();
            let (runs, length) = read(&path).unwrap();
            assert_eq!(runs.get(1).unwrap().lanes[0].last, 1);
            let mut record = RecordFile::open(&path, 1 << 20).unwrap();
            assert_eq!(std::fs::metadata(&path).unwrap().len(), length);
            record.append(&[ack(1, 0, 2)]).unwrap();
            drop(record);
            assert_eq!(std::fs::read(&path).unwrap(), whole);
        }
        let mut corrupt = whole.clone();
        let at = whole.len() - 60;
        corrupt[at - 30] ^= 1;
        std::fs::write(&path, &corrupt).unwrap();
        assert!(read(&path).unwrap_err().to_string().contains("is corrupt at line"));
        for text in [&b"lines\n"[..], b"\0\0\0\0", &[b'x'; 5000]] {
            std::fs::write(&path, text).unwrap();
            assert!(read(&path).unwrap_err().to_string().contains("is not a witness's record"));
            assert!(RecordFile::open(&path, 1 << 20).is_err());
            assert_eq!(std::fs::read(&path).unwrap(), text, "a foreign file is not modified");
        }
    }

    #[test]
    fn a_record_does_not_grow_beyond_its_limit() {
        let dir = tempfile::tempdir().unwrap();
        let mut record = RecordFile::open(&dir.path().join("record"), 4096).unwrap();
        record.append(&[run(1)]).unwrap();
        let full = (1..100).find(|sequence| record.append(&[ack(1, 0, *sequence)]).is_err());
        assert!(full.is_some_and(|sequence| (20..80).contains(&sequence)), "{full:?}");
    }

    #[test]
    fn finds_later_runs_at_the_same_location() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("record");
        let mut record = RecordFile::open(&path, 1 << 20).unwrap();
        let elsewhere = Line::Run(Run {
            id: 2,
            seed: 1,
            size: 1 << 24,
            begun: 0,
            lanes: 12,
            host: "host".to_owned(),
            dir: "/other".to_owned(),
        });
        // All runs have the same timestamp, and their ids are not in order.
        record.append(&[run(9), ack(9, 0, 1), elsewhere, ack(2, 0, 1), run(5)]).unwrap();
        let (runs, _) = read(&path).unwrap();
        let later = |id| {
            let found = runs.later(runs.get(id).unwrap());
            found.map(|found| (found.run.id, found.acknowledged())).collect::<Vec<_>>()
        };
        assert_eq!((later(9), later(5), later(2)), (vec![(5, 0)], Vec::new(), Vec::new()));
    }
}
