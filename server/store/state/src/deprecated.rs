//! Released items that the product does not use. Each is re-exported at its released path.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use crate::lease::Clock;
use crate::maintenance::{CheckpointPolicy, Maintainer, MemoryPressure, Observer, Options, ScrubParts};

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

    /// For a caller that must outlive the threads that only read, however this is dropped. Those threads come and go, so
    /// this returns none, and makes the drop wait for them.
    pub fn take_background_thread(&mut self) -> Option<std::thread::JoinHandle<()>> {
        self.join_on_drop();
        None
    }
}
