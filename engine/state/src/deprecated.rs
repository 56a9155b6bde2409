//! Released items that the product does not use. Each is re-exported at its released path.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use crate::lease::Clock;
use crate::maintenance::{CheckpointPolicy, Maintainer, MemoryPressure, Observer, Options, ScrubParts};

/// A niceness for a thread that streams a snapshot.
pub const SNAPSHOT: i32 = 10;

/// Sets the calling thread's niceness, on Linux. A failure is ignored.
pub fn lower(niceness: i32) {
    if crate::maintenance::priority::may_lower() {
        let _ = rustix::process::setpriority_process(None, niceness);
    }
}

/// The components of a [`Maintainer`].
pub struct Parts {
    /// When to checkpoint.
    pub checkpoints: CheckpointPolicy,
    /// Whether to defragment automatically.
    pub auto_defragment: bool,
    /// What to scrub, if scrubbing is on.
    pub scrub: Option<ScrubParts>,
    /// The clock.
    pub clock: Clock,
    /// Publishes the memory pressure.
    pub gauge: Arc<MemoryPressure>,
    /// A view that is held for this long causes a warning.
    pub long_view: Duration,
    /// Receives reports.
    pub observer: Arc<dyn Observer>,
}

impl Maintainer {
    /// Starts the writer and background threads.
    pub fn start(parts: Parts) -> io::Result<Maintainer> {
        let Parts { checkpoints, auto_defragment, scrub, clock, gauge, long_view, observer } = parts;
        Maintainer::spawn(Options { checkpoints, auto_defragment, scrub, long_view }, clock, gauge, observer)
    }

    /// For a caller that must outlive the threads that only read, however this is dropped. There are several, so
    /// this returns none, and makes the drop wait for them.
    pub fn take_background_thread(&mut self) -> Option<std::thread::JoinHandle<()>> {
        self.join_on_drop();
        None
    }
}
