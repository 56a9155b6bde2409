//! Marks node ports as allocated in the API server's bitmap. The API server repairs the bitmap only every three minutes,
//! and could give the port of a restored Service to another one meanwhile.

use std::collections::BTreeSet;

use prost::Message as _;

pub(super) const NODE_PORTS_PATH: &str = "ranges/servicenodeports";
const MAGIC: &[u8] = b"k8s\0";

/// Kubernetes' `runtime.Unknown`.
#[derive(prost::Message)]
struct Envelope {
    #[prost(bytes = "vec", optional, tag = "1")]
    type_meta: Option<Vec<u8>>,
    #[prost(message, optional, tag = "2")]
    raw: Option<RangeAllocation>,
    #[prost(string, optional, tag = "3")]
    content_encoding: Option<String>,
    #[prost(string, optional, tag = "4")]
    content_type: Option<String>,
}

#[derive(prost::Message)]
struct RangeAllocation {
    #[prost(bytes = "vec", optional, tag = "1")]
    metadata: Option<Vec<u8>>,
    /// Such as `30000-32767`.
    #[prost(string, tag = "2")]
    range: String,
    /// A big-endian number, whose lowest bit is the first port.
    #[prost(bytes = "vec", optional, tag = "3")]
    data: Option<Vec<u8>>,
}

/// The bitmap with these ports added. `None` if it is encrypted, or has anything that this would not preserve.
pub(super) fn allocate_node_ports(value: &[u8], ports: &BTreeSet<u64>) -> Option<Vec<u8>> {
    let encoded = value.strip_prefix(MAGIC)?;
    let mut envelope =
        Envelope::decode(encoded).ok().filter(|envelope| envelope.encode_to_vec() == encoded)?;
    let allocation = envelope.raw.as_mut()?;
    let (first, last) = allocation.range.split_once('-')?;
    let range = u64::from(first.parse::<u16>().ok()?)..=u64::from(last.parse::<u16>().ok()?);
    let bitmap = allocation.data.get_or_insert_default();
    bitmap.reverse();
    for port in ports.iter().filter(|port| range.contains(port)) {
        let bit = (port - range.start()) as usize;
        bitmap.resize(bitmap.len().max(bit / 8 + 1), 0);
        bitmap[bit / 8] |= 1 << (bit % 8);
    }
    bitmap.reverse();
    Some([MAGIC, &envelope.encode_to_vec()].concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_changed_byte_is_rejected_or_gives_a_valid_bitmap() {
        let valid = b"k8s\0\x12\x10\x12\x0b30000-32767\x1a\x01\x02";
        let ports = BTreeSet::from([0, 30_008, u64::MAX]);
        assert_eq!(
            allocate_node_ports(valid, &ports).unwrap(),
            b"k8s\0\x12\x11\x12\x0b30000-32767\x1a\x02\x01\x02"
        );
        for at in 0..valid.len() {
            for byte in 0..=u8::MAX {
                let mut value = *valid;
                value[at] = byte;
                if let Some(once) = allocate_node_ports(&value, &ports) {
                    assert_eq!(allocate_node_ports(&once, &ports), Some(once));
                }
            }
        }
    }
}
