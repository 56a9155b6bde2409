//! What the pods of one workload share, encoded once.

use super::message::Message;
use super::words::{Digest, Uid, mix, word};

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
