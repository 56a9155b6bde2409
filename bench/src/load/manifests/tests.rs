use std::io::Write;

use prost::Message;

use super::*;

/// The fields of `runtime.Unknown`, and of the object in it, that all kinds have.
#[derive(Message)]
struct Envelope {
    #[prost(message, required, tag = "2")]
    object: Object,
}

#[derive(Message)]
struct Object {
    #[prost(message, required, tag = "1")]
    metadata: Metadata,
}

#[derive(Message)]
struct Metadata {
    #[prost(string, tag = "5")]
    uid: String,
    #[prost(message, repeated, tag = "17")]
    managed_fields: Vec<ManagedFields>,
}

#[derive(Message)]
struct ManagedFields {
    #[prost(message, required, tag = "7")]
    fields: Fields,
}

#[derive(Message)]
struct Fields {
    #[prost(string, tag = "1")]
    json: String,
}

fn generated(write: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut out = Vec::new();
    write(&mut out);
    out
}

#[test]
fn objects_are_protobuf_with_distinct_uids_and_valid_managed_fields() {
    let (manifests, mut uids) = (Manifests::new(1), std::collections::HashSet::new());
    for number in (0..40).map(|step| step * 21) {
        let objects = [
            generated(|out| manifests.pod(number, number % 5, out)),
            generated(|out| manifests.node(number, 1, out)),
            generated(|out| manifests.lease(number, 1, out)),
            generated(|out| manifests.event(number, out)),
            generated(|out| manifests.config_map(number, out)),
        ];
        for object in objects {
            let metadata = Envelope::decode(object.strip_prefix(b"k8s\0").unwrap()).unwrap().object.metadata;
            assert!(
                metadata.uid.len() == 36 && uids.insert(metadata.uid) && !metadata.managed_fields.is_empty()
            );
            for ManagedFields { fields: Fields { json } } in metadata.managed_fields {
                assert!(serde_json::from_str::<serde_json::Value>(&json).is_ok(), "{json}");
            }
        }
    }
}

#[test]
fn pods_have_real_sizes_and_every_version_differs() {
    let manifests = Manifests::new(1);
    for number in (0..WORKLOADS).map(|workload| workload * REPLICAS) {
        let versions: Vec<_> =
            (0..6).map(|version| generated(|out| manifests.pod(number, version, out))).collect();
        assert!(versions.windows(2).all(|pair| pair[0] != pair[1]));
        assert!(versions.iter().all(|pod| (POD_BYTES.0..=POD_BYTES.1).contains(&pod.len())), "{number}");
    }
}

/// A recording of a real control plane shrinks 2.7 times value by value, and 25 times as a stream.
#[test]
fn pods_compress_like_real_objects() {
    let (manifests, mut stream) = (Manifests::new(1), zstd::Encoder::new(Vec::new(), 1).unwrap());
    let (mut plain, mut alone) = (0, 0);
    for number in 0..600 {
        let pod = generated(|out| manifests.pod(number, RUNNING, out));
        stream.write_all(&pod).and_then(|()| stream.flush()).unwrap();
        plain += pod.len();
        alone += zstd::bulk::compress(&pod, 1).unwrap().len();
    }
    let [alone, together] = [alone, stream.finish().unwrap().len()].map(|bytes| plain as f64 / bytes as f64);
    assert!((2.4..3.0).contains(&alone) && (18.0..28.0).contains(&together), "{alone} {together}");
}
