//! What all measurements of a run use: the work directory, the clock, the budget of writes, and the progress.

use std::fs::File;
use std::path::Path;
use std::time::{Duration, Instant};
use std::{fs, io, thread};

use graven::{Options, Store};
use rustix::fs::{Advice, fadvise};

use crate::measure::units::{bytes, seconds};
use crate::measure::{Error, Progress, Result, ScratchDir, SpaceGuard, Stop, WorkDir, printable};
use crate::ssd::callers::{Callers, Calls, Poll, no_thread};
use crate::ssd::plan::Plan;
use crate::ssd::usage::{Machine, Meter, Usage};
use crate::ssd::values::wrong_data;

/// About a fifth of a run writes nothing, so a measurement may write more than its share of the time allows.
const WRITE_SHARE_FACTOR: f64 = 1.25;
/// This much of the budget is kept for the measurements that write although it is spent, such as the last ceiling.
const KEPT_BYTES: u64 = 256 << 20;

pub(crate) struct Session<'a> {
    pub(crate) plan: &'a Plan,
    pub(crate) machine: Machine,
    work: &'a WorkDir,
    guard: SpaceGuard,
    stop: Stop,
    pub(crate) progress: Progress,
    started: Instant,
    whole_run: Meter,
}

impl<'a> Session<'a> {
    pub(crate) fn new(
        plan: &'a Plan,
        machine: Machine,
        work: &'a WorkDir,
        guard: SpaceGuard,
        stop: Stop,
        progress: Progress,
    ) -> Session<'a> {
        let whole_run = machine.start_meter();
        Session { plan, machine, work, guard, stop, progress, started: Instant::now(), whole_run }
    }

    pub(crate) fn elapsed(&self) -> Duration {
        self.started.elapsed()
    }

    /// The time until this share of the run is over.
    pub(crate) fn time_until(&self, share: f64) -> Duration {
        self.plan.share(share).saturating_sub(self.elapsed())
    }

    /// Of the whole run so far.
    pub(crate) fn usage(&self) -> Usage {
        self.machine.usage_since(&self.whole_run)
    }

    pub(crate) fn written_bytes(&self) -> u64 {
        self.usage().written_bytes() as u64
    }

    /// What is left of the budget.
    pub(crate) fn writable_bytes(&self) -> u64 {
        self.plan.write_bytes.saturating_sub(self.written_bytes() + KEPT_BYTES)
    }

    /// The part of the budget for a measurement of this length.
    pub(crate) fn allowance(&self, time: Duration) -> u64 {
        let time_left = self.time_until(1.0).max(self.plan.share(0.1));
        let share = (time.div_duration_f64(time_left) * WRITE_SHARE_FACTOR).min(0.5);
        (self.writable_bytes() as f64 * share) as u64
    }

    /// Fails after Ctrl-C, or if the free space is short.
    pub(crate) fn check(&self) -> Result<()> {
        self.stop.check()?;
        self.guard.ensure_free(0)
    }

    pub(crate) fn create_dir(&self, name: &str) -> Result<ScratchDir> {
        self.check()?;
        self.work.scratch_dir(name)
    }

    /// Also commits the removal, so that the next measurement does not pay for it.
    pub(crate) fn remove_dir(&self, dir: ScratchDir) -> Result<()> {
        drop(dir);
        let work = self.work.path();
        File::open(work).and_then(|work| work.sync_all()).map_err(Error::io("sync", work))
    }

    /// Runs the callers for `time`, or until the device has got `max_bytes`. The meter has started with them.
    pub(crate) fn start(
        &mut self,
        callers: Callers<'_>,
        time: Duration,
        max_bytes: u64,
    ) -> Result<(Calls, Meter)> {
        self.check()?;
        let Session { plan, machine, guard, stop, progress, started, whole_run, .. } = self;
        let poll = |meter: &Meter| {
            stop.check()?;
            guard.ensure_free(0)?;
            progress.update_text(started.elapsed().div_duration_f64(plan.time), || {
                let left = plan.time.saturating_sub(started.elapsed()).as_secs_f64().ceil().max(1.0);
                let written = machine.usage_since(whole_run).written_bytes() as u64;
                format!("{} written, {} left", bytes(written), seconds(left))
            });
            Ok(if meter.device.max_written_bytes() > max_bytes { Poll::End } else { Poll::Continue })
        };
        callers.run(time, || machine.start_meter(), poll)
    }

    /// Like [`Session::start`], for callers that leave no work behind.
    pub(crate) fn measure(
        &mut self,
        callers: Callers<'_>,
        time: Duration,
        max_bytes: u64,
    ) -> Result<(Calls, Usage)> {
        let (calls, meter) = self.start(callers, time, max_bytes)?;
        Ok((calls, self.machine.usage_since(&meter)))
    }
}

/// A store that plans for this little memory reads exactly the pages that it needs, as one that exceeds the memory does.
/// Otherwise it would read ahead, and `get_many` would wait for one page at a time.
pub(crate) const SMALL_MEMORY_BYTES: u64 = 1 << 20;

pub(crate) fn failed(error: graven::Error) -> Error {
    let text = printable(&error.to_string());
    match error {
        graven::Error::Corrupt { .. } => wrong_data(&text),
        graven::Error::NoSpace { .. } => {
            Error::Wrong("the disk is full: free some space, or give a smaller --space".to_owned())
        }
        _ => Error::Wrong(format!("the store failed: {text}")),
    }
}

/// Opens a closed store for reading, with none of its pages in the page cache.
pub(crate) fn open_uncached(dir: &Path) -> Result<Store> {
    evict(dir).map_err(Error::io("evict the files of", dir))?;
    let opened = Options::new().read_only(true).total_memory_bytes(SMALL_MEMORY_BYTES).open(dir);
    let store = opened.map_err(|error| match error {
        // This process has just closed it.
        graven::Error::Unusable { .. } | graven::Error::NotFound { .. } => {
            wrong_data(&printable(&error.to_string()))
        }
        error => failed(error),
    })?;
    // Opening may have read ahead.
    evict(dir).map_err(Error::io("evict the files of", dir))?;
    Ok(store)
}

/// The kernel keeps pages that are mapped or dirty. A closed store has none.
fn evict(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            evict(&entry.path())?;
        } else {
            fadvise(File::open(entry.path())?, 0, None, Advice::DontNeed)?;
        }
    }
    Ok(())
}

/// Runs `work` on a thread for each item, because opening and closing mostly wait for the device.
pub(crate) fn in_parallel<T: Send, R: Send>(
    items: impl IntoIterator<Item = T>,
    work: impl Fn(T) -> Result<R> + Sync,
) -> Result<Vec<R>> {
    thread::scope(|scope| {
        let work = &work;
        let start = |item| thread::Builder::new().spawn_scoped(scope, move || work(item)).map_err(no_thread);
        let threads = items.into_iter().map(start).collect::<Result<Vec<_>>>()?;
        threads.into_iter().map(|thread| thread.join().expect("a panic ends the process")).collect()
    })
}
