//! Tests of the store that need hooks in the tree, and support for all unit tests.

#[path = "../../tests/store/campaign.rs"]
pub(crate) mod campaign;
mod costs;
#[path = "../../tests/store/crash_loop.rs"]
pub(crate) mod crash_loop;
mod exclusive;
mod range_costs;
mod read_ahead;
mod read_back;
mod schedules;
mod span_tables;

use std::io;

pub(crate) use campaign::memory_file;
pub(crate) use costs::{on_copy, on_descent};
use harness::fake_disk::DiskFile;
pub(crate) use range_costs::on_prefetched_record;
pub(crate) use read_ahead::on_first_verification;
pub(crate) use schedules::on_page_visit;

use crate::{File, Map};

/// The fake disk implements the library's `File`, but unit tests compile their own copy of the trait.
impl File for DiskFile {
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.write_at(offset, bytes)
    }

    fn sync(&self) -> io::Result<()> {
        self.sync()
    }

    fn len(&self) -> io::Result<u64> {
        self.len()
    }

    fn set_len(&self, bytes: u64) -> io::Result<()> {
        self.set_len(bytes)
    }

    fn map(&self, reserve: u64) -> io::Result<Map> {
        Map::of_file(&self.mappable(), reserve)
    }

    fn read_device_at(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        self.read_device_at(offset, into)
    }
}
