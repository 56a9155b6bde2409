//! Decodes responses that contain values, without copying.

use super::super::response::{Field, Fields, Kv, Malformed, header_revision};
use super::super::workload::{MALFORMED, NO_REVISION, Violation};

/// Decodes a single-key `RangeResponse` into its header revision and the key's state.
pub(super) fn read<'b>(response: &'b [u8], key: &[u8]) -> Result<(i64, Kv<'b>), Violation> {
    let (revision, found) = range(response, key)?;
    if revision <= 0 { Err(NO_REVISION) } else { Ok((revision, found)) }
}

fn range<'b>(response: &'b [u8], key: &[u8]) -> Result<(i64, Kv<'b>), Violation> {
    let (mut revision, mut found, mut kvs) = (0, Kv::default(), 0);
    let mut fields = Fields(response);
    while let Some(field) = fields.next().map_err(malformed)? {
        match field {
            (1, Field::Bytes(header)) => revision = header_revision(header).map_err(malformed)?,
            (2, Field::Bytes(kv)) => {
                found = Kv::read(kv).map_err(malformed)?;
                kvs += 1;
                if found.key != key || kvs > 1 {
                    return Err("wrong response: a read returned a different key than requested");
                }
            }
            _ => {}
        }
    }
    Ok((revision, found))
}

fn malformed(Malformed: Malformed) -> Violation {
    MALFORMED
}

/// The `TxnResponse` of a commit.
pub(super) struct Commit<'b> {
    pub(super) revision: i64,
    pub(super) succeeded: bool,
    pub(super) responses: usize,
    /// After a conflict: the current state of the keys, from the failure branch.
    pub(super) reads: Vec<Kv<'b>>,
}

/// Decodes a commit's response. `keys` are the transaction's keys, in request order.
pub(super) fn commit<'b>(response: &'b [u8], keys: &[Vec<u8>]) -> Result<Commit<'b>, Violation> {
    let mut commit = Commit { revision: 0, succeeded: false, responses: 0, reads: Vec::new() };
    let mut fields = Fields(response);
    while let Some(field) = fields.next().map_err(malformed)? {
        match field {
            (1, Field::Bytes(header)) => commit.revision = header_revision(header).map_err(malformed)?,
            (2, Field::Number(succeeded)) => commit.succeeded = succeeded != 0,
            (3, Field::Bytes(response)) => {
                let key = keys.get(commit.responses);
                commit.responses += 1;
                if let (Some((1, Field::Bytes(response))), Some(key)) =
                    (Fields(response).next().map_err(malformed)?, key)
                {
                    commit.reads.push(range(response, key)?.1);
                }
            }
            _ => {}
        }
    }
    if commit.revision <= 0 { Err(NO_REVISION) } else { Ok(commit) }
}
