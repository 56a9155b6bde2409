//! The errors for stored data that has valid checksums, but is malformed or contradicts other data.

use super::{Head, Revision};
use crate::error::Error;

/// The maximum number of key bytes in a message.
const MAX_DISPLAY_BYTES: usize = 256;

pub(crate) fn inconsistent(what: std::fmt::Arguments<'_>) -> Error {
    Error::inconsistent(what.to_string())
}

pub(crate) fn malformed_head(key: &[u8]) -> Error {
    inconsistent(format_args!("the head of key \"{}\" is malformed", display_key(key)))
}

/// The error for a head that points to something other than its record.
pub(crate) fn misplaced_record(head: &Head) -> Error {
    let revision = head.revision();
    inconsistent(format_args!("the record of revision {revision:?} is not at the location in its head"))
}

pub(crate) fn malformed_record(revision: Revision) -> Error {
    inconsistent(format_args!("the record of revision {revision:?} is malformed"))
}

pub(crate) fn malformed_extent(first: Revision) -> Error {
    inconsistent(format_args!("the extent of {first:?} is malformed"))
}

/// The error for a record whose link does not point to an earlier revision.
pub(crate) fn invalid_link(revision: Revision) -> Error {
    inconsistent(format_args!("revision {revision:?} has an invalid link"))
}

/// Formats a key for a message, and shortens a long key.
pub(crate) fn display_key(key: &[u8]) -> String {
    match key.split_at_checked(MAX_DISPLAY_BYTES) {
        Some((start, rest)) if !rest.is_empty() => {
            format!("{}... ({} bytes)", start.escape_ascii(), key.len())
        }
        _ => key.escape_ascii().to_string(),
    }
}
