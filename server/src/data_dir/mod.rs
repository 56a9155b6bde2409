//! The data directory, and tests that cut the power while a member changes it.

pub(crate) use state::data_dir::has_wal;
pub use state::data_dir::{DataDir, DataDirError};

#[cfg(test)]
mod conversion_tests;
#[cfg(test)]
pub(crate) mod power_cuts;
#[cfg(test)]
mod start_tests;
