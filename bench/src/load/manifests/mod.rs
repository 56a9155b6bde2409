//! Generates Kubernetes objects with the size, encoding and redundancy of real ones.
//!
//! An object is a function of the seed, its number and its version, in the API server's protobuf encoding. The pods of
//! one workload share their labels and spec. A new version changes only what a controller or a kubelet would change:
//! times, conditions, container statuses and `managedFields`.

mod pod;

use std::fmt::{self, Display, Formatter};
use std::io::Write;
use std::sync::LazyLock;

use prost::encoding::encode_varint;

use super::job::values::scramble;
use pod::{Workload, leaves};

pub(super) use pod::{POD_BYTES, RUNNING};

/// The number of pods in a workload. They have consecutive numbers.
pub(super) const REPLICAS: u64 = 20;
pub(super) const NAMESPACES: u64 = 97;
/// After this many workloads their specs repeat. That is more than 30 MB of pods, far outside a compressor's window.
const WORKLOADS: u64 = 256;
/// The creation time of the first objects, in Unix seconds.
const START_SECONDS: u64 = 1_770_000_000;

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

// Words, identifiers and hashes, each derived from a number.

static WORDS: LazyLock<Vec<&str>> = LazyLock::new(|| {
    let words = "account admin agent alert api archive audit auth backend backup batch billing broker bucket buffer \
        cache cart catalog channel checkout client cluster collector config consumer controller currency dashboard \
        database debug delivery discovery driver email endpoint engine exporter feature filter frontend gateway grpc \
        health history host identity image index ingress interval inventory invoice journal kafka leader ledger level \
        limit listener loader logging manager media memory metrics mirror mode monitor network notify operator order \
        partner payment pipeline policy pool postgres pricing primary producer profile proxy publisher query queue \
        ranking redis region registry render replica report retention retry review router runtime sample scheduler \
        schema search server session shard shipping source storage stream sync target tenant thread timeout token \
        topic tracing upload user vault video webhook window worker";
    words.split(' ').collect()
});

/// A hash of two numbers.
fn mix(one: u64, other: u64) -> u64 {
    scramble(
        one.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ other.wrapping_mul(0xd6e8_feb8_6659_fd93),
    )
}

fn word(one: u64, other: u64) -> &'static str {
    WORDS[(mix(one, other) % WORDS.len() as u64) as usize]
}

/// A random UUID.
#[derive(Clone, Copy)]
struct Uid(u64);

impl Display for Uid {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let (high, low) = (mix(self.0, 0), mix(self.0, 1));
        write!(f, "{:08x}-{:04x}-4{:03x}-", high >> 32, high >> 16 & 0xffff, high & 0xfff)?;
        write!(f, "{:04x}-{:012x}", low >> 50 | 0x8000, low & 0xffff_ffff_ffff)
    }
}

/// Looks like a SHA-256 in hexadecimal.
struct Digest(u64);

impl Display for Digest {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        (2..6).try_for_each(|part| write!(f, "{:016x}", mix(self.0, part)))
    }
}

/// The five characters that the API server appends to a generated name.
struct Suffix(u64);

impl Display for Suffix {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        const LETTERS: &[u8] = b"bcdfghjklmnpqrstvwxz2456789";
        let letter = |byte: &u8| char::from(LETTERS[usize::from(*byte) % LETTERS.len()]);
        mix(self.0, 6).to_le_bytes()[..5].iter().try_for_each(|byte| fmt::Write::write_char(f, letter(byte)))
    }
}

/// A writer of protobuf fields.
struct Message<'a>(&'a mut Vec<u8>);

impl Message<'_> {
    fn raw(&mut self, bytes: &[u8]) -> &mut Self {
        self.0.extend_from_slice(bytes);
        self
    }

    /// Appends text without a tag.
    fn print(&mut self, text: impl Display) -> &mut Self {
        write!(self.0, "{text}").expect("a Vec accepts all bytes");
        self
    }

    fn varint(&mut self, value: u64) -> &mut Self {
        encode_varint(value, self.0);
        self
    }

    fn number(&mut self, field: u64, value: u64) -> &mut Self {
        self.varint(field << 3).varint(value)
    }

    fn nested(&mut self, field: u64, write: impl FnOnce(&mut Self)) -> &mut Self {
        let start = self.varint(field << 3 | 2).raw(&[0]).0.len();
        write(self);
        let mut length = self.0.len() - start;
        for at in start - 1.. {
            if length < 0x80 {
                self.0[at] = length as u8;
                break;
            }
            self.0.insert(at, length as u8 | 0x80);
            length >>= 7;
        }
        self
    }

    fn text(&mut self, field: u64, text: impl Display) -> &mut Self {
        self.nested(field, |out| {
            out.print(text);
        })
    }

    /// A message of two strings, such as an entry of a map.
    fn pair(&mut self, field: u64, first: impl Display, second: impl Display) -> &mut Self {
        self.nested(field, |out| {
            out.text(1, first).text(2, second);
        })
    }

    /// An entry of a map of resource quantities.
    fn quantity(&mut self, field: u64, name: &str, amount: impl Display) -> &mut Self {
        self.nested(field, |out| {
            out.text(1, name).nested(2, |out| {
                out.text(1, amount);
            });
        })
    }

    fn time(&mut self, field: u64, seconds: u64) -> &mut Self {
        self.nested(field, |out| {
            out.number(1, seconds).number(2, 0);
        })
    }
}

// Nodes, their Leases, Events and ConfigMaps.

/// The kubelet's `nodeStatusMaxImages`.
const IMAGES: u64 = 50;
const NODE_CONDITIONS: [[&str; 4]; 4] = [
    ["MemoryPressure", "False", "KubeletHasSufficientMemory", "kubelet has sufficient memory available"],
    ["DiskPressure", "False", "KubeletHasNoDiskPressure", "kubelet has no disk pressure"],
    ["PIDPressure", "False", "KubeletHasSufficientPID", "kubelet has sufficient PID available"],
    ["Ready", "True", "KubeletReady", "kubelet is posting ready status"],
];
/// The Events in the life of a pod.
const REASONS: [&str; 6] = ["Scheduled", "Pulling", "Pulled", "Created", "Started", "Killing"];

impl Manifests {
    /// Most of a node is the list of its images. A new version has new heartbeat times.
    pub(super) fn node(&self, number: u64, version: u64, out: &mut Vec<u8>) {
        let (id, name) = (self.id("Node", number), format_args!("node-{number:06}"));
        let (created, changed) = (START_SECONDS + number, START_SECONDS + number + version * 300);
        let metadata = |out: &mut Message<'_>| {
            out.pair(11, "kubernetes.io/arch", "amd64").pair(11, "kubernetes.io/hostname", name);
            out.pair(11, "kubernetes.io/os", "linux").pair(11, "topology.kubernetes.io/zone", number % 3);
            managed_fields(out, "kubelet", changed, |json| {
                json.print(r#"{"f:status":{"f:conditions":{".":{}"#);
                for [kind, ..] in NODE_CONDITIONS {
                    json.print(format_args!(
                        r#","k:{{\"type\":\"{kind}\"}}":{{"f:lastHeartbeatTime":{{}}}}"#
                    ));
                }
                leaves(json.print("}"), "addresses allocatable capacity images nodeInfo").print("}}");
            });
        };
        let status = |out: &mut Message<'_>| {
            for field in [1, 2] {
                out.quantity(field, "cpu", 64).quantity(field, "ephemeral-storage", "500Gi");
                out.quantity(field, "memory", format_args!("263{:06}Ki", id % 9000))
                    .quantity(field, "pods", 110);
            }
            for [kind, status, reason, message] in NODE_CONDITIONS {
                out.nested(4, |out| {
                    out.text(1, kind).text(2, status).time(3, changed).time(4, created);
                    out.text(5, reason).text(6, message);
                });
            }
            out.pair(5, "InternalIP", format_args!("172.16.{}.{}", number / 256 % 256, number % 256));
            out.nested(7, |out| {
                out.text(1, format_args!("{:016x}{:016x}", mix(id, 7), mix(id, 8)));
                out.text(2, Uid(mix(id, 9))).text(3, Uid(mix(id, 10))).text(4, "6.1.0");
                out.text(5, "Debian GNU/Linux 12").text(6, "containerd://2.1.4").text(7, "v1.34.3");
            });
            // Nodes have most of their images in common.
            for workload in (0..IMAGES).map(|at| at + id % 8) {
                let container = &self.workload(workload).containers[0];
                out.nested(8, |out| {
                    out.text(1, &container.image_id)
                        .text(1, &container.image)
                        .number(2, mix(workload, 0) >> 36);
                });
            }
        };
        let identity = Identity { name: &name, namespace: &"", uid: Uid(id), created };
        object(out, ("v1", "Node"), &identity, metadata, |out| {
            out.nested(3, status);
        });
    }

    /// A node's Lease. A new version has a new `renewTime`.
    pub(super) fn lease(&self, number: u64, version: u64, out: &mut Vec<u8>) {
        let (id, node) = (self.id("Lease", number), Uid(self.id("Node", number)));
        let (name, changed) = (format_args!("node-{number:06}"), START_SECONDS + number % 10 + version * 10);
        let metadata = |out: &mut Message<'_>| {
            out.nested(13, |out| {
                out.text(1, "Node").text(3, name).text(4, node).text(5, "v1");
            });
            managed_fields(out, "kubelet", changed, |json| {
                json.print(r#"{"f:metadata":{"f:ownerReferences":{".":{},"k:{\"uid\":\""#).print(node);
                json.print(r#"\"}":{}}},"f:spec":{".":{}"#);
                leaves(json, "holderIdentity leaseDurationSeconds renewTime").print("}}");
            });
        };
        let created = START_SECONDS + number;
        let identity = Identity { name: &name, namespace: &"kube-node-lease", uid: Uid(id), created };
        object(out, ("coordination.k8s.io/v1", "Lease"), &identity, metadata, |out| {
            out.nested(2, |out| {
                out.text(1, name).number(2, 40).nested(4, |out| {
                    out.number(1, changed).number(2, mix(id, version) % 1_000_000 * 1000);
                });
            });
        });
    }

    /// Six consecutive Events are about one pod.
    pub(super) fn event(&self, number: u64, out: &mut Vec<u8>) {
        let (id, count) = (self.id("Event", number), REASONS.len() as u64);
        let (pod, reason) = (self.pod_of(number / count), REASONS[(number % count) as usize]);
        let (container, created) = (&pod.workload.containers[0], pod.created + number % count);
        let name = format_args!("{}.{:x}", pod.name, created * 1_000_000_000 + id % 1_000_000_000);
        let namespace = format_args!("namespace-{:02}", number % NAMESPACES);
        let metadata = |out: &mut Message<'_>| {
            managed_fields(out, "kubelet", created, |json| {
                let names = "firstTimestamp involvedObject lastTimestamp message reason reportingComponent source type";
                leaves(json.print(r#"{"f:count":{}"#), names).print("}");
            });
        };
        let identity = Identity { name: &name, namespace: &namespace, uid: Uid(id), created };
        object(out, ("v1", "Event"), &identity, metadata, |out| {
            out.nested(2, |out| {
                out.text(1, "Pod").text(2, namespace).text(3, &pod.name).text(4, Uid(pod.id)).text(5, "v1");
                out.text(6, number).text(7, format_args!("spec.containers{{{}}}", container.name));
            });
            out.text(3, reason)
                .text(4, format_args!("{reason} container with image \"{}\"", container.image));
            out.pair(5, "kubelet", format_args!("node-{:06}", pod.node)).time(6, created).time(7, created);
            out.number(8, 1).text(9, "Normal").text(14, "kubelet");
        });
    }

    /// A workload's configuration file. One in ten is large.
    pub(super) fn config_map(&self, number: u64, out: &mut Vec<u8>) {
        let (id, created) = (self.id("ConfigMap", number), START_SECONDS + number);
        let name = format_args!("{}-config", self.workload(number).name);
        let namespace = format_args!("namespace-{:02}", number % NAMESPACES);
        let metadata = |out: &mut Message<'_>| {
            managed_fields(out, "kubectl", created, |json| {
                json.print(r#"{"f:data":{".":{},"f:config.yaml":{}}}"#);
            });
        };
        let file = |out: &mut Message<'_>| {
            out.print(format_args!("checksum: {}\n", Digest(id)));
            for section in (0..if id.is_multiple_of(10) { 300 } else { 20 }).map(|at| mix(id, at)) {
                let [name, host, mode] = [0, 1, 2].map(|part| word(section, part));
                out.print(format_args!(
                    "- name: {name}\n  enabled: true\n  url: https://{host}.example.com/{name}\n"
                ));
                out.print(format_args!("  mode: {mode}\n  timeoutSeconds: {}\n", section % 120));
            }
        };
        let identity = Identity { name: &name, namespace: &namespace, uid: Uid(id), created };
        object(out, ("v1", "ConfigMap"), &identity, metadata, |out| {
            out.nested(2, |out| {
                out.text(1, "config.yaml").nested(2, file);
            });
        });
    }
}

#[cfg(test)]
mod tests;
