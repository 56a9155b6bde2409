//! A received snapshot that is ready to install.

use std::io;

use engine::Store;

/// A store that is durable under a temporary name, which a restart ignores. Dropping it removes the file.
pub struct Received {
    /// The received database, with the snapshot's applied index and membership.
    pub store: Store,
    /// Makes it the member's database, in one durable step.
    pub keep: Box<dyn FnOnce() -> io::Result<()> + Send>,
}
