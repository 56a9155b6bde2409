//! Generates Kubernetes objects with the size, encoding and redundancy of real ones.
//!
//! An object is a function of the seed, its number and its version, in the API server's protobuf encoding. The pods of
//! one workload share their labels and spec. A new version changes only what a controller or a kubelet would change:
//! times, conditions, container statuses and `managedFields`.

mod message;
mod other_kinds;
mod pod;
mod words;
mod workload;

use std::fmt::Display;

use message::Message;
use words::{Uid, mix};
use workload::Workload;

pub(super) use pod::{POD_BYTES, RUNNING};

/// The number of pods in a workload. They have consecutive numbers.
pub(super) const REPLICAS: u64 = 20;
pub(super) const NAMESPACES: u64 = 97;
/// After this many workloads their specs repeat. That is more than 30 MB of pods, far outside a compressor's window.
const WORKLOADS: u64 = 256;

/// The generator. Each method appends one object to `out`.
pub(super) struct Manifests {
    seed: u64,
    workloads: Vec<Workload>,
}

/// The metadata that every object has.
struct Identity<'a> {
    name: &'a dyn Display,
    namespace: &'a dyn Display,
    uid: Uid,
    created: u64,
}

impl Manifests {
    pub(super) fn new(seed: u64) -> Manifests {
        let seed = mix(seed, 0);
        Manifests { seed, workloads: (0..WORKLOADS).map(|number| Workload::new(mix(seed, number))).collect() }
    }

    fn workload(&self, number: u64) -> &Workload {
        &self.workloads[(number % WORKLOADS) as usize]
    }

    /// The source of an object's random fields.
    fn id(&self, kind: &str, number: u64) -> u64 {
        mix(kind.bytes().fold(self.seed, |id, byte| id.rotate_left(8) ^ u64::from(byte)), number)
    }
}

/// Appends an object in the API server's envelope. `metadata` adds to the common metadata, and `body` follows it.
fn object(
    out: &mut Vec<u8>,
    (api_version, kind): (&str, &str),
    identity: &Identity<'_>,
    metadata: impl FnOnce(&mut Message<'_>),
    body: impl FnOnce(&mut Message<'_>),
) {
    let mut envelope = Message(out);
    envelope.raw(b"k8s\0").pair(1, api_version, kind).nested(2, |object| {
        object.nested(1, |out| {
            let Identity { name, namespace, uid, created } = identity;
            metadata(out.text(1, name).text(3, namespace).text(5, uid).number(7, 1).time(8, *created));
        });
        body(object);
    });
    envelope.text(3, "").text(4, "");
}

/// Appends an entry of `managedFields`. `fields` writes its JSON.
fn managed_fields(out: &mut Message<'_>, manager: &str, seconds: u64, fields: impl FnOnce(&mut Message<'_>)) {
    out.nested(17, |out| {
        out.text(1, manager).text(2, "Update").text(3, "v1").time(4, seconds).text(6, "FieldsV1");
        out.nested(7, |out| {
            out.nested(1, fields);
        });
    });
}

#[cfg(test)]
mod tests;
