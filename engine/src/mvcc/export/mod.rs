//! The whole history as a stream: for snapshots, backups and hashes, and back into a store.

pub(super) mod bump;
pub(super) mod copied_records;
pub(super) mod crc32c;
pub(super) mod etcd_records;
pub(super) mod hash;
pub(super) mod steps;
pub(super) mod stored_form;
