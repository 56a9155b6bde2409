//! Applies a put on the general path, alone or within a transaction.

use api::etcdserverpb::{PutRequest, ResponseHeader};
use bytes::BytesMut;
use engine::{Contents, SystemBucket, Write};

use crate::kv::{Failure, append_record};
use crate::metrics::Operations;
use crate::wire;

// Fields of PutResponse.
const HEADER: u32 = 1;
const PREV_KV: u32 = 2;

/// Validates a put before any write: the lease must exist, and so must the key if its value or lease is to be kept.
pub(super) fn check(
    contents: Contents<'_>,
    request: &PutRequest,
    counted: &mut Operations,
) -> Result<(), Failure> {
    if request.lease != 0 && !lease_exists(contents, request.lease)? {
        return Err(grpc::LEASE_NOT_FOUND.into());
    }
    if needs_previous(request) {
        counted.ranges += 1;
    }
    if keeps_previous(request) && contents.get(&request.key, 0)?.is_none() {
        return Err(grpc::KEY_NOT_FOUND.into());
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

pub(super) fn lease_exists(contents: Contents<'_>, id: i64) -> Result<bool, engine::Error> {
    Ok(contents.system_get(SystemBucket::Lease, &id.to_be_bytes())?.is_some())
}

/// Writes, and appends the `PutResponse`. `check` has passed.
pub(super) fn execute(
    write: &mut Write<'_>,
    request: &PutRequest,
    header: ResponseHeader,
    counted: &mut Operations,
    mut out: Option<&mut BytesMut>,
) -> Result<(), Failure> {
    // All changes of one request get the same revision, so the header is known before the write.
    let header = ResponseHeader { revision: write.start_revision() + 1, ..header };
    if let Some(out) = out.as_deref_mut() {
        wire::message(out, HEADER, &header);
    }

    let mut kept_value = None;
    let mut lease = request.lease;
    if needs_previous(request) {
        match write.view_current().get(&request.key, 0)? {
            Some(previous) => {
                if request.ignore_value {
                    kept_value = Some(previous.copy_value()?);
                }
                if request.ignore_lease {
                    lease = previous.head.lease;
                }
                if request.prev_kv
                    && let Some(out) = out
                {
                    append_record(out, PREV_KV, previous.read_record(&mut Vec::new())?);
                }
            }
            // Only reached when an earlier operation of the same transaction deleted the key.
            None if keeps_previous(request) => return Err(grpc::KEY_NOT_FOUND.into()),
            None => {}
        }
    }

    let value = kept_value.as_deref().unwrap_or(&request.value);
    counted.puts += 1;
    counted.put_bytes += (request.key.len() + value.len()) as u64;
    write.put(&request.key, value, lease)?;
    Ok(())
}
