//! Applies a put on the general path, alone or within a transaction.

use api::Rejection;
use api::etcdserverpb::PutRequest;
use engine::{Contents, Write};

use super::Reporter;
use crate::kv::Failure;
use crate::lease::lease_exists;
use crate::metrics::Operations;

/// Validates a put before any write: the lease must exist, and so must the key if its value or lease is to be kept.
pub(super) fn check(
    contents: Contents<'_>,
    request: &PutRequest,
    counted: &mut Operations,
) -> Result<(), Failure> {
    if request.lease != 0 && !lease_exists(contents, request.lease)? {
        return Err(Rejection::LeaseNotFound.into());
    }
    if needs_previous(request) {
        counted.ranges += 1;
    }
    if keeps_previous(request) && contents.get(&request.key, 0)?.is_none() {
        return Err(Rejection::KeyNotFound.into());
    }
    Ok(())
}

/// Whether the put keeps the key's value or lease, so that the key must exist.
pub(super) fn keeps_previous(request: &PutRequest) -> bool {
    request.ignore_value || request.ignore_lease
}

/// Whether the put reads the record that it replaces.
pub(super) fn needs_previous(request: &PutRequest) -> bool {
    keeps_previous(request) || request.prev_kv
}

/// Writes, and reports that. `check` has passed.
pub(super) fn execute(
    write: &mut Write<'_>,
    request: &PutRequest,
    counted: &mut Operations,
    report: &mut dyn Reporter,
) -> Result<(), Failure> {
    let previous = if needs_previous(request) { write.view_current().get(&request.key, 0)? } else { None };
    let mut kept_value = None;
    let mut lease = request.lease;
    match &previous {
        Some(previous) => {
            if request.ignore_value {
                kept_value = Some(previous.copy_value()?);
            }
            if request.ignore_lease {
                lease = previous.head.lease;
            }
        }
        // Only reached when an earlier operation of the same transaction deleted the key.
        None if keeps_previous(request) => return Err(Rejection::KeyNotFound.into()),
        None => {}
    }
    // All changes of one request get the same revision, so it is known before the write.
    report.put(write.start_revision() + 1, previous.as_ref().filter(|_| request.prev_kv))?;

    let value = kept_value.as_deref().unwrap_or(&request.value);
    counted.puts += 1;
    counted.put_bytes += (request.key.len() + value.len()) as u64;
    write.put(&request.key, value, lease)?;
    Ok(())
}
