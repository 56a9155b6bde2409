//! Applies transactions that write.

use api::Rejection;
use api::etcdserverpb::DeleteRangeRequest;
use base::mutants::fault;
use engine::{Contents, KeyRange, Write};

use super::spills::Spiller;
use super::{Reporter, delete, put};
use crate::kv::{Failure, Op, Path, Step, Txn, check_revision};
use crate::metrics::{Executed, Operations};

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
                put::check(start, request, counted)?;
                if put::keeps_previous(request) && is_deleted_by(&open_ended_deletes, &request.key) {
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
                if put::needs_previous(request) {
                    counted.ranges += 1;
                }
                put::execute(write, request, counted, report)?;
                spiller.after_change(write)?;
            }
            Step::Run(Op::DeleteRange(request)) => delete::execute(write, request, counted, report, spiller)?,
            Step::Run(Op::Range(_) | Op::Txn(_) | Op::Unknown) => {}
        }
    }
    Ok(())
}
