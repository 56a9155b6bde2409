//! Builds a protobuf message from fields that arrive in order.
//!
//! A length precedes its contents but is known only after them. So the lengths are recorded and inserted in one pass at
//! the end; moving the contents each time would cost time proportional to the nesting depth.

use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint};

#[derive(Default)]
pub(crate) struct MessageBuilder {
    /// Everything but the lengths of nested messages.
    out: Vec<u8>,
    /// (offset in `out`, length) for each nested message, in order of offset.
    lengths: Vec<(usize, usize)>,
    /// For each open message: its index in `lengths`, and the bytes of the length prefixes inside it.
    open: Vec<(usize, usize)>,
}

impl MessageBuilder {
    /// A number, boolean or enum.
    pub(crate) fn varint(&mut self, field: u32, value: u64) {
        encode_key(field, WireType::Varint, &mut self.out);
        encode_varint(value, &mut self.out);
    }

    pub(crate) fn bytes(&mut self, field: u32, value: &[u8]) {
        encode_key(field, WireType::LengthDelimited, &mut self.out);
        encode_varint(value.len() as u64, &mut self.out);
        self.out.extend_from_slice(value);
    }

    /// Starts a nested message, which lasts until `close`.
    pub(crate) fn open(&mut self, field: u32) {
        encode_key(field, WireType::LengthDelimited, &mut self.out);
        self.open.push((self.lengths.len(), 0));
        self.lengths.push((self.out.len(), 0));
    }

    /// Ends the innermost open message.
    pub(crate) fn close(&mut self) {
        let (number, within) = self.open.pop().expect("each end has a beginning");
        let (started, length) = &mut self.lengths[number];
        *length = self.out.len() - *started + within;
        let own = encoded_len_varint(*length as u64);
        if let Some((_, outer)) = self.open.last_mut() {
            *outer += within + own;
        }
    }

    pub(crate) fn finish(self) -> Vec<u8> {
        debug_assert!(self.open.is_empty());
        if self.lengths.is_empty() {
            return self.out;
        }
        let mut whole = Vec::with_capacity(self.out.len() + 5 * self.lengths.len());
        let mut done = 0;
        for (position, length) in self.lengths {
            whole.extend_from_slice(&self.out[done..position]);
            encode_varint(length as u64, &mut whole);
            done = position;
        }
        whole.extend_from_slice(&self.out[done..]);
        whole
    }
}

#[cfg(test)]
mod tests {
    use api::etcdserverpb::{RequestOp, TxnRequest, request_op};
    use prost::Message;

    use super::*;

    #[test]
    fn nested_messages_as_prost_writes_them() {
        let mut expected = TxnRequest::default();
        for _ in 0..40 {
            let op = RequestOp { request: Some(request_op::Request::RequestTxn(expected)) };
            expected = TxnRequest { success: vec![op.clone(), op], ..TxnRequest::default() };
            if expected.encoded_len() > 100_000 {
                break;
            }
        }
        fn append(out: &mut MessageBuilder, txn: &TxnRequest) {
            for op in &txn.success {
                let Some(request_op::Request::RequestTxn(nested)) = &op.request else { unreachable!() };
                out.open(2);
                out.open(4);
                append(out, nested);
                out.close();
                out.close();
            }
        }
        let mut out = MessageBuilder::default();
        append(&mut out, &expected);
        assert_eq!(out.finish(), expected.encode_to_vec());
    }
}
