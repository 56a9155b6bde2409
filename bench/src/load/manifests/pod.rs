//! Pods. Version 0 is pending, 1 is bound to a node, 2 is starting, and from [`RUNNING`] on its readiness alternates.

use super::{
    Digest, Identity, Manifests, Message, NAMESPACES, REPLICAS, START_SECONDS, Suffix, Uid, managed_fields,
    mix, object, word,
};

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

// What the pods of one workload share, encoded once.

pub(super) struct Workload {
    pub(super) name: String,
    /// The labels and annotations.
    pub(super) metadata: Vec<u8>,
    /// The controller's `managedFields` for the metadata and the containers. They repeat every name.
    pub(super) fields: Vec<u8>,
    pub(super) containers: Vec<Container>,
}

pub(super) struct Container {
    pub(super) name: &'static str,
    pub(super) image: String,
    pub(super) image_id: String,
    /// All fields but the mount of the service account, whose name differs in each pod.
    pub(super) spec: Vec<u8>,
}

impl Workload {
    pub(super) fn new(seed: u64) -> Workload {
        let name = format!("{}-{}", word(seed, 0), word(seed, 1));
        let (mut metadata, mut fields) = (Vec::new(), Vec::new());
        let (mut out, mut json) = (Message(&mut metadata), Message(&mut fields));
        json.print(r#""f:generateName":{},"f:labels":{".":{}"#);
        for (label, at) in ["component", "instance", "managed-by", "name", "part-of"].into_iter().zip(2..) {
            out.pair(
                11,
                format_args!("app.kubernetes.io/{label}"),
                format_args!("{name}-{}", word(seed, at)),
            );
            json.print(format_args!(r#","f:app.kubernetes.io/{label}":{{}}"#));
        }
        out.pair(12, "checksum/config", Digest(seed));
        json.print(r#"},"f:annotations":{".":{},"f:checksum/config":{}"#);
        for at in 0..2 + seed % 6 {
            let [domain, key, value] = [10, 20, 30].map(|part| word(seed, part + at));
            out.pair(12, format_args!("{domain}.example.com/{key}"), value);
            json.print(format_args!(r#","f:{domain}.example.com/{key}":{{}}"#));
        }
        json.print(r#"}},"f:spec":{"f:containers":{".":{}"#);
        // Most pods have one container.
        let count = [1, 1, 1, 1, 1, 2, 2, 3][(mix(seed, 40) % 8) as usize];
        let containers = (0..count).map(|at| Container::new(mix(seed, 41 + at), &name, &mut json)).collect();
        json.print("}");
        let rest = "dnsPolicy enableServiceLinks restartPolicy schedulerName securityContext serviceAccount \
                    serviceAccountName terminationGracePeriodSeconds";
        leaves(&mut json, rest).print("}}");
        Workload { name, metadata, fields, containers }
    }
}

impl Container {
    fn new(seed: u64, workload: &str, json: &mut Message<'_>) -> Container {
        let (name, port, mut spec) = (word(seed, 0), 1024 + seed % 9000, Vec::new());
        let repository = format!("registry.example/{workload}/{name}");
        let image = format!("{repository}:v{}.{}.{}", seed % 4, seed % 31, seed % 7);
        let mut out = Message(&mut spec);
        out.text(1, name).text(2, &image);
        for at in 0..mix(seed, 1) % 8 {
            let (first, second, value) = (word(seed, 10 + at), word(seed, 20 + at), mix(seed, 30 + at) % 500);
            out.text(4, format_args!("--{first}.{second}={value}"));
        }
        out.nested(6, |out| {
            out.text(1, "http").number(2, 0).number(3, port).text(4, "TCP");
        });
        json.print(format_args!(
            r#","k:{{\"name\":\"{name}\"}}":{{".":{{}},"f:args":{{}},"f:env":{{".":{{}}"#
        ));
        for at in 0..6 + mix(seed, 2) % 16 {
            let [first, second, host] = [100, 200, 300].map(|part| word(seed, part + at));
            let (variable, bits) = (format!("{first}_{second}").to_uppercase(), mix(seed, 400 + at));
            match bits % 8 {
                0 | 1 => {
                    out.pair(7, &variable, format_args!("{host}.{first}.svc.cluster.local:{}", bits % 9000))
                }
                2 | 3 => out.pair(7, &variable, bits >> 50),
                4 => out.pair(7, &variable, Uid(bits)),
                5 => out.pair(7, &variable, format_args!("/var/lib/{workload}/{host}")),
                _ => out.pair(7, &variable, host),
            };
            leaves(json.print(format_args!(r#","k:{{\"name\":\"{variable}\"}}":{{".":{{}}"#)), "name value");
            json.print("}");
        }
        json.print("}");
        out.nested(8, |out| {
            for field in [1, 2] {
                out.quantity(field, "cpu", format_args!("{}m", (1 + seed % 20) * 100 / field));
                out.quantity(field, "memory", format_args!("{}Mi", (1 + seed % 13) * 128 / field));
            }
        });
        for (field, probe, path) in [(10, "livenessProbe", "/healthz"), (11, "readinessProbe", "/readyz")] {
            out.nested(field, |out| {
                out.nested(1, |out| {
                    out.nested(2, |out| {
                        out.text(1, path).nested(2, |out| {
                            out.number(1, 0).number(2, port);
                        });
                        out.text(4, "HTTP");
                    });
                });
                out.number(2, seed % 30).number(3, 1).number(4, 10).number(5, 1).number(6, 3);
            });
            json.print(format_args!(r#","f:{probe}":{{".":{{}}"#));
            leaves(
                json,
                "failureThreshold httpGet initialDelaySeconds periodSeconds successThreshold timeoutSeconds",
            );
            json.print("}");
        }
        out.text(13, "/dev/termination-log").text(14, "IfNotPresent").text(20, "File");
        let rest =
            "image imagePullPolicy name ports resources terminationMessagePath terminationMessagePolicy";
        leaves(json, rest).print("}");
        Container { name, image, image_id: format!("{repository}@sha256:{}", Digest(seed)), spec }
    }
}

/// Continues a JSON object of `managedFields` with the fields that `names` separates by spaces.
pub(super) fn leaves<'a, 'b>(json: &'a mut Message<'b>, names: &str) -> &'a mut Message<'b> {
    for name in names.split(' ') {
        json.raw(b",\"f:").raw(name.as_bytes()).raw(b"\":{}");
    }
    json
}
