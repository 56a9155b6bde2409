//! The fake disk for tests of the log, the engine and everything built on them.
//!
//! | to test | use |
//! |---|---|
//! | on a disk in memory | [`Disk`] is a [`wal::Io`]. [`Disk::database`] and [`Disk::file`] return an [`engine::File`] |
//! | a failure of operation N, for every N | [`Disk::fail_at`], [`Disk::stop_at`]; for other rules [`Disk::set_hook`] |
//! | a full disk | [`Behavior`] |
//! | a killed process, or one power cut | [`Disk::fork`]; [`Disk::power_cut`], [`Disk::crash`], [`Disk::durable_image`] |
//! | a killed process whose write lands late | [`Disk::kill`], then [`Disk::land_late_writes`] |
//! | a power cut at every sync | [`Disk::recording`], then [`crash_points`] on the journal |
//! | a power cut that tears several writes of the log | [`wal::Write::start`] on each, then [`wal::Write::wait`] in any order |
//! | a power cut at every operation on a real directory | [`directory::at_every_operation`] |
//! | corruption | [`Disk::flip_bits`], [`Disk::put_file`], [`Disk::remove_files`] |
//! | real files that block, count or fail | [`Hooked`] for the log, [`FailingFile`] for the engine |
//!
//! # The model
//!
//! A [`Disk`] has one directory, and ignores all of a path but the file name. Processes see the page cache. A power cut keeps
//! what was synced, and any subset of the rest: each sector of 512 bytes and each change of length survives or is lost
//! independently. Directory changes survive in order, unless the test requests every order.
//!
//! ```text
//! let disk = Disk::recording(Image::default());
//! run_workload(&disk);                                  // calls disk.note(..) whenever it is promised something
//! crash_points(Image::default(), &disk.journal(), |point| {
//!     point.images(&mut rng, sampling, |image| verify(&Disk::new(image.clone()), point.notes)).map(drop)
//! })?;
//! ```
//!
//! The engine's unit tests compile their own copy of the trait `File`. They implement it for [`DiskFile`] by forwarding to
//! the inherent methods of the same names.

mod crash;
mod database;
mod device;
pub mod directory;
mod disk;
mod fault;
mod hooked;
mod image;
mod log;

pub use crash::{CrashPoint, Sampling, crash_points};
pub use database::{DiskFile, FailingFile, memory_file};
pub use disk::{Behavior, Disk};
pub use fault::Fault;
pub use hooked::{Hooked, Operation, Outcome};
pub use image::{DATABASE, Image, Note, Op, SECTOR};
