//! One durable write, which runs without access to the log.

use std::io;
use std::mem;
use std::time::{Duration, Instant};

use mutants::fault;

use crate::io::{AlignedBuffer, AsyncWrite, File};
use crate::monitor::MonitoredWrite;
use crate::options::Options;

/// The write of one batch. [`Wal::prepare`](crate::Wal::prepare) creates it, any thread runs it, and
/// [`Wal::complete`](crate::Wal::complete) takes it back. If it is dropped instead, no later batch becomes durable
/// until the log is reopened.
#[must_use = "the log waits for this write"]
pub struct Write {
    /// No other write in flight uses this open file.
    file: Box<dyn File>,
    /// Empty while the state is `Started`.
    buffer: AlignedBuffer,
    encoded: Encoded,
    state: State,
    timer: Timer,
}

/// Measures a write until it is first seen to be complete.
pub(crate) struct Timer {
    clock: fn() -> Instant,
    started: Instant,
    monitored: Option<MonitoredWrite>,
    latency: Option<Duration>,
}

impl Timer {
    pub(crate) fn start(options: &Options, sequence: u64) -> Self {
        let started = (options.clock)();
        let monitored = Some(options.watch.begin_write(sequence, started));
        Self { clock: options.clock, started, monitored, latency: None }
    }

    fn stop(&mut self) -> Duration {
        let latency =
            *self.latency.get_or_insert_with(|| (self.clock)().saturating_duration_since(self.started));
        if let Some(monitored) = self.monitored.take() {
            monitored.end(latency);
        }
        latency
    }
}

enum State {
    Prepared,
    Started(Box<dyn AsyncWrite>),
    Ended(io::Result<usize>),
}

/// Describes the frame in a write's buffer.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Encoded {
    /// File offset and length of the write.
    pub(crate) offset: u64,
    pub(crate) bytes: usize,
    pub(crate) checksum: u32,
    /// The positions after the previous frame and after this one.
    pub(crate) previous_end: u64,
    pub(crate) end: u64,
}

/// The parts of a write that has run.
pub(crate) struct Finished {
    pub(crate) file: Box<dyn File>,
    pub(crate) buffer: AlignedBuffer,
    pub(crate) encoded: Encoded,
    /// A short write is an error.
    pub(crate) result: io::Result<()>,
    pub(crate) latency: Duration,
}

impl Write {
    pub(crate) fn new(file: Box<dyn File>, buffer: AlignedBuffer, encoded: Encoded, timer: Timer) -> Self {
        Self { file, buffer, encoded, state: State::Prepared, timer }
    }

    /// Starts the write without blocking if the system supports that, and returns whether it did. Call [`Write::wait`]
    /// afterwards in either case, on the same thread: the kernel may cancel the writes of a thread that exits.
    pub fn start(&mut self) -> bool {
        fault!(Mutant::LogNotSynced, return false);
        if matches!(self.state, State::Prepared) {
            let Encoded { offset, bytes, .. } = self.encoded;
            match self.file.begin_durable(offset, mem::take(&mut self.buffer), bytes) {
                Ok(started) => self.state = State::Started(started),
                Err(buffer) => self.buffer = buffer,
            }
        }
        matches!(self.state, State::Started(_))
    }

    /// Whether [`Write::wait`] would return at once. Does not block. The write counts as running, for its latency and
    /// for the [`SyncMonitor`](crate::SyncMonitor), until either call finds it complete. So a caller that does other
    /// work after [`Write::start`] should poll.
    pub fn has_ended(&mut self) -> bool {
        if let (None, State::Started(started)) = (self.timer.latency, &mut self.state)
            && started.has_ended()
        {
            self.timer.stop();
        }
        self.timer.latency.is_some()
    }

    /// Performs the write, or waits for the started one. [`Wal::complete`](crate::Wal::complete) reports the result.
    pub fn wait(&mut self) {
        let written = match mem::replace(&mut self.state, State::Prepared) {
            State::Prepared => self.write_blocking(),
            State::Started(started) => {
                let written;
                (self.buffer, written) = started.finish();
                written
            }
            State::Ended(written) => written,
        };
        self.state = State::Ended(written);
        self.timer.stop();
    }

    fn write_blocking(&mut self) -> io::Result<usize> {
        let bytes = &self.buffer.as_ref()[..self.encoded.bytes];
        fault!(Mutant::LogNotSynced, return self.file.write(self.encoded.offset, bytes));
        self.file.write_durable(self.encoded.offset, bytes)
    }

    /// Waits for the write if necessary.
    pub(crate) fn finish(mut self) -> Finished {
        self.wait();
        let Self { file, buffer, encoded, state: State::Ended(written), mut timer } = self else {
            unreachable!("the write was awaited")
        };
        let result = written.and_then(|written| match written == encoded.bytes {
            true => Ok(()),
            false => Err(io::Error::new(
                io::ErrorKind::WriteZero,
                format!("short write, {written} of {} bytes", encoded.bytes),
            )),
        });
        Finished { file, buffer, encoded, result, latency: timer.stop() }
    }
}
