//! The messages of `rpc.proto`, field by field: decodes without copying what the loads check, and encodes their requests.

/// Why a response is wrong. Violations are counted by this text.
pub(crate) type Violation = &'static str;

pub(super) const MALFORMED: Violation = "wrong response: the message is malformed";
pub(super) const NO_REVISION: Violation = "wrong response: the header has no revision";
pub(super) const STALE_REVISION: Violation =
    "wrong response: stale revision, older than one that was received before the request was sent";
pub(super) const DIFFERENT_KEY: Violation = "wrong response: a read returned a different key than requested";
pub(super) const MISSING_RESPONSES: Violation =
    "wrong response: a transaction did not return one response per operation";
pub(super) const NOT_SUCCEEDED: Violation =
    "wrong response: a transaction without conditions did not succeed";

/// Checks that a write's revision is higher than any that was received before the write was sent.
pub(super) fn check_write(revision: i64, max_revision: i64) -> Result<i64, Violation> {
    check_read(revision, max_revision.saturating_add(1))
}

/// Checks that a read's revision is not lower than any that was received before the read was sent.
pub(super) fn check_read(revision: i64, max_revision: i64) -> Result<i64, Violation> {
    match revision {
        ..=0 => Err(NO_REVISION),
        revision if revision < max_revision => Err(STALE_REVISION),
        revision => Ok(revision),
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Field<'b> {
    Number(u64),
    Bytes(&'b [u8]),
}

/// Iterates over the fields of a protobuf message.
pub(crate) struct Fields<'b>(pub(crate) &'b [u8]);

impl<'b> Fields<'b> {
    #[inline(always)]
    fn varint(&mut self) -> Result<u64, Violation> {
        api::varint::take_lenient(&mut self.0).ok_or(MALFORMED)
    }

    fn take(&mut self, length: u64) -> Result<&'b [u8], Violation> {
        let length = usize::try_from(length).map_err(|_| MALFORMED)?;
        let (bytes, rest) = self.0.split_at_checked(length).ok_or(MALFORMED)?;
        self.0 = rest;
        Ok(bytes)
    }

    /// The next field and its number. Fixed-width fields, which etcd does not use, are returned as bytes.
    #[inline(always)]
    pub(crate) fn next(&mut self) -> Result<Option<(u64, Field<'b>)>, Violation> {
        if self.0.is_empty() {
            return Ok(None);
        }
        let key = self.varint()?;
        let field = match key & 7 {
            0 => Field::Number(self.varint()?),
            1 => Field::Bytes(self.take(8)?),
            2 => {
                let length = self.varint()?;
                Field::Bytes(self.take(length)?)
            }
            5 => Field::Bytes(self.take(4)?),
            _ => return Err(MALFORMED),
        };
        Ok(Some((key >> 3, field)))
    }
}

/// The revision in a response's header, or 0 if there is no header.
pub(crate) fn revision(response: &[u8]) -> Result<i64, Violation> {
    let mut fields = Fields(response);
    while let Some(field) = fields.next()? {
        if let (1, Field::Bytes(header)) = field {
            return header_revision(header);
        }
    }
    Ok(0)
}

pub(crate) fn header_revision(header: &[u8]) -> Result<i64, Violation> {
    let mut fields = Fields(header);
    let mut revision = 0;
    while let Some(field) = fields.next()? {
        if let (3, Field::Number(number)) = field {
            revision = number.cast_signed();
        }
    }
    Ok(revision)
}

/// A `RangeResponse`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Range<'b> {
    pub(crate) revision: i64,
    pub(crate) kvs: u64,
    pub(crate) count: i64,
    pub(crate) more: bool,
    /// The first and the last key returned.
    pub(crate) first: Kv<'b>,
    pub(crate) last: &'b [u8],
    /// The keys are strictly ascending.
    pub(crate) is_sorted: bool,
}

pub(crate) fn range(response: &[u8]) -> Result<Range<'_>, Violation> {
    range_with(response, |_| Ok(()))
}

/// Also calls `check` with each `KeyValue`. A long list is cheap, because only the first is decoded beyond its key.
pub(super) fn range_with<'b>(
    response: &'b [u8],
    mut check: impl FnMut(&'b [u8]) -> Result<(), Violation>,
) -> Result<Range<'b>, Violation> {
    let mut range = Range { is_sorted: true, ..Range::default() };
    let mut fields = Fields(response);
    while let Some(field) = fields.next()? {
        match field {
            (1, Field::Bytes(header)) => range.revision = header_revision(header)?,
            (2, Field::Bytes(kv)) => {
                check(kv)?;
                if range.kvs == 0 {
                    range.first = Kv::read(kv)?;
                    range.last = range.first.key;
                } else {
                    let key = key_of(kv)?;
                    range.is_sorted &= range.last < key;
                    range.last = key;
                }
                range.kvs += 1;
            }
            (3, Field::Number(more)) => range.more = more != 0,
            (4, Field::Number(count)) => range.count = count.cast_signed(),
            _ => {}
        }
    }
    Ok(range)
}

fn key_of(kv: &[u8]) -> Result<&[u8], Violation> {
    let mut fields = Fields(kv);
    while let Some(field) = fields.next()? {
        if let (1, Field::Bytes(key)) = field {
            return Ok(key);
        }
    }
    Ok(&[])
}

/// A `TxnResponse`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Txn {
    pub(super) revision: i64,
    pub(super) succeeded: bool,
    pub(super) responses: usize,
}

/// Calls `check` with the index and the `RangeResponse` of each read.
pub(super) fn txn<'b>(
    response: &'b [u8],
    mut check: impl FnMut(usize, &'b [u8]) -> Result<(), Violation>,
) -> Result<Txn, Violation> {
    let mut txn = Txn::default();
    let mut fields = Fields(response);
    while let Some(field) = fields.next()? {
        match field {
            (1, Field::Bytes(header)) => txn.revision = header_revision(header)?,
            (2, Field::Number(succeeded)) => txn.succeeded = succeeded != 0,
            (3, Field::Bytes(operation)) => {
                if let Some((1, Field::Bytes(range))) = Fields(operation).next()? {
                    check(txn.responses, range)?;
                }
                txn.responses += 1;
            }
            _ => {}
        }
    }
    Ok(txn)
}

/// A transaction with at most one read, and the key that it has found.
pub(super) fn txn_of_one(response: &[u8]) -> Result<(Txn, Option<Kv<'_>>), Violation> {
    let mut found = None;
    let txn = txn(response, |_, read| range(read).map(|range| found = Some(range.first)))?;
    Ok((txn, found))
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Kv<'b> {
    pub(crate) key: &'b [u8],
    /// 0 if the key does not exist.
    pub(crate) mod_revision: i64,
    pub(crate) version: i64,
    pub(crate) value: &'b [u8],
}

impl<'b> Kv<'b> {
    pub(crate) fn read(message: &'b [u8]) -> Result<Kv<'b>, Violation> {
        let mut kv = Kv::default();
        let mut fields = Fields(message);
        while let Some(field) = fields.next()? {
            match field {
                (1, Field::Bytes(key)) => kv.key = key,
                (3, Field::Number(revision)) => kv.mod_revision = revision.cast_signed(),
                (4, Field::Number(version)) => kv.version = version.cast_signed(),
                (5, Field::Bytes(value)) => kv.value = value,
                _ => {}
            }
        }
        Ok(kv)
    }
}

/// This is cheaper than building prost messages.
pub(super) mod encode {
    use prost::encoding::{encode_varint, encoded_len_varint};

    /// The branches of a `TxnRequest`, and the kinds of `RequestOp`.
    pub(crate) const SUCCESS: u8 = 2;
    pub(crate) const FAILURE: u8 = 3;
    pub(crate) const RANGE: u8 = 1;
    pub(crate) const PUT: u8 = 2;

    pub(crate) fn bytes(field: u8, value: &[u8], out: &mut Vec<u8>) {
        out.push(field << 3 | 2);
        encode_varint(value.len() as u64, out);
        out.extend_from_slice(value);
    }

    /// Appends a varint field, unless its value is 0.
    pub(crate) fn number(field: u8, value: u64, out: &mut Vec<u8>) {
        if value != 0 {
            choice(field, value, out);
        }
    }

    /// Appends a varint field of a `oneof`, which must be written even if it is 0.
    pub(crate) fn choice(field: u8, value: u64, out: &mut Vec<u8>) {
        out.push(field << 3);
        encode_varint(value, out);
    }

    pub(crate) fn put(key: &[u8], value: &[u8], out: &mut Vec<u8>) {
        bytes(1, key, out);
        if !value.is_empty() {
            bytes(2, value, out);
        }
    }

    /// Appends a request of this `kind` to a branch of a transaction.
    pub(crate) fn operation(branch: u8, kind: u8, request: &[u8], out: &mut Vec<u8>) {
        out.push(branch << 3 | 2);
        encode_varint((1 + encoded_len_varint(request.len() as u64) + request.len()) as u64, out);
        bytes(kind, request, out);
    }
}

#[cfg(test)]
mod tests {
    use api::etcdserverpb::response_op::Response;
    use api::etcdserverpb::{
        PutRequest, PutResponse, RangeResponse, ResponseHeader, ResponseOp, TxnResponse,
    };
    use api::mvccpb::KeyValue;
    use prost::Message;

    use super::*;

    fn header() -> Option<ResponseHeader> {
        Some(ResponseHeader { cluster_id: u64::MAX, member_id: 7, revision: 123_456, raft_term: 2 })
    }

    fn kv(key: &'static str) -> KeyValue {
        KeyValue {
            key: key.into(),
            create_revision: 5,
            mod_revision: 300,
            value: "v".into(),
            ..KeyValue::default()
        }
    }

    #[test]
    fn decodes_messages_encoded_by_prost() {
        let put = PutResponse { header: header(), prev_kv: Some(kv("a")) }.encode_to_vec();
        assert_eq!(revision(&put), Ok(123_456));
        let kvs = vec![kv("a"), kv("ab"), kv("c")];
        let sorted = RangeResponse { header: header(), kvs, more: true, count: 9 }.encode_to_vec();
        let read = range(&sorted).unwrap();
        assert_eq!((read.revision, read.kvs, read.count, read.more), (123_456, 3, 9, true));
        assert_eq!((read.first.key, read.last, read.is_sorted), (&b"a"[..], &b"c"[..], true));
        let twice = RangeResponse { kvs: vec![kv("b"), kv("b")], ..RangeResponse::default() }.encode_to_vec();
        assert!(!range(&twice).unwrap().is_sorted);
        let responses = vec![ResponseOp::default(), ResponseOp::default()];
        let response = TxnResponse { header: header(), succeeded: true, responses }.encode_to_vec();
        let expected = Txn { revision: 123_456, succeeded: true, responses: 2 };
        assert_eq!(txn_of_one(&response), Ok((expected, None)));
        let read = |count| ResponseOp {
            response: Some(Response::ResponseRange(RangeResponse { count, ..RangeResponse::default() })),
        };
        let (responses, mut counts) = ([0, 3].map(read).to_vec(), Vec::new());
        let response = TxnResponse { header: header(), succeeded: true, responses }.encode_to_vec();
        txn(&response, |index, read| range(read).map(|range| counts.push((index, range.count)))).unwrap();
        assert_eq!(counts, [(0, 0), (1, 3)]);
    }

    #[test]
    fn truncated_input_never_panics() {
        let put = PutResponse { header: header(), prev_kv: Some(kv("a")) }.encode_to_vec();
        for length in 1..put.len() {
            let _ = (revision(&put[..length]), range(&put[..length]), txn_of_one(&put[..length]));
        }
        assert_eq!(revision(&put[..5]), Err(MALFORMED));
        assert_eq!(revision(&[0xff; 20]), Err(MALFORMED));
        assert_eq!(revision(&[]), Ok(0));
    }

    #[test]
    fn encodes_puts_like_prost() {
        for value in [&b""[..], b"v", &[7; 300]] {
            let mut out = Vec::new();
            encode::put(b"key", value, &mut out);
            let request =
                PutRequest { key: "key".into(), value: value.to_vec().into(), ..PutRequest::default() };
            assert_eq!(out, request.encode_to_vec());
        }
    }
}
