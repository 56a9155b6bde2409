//! Pods. Version 0 is pending, 1 is bound to a node, 2 is starting, and from [`RUNNING`] on its readiness alternates.

use super::message::Message;
use super::other_kinds::START_SECONDS;
use super::words::{Digest, Suffix, Uid, mix};
use super::workload::{Workload, leaves};
use super::{Identity, Manifests, NAMESPACES, REPLICAS, managed_fields, object};

/// The bounds of a pod's size.
pub(in crate::load) const POD_BYTES: (usize, usize) = (3_000, 20_000);
/// The first version in which a pod is ready.
pub(in crate::load) const RUNNING: u64 = 3;
const BOUND: u64 = 1;
const STARTING: u64 = 2;
const NODES: u64 = 5000;
const CONDITIONS: [&str; 5] =
    ["PodScheduled", "Initialized", "PodReadyToStartContainers", "ContainersReady", "Ready"];

pub(super) struct Pod<'a> {
    pub(super) workload: &'a Workload,
    pub(super) name: String,
    pub(super) id: u64,
    pub(super) node: u64,
    pub(super) created: u64,
    /// The source of its ReplicaSet's random fields.
    owner: u64,
}

impl Manifests {
    pub(super) fn pod_of(&self, number: u64) -> Pod<'_> {
        let (id, owner) = (self.id("Pod", number), self.id("ReplicaSet", number / REPLICAS));
        let workload = self.workload(number / REPLICAS);
        let name = format!("{}-{:010x}-{}", workload.name, owner >> 24, Suffix(id));
        Pod { workload, name, id, node: id % NODES, created: START_SECONDS + number / 4, owner }
    }

    pub(in crate::load) fn pod(&self, number: u64, version: u64, out: &mut Vec<u8>) {
        let pod = self.pod_of(number);
        let namespace = format_args!("namespace-{:02}", number % NAMESPACES);
        let identity =
            Identity { name: &pod.name, namespace: &namespace, uid: Uid(pod.id), created: pod.created };
        let body = |out: &mut Message<'_>| {
            out.nested(2, |out| pod.spec(version, out)).nested(3, |out| pod.status(version, out));
        };
        object(out, ("v1", "Pod"), &identity, |out| pod.metadata(version, out), body);
    }
}

impl Pod<'_> {
    /// When a version was written.
    fn changed(&self, version: u64) -> u64 {
        self.created + version * 30 + mix(self.id, version) % 30
    }

    fn metadata(&self, version: u64, out: &mut Message<'_>) {
        let (hash, uid) = (self.owner >> 24, Uid(self.owner));
        let owner = format_args!("{}-{hash:010x}", self.workload.name);
        out.text(2, format_args!("{owner}-")).pair(11, "pod-template-hash", format_args!("{hash:010x}"));
        out.raw(&self.workload.metadata).nested(13, |out| {
            out.text(1, "ReplicaSet")
                .text(3, owner)
                .text(4, uid)
                .text(5, "apps/v1")
                .number(6, 1)
                .number(7, 1);
        });
        managed_fields(out, "kube-controller-manager", self.created, |json| {
            json.print(format_args!(
                r#"{{"f:metadata":{{"f:ownerReferences":{{"k:{{\"uid\":\"{uid}\"}}":{{}}}},"#
            ));
            json.raw(&self.workload.fields);
        });
        if version >= STARTING {
            managed_fields(out, "kubelet", self.changed(version), |json| {
                json.print(r#"{"f:status":{"f:conditions":{".":{}"#);
                for kind in &CONDITIONS[1..] {
                    json.print(r#","k:{\"type\":\""#)
                        .print(kind)
                        .print(r#"\"}":{".":{},"f:lastProbeTime":{},"#);
                    json.print(r#""f:lastTransitionTime":{},"f:status":{},"f:type":{}}"#);
                }
                leaves(json.print("}"), "containerStatuses hostIP hostIPs phase podIP podIPs startTime")
                    .print("}}");
            });
        }
    }

    fn spec(&self, version: u64, out: &mut Message<'_>) {
        let volume = format!("kube-api-access-{}", Suffix(!self.id));
        out.nested(1, |out| {
            out.text(1, &volume).nested(2, |out| {
                out.nested(26, |out| {
                    out.raw(PROJECTED_SOURCES).number(2, 0o644);
                });
            });
        });
        for container in &self.workload.containers {
            out.nested(2, |out| {
                out.raw(&container.spec).nested(9, |out| {
                    out.text(1, &volume)
                        .number(2, 1)
                        .text(3, "/var/run/secrets/kubernetes.io/serviceaccount");
                });
            });
        }
        let account = &self.workload.name;
        out.text(3, "Always").number(4, 30).text(6, "ClusterFirst").text(8, account).text(9, account);
        if version >= BOUND {
            out.text(10, format_args!("node-{:06}", self.node));
        }
        out.text(19, "default-scheduler");
        for taint in ["node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable"] {
            out.nested(22, |out| {
                out.text(1, taint).text(2, "Exists").text(3, "").text(4, "NoExecute").number(5, 300);
            });
        }
        out.number(25, 0).number(30, 1).text(31, "PreemptLowerPriority");
    }

    fn status(&self, version: u64, out: &mut Message<'_>) {
        let is_ready = version >= RUNNING && (version - RUNNING).is_multiple_of(2);
        out.text(1, if version >= RUNNING { "Running" } else { "Pending" }).text(9, "Burstable");
        let count = if version >= STARTING { CONDITIONS.len() } else { version as usize };
        for (kind, at) in CONDITIONS[..count].iter().zip(BOUND..) {
            let (is_true, changed) = if at < RUNNING { (true, at) } else { (is_ready, version) };
            out.nested(2, |out| {
                out.text(1, kind).text(2, if is_true { "True" } else { "False" }).text(3, "");
                out.time(4, self.changed(changed)).text(5, if is_true { "" } else { "ContainersNotReady" });
            });
        }
        if version < STARTING {
            return;
        }
        let [high, low] = [self.node / 256, self.node % 256];
        out.text(5, format_args!("172.16.{high}.{low}")).time(7, self.changed(STARTING));
        if version >= RUNNING {
            out.text(6, format_args!("10.{high}.{low}.{}", self.id >> 56));
        }
        for (container, at) in self.workload.containers.iter().zip(100..) {
            out.nested(8, |out| {
                out.text(1, container.name).number(4, is_ready.into()).number(5, 0).text(6, &container.image);
                out.nested(2, |state| {
                    if version < RUNNING {
                        state.pair(1, "ContainerCreating", "");
                    } else {
                        state.nested(2, |running| {
                            running.time(1, self.changed(RUNNING));
                        });
                    }
                });
                if version >= RUNNING {
                    out.text(7, &container.image_id);
                    out.text(8, format_args!("containerd://{}", Digest(mix(self.id, at))));
                }
            });
        }
    }
}

/// The sources of the service account's volume: a token, the CA and the namespace.
const PROJECTED_SOURCES: &[u8] = b"\n\x0e\"\x0c\n\x00\x10\x97\x1c\x1a\x05token\
    \n(\x1a&\n\x12\n\x10kube-root-ca.crt\x12\x10\n\x06ca.crt\x12\x06ca.crt\
    \n)\x12'\n%\n\tnamespace\x12\x18\n\x02v1\x12\x12metadata.namespace";
