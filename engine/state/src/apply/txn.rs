//! Applies puts, deletions and the transactions that write, on the general path.

use api::Rejection;
use api::etcdserverpb::{DeleteRangeRequest, PutRequest};
use base::mutants::fault;
use base::thresholds::crossed;
use engine::{Contents, KeyRange, Write};

use super::Reporter;
use super::spills::Spiller;
use crate::kv::{Failure, Op, Path, Step, Txn, check_revision};
use crate::lease::lease_exists;
use crate::metrics::{Executed, Operations};
use crate::thresholds::{MAX_PIECE_BYTES, MAX_PIECE_KEYS};

/// Evaluates the compares, validates the chosen branches, then executes them. etcd uses a read transaction and a write
/// transaction for this, so the metrics count both.
pub(super) fn execute(
    mut write: Write<'_>,
    txn: &Txn,
    report: &mut dyn Reporter,
    executed: &mut Executed,
    spiller: &mut Spiller<'_>,
) -> Result<(), Failure> {
    // The compares and the checks see the state before the first operation.
    let start = write.view_current();
    let path = Path::of(start, txn)?;
    let mut reads = Operations { ranges: path.compared, ..Operations::default() };
    let checked = check(start, &path, &mut reads);
    // The metrics also count the reads of a rejected transaction.
    executed.add(reads);
    fault!(Mutant::TxnFailsOnOneMember, let checked = if report.wants_results() { checked } else { Ok(()) });
    checked?;

    let mut counted = Operations::default();
    report.txn(path.succeeded());
    run(&mut write, &path, &mut counted, report, spiller)?;
    executed.add(counted);
    write.finish()?;
    Ok(())
}

/// Finds every error that the chosen branches could return, before the first write.
fn check(start: Contents<'_>, path: &Path<'_>, counted: &mut Operations) -> Result<(), Failure> {
    // Validation lets a put follow a delete without an upper end (`kv/overlap.rs`). If that put keeps the value or the
    // lease of a deleted key, the transaction is rejected. etcd panics in this case.
    let mut open_ended_deletes: Vec<&DeleteRangeRequest> = Vec::new();
    for step in path.steps() {
        let Step::Run(op) = step else { continue };
        match op {
            Op::Range(range) => check_revision(start, range.revision)?,
            Op::Put(request) => {
                check_put(start, request, counted)?;
                if keeps_previous(request) && is_deleted_by(&open_ended_deletes, &request.key) {
                    return Err(Rejection::KeyNotFound.into());
                }
            }
            Op::DeleteRange(delete) if delete.range_end[..] == b"\0"[..] => open_ended_deletes.push(delete),
            Op::DeleteRange(_) | Op::Txn(_) | Op::Unknown => {}
        }
    }
    Ok(())
}

fn is_deleted_by(deletes: &[&DeleteRangeRequest], key: &[u8]) -> bool {
    deletes.iter().any(|delete| {
        let range = KeyRange::from_etcd(delete.key.clone(), delete.range_end.clone());
        range.contains(key)
    })
}

/// Executes all steps. After the first write it must finish, whatever becomes of the report.
fn run(
    write: &mut Write<'_>,
    path: &Path<'_>,
    counted: &mut Operations,
    report: &mut dyn Reporter,
    spiller: &mut Spiller<'_>,
) -> Result<(), Failure> {
    for step in path.steps() {
        let is_reported = report.wants_results();
        let report: &mut dyn Reporter = if is_reported { &mut *report } else { &mut () };
        match step {
            Step::Begin { succeeded } => report.begin_nested(succeeded),
            Step::End => report.end_nested(),
            // A range changes nothing, so only the member whose client waits runs it.
            Step::Run(Op::Range(range)) if is_reported => {
                counted.ranges += 1;
                report.range(write.view_current(), range)?;
            }
            Step::Run(Op::Put(request)) => {
                if needs_previous(request) {
                    counted.ranges += 1;
                }
                put(write, request, counted, report)?;
                spiller.after_change(write)?;
            }
            Step::Run(Op::DeleteRange(request)) => delete(write, request, counted, report, spiller)?,
            Step::Run(Op::Range(_) | Op::Txn(_) | Op::Unknown) => {}
        }
    }
    Ok(())
}

/// Validates a put before any write: the lease must exist, and so must the key if its value or lease is to be kept.
pub(super) fn check_put(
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
fn keeps_previous(request: &PutRequest) -> bool {
    request.ignore_value || request.ignore_lease
}

/// Whether the put reads the record that it replaces.
fn needs_previous(request: &PutRequest) -> bool {
    keeps_previous(request) || request.prev_kv
}

/// Writes, and reports that. `check_put` has passed.
pub(super) fn put(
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

/// Deletes, and reports that.
pub(super) fn delete(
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
            Some(last_key) if piece.is_full => rest.start = [last_key, &b"\0"[..]].concat().into(),
            _ => return Ok(deleted),
        }
    }
}

/// Copies of consecutive keys.
#[derive(Default)]
struct Piece {
    keys: Vec<Vec<u8>>,
    /// The range may have further keys.
    is_full: bool,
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
    let mut bytes = 0;
    while !piece.is_full
        && let Some(item) = found.try_next()?
    {
        piece.keys.push(item.key.to_vec());
        bytes += item.key.len();
        previous.deleting(&item)?;
        if piece.keys.len() >= MAX_PIECE_KEYS.get() {
            crossed!(MAX_PIECE_KEYS, break);
            piece.is_full = true;
        } else if bytes >= MAX_PIECE_BYTES.get() {
            crossed!(MAX_PIECE_BYTES, break);
            piece.is_full = true;
        }
    }
    Ok(piece)
}
