//! Applies transactions that write.

use api::etcdserverpb::{DeleteRangeRequest, RangeRequest, ResponseHeader};
use base::mutants::fault;
use bytes::BytesMut;
use engine::{Contents, KeyRange, Write};
use grpc::{Code, Status};

use super::response_writer::{ApplyResult, ResponseWriter};
use super::spills::Spiller;
use super::txn_responses::Responses;
use super::{Host, delete, put};
use crate::kv::{
    Allowance, Failure, Op, Path, RESPONSE_RANGE, SUCCEEDED, Step, TXN_HEADER, Txn, append_range_within,
    check_revision, max_message_bytes,
};
use crate::metrics::{Executed, Operations};
use crate::wire;

// Fields of ResponseOp.
pub(super) const RESPONSE_PUT: u32 = 2;
const RESPONSE_DELETE_RANGE: u32 = 3;

/// Evaluates the compares, validates the chosen branches, then executes them. etcd uses a read transaction and a write
/// transaction for this, so the metrics count both.
pub(super) fn execute(
    mut write: Write<'_>,
    txn: &Txn,
    writer: &mut ResponseWriter<'_>,
    host: &dyn Host,
    executed: &mut Executed,
    spiller: &mut Spiller<'_>,
) -> Result<ApplyResult, Failure> {
    // The compares and the checks see the state before the first operation.
    let start = write.view_current();
    let path = Path::of(start, txn)?;
    let mut reads = Operations { ranges: path.compared, ..Operations::default() };
    let checked = check(start, &path, &mut reads);
    // The metrics also count the reads of a rejected transaction.
    executed.add(reads);
    fault!(Mutant::TxnFailsOnOneMember, let checked = if writer.has_caller() { checked } else { Ok(()) });
    checked?;

    let mut responses = Responses::default();
    let mut counted = Operations::default();
    let wanted_responses = writer.has_caller().then_some(&mut responses);
    let too_large = run(&mut write, &path, host, &mut counted, wanted_responses, spiller)?;
    executed.add(counted);
    let revision = write.finish()?.revision;

    if let Some(status) = too_large {
        return Ok(ApplyResult::TooLarge(status));
    }
    let header = writer.header(revision);
    writer.build(|out| {
        if let Some(out) = out {
            wire::message(out, TXN_HEADER, &header);
            wire::bool(out, SUCCEEDED, path.succeeded());
            responses.append_to(out);
        }
        Ok(())
    })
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
                put::check(start, request, counted)?;
                if put::keeps_previous(request) && is_deleted_by(&open_ended_deletes, &request.key) {
                    return Err(grpc::KEY_NOT_FOUND.into());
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

/// Executes all steps, and collects their responses in `out` if a caller waits.
///
/// After the first write it must finish, so an oversized response is not a failure: it is returned as a status. The
/// host's limit changes only that response, never the store. The response's memory was reserved before the proposal, so
/// the limit matters only if the response has outgrown that estimate.
fn run(
    write: &mut Write<'_>,
    path: &Path<'_>,
    host: &dyn Host,
    counted: &mut Operations,
    mut out: Option<&mut Responses>,
    spiller: &mut Spiller<'_>,
) -> Result<Option<Status>, Failure> {
    let limit = host.response_limit();
    // The header of an operation's response has only a revision.
    let header = ResponseHeader::default();
    let mut too_large = None;

    for step in path.steps() {
        if too_large.is_none()
            && let Some(out) = &out
        {
            too_large = size_error(out.len(), limit, host);
        }
        // The remaining writes run without responses, as they do on every other member.
        if too_large.is_some() {
            out = None;
        }

        match step {
            Step::Begin { succeeded } => {
                if let Some(out) = &mut out {
                    out.begin(succeeded);
                }
            }
            Step::End => {
                if let Some(out) = &mut out {
                    out.end();
                }
            }
            // A range changes nothing, so only the member whose client waits runs it.
            Step::Run(Op::Range(range)) => {
                if let Some(out) = &mut out {
                    counted.ranges += 1;
                    too_large = run_range(write.view_current(), range, limit, host, out)?;
                }
            }
            Step::Run(Op::Put(request)) => {
                if put::needs_previous(request) {
                    counted.ranges += 1;
                }
                let run = |out: Option<&mut BytesMut>| put::execute(write, request, header, counted, out);
                with_response(out.as_deref_mut(), RESPONSE_PUT, run)?;
                spiller.after_change(write)?;
            }
            Step::Run(Op::DeleteRange(request)) => {
                let run = |out: Option<&mut BytesMut>| {
                    let status = delete::execute(write, request, header, counted, out, host, spiller)?;
                    too_large = too_large.take().or(status);
                    Ok(())
                };
                with_response(out.as_deref_mut(), RESPONSE_DELETE_RANGE, run)?;
            }
            Step::Run(Op::Txn(_) | Op::Unknown) => {}
        }
    }
    Ok(too_large)
}

/// Appends the response to a range. Returns a status if the responses become too large.
fn run_range(
    contents: Contents<'_>,
    range: &RangeRequest,
    limit: usize,
    host: &dyn Host,
    out: &mut Responses,
) -> Result<Option<Status>, Failure> {
    let header = ResponseHeader { revision: contents.revision(), ..ResponseHeader::default() };
    let mut allowance = Allowance::new(limit, usize::MAX);
    let append = |out: &mut _| append_range_within(contents, range, &header, &mut allowance, out);
    match out.response(RESPONSE_RANGE, append) {
        Ok(()) => Ok(None),
        Err(_) if allowance.is_exceeded() => Ok(Some(host.response_too_large())),
        // The range was validated, so only its size can be rejected.
        Err(Failure::Rejected(status)) => Ok(Some(status)),
        Err(failure @ Failure::Storage(_)) => Err(failure),
    }
}

/// The error for responses of this size, if they exceed gRPC's maximum or the host's `limit`.
fn size_error(bytes: usize, limit: usize, host: &dyn Host) -> Option<Status> {
    if bytes > max_message_bytes() {
        Some(message_too_large())
    } else if bytes > limit {
        Some(host.response_too_large())
    } else {
        None
    }
}

fn message_too_large() -> Status {
    let text = format!("grpc: trying to send message larger than max ({})", max_message_bytes());
    Status::new(Code::ResourceExhausted, text)
}

/// Runs `body`, with a buffer for its response if a caller waits.
fn with_response(
    out: Option<&mut Responses>,
    field: u32,
    body: impl FnOnce(Option<&mut BytesMut>) -> Result<(), Failure>,
) -> Result<(), Failure> {
    match out {
        None => body(None),
        Some(out) => out.response(field, |out| body(Some(out))),
    }
}
