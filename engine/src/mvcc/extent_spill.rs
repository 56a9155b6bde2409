//! Spills the closed extents of an exclusive write (`exclusive.rs`) on another thread, while the write continues.

use super::Store;
use crate::btree::{EarlyWrite, EarlyWriteDone};
use crate::error::Error;

/// Closed extents to be written. Until [`Store::end_extent_spill`], the exclusive write must not spill, commit or abort.
#[doc(hidden)]
#[must_use]
pub struct ExtentSpill(Box<EarlyWrite>);

/// The result of an [`ExtentSpill`].
#[doc(hidden)]
#[must_use]
pub struct ExtentSpillDone(Box<EarlyWriteDone>);

impl ExtentSpill {
    /// Writes the extents and reads them back, on any thread. Errors are as in [`Store::spill`].
    pub fn run(self) -> Result<ExtentSpillDone, Error> {
        let done = self.0.run(&mut |_| ())?;
        Ok(ExtentSpillDone(Box::new(done)))
    }
}

impl Store {
    /// Takes all closed extents that are in memory. `None` if there are none.
    #[doc(hidden)]
    pub fn begin_extent_spill(&mut self) -> Option<ExtentSpill> {
        self.assert_no_partial_write();
        self.tree.begin_value_spill().map(Box::new).map(ExtentSpill)
    }

    /// Points the exclusive write at the written extents, or returns the error of their spill.
    #[doc(hidden)]
    pub fn end_extent_spill(&mut self, result: Result<ExtentSpillDone, Error>) -> Result<(), Error> {
        let done = result.inspect_err(|_| self.tree.take_back_borrowed())?;
        self.tree.end_early(*done.0)
    }
}
