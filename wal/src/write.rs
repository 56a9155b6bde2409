//! One durable write, which runs without access to the log.

use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{io, mem};

use base::mutants::fault;
use base::threads::Stage;

use crate::encoding::{DeferredFrame, Encoded};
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
    frame: OutgoingFrame,
    state: State,
    timer: Timer,
}

pub(crate) enum OutgoingFrame {
    Deferred(Arc<DeferredFrame>),
    /// The buffer is empty while the state is `Started`.
    Encoded(Encoded, AlignedBuffer),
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

    fn restart(&mut self) {
        self.started = (self.clock)();
    }

    fn is_stopped(&self) -> bool {
        self.latency.is_some()
    }

    /// Returns the latency up to the first call.
    fn stop(&mut self) -> Duration {
        if let Some(latency) = self.latency {
            return latency;
        }
        let latency = (self.clock)().saturating_duration_since(self.started);
        self.latency = Some(latency);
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
    pub(crate) fn new(file: Box<dyn File>, frame: OutgoingFrame, timer: Timer) -> Self {
        Self { file, frame, state: State::Prepared, timer }
    }

    /// Encodes the frame, unless that is done; [`Write::start`] and [`Write::wait`] do so too. The latency of a write
    /// that has not begun counts from here.
    pub fn encode(&mut self) {
        if matches!(self.frame, OutgoingFrame::Deferred(_)) {
            self.encode_deferred();
        } else if matches!(self.state, State::Prepared) {
            self.timer.restart();
        }
    }

    fn encode_deferred(&mut self) {
        let OutgoingFrame::Deferred(frame) = &self.frame else { return };
        let encoded = frame.encode();
        self.frame = OutgoingFrame::Encoded(encoded, frame.take_buffer());
        // The latency is that of the device, without the encoding.
        self.timer.restart();
    }

    /// Whether [`Write::start`] is expected to succeed. Encodes nothing.
    pub fn can_start(&self) -> bool {
        self.file.can_begin_durable()
    }

    /// Starts the write without blocking if the system supports that, and returns whether it did. Call [`Write::wait`]
    /// afterwards in either case, on the same thread: the kernel may cancel the writes of a thread that exits.
    pub fn start(&mut self) -> bool {
        fault!(Mutant::LogNotSynced, return false);
        self.encode_deferred();
        let OutgoingFrame::Encoded(encoded, buffer) = &mut self.frame else {
            unreachable!("the frame was encoded")
        };
        if matches!(self.state, State::Prepared) {
            match self.file.begin_durable(encoded.offset, mem::take(buffer), encoded.bytes) {
                Ok(started) => self.state = State::Started(started),
                Err(returned) => *buffer = returned,
            }
        }
        matches!(self.state, State::Started(_))
    }

    /// Whether [`Write::wait`] would return at once. Does not block. The write counts as running, for its latency and
    /// for the [`SyncMonitor`](crate::SyncMonitor), until either call finds it complete. So a caller that does other
    /// work after [`Write::start`] should poll.
    pub fn has_ended(&mut self) -> bool {
        if !self.timer.is_stopped()
            && let State::Started(started) = &mut self.state
            && started.has_ended()
        {
            self.timer.stop();
        }
        self.timer.is_stopped()
    }

    /// Performs the write, or waits for the started one. [`Wal::complete`](crate::Wal::complete) reports the result.
    pub fn wait(&mut self) {
        self.encode_deferred();
        let OutgoingFrame::Encoded(encoded, buffer) = &mut self.frame else {
            unreachable!("the frame was encoded")
        };
        let written = match mem::replace(&mut self.state, State::Prepared) {
            State::Prepared => Stage::call_device_again(|| {
                write_blocking(&mut *self.file, encoded.offset, &buffer.as_ref()[..encoded.bytes])
            }),
            State::Started(started) => {
                let (returned, written) = Stage::call_device_again(|| started.finish());
                *buffer = returned;
                written
            }
            State::Ended(written) => written,
        };
        self.state = State::Ended(written);
        self.timer.stop();
    }

    /// Performs the write or waits for it, unless that is done, and takes it apart.
    pub(crate) fn finish(mut self) -> Finished {
        self.wait();
        let OutgoingFrame::Encoded(encoded, buffer) = self.frame else {
            unreachable!("the frame was encoded")
        };
        let State::Ended(written) = self.state else { unreachable!("the write was awaited") };
        let result = match written {
            Ok(bytes) if bytes == encoded.bytes => Ok(()),
            Ok(bytes) => {
                let message = format!("short write, {bytes} of {} bytes", encoded.bytes);
                Err(io::Error::new(io::ErrorKind::WriteZero, message))
            }
            Err(error) => Err(error),
        };
        Finished { file: self.file, buffer, encoded, result, latency: self.timer.stop() }
    }
}

fn write_blocking(file: &mut dyn File, offset: u64, bytes: &[u8]) -> io::Result<usize> {
    fault!(Mutant::LogNotSynced, return file.write(offset, bytes));
    file.write_durable(offset, bytes)
}
