//! Loads a snapshot file into a scratch store, for `gravenctl undo`.

use std::path::Path;

use engine::Store;
use state::bolt::{Entry, Reader};
use state::snapshot::Compacted;

use super::{hash_mismatch, hash_offset};
use crate::utl::data_dir::opened;
use crate::utl::file_type::check_whole_snapshot;
use crate::utl::lock::LockTimeout;
use crate::utl::member_file::lock_member_of;

/// Verifies the file's hash and fills the empty store. Returns the IDs of the members that the file names.
pub(crate) fn load_snapshot(path: &Path, store: &mut Store) -> Result<Vec<u64>, String> {
    let file = opened("open", path)?;
    let _locks = lock_member_of(path, LockTimeout::NONE)?;
    check_whole_snapshot(path, &file)?;
    let load = || -> Result<Vec<u64>, Box<dyn std::error::Error>> {
        if hash_offset(&file)?.is_none() {
            return Err("it does not end in a hash, so it is not a file of `snapshot save`".into());
        }
        if hash_mismatch(&file)?.is_some() {
            return Err("the snapshot is corrupt: its SHA-256 does not match the stored hash".into());
        }
        let (reader, mut members) = (Reader::open(file)?, Vec::new());
        state::snapshot::restore(&reader, store, Compacted::AsSaved)?;
        if let Some(bucket) = reader.bucket(b"members")? {
            let mut cursor = reader.cursor(bucket)?;
            while let Some(Entry::Record { key, .. }) = cursor.next()? {
                members.extend(u64::from_str_radix(&String::from_utf8_lossy(key), 16).ok());
            }
        }
        Ok(members)
    };
    load().map_err(|error| format!("{}: {error}", path.display()))
}
