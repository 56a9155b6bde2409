//! Scrubbing: rereads and verifies all stored data periodically, to find corruption while it can still be repaired.
//!
//! A pass reads the database's pages and then the log, in paced slices, and repeats after the interval. On corruption:
//!
//! - *In a database page.* The next request may need the page, so the member stops, as for any corruption of the
//!   database. A restart reports the same error and leaves the file and the log unchanged.
//! - *In the log.* The entries are still correct in memory, and perhaps nowhere else, so stopping would lose them. A
//!   restart rejects a corrupt log, so new entries would not be safe either. The driver therefore rejects all proposals
//!   (reads continue) until a checkpoint covers the whole log. The log then starts a new segment whose first frames
//!   mark everything earlier as obsolete, recovery skips that part, and writes resume
//!   (`entries::Maintenance::log_damaged`, `wal::Wal::release_all`). A member that is killed between the corruption
//!   and the new segment cannot open its log; scrubbing shortens that window but cannot close it. The log output and
//!   `graven_scrub_damage_total` alert the operator to the faulty disk.
//!
//! Only unreadable or wrong bytes count as corruption. After a lack of descriptors or memory, scrubbing backs off and
//! retries.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use engine::{Pacer, Reader, ScrubCursor};

use super::ThreadStats;
use crate::kv::StoreSizes;
use crate::lease::Clock;

/// The bytes that one slice reads.
const SLICE_BYTES: usize = 256 << 10;

/// The minimum rate in bytes a second, so that a small store finishes quickly.
const MIN_RATE: u64 = 1 << 20;

/// The minimum is lower if it would read more than this in one interval. At the default interval, an idle member then
/// wakes up for about one slice a minute.
const MIN_PASS_BYTES: u64 = 512 << 20;

/// The maximum in bytes a second. A store that is too large for its interval takes longer.
const MAX_RATE: u64 = 64 << 20;

/// Bytes a second for a pass over `bytes` that starts every `interval`: fast enough to finish in time, and slow enough
/// not to affect requests.
fn rate(bytes: u64, interval: Duration) -> u64 {
    // Leave a tenth of the time for interruptions.
    let seconds = (interval.as_secs_f64() * 0.9).max(1.0);
    let rate_for = |bytes: u64| (bytes as f64 / seconds) as u64;
    let min_rate = rate_for(MIN_PASS_BYTES).min(MIN_RATE);
    rate_for(bytes).clamp(min_rate, MAX_RATE)
}

/// What to scrub.
pub struct ScrubParts {
    /// The time between the starts of two passes.
    pub interval: Duration,
    /// Reads the database.
    pub reader: Reader,
    /// Reads the log.
    pub log: wal::Scrub,
    /// The size of the database. The log reports its own size.
    pub sizes: Arc<StoreSizes>,
}

/// The wait after a transient error.
const RETRY_DELAY: Duration = Duration::from_secs(60);

/// Why a slice could not be read.
#[derive(Debug, thiserror::Error)]
pub(super) enum ScrubError {
    #[error(transparent)]
    Engine(engine::Error),
    #[error(transparent)]
    Log(wal::Error),
}

impl ScrubError {
    /// Any other error is transient.
    fn is_corruption(&self) -> bool {
        match self {
            ScrubError::Engine(engine::Error::Io { source, .. })
            | ScrubError::Log(wal::Error::Io { source, .. }) => is_media_error(source),
            ScrubError::Engine(_) | ScrubError::Log(_) => true,
        }
    }
}

/// The errors for an unreadable device or a corrupt file system.
fn is_media_error(error: &io::Error) -> bool {
    use rustix::io::Errno;
    #[cfg(target_os = "linux")]
    let medium = [Errno::IO, Errno::NODATA, Errno::ILSEQ, Errno::UCLEAN, Errno::BADMSG];
    #[cfg(not(target_os = "linux"))]
    let medium = [Errno::IO, Errno::ILSEQ, Errno::BADMSG];
    Errno::from_io_error(error).is_some_and(|errno| medium.contains(&errno))
}

pub(super) struct Scrubber {
    target: ScrubParts,
    clock: Clock,
    stats: Arc<ThreadStats>,
    pass: Option<Pass>,
    /// The time of the next slice.
    due: Instant,
}

struct Pass {
    started: Instant,
    pace: Pacer,
    /// The size of the log at the start of the pass.
    log_bytes: u64,
    /// The bytes verified so far.
    bytes: u64,
    phase: Phase,
}

enum Phase {
    Engine(ScrubCursor),
    Log,
}

impl Scrubber {
    pub(super) fn new(target: ScrubParts, clock: Clock, stats: Arc<ThreadStats>) -> Scrubber {
        let due = clock();
        Scrubber { target, clock, stats, pass: None, due }
    }

    /// Discards the current pass, after its corruption was handled.
    pub(super) fn restart(&mut self) {
        self.pass = None;
        self.due = (self.clock)();
    }

    /// How long until the next slice.
    pub(super) fn wait(&self) -> Duration {
        self.due.saturating_duration_since((self.clock)())
    }

    /// Verifies the next slice, and fails for corruption. After a transient error it succeeds, and the slice is repeated later.
    pub(super) fn slice(&mut self) -> Result<(), ScrubError> {
        let Err(error) = self.read() else { return Ok(()) };
        if error.is_corruption() {
            return Err(error);
        }
        tracing::warn!(%error, retry_in = ?RETRY_DELAY, "could not read what is stored to verify it");
        self.due = (self.clock)() + RETRY_DELAY;
        Ok(())
    }

    fn read(&mut self) -> Result<(), ScrubError> {
        let now = (self.clock)();
        let target = &mut self.target;
        let pass = match &mut self.pass {
            Some(pass) => pass,
            none => none.insert(Pass::begin(target, now)?),
        };

        // The store may grow during the pass.
        let stored_bytes = target.sizes.file_bytes() + pass.log_bytes;
        pass.pace.set_rate(rate(stored_bytes.max(pass.bytes), target.interval));

        let (bytes, is_done) = pass.read_slice(target)?;
        self.stats.scrubbed_bytes.fetch_add(bytes, Ordering::Relaxed);
        pass.bytes += bytes;

        let now = (self.clock)();
        self.due = now + pass.pace.pause(bytes, now);
        if is_done {
            let took = now.saturating_duration_since(pass.started);
            tracing::info!(bytes = pass.bytes, ?took, "verified everything stored");
            self.stats.scrubbed_at.store(base::text::since_epoch().as_secs(), Ordering::Relaxed);
            self.due = (pass.started + target.interval).max(self.due);
            self.pass = None;
        }
        Ok(())
    }
}

impl Pass {
    fn begin(target: &mut ScrubParts, now: Instant) -> Result<Pass, ScrubError> {
        Ok(Pass {
            started: now,
            pace: Pacer::new(0, now),
            log_bytes: target.log.log_bytes().map_err(ScrubError::Log)?,
            bytes: 0,
            phase: Phase::Engine(ScrubCursor::default()),
        })
    }

    /// Returns the bytes that it has verified, and whether the pass is complete.
    fn read_slice(&mut self, target: &mut ScrubParts) -> Result<(u64, bool), ScrubError> {
        match &mut self.phase {
            Phase::Engine(cursor) => {
                let progress =
                    target.reader.view().scrub_slice(cursor, SLICE_BYTES).map_err(ScrubError::Engine)?;
                if progress.done {
                    self.phase = Phase::Log;
                }
                Ok((progress.bytes, false))
            }
            Phase::Log => {
                let progress = target.log.slice(SLICE_BYTES as u64).map_err(ScrubError::Log)?;
                Ok((progress.bytes, progress.round_done))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Mutex;

    use harness::fake_disk::Hooked;

    use super::*;

    /// A log of a few MiB in a 64 MiB segment, an empty store, and a stopped clock, so that `wait` is the scrubber's
    /// own delay.
    fn scrubber(dir: &Path, interval: Duration, io: Arc<dyn wal::Io>) -> Scrubber {
        let file = engine::OsFile::open(&dir.join("db")).unwrap();
        let store = engine::Store::open(Arc::new(file), engine::Options::default()).unwrap();
        let options = wal::Options {
            fill: wal::Fill::Allocate,
            upkeep: wal::Maintenance::Inline,
            ..wal::Options::default()
        };
        let watch = options.watch.clone();
        let metadata = wal::Metadata("test".into());
        let start = wal::Position::default();
        let mut log =
            wal::Wal::create(dir, Arc::new(wal::OsIo::default()), metadata, start, options).unwrap();
        for index in 1..=4 {
            let entry = wal::Entry { index, term: 1, kind: 0, data: vec![7; 1 << 20].into() };
            let hard_state = Some(wal::HardState { term: 1, vote: 1, commit: 0 });
            log.append(&wal::Batch { entries: &[entry], hard_state }).unwrap();
        }
        let parts = ScrubParts {
            interval,
            reader: store.reader(),
            log: wal::Scrub::new(dir, io, watch),
            sizes: Arc::new(StoreSizes::default()),
        };
        let now = Instant::now();
        let clock: Clock = Arc::new(move || now);
        Scrubber::new(parts, clock, Arc::default())
    }

    fn is_in_log(scrubber: &Scrubber) -> bool {
        matches!(&scrubber.pass, Some(Pass { phase: Phase::Log, .. }))
    }

    /// The scrubber's delay after its first slice of the log.
    fn pause_in_the_log(interval: Duration) -> Duration {
        let dir = tempfile::tempdir().unwrap();
        let mut scrubber = scrubber(dir.path(), interval, Arc::new(wal::OsIo::default()));
        for _ in 0..10 {
            let began_in_log = is_in_log(&scrubber);
            scrubber.slice().unwrap();
            if began_in_log {
                assert!(is_in_log(&scrubber), "there is more of the log");
                return scrubber.wait();
            }
        }
        panic!("the scrub never reaches the log");
    }

    /// The number of operations until one fails, and its errno.
    type Fault = Arc<Mutex<Option<(usize, i32)>>>;

    fn step(fault: &Fault) -> io::Result<()> {
        let mut fault = fault.lock().unwrap();
        let Some((left, errno)) = *fault else { return Ok(()) };
        *fault = (left > 0).then(|| (left - 1, errno));
        if left == 0 { Err(io::Error::from_raw_os_error(errno)) } else { Ok(()) }
    }

    #[test]
    fn only_media_errors_count_as_corruption() {
        const EIO: i32 = 5;
        const ENOMEM: i32 = 12;
        const EMFILE: i32 = 24;
        let dir = tempfile::tempdir().unwrap();
        let fault = Fault::default();
        let fails = Arc::clone(&fault);
        let io = Arc::new(Hooked::new(move |_| step(&fails)));
        let interval = Duration::from_secs(60);
        let mut scrubber = scrubber(dir.path(), interval, io);
        for errno in [EMFILE, ENOMEM] {
            let mut retries = 0;
            for operations in 0..4 {
                *fault.lock().unwrap() = Some((operations, errno));
                for _ in 0..4 {
                    scrubber.slice().unwrap();
                    retries += u64::from(scrubber.wait() >= RETRY_DELAY);
                }
            }
            assert!(retries >= 3, "{retries} rests for {errno}");
        }
        // Scrubbing continues afterward.
        *fault.lock().unwrap() = None;
        scrubber.restart();
        while !is_in_log(&scrubber) {
            scrubber.slice().unwrap();
        }
        while is_in_log(&scrubber) {
            scrubber.slice().unwrap();
        }
        *fault.lock().unwrap() = Some((4, EIO));
        let corruption = (0..10).find_map(|_| scrubber.slice().err());
        assert!(
            matches!(corruption, Some(ScrubError::Log(wal::Error::Io { operation: "read", .. }))),
            "{corruption:?}"
        );
    }

    #[test]
    fn a_pass_is_done_within_its_interval() {
        let day = Duration::from_secs(24 * 3600);
        for (bytes, interval, expected) in [
            (0, day, MIN_PASS_BYTES * 10 / 9 / 86_400),
            (50 << 30, day, (50 << 30) * 10 / 9 / 86_400),
            (0, Duration::from_secs(60), MIN_RATE),
            (1 << 40, day, (1u64 << 40) * 10 / 9 / 86_400),
            (4 << 30, Duration::from_secs(600), (4u64 << 30) / 540),
            (1 << 40, Duration::from_secs(60), MAX_RATE),
            (1 << 20, Duration::from_nanos(1), MIN_RATE),
        ] {
            let found = rate(bytes, interval);
            assert!(found.abs_diff(expected) <= 1, "{bytes} in {interval:?}: {found}");
        }
    }

    #[test]
    fn the_rate_covers_the_log() {
        // Without the log's bytes the rate would be the minimum, 1 MiB a second.
        let slice_seconds = SLICE_BYTES as f64 / f64::from(32 << 20);
        let pause = pause_in_the_log(Duration::from_secs(2));
        assert!(pause.as_secs_f64() < 2.0 * slice_seconds, "{pause:?} after a slice");
        // A longer interval lowers the rate.
        let pause = pause_in_the_log(Duration::from_secs(60));
        assert!(pause.as_secs_f64() > 3.0 * slice_seconds, "{pause:?} after a slice");
    }
}
