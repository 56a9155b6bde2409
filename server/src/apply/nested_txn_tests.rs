//! Tests of deeply nested transactions.

use api::etcdserverpb::request_op::Request;
use api::etcdserverpb::{PutResponse, RequestOp};
use bytes::{Buf, Bytes};
use prost::Message;
use prost::encoding::{WireType, decode_key, decode_varint};
use state::kv::Operation;
use state::testing::nest;

use super::Ticket;
use super::test_fixture::Fixture;
use super::tests::{put, read};

// Fields of TxnResponse and ResponseOp.
const HEADER: u32 = 1;
const SUCCEEDED: u32 = 2;
const RESPONSES: u32 = 3;
const RESPONSE_PUT: u32 = 2;
const RESPONSE_TXN: u32 = 4;

/// Decodes the next field into its number and contents.
fn field(bytes: &mut Bytes) -> (u32, Bytes) {
    let (number, wire_type) = decode_key(bytes).expect("a field");
    let value = decode_varint(bytes).expect("a number") as usize;
    match wire_type {
        WireType::LengthDelimited => (number, bytes.split_to(value)),
        _ => (number, Bytes::from(vec![value as u8])),
    }
}

/// Unpacks a response level by level, down to the innermost put.
fn unpack(mut response: Bytes, levels: usize) -> PutResponse {
    for level in 0..=levels {
        let (number, header) = field(&mut response);
        assert_eq!(
            (number, header.is_empty()),
            (HEADER, level > 0),
            "only the outermost header says something"
        );
        assert_eq!(field(&mut response), (SUCCEEDED, Bytes::from_static(&[1])), "level {level}");
        let (number, mut only) = field(&mut response);
        assert_eq!((number, response.has_remaining()), (RESPONSES, false), "level {level}");
        let (number, contents) = field(&mut only);
        assert_eq!(number, if level == levels { RESPONSE_PUT } else { RESPONSE_TXN }, "level {level}");
        response = contents;
    }
    PutResponse::decode(response).expect("the response of a put")
}

#[test]
fn executes_deep_nesting_on_a_small_stack() {
    let mut fixture = Fixture::new();
    let put = RequestOp { request: Some(Request::RequestPut(put("a", "1"))) };
    std::thread::scope(|scope| {
        // A recursive function would need a few hundred bytes of stack for each level.
        let thread = std::thread::Builder::new().stack_size(256 << 10);
        let work = || {
            for levels in [0, 1, 9, 5000, 20_000] {
                let call = fixture.call();
                fixture.apply(Operation::Txn, &nest(levels, &put), Some(Ticket::Call(call)));
                let (_, response) = fixture.end_batch().pop().expect("a response");
                let response = unpack(response.expect("success"), levels);
                assert_eq!(response.header.map(|header| header.revision), Some(fixture.view().revision()));
            }
        };
        thread.spawn_scoped(scope, work).expect("a thread").join().expect("no panic");
    });
    let kv = read(&fixture, &api::etcdserverpb::RangeRequest { key: "a".into(), ..Default::default() }).kvs;
    assert_eq!(kv[0].version, 5);
}
