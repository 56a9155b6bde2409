//! Applies the deletion of a key or a range on the general path, alone or within a transaction.

use api::etcdserverpb::DeleteRangeRequest;
use engine::{KeyRange, Write};

use super::Reporter;
use super::spills::Spiller;
use crate::metrics::Operations;

/// A range is deleted in pieces. A piece ends with the key that reaches one of these limits.
const MAX_PIECE_KEYS: usize = 1024;
const MAX_PIECE_BYTES: usize = 256 << 10;

/// Deletes, and reports that.
pub(super) fn execute(
    write: &mut Write<'_>,
    request: &DeleteRangeRequest,
    counted: &mut Operations,
    report: &mut dyn Reporter,
    spiller: &mut Spiller<'_>,
) -> Result<(), engine::Error> {
    counted.deletes += 1;
    if request.prev_kv {
        counted.ranges += 1;
    }

    let previous: &mut dyn Reporter = if request.prev_kv { &mut *report } else { &mut () };
    let deleted = if request.range_end.is_empty() {
        delete_key(write, &request.key, previous, spiller)?
    } else {
        let range = KeyRange::from_etcd(request.key.clone(), request.range_end.clone());
        delete_range(write, range, previous, spiller)?
    };
    report.deleted(write.current_revision(), deleted);
    Ok(())
}

/// Returns the number of deleted keys.
fn delete_key(
    write: &mut Write<'_>,
    key: &[u8],
    previous: &mut dyn Reporter,
    spiller: &mut Spiller<'_>,
) -> Result<u64, engine::Error> {
    if previous.wants_results()
        && let Some(item) = write.view_current().get(key, 0)?
    {
        previous.deleting(&item)?;
    }
    let existed = write.delete(key)?;
    spiller.after_change(write)?;
    Ok(u64::from(existed))
}

/// Deletes the keys in ascending order, and returns their number.
fn delete_range(
    write: &mut Write<'_>,
    mut rest: KeyRange,
    previous: &mut dyn Reporter,
    spiller: &mut Spiller<'_>,
) -> Result<u64, engine::Error> {
    let mut deleted = 0;
    loop {
        // The keys are copied first, because the search borrows the store that the deletions change.
        let piece = first_piece(write, &rest, previous)?;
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
    previous: &mut dyn Reporter,
) -> Result<Piece, engine::Error> {
    let mut piece = Piece::default();
    let mut found = write.view_current().range(range, 0);
    if !previous.wants_results() {
        found = found.heads_only();
    }
    while !piece.is_full()
        && let Some(item) = found.try_next()?
    {
        piece.keys.push(item.key.to_vec());
        piece.bytes += item.key.len();
        previous.deleting(&item)?;
    }
    Ok(piece)
}

impl Piece {
    fn is_full(&self) -> bool {
        self.keys.len() >= MAX_PIECE_KEYS || self.bytes >= MAX_PIECE_BYTES
    }
}
