//! The most frequent writes, decoded as slices of their entry.
//!
//! A simple write is a put without options other than a lease, or a transaction without nesting whose compares test a
//! number of one key, and whose operations are such puts, or deletions and reads of one key without options. Only the
//! usual encoding is accepted. Every other entry is left to the general decoder, which also reports the errors.
//!
//! Decoding takes no allocation and no atomic operation. So each thread that needs an entry's keys decodes it again,
//! which costs less than fetching the result from another core.

use std::iter::from_fn;

use api::Fields;
use api::etcdserverpb::compare::{CompareResult, CompareTarget};
use engine::Head;

use super::Operation;
use super::flat_txn::{COMPARE, DELETE_RANGE, FAILURE, PUT, RANGE, SUCCESS};
use super::proposal::KeyWrite;

// Fields of PutRequest. The key is also the first field of RangeRequest and DeleteRangeRequest.
const KEY: u32 = 1;
const VALUE: u32 = 2;
const LEASE: u32 = 3;

// Fields of Compare.
const RESULT: u32 = 1;
const TARGET: u32 = 2;
const COMPARED_KEY: u32 = 3;
const VERSION: u32 = 4;
const CREATE_REVISION: u32 = 5;
const MOD_REVISION: u32 = 6;
const COMPARED_LEASE: u32 = 8;

#[derive(Clone, Copy, Debug)]
pub(crate) enum SimpleWrite<'e> {
    Put(SimplePut<'e>),
    Txn(SimpleTxn<'e>),
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct SimplePut<'e> {
    pub(crate) key: &'e [u8],
    pub(crate) value: &'e [u8],
    pub(crate) lease: i64,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct SimpleTxn<'e> {
    /// The whole request, which starts with its compares.
    request: Fields<'e>,
    pub(crate) success: Branch<'e>,
    pub(crate) failure: Branch<'e>,
    /// Set if there is one compare, and the only operation on success is a put of the same key.
    pub(crate) update: Option<(SimpleCompare<'e>, SimplePut<'e>)>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct SimpleCompare<'e> {
    pub(crate) key: &'e [u8],
    target: CompareTarget,
    result: CompareResult,
    operand: i64,
}

/// The operations of one branch of a transaction.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Branch<'e> {
    /// The rest of the request, from the first operation on.
    start: Fields<'e>,
    /// [`SUCCESS`] or [`FAILURE`].
    field: u32,
    pub(crate) puts: usize,
    /// A put has a lease.
    pub(crate) has_lease: bool,
    pub(crate) has_delete: bool,
    pub(crate) has_range: bool,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum SimpleOp<'e> {
    Put(SimplePut<'e>),
    Delete { key: &'e [u8] },
    Range,
}

impl<'e> SimpleWrite<'e> {
    /// `None` if the entry is not a simple write.
    #[inline]
    pub(crate) fn decode(entry: &'e [u8]) -> Option<SimpleWrite<'e>> {
        let write = KeyWrite::decode(entry)?;
        match write.operation {
            Operation::Put => SimplePut::decode(write.request).map(SimpleWrite::Put),
            Operation::Txn => SimpleTxn::decode(write.request).map(SimpleWrite::Txn),
            _ => None,
        }
    }

    /// The keys that it changes if its compares succeed.
    #[inline]
    pub(crate) fn changed_keys(self) -> impl Iterator<Item = &'e [u8]> {
        // The key of a put or an update is known. Other transactions decode their operations again.
        let mut only_key = None;
        let mut operations = None;
        match self {
            SimpleWrite::Put(put) => only_key = Some(put.key),
            SimpleWrite::Txn(SimpleTxn { update: Some((_, put)), .. }) => only_key = Some(put.key),
            SimpleWrite::Txn(txn) => operations = Some(txn.success.operations()),
        }
        from_fn(move || match &mut operations {
            None => only_key.take(),
            Some(operations) => operations.find_map(SimpleOp::changed_key),
        })
    }
}

impl<'e> SimplePut<'e> {
    #[inline]
    fn decode(request: &'e [u8]) -> Option<SimplePut<'e>> {
        let mut fields = Fields(request);
        let key = fields.bytes(KEY)?;
        let value = fields.bytes(VALUE).unwrap_or_default();
        let lease = fields.number(LEASE).unwrap_or(0).cast_signed();
        fields.end(SimplePut { key, value, lease })
    }
}

impl<'e> SimpleTxn<'e> {
    pub(crate) fn decode(request: &'e [u8]) -> Option<SimpleTxn<'e>> {
        let mut fields = Fields(request);
        let mut compares = 0;
        let mut last_compare = None;
        while let Some(compare) = fields.bytes(COMPARE) {
            last_compare = Some(SimpleCompare::decode(compare)?);
            compares += 1;
        }
        let (success, last_put) = Branch::decode(&mut fields, SUCCESS)?;
        let (failure, _) = Branch::decode(&mut fields, FAILURE)?;

        let has_only_one_put = success.puts == 1 && !success.has_delete && !success.has_range;
        let update = match (last_compare, last_put) {
            (Some(compare), Some(put)) if compares == 1 && has_only_one_put && compare.key == put.key => {
                Some((compare, put))
            }
            _ => None,
        };
        fields.end(SimpleTxn { request: Fields(request), success, failure, update })
    }

    pub(crate) fn compares(&self) -> impl Iterator<Item = SimpleCompare<'e>> + use<'e> {
        let mut fields = self.request;
        from_fn(move || SimpleCompare::decode(fields.bytes(COMPARE)?))
    }
}

impl<'e> SimpleCompare<'e> {
    #[inline]
    fn decode(compare: &'e [u8]) -> Option<SimpleCompare<'e>> {
        let mut fields = Fields(compare);
        let result = take_enum::<CompareResult>(&mut fields, RESULT)?;
        let target = take_enum::<CompareTarget>(&mut fields, TARGET)?;
        let key = fields.bytes(COMPARED_KEY)?;
        let operand_field = match target {
            CompareTarget::Version => VERSION,
            CompareTarget::Create => CREATE_REVISION,
            CompareTarget::Mod => MOD_REVISION,
            CompareTarget::Lease => COMPARED_LEASE,
            CompareTarget::Value => return None,
        };
        let operand = fields.number(operand_field).unwrap_or(0).cast_signed();
        fields.end(SimpleCompare { key, target, result, operand })
    }

    /// A missing key has 0 for all numbers.
    pub(crate) fn succeeds(&self, head: Option<Head>) -> bool {
        let head = head.unwrap_or_default();
        let number = match self.target {
            CompareTarget::Version => head.version,
            CompareTarget::Create => head.create,
            CompareTarget::Mod => head.modified,
            CompareTarget::Lease => head.lease,
            CompareTarget::Value => unreachable!("a simple compare tests a number"),
        };
        super::txn::satisfies_result(number.cmp(&self.operand), self.result)
    }
}

impl<'e> Branch<'e> {
    /// Also returns its last put.
    #[inline]
    fn decode(fields: &mut Fields<'e>, field: u32) -> Option<(Branch<'e>, Option<SimplePut<'e>>)> {
        let mut last_put = None;
        let mut branch =
            Branch { start: *fields, field, puts: 0, has_lease: false, has_delete: false, has_range: false };
        while let Some(op) = fields.bytes(field) {
            match SimpleOp::decode(op)? {
                SimpleOp::Put(put) => {
                    branch.puts += 1;
                    branch.has_lease |= put.lease != 0;
                    last_put = Some(put);
                }
                SimpleOp::Delete { .. } => branch.has_delete = true,
                SimpleOp::Range => branch.has_range = true,
            }
        }
        Some((branch, last_put))
    }

    pub(crate) fn operations(&self) -> impl Iterator<Item = SimpleOp<'e>> + use<'e> {
        let mut fields = self.start;
        let field = self.field;
        from_fn(move || SimpleOp::decode(fields.bytes(field)?))
    }
}

impl<'e> SimpleOp<'e> {
    #[inline]
    fn changed_key(self) -> Option<&'e [u8]> {
        match self {
            SimpleOp::Put(SimplePut { key, .. }) | SimpleOp::Delete { key } => Some(key),
            SimpleOp::Range => None,
        }
    }

    #[inline]
    fn decode(op: &'e [u8]) -> Option<SimpleOp<'e>> {
        let mut fields = Fields(op);
        let op = if let Some(put) = fields.bytes(PUT) {
            SimpleOp::Put(SimplePut::decode(put)?)
        } else if let Some(delete) = fields.bytes(DELETE_RANGE) {
            SimpleOp::Delete { key: only_key(delete)? }
        } else {
            only_key(fields.bytes(RANGE)?)?;
            SimpleOp::Range
        };
        fields.end(op)
    }
}

/// A missing field has the value 0. `None` if the value is unknown.
#[inline]
fn take_enum<E: TryFrom<i32>>(fields: &mut Fields<'_>, field: u32) -> Option<E> {
    let number = fields.number(field).unwrap_or(0);
    let number = i32::try_from(number).ok()?;
    E::try_from(number).ok()
}

/// The key of a request that has no other field.
fn only_key(request: &[u8]) -> Option<&[u8]> {
    let mut fields = Fields(request);
    let key = fields.bytes(KEY)?;
    fields.end(key)
}

#[cfg(test)]
mod tests {
    use api::etcdserverpb::compare::TargetUnion;
    use api::etcdserverpb::request_op::Request;
    use api::etcdserverpb::{Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest};
    use bytes::{Buf, Bytes};
    use prost::Message;

    use super::*;
    use crate::kv::Proposal;

    fn put_request(put: SimplePut<'_>) -> PutRequest {
        let key = Bytes::copy_from_slice(put.key);
        let value = Bytes::copy_from_slice(put.value);
        PutRequest { key, value, lease: put.lease, ..PutRequest::default() }
    }

    fn assert_same_branch(branch: &Branch<'_>, expected: &[RequestOp]) {
        assert_eq!(branch.operations().count(), expected.len());
        for (op, expected) in branch.operations().zip(expected) {
            match (op, expected.request.clone().unwrap()) {
                (SimpleOp::Put(put), Request::RequestPut(expected)) => assert_eq!(put_request(put), expected),
                (SimpleOp::Delete { key }, Request::RequestDeleteRange(expected)) => {
                    assert_eq!(
                        DeleteRangeRequest { key: key.to_vec().into(), ..Default::default() },
                        expected
                    );
                }
                (SimpleOp::Range, Request::RequestRange(range)) => assert!(range.range_end.is_empty()),
                other => panic!("{other:?}"),
            }
        }
    }

    /// Returns whether the entry is a simple write.
    fn compare_with_prost(entry: &[u8]) -> bool {
        let Some(write) = SimpleWrite::decode(entry) else { return false };
        let Proposal { operation, body } = Proposal::decode(Bytes::copy_from_slice(entry)).unwrap();
        match write {
            SimpleWrite::Put(put) => {
                assert_eq!(
                    (operation, PutRequest::decode(body).unwrap()),
                    (Operation::Put, put_request(put))
                );
            }
            SimpleWrite::Txn(txn) => {
                let expected = TxnRequest::decode(body).unwrap();
                assert_eq!((operation, expected.compare.len()), (Operation::Txn, txn.compares().count()));
                for (compare, expected) in txn.compares().zip(&expected.compare) {
                    let found = (compare.key, compare.target as i32, compare.result as i32);
                    assert_eq!(found, (&expected.key[..], expected.target, expected.result));
                }
                assert_same_branch(&txn.success, &expected.success);
                assert_same_branch(&txn.failure, &expected.failure);
            }
        }
        true
    }

    #[test]
    fn a_simple_write_is_what_prost_decodes_after_any_change_of_a_byte() {
        let op = |request| RequestOp { request: Some(request) };
        let put = PutRequest { key: "k".into(), value: "v".into(), lease: -1, ..Default::default() };
        let compare = Compare {
            key: "k".into(),
            target: CompareTarget::Mod as i32,
            target_union: Some(TargetUnion::ModRevision(300)),
            ..Default::default()
        };
        let delete = DeleteRangeRequest { key: "d".into(), ..Default::default() };
        let txn = TxnRequest {
            compare: vec![compare],
            success: vec![op(Request::RequestPut(put.clone())), op(Request::RequestDeleteRange(delete))],
            failure: vec![op(Request::RequestRange(RangeRequest { key: "k".into(), ..Default::default() }))],
        };
        for (operation, request) in
            [(Operation::Put, put.encode_to_vec()), (Operation::Txn, txn.encode_to_vec())]
        {
            let mut wrapped = Proposal::wrap(7, operation, &request);
            let entry = wrapped.copy_to_bytes(wrapped.remaining());
            assert!(compare_with_prost(&entry), "{operation:?}");
            for at in 0..entry.len() {
                assert!(!compare_with_prost(&entry[..at]));
                let mut changed = entry.to_vec();
                for byte in 0..=u8::MAX {
                    changed[at] = byte;
                    compare_with_prost(&changed);
                }
            }
        }
    }
}
