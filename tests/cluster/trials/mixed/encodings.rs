//! Valid protobuf that no ordinary client sends. The decoded request stays the same.

use api::schema::{Kind, Message};
use prost::encoding::{WireType, decode_key, decode_varint, encode_key, encode_varint};
use tests::SeededRng;

/// The fields of `TxnRequest` and `RequestOp` that nest transactions.
pub(super) const SUCCESS: u32 = 2;
pub(super) const REQUEST_TXN: u32 = 4;

pub(super) fn delimited(field: u32, contents: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    encode_key(field, WireType::LengthDelimited, &mut out);
    encode_varint(contents.len() as u64, &mut out);
    [&out, contents].concat()
}

/// A `RequestOp` with this many empty transactions inside each other.
pub(super) fn nested_op(depth: usize) -> Vec<u8> {
    (0..depth).fold(Vec::new(), |op, _| delimited(REQUEST_TXN, &delimited(SUCCESS, &op)))
}

/// Adds unknown, repeated and replaced fields to a message that prost has encoded, and to the messages in it.
pub(super) fn distort(mut plain: &[u8], of: &Message, rng: &mut SeededRng) -> Vec<u8> {
    let mut out = Vec::new();
    while !plain.is_empty() {
        let start = plain;
        let (number, wire_type) = decode_key(&mut plain).expect("prost encoded it");
        let value = decode_varint(&mut plain).expect("etcd's fields are numbers or have a length");
        let length = if wire_type == WireType::LengthDelimited { value as usize } else { 0 };
        let contents = plain.split_off(..length).expect("prost encoded it");
        let field = of.fields.iter().find(|field| field.number == number).expect("prost encoded it");
        if rng.one_in(4) {
            out.extend(unknown_field(number, rng));
        }
        if of.name == "etcdserverpb.RequestOp" && number != REQUEST_TXN && rng.one_in(4) {
            out.extend(nested_op(*rng.pick(&[1, 200])));
        }
        match field.kind {
            Kind::Message(nested) => out.extend(delimited(number, &distort(contents, nested, rng))),
            _ => {
                let times = if field.repeated { 1 } else { 1 + rng.below(2) };
                out.extend(start[..start.len() - plain.len()].repeat(times));
            }
        }
    }
    if rng.one_in(2) {
        out.extend(unknown_field(1, rng));
    }
    out
}

/// Some members reject some of these, and others commit them. `known` is a field of the message.
fn unknown_field(known: u32, rng: &mut SeededRng) -> Vec<u8> {
    let mut out = Vec::new();
    let number = *rng.pick(&[15, 1000, (1 << 29) - 1]);
    match rng.weighted(&[6, 6, 3, 1, 1]) {
        0 => {
            encode_key(number, WireType::Varint, &mut out);
            encode_varint(rng.next_u64(), &mut out);
        }
        1 => {
            let length = *rng.pick(&[0, 3, 2000]);
            out = delimited(number, &rng.bytes(length));
        }
        2 => {
            let depth = *rng.pick(&[1, 2, 150]);
            for wire_type in [WireType::StartGroup, WireType::EndGroup] {
                (0..depth).for_each(|_| encode_key(number, wire_type, &mut out));
            }
        }
        3 => {
            encode_key(known, WireType::ThirtyTwoBit, &mut out);
            out.extend(rng.bytes(4));
        }
        // A number of more than 64 bits.
        _ => out.extend(b"\x78\xff\xff\xff\xff\xff\xff\xff\xff\xff\x7f"),
    }
    out
}
