//! Applies transactions that write.

use api::etcdserverpb::{DeleteRangeRequest, ResponseHeader};
use bytes::BytesMut;
use engine::{Contents, KeyRange, Write};
use grpc::{Code, Status};
use mutants::fault;

use super::response_writer::{ApplyResult, ResponseWriter};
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
) -> Result<ApplyResult, Failure> {
    let start = write.view_current();
    let path = Path::of(start, txn)?;
    let mut read_ops = Operations { ranges: path.compared, ..Operations::default() };
    let checked = check(start, &path, &mut read_ops);
    executed.add(read_ops);
    fault!(Mutant::TxnFailsOnOneMember, let checked = if writer.has_caller { checked } else { Ok(()) });
    checked?;
    let mut responses = Responses::default();
    let mut counted = Operations::default();
    let too_large = run(&mut write, &path, host, &mut counted, writer.has_caller.then_some(&mut responses))?;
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
    // An entry may have a put that keeps the value of a key which a delete without an upper end
    // removes first. Reject it. (etcd panics in this case.)
    let mut open_ended: Vec<&DeleteRangeRequest> = Vec::new();
    for step in path.steps() {
        let Step::Run(op) = step else { continue };
        match op {
            Op::Range(range) => check_revision(start, range.revision)?,
            Op::Put(request) => {
                put::check(start, request, counted)?;
                let deleted = |delete: &&DeleteRangeRequest| {
                    KeyRange::from_etcd(delete.key.clone(), delete.range_end.clone()).contains(&request.key)
                };
                if (request.ignore_value || request.ignore_lease) && open_ended.iter().any(deleted) {
                    return Err(grpc::KEY_NOT_FOUND.into());
                }
            }
            Op::DeleteRange(delete) if delete.range_end[..] == b"\0"[..] => open_ended.push(delete),
            Op::DeleteRange(_) | Op::Txn(_) | Op::Unknown => {}
        }
    }
    Ok(())
}

/// Executes all steps. After the first write it must finish, so an oversized response is not a failure: it is returned
/// as a status. The host's limit changes only that response, never the store. Its memory was reserved before the proposal,
/// so the limit matters only if the response has outgrown that estimate.
fn run(
    write: &mut Write<'_>,
    path: &Path<'_>,
    host: &dyn Host,
    counted: &mut Operations,
    mut out: Option<&mut Responses>,
) -> Result<Option<Status>, Failure> {
    let limit = host.response_limit();
    let mut too_large = None;
    let none = ResponseHeader::default();
    for step in path.steps() {
        if out.as_ref().is_some_and(|out| out.len() > max_message_bytes()) {
            too_large.get_or_insert_with(response_too_large);
        } else if out.as_ref().is_some_and(|out| out.len() > limit) {
            too_large.get_or_insert_with(|| host.response_too_large());
        }
        if too_large.is_some() {
            out = None;
        }
        let op = match step {
            Step::Run(op) => op,
            Step::Begin { succeeded } => {
                out.iter_mut().for_each(|out| out.begin(succeeded));
                continue;
            }
            Step::End => {
                out.iter_mut().for_each(|out| out.end());
                continue;
            }
        };
        match op {
            // A range changes nothing, so only the member whose client waits runs it.
            Op::Range(range) => {
                if let Some(out) = out.as_deref_mut() {
                    counted.ranges += 1;
                    let contents = write.view_current();
                    let header = ResponseHeader { revision: contents.revision(), ..none };
                    let mut allowance = Allowance::new(limit, usize::MAX);
                    let append =
                        |out: &mut _| append_range_within(contents, range, &header, &mut allowance, out);
                    match out.response(RESPONSE_RANGE, append) {
                        Err(_) if allowance.is_exceeded() => too_large = Some(host.response_too_large()),
                        // The range was validated, so only its size can be rejected.
                        Err(Failure::Rejected(status)) => too_large = Some(status),
                        other => other?,
                    }
                }
            }
            Op::Put(request) => {
                counted.ranges += u64::from(put::needs_previous(request));
                let run = |out: Option<&mut BytesMut>| put::execute(write, request, none, counted, out);
                response(out.as_deref_mut(), RESPONSE_PUT, run)?;
            }
            Op::DeleteRange(request) => {
                let run = |out: Option<&mut BytesMut>| delete::execute(write, request, none, counted, out);
                response(out.as_deref_mut(), RESPONSE_DELETE_RANGE, run)?;
            }
            Op::Txn(_) | Op::Unknown => {}
        }
    }
    Ok(too_large)
}

fn response_too_large() -> Status {
    let text = format!("grpc: trying to send message larger than max ({})", max_message_bytes());
    Status::new(Code::ResourceExhausted, text)
}

/// Runs `body`, with a buffer for its response if a caller waits.
fn response(
    out: Option<&mut Responses>,
    field: u32,
    body: impl FnOnce(Option<&mut BytesMut>) -> Result<(), Failure>,
) -> Result<(), Failure> {
    match out {
        None => body(None),
        Some(out) => out.response(field, |out| body(Some(out))),
    }
}
