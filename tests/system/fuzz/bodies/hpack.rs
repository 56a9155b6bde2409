//! HPACK header blocks.

use net::http2::hpack::{Decoder, Encoder};

type Fields = Vec<(Vec<u8>, Vec<u8>)>;

const MAX_LIST_BYTES: usize = 1000;

pub(crate) fn examples() -> Vec<Vec<u8>> {
    vec![
        b"\x11\x82\x86\x84\x41\x8c\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff\x04\x82\x86\x84\xbe"
            .to_vec(),
        b"\x07\x3f\x29\x40\x01a\x01b\x07\x7e\x01c\x7e\x01d\xbf\x0a\x10\x01x\x01y\x0f\x2f\x01z\xbe".to_vec(),
    ]
}

/// The input is a sequence of blocks, each after one byte with its length. The fields stay within the limit and survive
/// our encoder, and a block that leaves the table unchanged decodes to the same fields again.
pub(crate) fn blocks(mut input: &[u8]) {
    let mut decoder = Decoder::new(MAX_LIST_BYTES);
    let (mut encoder, mut peer) = (Encoder::new(), Decoder::new(MAX_LIST_BYTES));
    while let Some(length) = input.split_off_first()
        && let Some(block) = input.split_off(..input.len().min(usize::from(*length)))
        && let Some((fields, changed_table)) = decode(&mut decoder, block)
    {
        assert!(
            fields.iter().map(|(name, value)| name.len() + value.len() + 32).sum::<usize>() <= MAX_LIST_BYTES
        );
        if !changed_table {
            assert_eq!(decode(&mut decoder, block), Some((fields.clone(), false)));
        }
        let mut encoded = Vec::new();
        encoder.limit(if length % 8 == 0 { input.len() } else { usize::MAX });
        encoder.begin(&mut encoded);
        fields.iter().for_each(|(name, value)| encoder.field(name, value, &mut encoded));
        assert_eq!(decode(&mut peer, &encoded).map(|(fields, _)| fields), Some(fields));
    }
}

/// The fields, and whether the block has changed the table.
fn decode(decoder: &mut Decoder, block: &[u8]) -> Option<(Fields, bool)> {
    let mut fields = Vec::new();
    let decoded = decoder.decode(block, |name, value| fields.push((name.to_vec(), value.to_vec()))).ok()?;
    Some((fields, decoded.changed_table))
}
