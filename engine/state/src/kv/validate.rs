//! Stateless request validation, in etcd's order.

use api::Rejection;
use api::etcdserverpb::range_request::{SortOrder, SortTarget};
use api::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest};

use super::flat_txn::{MAX_LEVELS, Op, Part, Txn};
use super::overlap;

/// A range needs a key and valid sort options.
pub fn check_range(request: &RangeRequest) -> Result<(), Rejection> {
    if request.key.is_empty() {
        return Err(Rejection::EmptyKey);
    }
    let has_valid_order = SortOrder::try_from(request.sort_order).is_ok();
    let has_valid_target = SortTarget::try_from(request.sort_target).is_ok();
    if !has_valid_order || !has_valid_target {
        return Err(Rejection::InvalidSortOption);
    }
    Ok(())
}

/// A range stream needs key order and no revision filters.
pub fn check_range_stream(request: &RangeRequest) -> Result<(), Rejection> {
    check_range(request)?;
    if !is_default_order(request) {
        return Err(Rejection::StreamSortOrder);
    }
    if has_revision_filters(request) {
        return Err(Rejection::StreamFilters);
    }
    Ok(())
}

/// A put needs a key, and must not set a value or lease that it ignores.
pub fn check_put(request: &PutRequest) -> Result<(), Rejection> {
    if request.key.is_empty() {
        return Err(Rejection::EmptyKey);
    }
    if request.ignore_value && !request.value.is_empty() {
        return Err(Rejection::ValueProvided);
    }
    if request.ignore_lease && request.lease != 0 {
        return Err(Rejection::LeaseProvided);
    }
    Ok(())
}

/// A delete needs a key.
pub fn check_delete(request: &DeleteRangeRequest) -> Result<(), Rejection> {
    if request.key.is_empty() { Err(Rejection::EmptyKey) } else { Ok(()) }
}

/// Checks a transaction's size, each operation, and that no branch writes a key twice.
pub fn check_txn(request: &Txn, max_ops: usize) -> Result<(), Rejection> {
    check_operations(request, max_ops)?;
    overlap::check(request)
}

/// A transaction whose operations are not all checked yet.
struct OpenPart<I> {
    operations: I,
    /// The operations that each of its nested transactions may have.
    budget: usize,
}

/// Checks the operations in order, because the first error is returned. A nested transaction may use only what its
/// parents left of `max_ops`.
fn check_operations(request: &Txn, max_ops: usize) -> Result<(), Rejection> {
    let budget = check_part(request.outermost(), max_ops)?;
    let mut innermost = OpenPart { operations: request.outermost().operations(), budget };
    let mut outer = Vec::new();
    loop {
        match innermost.operations.next() {
            Some(Op::Range(range)) => check_range(range)?,
            Some(Op::Put(put)) => check_put(put)?,
            Some(Op::DeleteRange(delete)) => check_delete(delete)?,
            Some(Op::Txn(part)) => {
                let part = &request.parts()[*part];
                let budget = check_part(part, innermost.budget)?;

                // The entry adds a level around the request, and etcd exits on an entry that is too deep. So the
                // outermost transaction has level 2, and each nested one adds a `RequestOp` and a `TxnRequest`.
                let nesting = outer.len() + 1;
                let level_in_entry = 2 + 2 * nesting;
                if level_in_entry >= MAX_LEVELS && !part.compare.is_empty() {
                    return Err(Rejection::TooDeep);
                }

                outer.push(innermost);
                innermost = OpenPart { operations: part.operations(), budget };
            }
            Some(Op::Unknown) => return Err(Rejection::KeyNotFound),
            None => {
                let Some(parent) = outer.pop() else { return Ok(()) };
                innermost = parent;
            }
        }
    }
}

/// Returns the remaining `budget` for this part's nested transactions.
fn check_part(part: &Part, budget: usize) -> Result<usize, Rejection> {
    let ops = part.compare.len().max(part.success.len()).max(part.failure.len());
    if ops > budget {
        return Err(Rejection::TooManyOps);
    }
    if part.compare.iter().any(|compare| compare.key.is_empty()) {
        return Err(Rejection::EmptyKey);
    }
    Ok(budget - ops)
}

/// Whether keys are fetched in the requested order. With order NONE this is true for every target: etcd fetches in key
/// order, and sorts only what it fetched.
#[inline]
pub fn is_default_order(request: &RangeRequest) -> bool {
    request.sort_order == SortOrder::None as i32
        || (request.sort_target == SortTarget::Key as i32 && request.sort_order == SortOrder::Ascend as i32)
}

/// Whether the request has a bound on the create or mod revision.
#[inline]
pub fn has_revision_filters(request: &RangeRequest) -> bool {
    request.min_mod_revision != 0
        || request.max_mod_revision != 0
        || request.min_create_revision != 0
        || request.max_create_revision != 0
}
