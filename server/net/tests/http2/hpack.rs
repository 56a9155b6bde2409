//! The examples of RFC 7541, Appendix C, invalid blocks, and generated blocks against a model of the table.

use harness::test_size::sized;
use net::http2::hpack::{DecodeError, Decoded, Decoder, Encoder, write_literal};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use crate::random_encoder::{RandomEncoder, huffman};
use crate::wire::{Field, fields, hex};

const MAX_LIST_BYTES: usize = 64 << 10;

fn decode(decoder: &mut Decoder, block: &[u8]) -> Result<(Vec<Field>, Decoded), DecodeError> {
    let mut all = Vec::new();
    let decoded = decoder.decode(block, |name, value| all.push(Field::new(name, value)))?;
    Ok((all, decoded))
}

/// Reads the dynamic table through its indexes, newest first.
fn table(decoder: &mut Decoder) -> Vec<Field> {
    (62..127).map_while(|index| decode(decoder, &[0x80 | index]).ok()?.0.pop()).collect()
}

/// Each step is a block, its fields, and the table after it.
fn check_sequence(table_size_update: &str, steps: &[(&str, &str, &str)]) {
    let mut decoder = Decoder::new(MAX_LIST_BYTES);
    assert_eq!(decode(&mut decoder, &hex(table_size_update)).map(|(fields, _)| fields), Ok(vec![]));
    for (block, expected, entries) in steps {
        assert_eq!(
            decode(&mut decoder, &hex(block)).map(|(fields, _)| fields),
            Ok(fields(expected)),
            "{block}"
        );
        assert_eq!(table(&mut decoder), fields(entries), "{block}");
    }
}

#[test]
fn decodes_each_representation() {
    let custom = "custom-key=custom-header";
    check_sequence("", &[("400a637573746f6d2d6b65790d637573746f6d2d686561646572", custom, custom)]);
    check_sequence("", &[("040c2f73616d706c652f70617468", ":path=/sample/path", "")]);
    check_sequence("", &[("100870617373776f726406736563726574", "password=secret", "")]);
    check_sequence("", &[("82", ":method=GET", "")]);
}

#[test]
fn decodes_the_requests_of_the_standard() {
    let plain = [
        "828684410f7777772e6578616d706c652e636f6d",
        "828684be58086e6f2d6361636865",
        "828785bf400a637573746f6d2d6b65790c637573746f6d2d76616c7565",
    ];
    let coded = [
        "828684418cf1e3c2e5f23a6ba0ab90f4ff",
        "828684be5886a8eb10649cbf",
        "828785bf408825a849e95ba97d7f8925a849e95bb8e8b4bf",
    ];
    let (host, cache, custom) =
        (":authority=www.example.com", "cache-control=no-cache", "custom-key=custom-value");
    for [first, second, third] in [plain, coded] {
        let steps = [
            (first, &*format!(":method=GET|:scheme=http|:path=/|{host}"), host),
            (second, &format!(":method=GET|:scheme=http|:path=/|{host}|{cache}"), &format!("{cache}|{host}")),
            (
                third,
                &format!(":method=GET|:scheme=https|:path=/index.html|{host}|{custom}"),
                &format!("{custom}|{cache}|{host}"),
            ),
        ];
        check_sequence("", &steps);
    }
}

/// The table has 256 bytes, so entries are evicted.
#[test]
fn decodes_the_responses_of_the_standard() {
    let plain = [
        "4803333032580770726976617465611d4d6f6e2c203231204f637420323031332032303a31333a323120474d546e1768747470733a2f2f\
         7777772e6578616d706c652e636f6d",
        "4803333037c1c0bf",
        "88c1611d4d6f6e2c203231204f637420323031332032303a31333a323220474d54c05a04677a69707738666f6f3d4153444a4b48514b42\
         5a584f5157454f50495541585157454f49553b206d61782d6167653d333630303b2076657273696f6e3d31",
    ];
    let coded = [
        "488264025885aec3771a4b6196d07abe941054d444a8200595040b8166e082a62d1bff6e919d29ad171863c78f0b97c8e9ae82ae43d3",
        "4883640effc1c0bf",
        "88c16196d07abe941054d444a8200595040b8166e084a62d1bffc05a839bd9ab77ad94e7821dd7f2e6c7b335dfdfcd5b3960d5af27087f\
         3672c1ab270fb5291f9587316065c003ed4ee5b1063d5007",
    ];
    let (cache, place) = ("cache-control=private", "location=https://www.example.com");
    let (date, later) = ("date=Mon, 21 Oct 2013 20:13:21 GMT", "date=Mon, 21 Oct 2013 20:13:22 GMT");
    let (gzip, cookie) =
        ("content-encoding=gzip", "set-cookie=foo=ASDJKHQKBZXOQWEOPIUAXQWEOIU; max-age=3600; version=1");
    for [first, second, third] in [plain, coded] {
        let steps = [
            (
                first,
                &*format!(":status=302|{cache}|{date}|{place}"),
                &*format!("{place}|{date}|{cache}|:status=302"),
            ),
            (
                second,
                &format!(":status=307|{cache}|{date}|{place}"),
                &format!(":status=307|{place}|{date}|{cache}"),
            ),
            (
                third,
                &format!(":status=200|{cache}|{later}|{place}|{gzip}|{cookie}"),
                &format!("{cookie}|{gzip}|{later}"),
            ),
        ];
        check_sequence("3fe101", &steps);
    }
}

#[test]
fn an_insertion_can_evict_its_own_name_or_the_whole_table() {
    // The table has 40 bytes, which is one entry of at most eight.
    let steps = [
        ("4001610162", "a=b", "a=b"),
        ("7e0163", "a=c", "a=c"),
        ("7e0731323334353637", "a=1234567", "a=1234567"),
        ("7e083132333435363738", "a=12345678", ""),
        ("4001610162", "a=b", "a=b"),
        ("203fe11f", "", ""),
    ];
    check_sequence("3f09", &steps);
}

/// Each of these is also a case of `conformance`.
pub(crate) const INVALID_BLOCKS: &[(&str, &str, DecodeError)] = &[
    ("index 0", "80", DecodeError::Index),
    ("an index beyond the tables", "be", DecodeError::Index),
    ("a name beyond the tables, to be indexed", "7e0161", DecodeError::Index),
    ("a name beyond the tables", "0f2f0161", DecodeError::Index),
    ("an integer of 35 bits", "ffffffffff7f", DecodeError::Number),
    ("an integer without end", "7f", DecodeError::Short),
    ("a string longer than the block", "400561", DecodeError::Short),
    ("a name without a value", "400161", DecodeError::Short),
    ("a table above the limit", "3fe21f", DecodeError::Resize),
    ("a size update after a field", "8820", DecodeError::Resize),
    ("EOS in a string", "0884ffffffff", DecodeError::Huffman),
    ("eight or more bits of padding", "08821fff", DecodeError::Huffman),
    ("padding with a zero", "08811e", DecodeError::Huffman),
];

#[test]
fn rejects_invalid_blocks() {
    for (what, block, error) in INVALID_BLOCKS {
        assert_eq!(decode(&mut Decoder::new(MAX_LIST_BYTES), &hex(block)), Err(*error), "{what}");
    }
}

#[test]
fn decodes_every_pair_of_huffman_codes() {
    let mut decoder = Decoder::new(MAX_LIST_BYTES);
    for pair in (0..=u16::MAX).map(u16::to_be_bytes) {
        let coded = huffman(&pair);
        let block = [&[0x04, 0x80 | coded.len() as u8][..], &coded].concat();
        assert_eq!(decode(&mut decoder, &block).unwrap().0, [Field::new(b":path", &pair)]);
    }
}

#[test]
fn skips_fields_beyond_the_limit_and_keeps_the_table() {
    // Two fields of 34 bytes fit exactly.
    let mut decoder = Decoder::new(68);
    let (all, decoded) = decode(&mut decoder, &hex("4001610162be")).unwrap();
    assert_eq!((all.len(), decoded.is_too_large), (2, false));
    let (all, decoded) = decode(&mut decoder, &hex("bebebe4001630164")).unwrap();
    assert_eq!((all.len(), decoded.is_too_large), (2, true));
    assert_eq!(table(&mut decoder), fields("c=d|a=b"));
}

#[test]
fn generated_blocks_decode_to_their_fields_and_repeat_within_a_generation() {
    let seed = harness::test_size::seed(7541);
    println!("seed {seed}");
    let mut random = ChaCha8Rng::seed_from_u64(seed);
    let (mut encoder, mut decoder) = (RandomEncoder::default(), Decoder::new(MAX_LIST_BYTES));
    let (mut cached, mut repeats) = (None::<(u64, Vec<u8>, Vec<Field>)>, 0);
    for _ in 0..sized(2000, 20_000) {
        let field = |_| {
            let length =
                [0, 1, 10, 300, 2000, 4063, 4064][random.random_range(0..7) / random.random_range(1..4)];
            Field::new(&[b'a' + random.random_range(0..5u8)], &vec![random.random_range(30..33); length])
        };
        let expected: Vec<Field> = (0..2).map(field).collect();
        let block = encoder.encode(&expected, &mut random);
        let (all, decoded) = decode(&mut decoder, &block).unwrap();
        assert_eq!(all, expected);
        if let Some((_, block, all)) = cached.as_ref().filter(|cached| cached.0 == decoder.generation()) {
            assert_eq!(&decode(&mut decoder, block).unwrap().0, all);
            repeats += 1;
        }
        if !decoded.changed_table {
            cached = Some((decoder.generation(), block, all));
        }
    }
    assert!(repeats > sized(100, 1000), "{repeats}");
}

#[test]
fn literals_do_not_use_the_dynamic_table() {
    let expected = fields(":status=200|:status=431|grpc-message=no");
    let mut block = Vec::new();
    Encoder::new().begin(&mut block);
    expected.iter().for_each(|field| write_literal(&field.name, &field.value, &mut block));
    let (all, decoded) = decode(&mut Decoder::new(MAX_LIST_BYTES), &block).unwrap();
    assert_eq!((all, decoded.changed_table), (expected, false));
}
