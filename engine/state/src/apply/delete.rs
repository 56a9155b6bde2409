//! Applies the deletion of a key or a range on the general path, alone or within a transaction.

use api::etcdserverpb::{DeleteRangeRequest, ResponseHeader};
use bytes::BytesMut;
use engine::{Item, KeyRange, Write};
use grpc::Status;

use super::Host;
use super::spills::Spiller;
use crate::kv::{Failure, append_record, max_message_bytes};
use crate::metrics::Operations;
use crate::wire;

// Fields of DeleteRangeResponse.
const HEADER: u32 = 1;
const DELETED: u32 = 2;
const PREV_KVS: u32 = 3;

/// A range is deleted in pieces. A piece ends with the key that reaches one of these limits.
const MAX_PIECE_KEYS: usize = 1024;
const MAX_PIECE_BYTES: usize = 256 << 10;

/// The field `prev_kvs` of the response.
struct Previous {
    records: BytesMut,
    /// A larger response cannot be sent, so it needs no further values.
    max_bytes: usize,
    /// For a value that is stored compressed.
    buffer: Vec<u8>,
}

/// Deletes, and appends the `DeleteRangeResponse`. Returns the status that replaces it if its previous values exceed the
/// host's limit, which they do only if they have grown since the proposal.
pub(super) fn execute(
    write: &mut Write<'_>,
    request: &DeleteRangeRequest,
    header: ResponseHeader,
    counted: &mut Operations,
    out: Option<&mut BytesMut>,
    host: &dyn Host,
    spiller: &mut Spiller<'_>,
) -> Result<Option<Status>, Failure> {
    counted.deletes += 1;
    if request.prev_kv {
        counted.ranges += 1;
    }

    // The records wait in `previous`, because the response has them after the revision and the count.
    let wants_previous = request.prev_kv && out.is_some();
    let mut previous = wants_previous.then(|| Previous::new(host));
    let deleted = if request.range_end.is_empty() {
        delete_key(write, &request.key, previous.as_mut(), spiller)?
    } else {
        let range = KeyRange::from_etcd(request.key.clone(), request.range_end.clone());
        delete_range(write, range, previous.as_mut(), spiller)?
    };
    if previous.as_ref().is_some_and(|previous| previous.records.len() > host.response_limit()) {
        return Ok(Some(host.response_too_large()));
    }

    if let Some(out) = out {
        let header = ResponseHeader { revision: write.current_revision(), ..header };
        wire::message(out, HEADER, &header);
        wire::int64(out, DELETED, deleted);
        if let Some(previous) = previous {
            out.extend_from_slice(&previous.records);
        }
    }
    Ok(None)
}

/// Returns the number of deleted keys.
fn delete_key(
    write: &mut Write<'_>,
    key: &[u8],
    previous: Option<&mut Previous>,
    spiller: &mut Spiller<'_>,
) -> Result<i64, engine::Error> {
    if let Some(previous) = previous
        && let Some(item) = write.view_current().get(key, 0)?
    {
        previous.add(&item)?;
    }
    let existed = write.delete(key)?;
    spiller.after_change(write)?;
    Ok(i64::from(existed))
}

/// Deletes the keys in ascending order, and returns their number.
fn delete_range(
    write: &mut Write<'_>,
    mut rest: KeyRange,
    mut previous: Option<&mut Previous>,
    spiller: &mut Spiller<'_>,
) -> Result<i64, engine::Error> {
    let mut deleted = 0;
    loop {
        // The keys are copied first, because the search borrows the store that the deletions change.
        let piece = first_piece(write, &rest, previous.as_deref_mut())?;
        for key in &piece.keys {
            write.delete(key)?;
            spiller.after_change(write)?;
            deleted += 1;
        }
        match piece.keys.last() {
            Some(last_key) if piece.is_full() => rest.start = [last_key, &b"\0"[..]].concat().into(),
            _ => return Ok(deleted),
        }
    }
}

/// Copies of consecutive keys.
#[derive(Default)]
struct Piece {
    keys: Vec<Vec<u8>>,
    bytes: usize,
}

fn first_piece(
    write: &Write<'_>,
    range: &KeyRange,
    mut previous: Option<&mut Previous>,
) -> Result<Piece, engine::Error> {
    let mut piece = Piece::default();
    let mut found = write.view_current().range(range, 0);
    if previous.is_none() {
        found = found.heads_only();
    }
    while !piece.is_full()
        && let Some(item) = found.try_next()?
    {
        piece.keys.push(item.key.to_vec());
        piece.bytes += item.key.len();
        if let Some(previous) = &mut previous {
            previous.add(&item)?;
        }
    }
    Ok(piece)
}

impl Piece {
    fn is_full(&self) -> bool {
        self.keys.len() >= MAX_PIECE_KEYS || self.bytes >= MAX_PIECE_BYTES
    }
}

impl Previous {
    fn new(host: &dyn Host) -> Previous {
        let max_bytes = max_message_bytes().min(host.response_limit());
        Previous { records: BytesMut::new(), max_bytes, buffer: Vec::new() }
    }

    fn add(&mut self, item: &Item<'_, '_>) -> Result<(), engine::Error> {
        if self.records.len() <= self.max_bytes {
            append_record(&mut self.records, PREV_KVS, item.read_record(&mut self.buffer)?);
        }
        Ok(())
    }
}
