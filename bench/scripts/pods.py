"""Makes many valid pods cheaply: the API server stores one, and the others are varied copies of its bytes.

Each replacement has the length of the text that it replaces, so the protobuf encoding stays valid. All pods have the
same fields, so they compress better than those of a real cluster.
"""

import hashlib
import uuid
from typing import Any

REPLICAS = 20
NAMESPACES = 100
PODS_PER_NODE = 100
CONTAINERS = ["server", "proxy"]
SETTINGS = 24
TIME = "2025-01-01T00:00:00Z"


def digest(*parts: object) -> str:
    return hashlib.sha256(repr(parts).encode()).hexdigest()


def namespace(number: int) -> str:
    return f"team-{number % NAMESPACES:03}"


def texts(number: int) -> dict[str, str]:
    """The texts in which pods differ. No text contains another."""
    app, node = number // REPLICAS, number // PODS_PER_NODE
    return {
        "namespace": namespace(app),
        "app": f"app-{app:06}",
        "hash": digest("hash", app)[:10],
        "owner": str(uuid.UUID(digest("owner", app)[:32])),
        "uid": str(uuid.UUID(digest("uid", number)[:32])),
        "suffix": f"z{number % REPLICAS:02}{digest(number)[:2]}",
        "node": f"node-{node:05}",
        "host_ip": f"172.16.{100 + node // 100 % 100}.{100 + node % 100}",
        "ip": f"10.{100 + number // 10_000 % 100}.{100 + number // 100 % 100}.{100 + number % 100}",
        **{f"{name} image": digest(name, "image", app) for name in CONTAINERS},
        **{f"{name} id": digest(name, "id", number) for name in CONTAINERS},
        **{f"setting {n}": digest("setting", n, app)[:16] for n in range(SETTINGS)},
    }


def name_of(text: dict[str, str]) -> str:
    return f"{text['app']}-{text['hash']}-{text['suffix']}"


def key_of(text: dict[str, str]) -> bytes:
    return f"/registry/pods/{text['namespace']}/{name_of(text)}".encode()


def image_of(text: dict[str, str], container: str) -> str:
    return f"registry.example/{text['app']}/{container}@sha256:{text[container + ' image']}"


def manifest(text: dict[str, str]) -> dict[str, Any]:
    """A pod as a ReplicaSet creates it, already bound to a node."""
    owner, probe = f"{text['app']}-{text['hash']}", {"httpGet": {"path": "/healthz", "port": "http"}}
    containers = [{
        "name": name, "image": image_of(text, name), "args": ["--config=/etc/app/config.yaml", "--log-format=json"],
        "env": [{"name": f"APP_SETTING_{n}", "value": text[f"setting {n}"]} for n in range(SETTINGS)],
        "ports": [{"name": "http", "containerPort": port}], "livenessProbe": probe, "readinessProbe": probe,
        "resources": {"requests": {"cpu": "250m", "memory": "256Mi"}, "limits": {"memory": "1Gi"}},
        "volumeMounts": [{"name": "config", "mountPath": "/etc/app", "readOnly": True}],
    } for port, name in enumerate(CONTAINERS, 8080)]
    return {
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {
            "name": name_of(text), "generateName": f"{owner}-",
            "labels": {"app.kubernetes.io/name": text["app"], "pod-template-hash": text["hash"]},
            "annotations": {"prometheus.io/scrape": "true", "prometheus.io/port": "8080"},
            "ownerReferences": [{"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": owner, "uid": text["owner"],
                                 "controller": True}]},
        "spec": {"nodeName": text["node"], "containers": containers,
                 "volumes": [{"name": "config", "configMap": {"name": text["app"]}}]},
    }


def status(text: dict[str, str]) -> dict[str, Any]:
    """What a kubelet reports for a running pod."""
    conditions = ["PodReadyToStartContainers", "Initialized", "Ready", "ContainersReady", "PodScheduled"]
    return {
        "phase": "Running", "hostIP": text["host_ip"], "podIP": text["ip"], "startTime": TIME,
        "conditions": [{"type": kind, "status": "True", "lastTransitionTime": TIME} for kind in conditions],
        "containerStatuses": [{
            "name": name, "ready": True, "started": True, "state": {"running": {"startedAt": TIME}},
            "image": image_of(text, name), "imageID": image_of(text, name),
            "containerID": f"containerd://{text[name + ' id']}"} for name in CONTAINERS],
    }


def copy(stored: bytes, original: dict[str, str], number: int) -> tuple[bytes, bytes]:
    """The key and value of a pod, from the value of the pod with the texts `original`."""
    text, value = texts(number), stored
    for field, old in original.items():
        value = value.replace(old.encode(), text[field].encode())
    assert len(value) == len(stored), f"a text of pod {number} has another length"
    return key_of(text), value
