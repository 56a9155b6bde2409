//! Injects a fault or a power cut at every operation. No acknowledged batch is lost, a failed write or sync stops the
//! log, and the batch in flight is atomic.

use harness::fake_disk::{Disk, Fault};
use harness::test_size::sized;
use wal::{Batch, Entry, Error, HardState, Maintenance, NextSegment, Options, Recovered, Wal, exists};

use crate::support::{Model, append, create, dir, entry, open, options};

/// A script's progress, and the contents that recovery must find.
#[derive(Default)]
struct Run {
    /// Appends use `begin` and `finish`.
    is_async: bool,
    created: bool,
    acknowledged: Model,
    /// The contents with the append that was in flight at the failure.
    in_flight: Option<Model>,
    released_before: u64,
    /// Appends that were rejected and then retried.
    rejections: u64,
}

impl Run {
    fn append(
        &mut self,
        wal: &mut Wal,
        entries: &[Entry],
        hard_state: Option<HardState>,
    ) -> Result<(), Error> {
        let mut with = self.acknowledged.clone();
        with.append(entries, hard_state);
        let batch = Batch { entries, hard_state };
        let write = |wal: &mut Wal| {
            if !self.is_async {
                return wal.append(&batch);
            }
            let last = wal.last_index();
            wal.begin(&batch)?;
            assert_eq!(wal.last_index(), last, "an unfinished append is not visible");
            wal.finish()
        };
        let mut result = write(wal);
        if let Err(Error::NoSegment { .. }) = result {
            // The log is not poisoned: the same append succeeds once there is space.
            self.rejections += 1;
            result = write(wal);
        }
        match result {
            Ok(()) => {
                self.acknowledged = with;
                Ok(())
            }
            Err(error) => {
                self.in_flight = Some(with);
                if error.is_fatal() {
                    assert_stopped(wal, &error);
                }
                Err(error)
            }
        }
    }

    /// Creates a log, appends over several segments, replaces, releases, seals, closes, reopens and continues.
    fn script(&mut self, io: &Disk, options: &Options) -> Result<(), Error> {
        let mut wal = create(io, options)?;
        self.created = true;
        self.write(&mut wal, 1)?;
        wal.close()?;
        let (mut wal, recovered) = open(io, options)?;
        self.check(&recovered).unwrap();
        self.write(&mut wal, 2)?;
        wal.close()?;
        let (_, recovered) = open(io, options)?;
        self.check(&recovered).unwrap();
        Ok(())
    }

    fn write(&mut self, wal: &mut Wal, term: u64) -> Result<(), Error> {
        self.append(wal, &[], Some(HardState { term, vote: 1, commit: 0 }))?;
        for _ in 0..6 {
            let next = wal.last_index() + 1;
            let entries = [entry(next, term, 700), entry(next + 1, term, 900)];
            self.append(wal, &entries, Some(HardState { term, vote: 1, commit: next }))?;
        }
        let conflict = wal.last_index() - 2;
        self.append(wal, &[entry(conflict, term + 1, 30)], None)?;
        self.released_before = wal.last_index() - 3;
        wal.release_before(self.released_before)?;
        wal.seal()?;
        for _ in 0..4 {
            self.append(wal, &[entry(wal.last_index() + 1, term + 1, 1500)], None)?;
        }
        Ok(())
    }

    fn check(&self, recovered: &Recovered) -> Result<(), String> {
        let with = self.in_flight.as_ref().map(|model| model.check(recovered, self.released_before));
        if with.is_some_and(|agrees| agrees.is_ok()) {
            return Ok(());
        }
        self.acknowledged.check(recovered, self.released_before)
    }

    /// Opens and checks the log, and appends to it.
    fn reopen(&mut self, io: &Disk, options: &Options, what: &str) {
        if !self.created && !exists(dir(), io).unwrap() {
            return;
        }
        let opened = open(io, options);
        let (mut wal, recovered) = opened.unwrap_or_else(|error| panic!("{what}: {error}\n{:?}", io.trace()));
        self.check(&recovered).unwrap_or_else(|lost| panic!("{what}: {lost}\n{:?}", io.trace()));
        let next = entry(wal.last_index() + 1, 9, 10);
        append(&mut wal, std::slice::from_ref(&next)).unwrap();
        drop(wal);
        let (wal, again) = open(io, options).unwrap_or_else(|error| panic!("{what}, again: {error}"));
        assert_eq!(again.entries.last(), Some(&next), "{what}");
        assert_eq!(again.torn_tail, None, "{what}");
        assert_eq!(wal.last_index(), next.index);
    }
}

/// After a failure, every call repeats the error and writes nothing.
fn assert_stopped(wal: &mut Wal, error: &Error) {
    let Error::Io { path, offset, source, .. } = error else { panic!("{error}") };
    let last = wal.last_index();
    let next = [entry(last + 1, 9, 10)];
    for call in 0..3 {
        let result = match call {
            0 => append(wal, &next),
            1 => wal.seal(),
            _ => wal.release_before(1),
        };
        match result.unwrap_err() {
            Error::Poisoned(wal::Poison { path: p, offset: o, errno, message, .. }) => {
                assert_eq!((&p, o, errno), (path, *offset, source.raw_os_error()));
                assert_eq!(message, source.to_string());
            }
            other => panic!("{other}"),
        }
    }
    assert_eq!(wal.last_index(), last);
}

fn small() -> Options {
    Options { spares: 1, ..options(8 << 10) }
}

fn operations() -> u64 {
    let io = Disk::default();
    Run::default().script(&io, &small()).unwrap();
    io.operations()
}

#[test]
fn a_fault_at_every_operation() {
    let mut stopped = 0;
    let mut retried = 0;
    for number in 0..operations() {
        for fault in [Fault::Eio, Fault::Enospc, Fault::Short] {
            let what = format!("{fault:?} at operation {number}");
            let io = Disk::default();
            io.fail_at(number, fault);
            let mut run = Run::default();
            match run.script(&io, &small()) {
                // Maintenance failed, and its retry succeeded.
                Ok(()) => retried += 1,
                Err(error) => {
                    assert!(matches!(error, Error::Io { .. }), "{what}: {error}");
                    assert!(error.to_string().contains("/log"), "{what}: {error} names no path");
                    stopped += 1;
                    run.reopen(&io.fork(), &small(), &format!("{what}, killed"));
                    run.reopen(&io.power_cut(number), &small(), &format!("{what}, power cut"));
                }
            }
        }
    }
    assert!(stopped > 100 && retried > 10, "{stopped} stopped, {retried} retried");
}

#[test]
fn power_fails_during_every_operation() {
    let seeds: u64 = sized(4, 12);
    for number in 0..operations() {
        for seed in harness::test_size::seeds(0..seeds) {
            let what = format!("operation {number} seed {seed}");
            let io = Disk::default();
            io.stop_at(number, Fault::Interrupted);
            let mut run = Run { is_async: seed % 4 < 2, ..Run::default() };
            let result = run.script(&io, &small());
            let left = io.power_cut(seed + number * seeds);
            assert!(result.is_err() || run.rejections == 0, "{what}: nothing works after the power cut");
            // Power fails again while the log is being opened, at an operation chosen by the seed.
            if seed % 2 == 1 && exists(dir(), &left).unwrap() {
                let again = left.fork();
                again.stop_at(seed * 7 % 23, Fault::Interrupted);
                let mut second = Run {
                    is_async: run.is_async,
                    created: true,
                    acknowledged: run.acknowledged.clone(),
                    in_flight: run.in_flight.take(),
                    released_before: run.released_before,
                    rejections: 0,
                };
                if let Ok((mut wal, recovered)) = open(&again, &small()) {
                    second.check(&recovered).unwrap_or_else(|lost| panic!("{what}, opened: {lost}"));
                    second.acknowledged =
                        Model { entries: recovered.entries, hard_state: recovered.hard_state };
                    second.in_flight = None;
                    let next = wal.last_index() + 1;
                    for (index, bytes) in [(next, 1200), (next + 1, 5200), (next + 2, 5200)] {
                        if second.append(&mut wal, &[entry(index, 9, bytes)], None).is_err() {
                            break;
                        }
                    }
                }
                second.reopen(&again.power_cut(seed + number * seeds), &small(), &format!("{what}, twice"));
            } else {
                run.reopen(&left, &small(), &what);
            }
        }
    }
}

/// On a full disk, appends fill the preallocated segments and are then rejected. They succeed again once there is
/// space.
#[test]
fn rejects_appends_until_there_is_space() {
    for upkeep in [Maintenance::Inline, Maintenance::Thread] {
        let io = Disk::default();
        let options = Options { upkeep, ..small() };
        let mut wal = create(&io, &options).unwrap();
        let mut model = Model::default();
        let put = |wal: &mut Wal, model: &mut Model| {
            let entries = [entry(wal.last_index() + 1, 1, 800)];
            let result = append(wal, &entries);
            if result.is_ok() {
                model.append(&entries, None);
            }
            result
        };
        while wal.stats().rotations == 0 {
            put(&mut wal, &mut model).unwrap();
        }
        io.configure(|disk| disk.full = true);
        let error = loop {
            if let Err(error) = put(&mut wal, &mut model) {
                break error;
            }
        };
        assert!(wal.stats().rotations >= 1, "the preallocated segment is used");
        for error in [error, put(&mut wal, &mut model).unwrap_err()] {
            assert!(!error.is_fatal());
            let Error::NoSegment { path, source, .. } = &error else { panic!("{error}") };
            assert_eq!(source.raw_os_error(), Some(28));
            assert!(path.extension().is_some_and(|ending| ending == "new"), "{error}");
        }
        assert!(matches!(wal.stats().next_segment, NextSegment::Refused { errno: Some(28), .. }));
        io.configure(|disk| disk.full = false);
        put(&mut wal, &mut model).unwrap();
        drop(wal);
        let (_, recovered) = open(&io, &options).unwrap();
        model.check(&recovered, 0).unwrap();
    }
}

/// Any other preallocation failure stops the log when it needs the segment. A failed sync does so even if a retry would
/// succeed.
#[test]
fn other_preallocation_failures_stop_the_log() {
    let mut stopped = 0;
    let mut syncs = 0;
    for number in 0..39 {
        for (fault, is_transient) in [(Fault::Enospc, true), (Fault::Eio, false)] {
            let io = Disk::default();
            let mut wal = create(&io, &small()).unwrap();
            // The second segment is ready; the third is preallocated when the second is started.
            io.fail_at(number, fault);
            let error = loop {
                let next = [entry(wal.last_index() + 1, 1, 800)];
                match append(&mut wal, &next) {
                    Ok(()) if wal.stats().rotations == 2 => break None,
                    Ok(()) => {}
                    Err(error) => break Some(error),
                }
            };
            let failed = matches!(wal.stats().next_segment, NextSegment::Failed { errno: Some(5), .. });
            let Some(error) = error.filter(|_| failed || is_transient) else { continue };
            let what = format!("{fault:?} at operation {number}: {error}");
            if is_transient {
                assert!(!failed, "{what}");
                continue;
            }
            assert_stopped(&mut wal, &error);
            stopped += 1;
            syncs += usize::from(what.contains("sync"));
        }
    }
    assert!(stopped >= 2 && syncs == stopped, "{stopped} stopped, {syncs} of them by a failed sync");
}
