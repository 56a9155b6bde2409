//! The rows of the goals, in report order.

mod bytes;
mod compaction;
mod count;
mod defragment;
mod file_size;
mod large;
mod log_many;
mod log_one;
mod memory;
mod open;
mod put;
mod read;

use super::report::Row;
use super::{Bench, Sizes};
use crate::error::Result;

pub(crate) struct RowKind {
    /// The name for `--only`.
    pub(crate) name: &'static str,
    pub(crate) title: &'static str,
    /// The duration at full size, on a disk with 10,000 durable writes per second.
    pub(crate) minutes: f64,
    /// Estimates the disk usage.
    pub(crate) space: fn(&Sizes) -> Space,
    pub(crate) run: fn(&RowKind, &mut Bench) -> Result<Row>,
}

/// Conservative estimates of the disk usage, in bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Space {
    pub(crate) written: u64,
    /// The peak on disk.
    pub(crate) at_once: u64,
}

pub(crate) const ALL: &[RowKind] = &[
    log_one::KIND,
    log_many::KIND,
    put::KIND,
    read::KIND,
    count::KIND,
    open::MILLION,
    open::TEN_MILLION,
    memory::KIND,
    compaction::KIND,
    defragment::KIND,
    file_size::KIND,
    bytes::KIND,
    large::KIND,
];
