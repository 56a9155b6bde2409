//! Another member's state, ready to take the place of this one's.

use std::io;

use engine::Store;

/// A store that is durable under a name which no start looks at. Dropped, it leaves nothing behind.
pub struct Received {
    /// With the place in the log that it was sent for, and the membership there.
    pub store: Store,
    /// Makes it the one that the next start finds, in one durable step.
    pub keep: Box<dyn FnOnce() -> io::Result<()> + Send>,
}
