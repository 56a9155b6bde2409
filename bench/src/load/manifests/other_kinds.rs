//! Nodes, their Leases, Events and ConfigMaps.

use super::message::Message;
use super::words::{Digest, Uid, mix, word};
use super::workload::leaves;
use super::{Identity, Manifests, NAMESPACES, managed_fields, object};

/// The creation time of the first objects, in Unix seconds.
pub(super) const START_SECONDS: u64 = 1_770_000_000;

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
    pub(in crate::load) fn node(&self, number: u64, version: u64, out: &mut Vec<u8>) {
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
    pub(in crate::load) fn lease(&self, number: u64, version: u64, out: &mut Vec<u8>) {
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
    pub(in crate::load) fn event(&self, number: u64, out: &mut Vec<u8>) {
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
    pub(in crate::load) fn config_map(&self, number: u64, out: &mut Vec<u8>) {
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
