//! Reads the records of a snapshot's bucket.

use crate::bolt::{Entry, Reader, Source};
use crate::snapshot::Error;

/// An error shows this much of a key.
const MAX_SHOWN_KEY_BYTES: usize = 64;

/// Returns whether the bucket exists.
pub(crate) fn each_record<S: Source>(
    snapshot: &Reader<S>,
    name: &str,
    mut each: impl FnMut(&[u8], &[u8]) -> Result<(), Error>,
) -> Result<bool, Error> {
    let Some(bucket) = snapshot.bucket(name.as_bytes())? else { return Ok(false) };
    let mut cursor = snapshot.cursor(bucket)?;
    while let Some(entry) = cursor.next()? {
        match entry {
            Entry::Record { key, value } => each(key, value)?,
            Entry::Bucket { name: within, .. } => return Err(invalid_record(name, within)),
        }
    }
    Ok(true)
}

pub(crate) fn invalid_record(bucket: &str, key: &[u8]) -> Error {
    let shown = key[..key.len().min(MAX_SHOWN_KEY_BYTES)].escape_ascii();
    Error::Foreign(format!("its bucket \"{bucket}\" has \"{shown}\", which is invalid"))
}
