//! Reading everything that is stored, again and again, so that damage is found while something can be done about it.
//!
//! One pass walks the engine's pages and then the log, in slices with pauses between them, and begins anew when the
//! interval is over. What happens when it finds damage:
//!
//! - *A page of the engine.* No answer may come from it, and the next request may need it: the member ends, like for all damage of
//!   its file. Restarting tells the same, with the file untouched; what is in the log is kept.
//! - *The log.* What the damaged bytes say is in memory, which is right, and perhaps nowhere else; going down would lose it.
//!   And a restart refuses a log with damage in it, so that what is written behind it is not safe either. So from the turn
//!   that hears of it, the driver refuses every proposal (reads go on), until a checkpoint holds every entry of the log; then
//!   the log begins a new segment whose first frames say that nothing before is needed, recovery passes over the rest, and
//!   writes are taken again (`replication::Maintenance::log_damaged`, `wal::Wal::release_all`). What a kill between the
//!   damage and the new segment leaves can't be opened by itself; scrubbing makes that time short, it can't make it none.
//!   The disk has returned other bytes than it was given: the log and `graven_scrub_damage_total` tell a person.
//!
//! Only bytes that can't be read or are not what was written are damage. That a file could not be opened for want of a
//! descriptor, or read for want of memory, says nothing about the disk: the scrub rests for a while and tries again.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use engine::{Pace, Reader, ScrubCursor};

use super::events::{Event, Events};
use super::scrub_rate::{SLICE_BYTES, rate};
use crate::kv::StoreSizes;
use crate::lease::Clock;
use crate::metrics::Metrics;

/// What is read.
pub struct ScrubParts {
    /// Time between the beginnings of two passes.
    pub interval: Duration,
    /// The engine.
    pub reader: Reader,
    /// The log.
    pub log: wal::Scrub,
    /// How large the engine's file is; the log is asked itself.
    pub sizes: Arc<StoreSizes>,
}

/// Where stored bytes were found damaged.
#[derive(Debug)]
pub(super) enum Corruption {
    Engine(engine::Error),
    Log(wal::Error),
}

/// How long reading rests when something was in the way of it that says nothing about what is stored.
const RETRY_DELAY: Duration = Duration::from_secs(60);

/// Why a slice was not read.
#[derive(Debug)]
enum ScrubError {
    Engine(engine::Error),
    Log(wal::Error),
}

impl ScrubError {
    /// Damage, or what was only in the way.
    fn classify(self) -> Result<Corruption, ScrubError> {
        match self {
            ScrubError::Engine(engine::Error::Io { ref source, .. }) if !is_media_error(source) => Err(self),
            ScrubError::Log(wal::Error::Io { ref source, .. }) if !is_media_error(source) => Err(self),
            ScrubError::Engine(error) => Ok(Corruption::Engine(error)),
            ScrubError::Log(error) => Ok(Corruption::Log(error)),
        }
    }
}

impl std::fmt::Display for ScrubError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            ScrubError::Engine(error) => error.fmt(f),
            ScrubError::Log(error) => error.fmt(f),
        }
    }
}

/// What the system says where a device can't give what it holds, or a file system finds that its own is damaged.
fn is_media_error(error: &io::Error) -> bool {
    use rustix::io::Errno;
    let medium = [Errno::IO, Errno::NODATA, Errno::ILSEQ, Errno::UCLEAN, Errno::BADMSG];
    Errno::from_io_error(error).is_some_and(|errno| medium.contains(&errno))
}

/// The reading.
pub(super) struct Scrubber {
    parts: ScrubParts,
    metrics: Arc<Metrics>,
    clock: Clock,
    events: Events,
    pass: Option<Pass>,
    /// When the next slice is due.
    due: Instant,
}

struct Pass {
    started: Instant,
    pace: Pace,
    bytes: u64,
    phase: Phase,
}

enum Phase {
    Engine(ScrubCursor),
    Log,
}

impl Scrubber {
    pub(super) fn new(parts: ScrubParts, clock: Clock, metrics: Arc<Metrics>, events: Events) -> Scrubber {
        let due = clock();
        Scrubber { parts, metrics, clock, events, pass: None, due }
    }

    /// After damage that has been dealt with: nothing of the pass that found it counts.
    pub(super) fn restart(&mut self) {
        self.pass = None;
        self.due = (self.clock)();
    }

    /// How long until the next slice.
    pub(super) fn wait(&self) -> Duration {
        self.due.saturating_duration_since((self.clock)())
    }

    /// Reads one slice.
    pub(super) fn slice(&mut self) -> Result<(), Corruption> {
        let Err(error_kind) = self.read() else { return Ok(()) };
        let transient = match error_kind.classify() {
            Ok(corruption) => return Err(corruption),
            Err(transient) => transient,
        };
        tracing::warn!(error = %transient, retry_in = ?RETRY_DELAY, "could not read what is stored to verify it");
        self.due = (self.clock)() + RETRY_DELAY;
        Ok(())
    }

    fn read(&mut self) -> Result<(), ScrubError> {
        let now = (self.clock)();
        let parts = &mut self.parts;
        let pass = match &mut self.pass {
            Some(pass) => pass,
            none => {
                let stored = parts.sizes.file_bytes() + parts.log.log_bytes().map_err(ScrubError::Log)?;
                none.insert(Pass {
                    started: now,
                    pace: Pace::new(rate(stored, parts.interval), now),
                    bytes: 0,
                    phase: Phase::Engine(ScrubCursor::default()),
                })
            }
        };
        let (bytes, done) = match &mut pass.phase {
            Phase::Engine(cursor) => {
                let progress =
                    parts.reader.view().scrub_slice(cursor, SLICE_BYTES).map_err(ScrubError::Engine)?;
                if progress.done {
                    pass.phase = Phase::Log;
                }
                (progress.bytes, false)
            }
            Phase::Log => {
                let progress = parts.log.slice(SLICE_BYTES as u64).map_err(ScrubError::Log)?;
                (progress.bytes, progress.round_done)
            }
        };
        self.metrics.scrub_bytes_total.inc_by(bytes);
        pass.bytes += bytes;
        let now = (self.clock)();
        self.due = now + pass.pace.pause(bytes, now);
        if done {
            let took = now.saturating_duration_since(pass.started);
            tracing::info!(bytes = pass.bytes, ?took, "verified everything stored");
            let time = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
            self.metrics.scrub_last_completed_seconds.set(time.as_secs().cast_signed());
            (self.events)(Event::Verified { bytes: pass.bytes });
            self.due = (pass.started + parts.interval).max(self.due);
            self.pass = None;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Mutex;

    use fake_disk::Hooked;

    use super::*;

    /// A log of a few megabytes in a segment of 64 MiB, an empty store, and a clock that stands still: what is waited for is
    /// what the scrubber asks for.
    fn scrubber(dir: &Path, interval: Duration, io: Arc<dyn wal::Io>) -> Scrubber {
        let file = engine::OsFile::open(&dir.join("db")).unwrap();
        let store = engine::Store::open(Arc::new(file), engine::Options::default()).unwrap();
        let options = wal::Options {
            fill: wal::Fill::Allocate,
            upkeep: wal::Upkeep::Inline,
            ..wal::Options::default()
        };
        let watch = options.watch.clone();
        let (metadata, start) = (wal::Metadata("test".into()), wal::Start::default());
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
        Scrubber::new(parts, clock, Arc::new(Metrics::new(1, "3.7.1")), Arc::new(|_| {}))
    }

    fn is_in_log(scrubber: &Scrubber) -> bool {
        matches!(&scrubber.pass, Some(Pass { phase: Phase::Log, .. }))
    }

    /// How long the scrubber waits after its first piece of the log.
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
        panic!("the scrub never comes to the log");
    }

    /// How many operations until one fails, and the system's error number.
    type Fault = Arc<Mutex<Option<(usize, i32)>>>;

    fn step(fault: &Fault) -> io::Result<()> {
        let mut fault = fault.lock().unwrap();
        let Some((left, errno)) = *fault else { return Ok(()) };
        *fault = (left > 0).then(|| (left - 1, errno));
        if left == 0 { Err(io::Error::from_raw_os_error(errno)) } else { Ok(()) }
    }

    /// Whatever is in the way says nothing about the disk, unless the system says that it is the disk.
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
        // And it goes on afterwards.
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
            matches!(corruption, Some(Corruption::Log(wal::Error::Io { operation: "read", .. }))),
            "{corruption:?}"
        );
    }

    #[test]
    fn the_rate_covers_the_log() {
        // Without the log's bytes it would be the least rate, a megabyte a second.
        let slice_seconds = SLICE_BYTES as f64 / f64::from(32 << 20);
        let pause = pause_in_the_log(Duration::from_secs(2));
        assert!(pause.as_secs_f64() < 2.0 * slice_seconds, "{pause:?} after a piece");
        // And the rate does say something.
        let pause = pause_in_the_log(Duration::from_secs(60));
        assert!(pause.as_secs_f64() > 3.0 * slice_seconds, "{pause:?} after a piece");
    }
}
