"""Keys and values in the forms that Kubernetes stores, with made-up contents."""

import json
import random

NAMESPACES = ["checkout", "search", "payments", "ingest", "kube-system", "monitoring", "ci", "web", "batch", "mail"]

# The prefix below /registry/, the kind, the number of objects, their size, and whether they have a namespace.
RESOURCES = [
    ("pods", "Pod", 2400, 3400, True),
    ("events", "Event", 7000, 650, True),
    ("secrets", "Secret", 500, 7000, True),
    ("configmaps", "ConfigMap", 520, 5500, True),
    ("replicasets", "ReplicaSet", 1000, 2400, True),
    ("deployments", "Deployment", 380, 3400, True),
    ("endpointslices", "EndpointSlice", 420, 1900, True),
    ("minions", "Node", 120, 7500, False),
    ("leases/kube-node-lease", "Lease", 120, 300, False),
    ("argoproj.io/workflows", "Workflow", 200, 9000, True),
]


def varint(number: int) -> bytes:
    return bytes([number]) if number < 0x80 else bytes([number & 0x7F | 0x80]) + varint(number >> 7)


def field(number, contents):
    """A length-delimited field of protobuf."""
    data = contents.encode() if isinstance(contents, str) else contents
    return varint(number << 3 | 2) + varint(len(data)) + data


def protobuf_object(kind, namespace, name, labels, spec=b""):
    entries = b"".join(field(11, field(1, label) + field(2, value)) for label, value in labels.items())
    metadata = field(1, name) + field(3, namespace) + entries
    return b"k8s\0" + field(1, field(1, "v1") + field(2, kind)) + field(2, field(1, metadata) + field(2, spec))


def value(rng, key, kind, size):
    """Custom resources are JSON, and the others protobuf."""
    *_, namespace, name = key.split("/")
    labels = {"app": namespace, "revision": str(rng.randrange(1000))}
    steps = [rng.randbytes(40).hex() for _ in range(max(1, int(size * rng.uniform(0.7, 1.3)) // 84))]
    if kind != "Workflow":
        return protobuf_object(kind, namespace, name, labels, b"".join(field(2, step) for step in steps))
    metadata = {"name": name, "namespace": namespace, "labels": labels}
    return json.dumps({"apiVersion": "argoproj.io/v1alpha1", "kind": kind, "metadata": metadata, "spec": steps})


def objects(seed):
    """Returns the kind and size of each key. A few namespaces have most of the objects."""
    rng, found = random.Random(seed), {}
    for resource, kind, count, size, has_namespace in RESOURCES:
        namespaces = rng.sample(NAMESPACES, len(NAMESPACES))
        for namespace in rng.choices(namespaces, [1 / rank for rank in range(2, len(namespaces) + 2)], k=count):
            path = f"{namespace}/{namespace}" if has_namespace else "node"
            found[f"/registry/{resource}/{path}-{rng.randbytes(4).hex()}"] = (kind, size)
    return found
