//! A FUSE file system that adds storage faults to a directory: latency, rate limits with burst credit, stalls, a noisy
//! neighbor, dropped syncs and power cuts. Only for tests; it is not shipped.
//!
//! Files below the mount point are the files of the backing directory. `throttle` computes all delays as a disk would:
//! writes to the page cache are free, and operations that reach the device are not. Those are syncs, writes with
//! `O_DSYNC` or `RWF_DSYNC`, and reads and writes with `O_DIRECT`.
//!
//! With the setting `volatile`, unsynced changes can be lost. The layer records the previous state for each change
//! since the last real sync (`journal`), and a power cut undoes all or some of them. It gives the weakest permitted
//! guarantees: a file's data is safe only after a sync of that file, and names only after a sync of a directory. A
//! dropped sync makes nothing safe.
//!
//! Settings can change while it is mounted: with [`Layer::set`], or by writing lines like `latency 5ms` to the file
//! `.layer` in the root of the mount. Reading that file gives the settings and the counters.

mod control;
mod disk;
mod error;
mod faults;
mod filesystem;
mod freeze;
mod handles;
mod journal;
mod mount;
mod names;
mod nodes;
mod throttle;

pub use control::CONTROL;
pub use disk::{Counts, CutReport};
pub use error::{Error, Result};
pub use faults::{Faults, SETTINGS};
pub use journal::Cut;
pub use mount::{Layer, Options, is_fuse};
