//! What the tests of all crates share: processes, sizes and seeds, and disks that fail.

pub mod fake_disk;
pub mod test_size;
pub mod test_support;
