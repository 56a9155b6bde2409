"""Makes a graph of Kubernetes objects from a seed, and the steps that delete parts of it.

An object is identified by its key in the store. Every key of a graph contains `g` and its seed.
"""

import functools
import random
import re
from dataclasses import dataclass

from deletions import resource
from undo import Object, workload

APIS = {kind: api for api, kinds in {
    "v1": "Namespace Node PersistentVolume PersistentVolumeClaim Pod Secret ConfigMap ServiceAccount Service Endpoints",
    "apps/v1": "Deployment ReplicaSet StatefulSet DaemonSet ControllerRevision",
    "batch/v1": "Job CronJob",
    "discovery.k8s.io/v1": "EndpointSlice",
    "networking.k8s.io/v1": "Ingress",
    "rbac.authorization.k8s.io/v1": "ClusterRole",
    "example.com/v1": "Widget"}.items() for kind in kinds.split()}
CLUSTER_SCOPED = {"Namespace", "Node", "PersistentVolume", "ClusterRole"}
CLAIM, VOLUME = "PersistentVolumeClaim", "PersistentVolume"
WORKLOADS = ["StatefulSet", "StatefulSet", "StatefulSet", "Deployment", "DaemonSet", "Job", "CronJob", "Pod", "Pod"]
FINALIZER = "example.com/operator"


def plural(kind: str) -> str:
    return {"Endpoints": "endpoints", "Ingress": "ingresses"}.get(kind, kind.lower() + "s")


def store_key(kind: str, namespace: str, name: str) -> str:
    directory = {"Node": "minions", "Service": "services/specs", "Endpoints": "services/endpoints",
                 "Ingress": "ingress", "Widget": "example.com/widgets"}.get(kind, plural(kind))
    return f"/registry/{directory}/{name if kind in CLUSTER_SCOPED else f'{namespace}/{name}'}"


def api_path(kind: str, namespace: str = "", name: str = "") -> str:
    scope = f"namespaces/{namespace}/" if namespace and kind not in CLUSTER_SCOPED else ""
    return f"/{'api' if APIS[kind] == 'v1' else 'apis'}/{APIS[kind]}/{scope}{plural(kind)}/{name}".rstrip("/")


@functools.cache
def seed_of(key: str) -> int | None:
    """None for events, and for keys outside the graphs."""
    found = re.search(r"/g(\d+)\b", key)
    return int(found[1]) if found and not key.startswith("/registry/events/") else None


@dataclass
class Step:
    """`action` is a propagation policy of a deletion, `scale` to no pods, or `replace` by a new object."""

    pause_seconds: int
    action: str
    kind: str
    name: str

    def __str__(self) -> str:
        return f"+{self.pause_seconds}s {self.action} {self.kind}/{self.name}"


class Graph:
    """`objects` is in the order of creation. Its owner references lack their UIDs."""

    def __init__(self, seed: int) -> None:
        self.seed, self.name, self.random = seed, f"g{seed}", random.Random(seed)
        self.objects: dict[tuple[str, str], Object] = {}
        self.targets: list[tuple[str, str]] = []
        self.owners: list[Object] = []
        self.add("Namespace", self.name)
        self.node = self.add("Node", self.name, **node(self.name)) if self.chance(0.25) else "node"
        for number in range(self.random.choice([0, 0, 1, 2])):
            kind = self.random.choice(["Widget", "Widget", "ConfigMap", "Secret", "ClusterRole"])
            name = self.add(kind, f"{self.name}-owner{number}")
            self.owners.append({"apiVersion": APIS[kind], "kind": kind, "name": name,
                                "blockOwnerDeletion": self.chance(0.5)})
        for name in "ab"[:self.random.choice([1, 1, 2])]:
            self.add_workload(self.random.choice(WORKLOADS), name)
        self.steps = self.choose_steps()

    def keys(self) -> set[str]:
        return {store_key(kind, self.name, name) for kind, name in self.objects}

    def chance(self, probability: float) -> bool:
        return self.random.random() < probability

    def add(self, kind: str, name: str, **fields: object) -> str:
        """Workloads share an object if they add the same name."""
        if (kind, name) not in self.objects:
            one = self.objects[kind, name] = resource(APIS[kind], kind, name, **fields)
            if kind not in CLUSTER_SCOPED:
                one["metadata"]["ownerReferences"] = [owner for owner in self.owners if self.chance(0.4)]
                one["metadata"]["finalizers"] = [FINALIZER] * self.chance(0.2)
            self.targets.append((kind, name))
        return name

    def add_volumes(self, name: str, count: int) -> Object:
        """Returns the spec of their claims. A larger spare volume takes the place of a provisioner."""
        spec = {"accessModes": ["ReadWriteOnce"], "storageClassName": f"{self.name}-{name}"}
        policy = self.random.choice(["Retain", "Retain", "Retain", "Delete"])
        for number, size in enumerate(["1Gi"] * count + ["2Gi"]):
            volume = f"{self.name}-{name}-{number}"
            self.add(VOLUME, volume, spec={
                **spec, "capacity": {"storage": size}, "persistentVolumeReclaimPolicy": policy,
                "csi": {"driver": "example.com", "volumeHandle": volume}})
        self.targets = [target for target in self.targets if target != (VOLUME, volume)]
        return {**spec, "resources": {"requests": {"storage": "1Gi"}}}

    def add_references(self, name: str, pod: Object) -> None:
        container, volumes = pod["containers"][0], []
        for way in self.random.sample(range(11), self.random.randint(0, 3)):
            match way:
                case 0:
                    volumes.append({"secret": {"secretName": self.add("Secret", "login")}})
                case 1:
                    kind, field = self.random.choice([("Secret", "secret"), ("ConfigMap", "configMap")])
                    volumes.append({"projected": {"sources": [{field: {"name": self.add(kind, "projected")}}]}})
                case 2:
                    source = {"secretKeyRef": {"name": self.add("Secret", "login"), "key": "password"}}
                    pod["initContainers"] = [{"name": "init", "image": "app", "env": [{"name": "A", "valueFrom": source}]}]
                case 3:
                    container["envFrom"] = [{"configMapRef": {"name": self.add("ConfigMap", "settings")}},
                                            {"secretRef": {"name": "never-created", "optional": True}}]
                case 4:
                    pod["imagePullSecrets"] = [{"name": self.add("Secret", "registry")}]
                case 5:
                    pod["serviceAccountName"] = self.add("ServiceAccount", "robot")
                case 6:
                    volumes.append({"configMap": {"name": self.add("ConfigMap", "settings")}})
                case 7:
                    volumes.append({"ephemeral": {"volumeClaimTemplate": {"spec": self.add_volumes(f"{name}-tmp", 2)}}})
                case 8 | 9:
                    claim = self.add(CLAIM, f"files{way}", spec=self.add_volumes(f"files{way}", 1))
                    volumes.append({"persistentVolumeClaim": {"claimName": claim}})
                case 10:
                    self.add("Service", name, spec={"selector": {"app": name}, "ports": [{"port": 80}]})
                    self.add("Ingress", name, spec={
                        "defaultBackend": {"service": {"name": name, "port": {"number": 80}}},
                        "tls": [{"secretName": self.add("Secret", "certificate")}]})
        pod["volumes"] = [{"name": f"v{number}", **volume} for number, volume in enumerate(volumes)]

    def add_workload(self, kind: str, name: str) -> None:
        spec = workload(name, self.random.randint(1, 2))
        pod = spec["template"]["spec"]
        # With a nodeName, a controller would create pods on a deleted node forever.
        pod.update(nodeName=None, nodeSelector={"node": self.node})
        self.add_references(name, pod)
        job = {"template": {**spec["template"], "spec": {**pod, "restartPolicy": "Never"}}}
        match kind:
            case "StatefulSet":
                first = self.random.choice([0, 0, 3])
                retention = {when: self.random.choice(["Retain", "Delete"]) for when in ("whenDeleted", "whenScaled")}
                template = {"metadata": {"name": "data"}, "spec": self.add_volumes(name, spec["replicas"])}
                spec.update(podManagementPolicy="Parallel", ordinals={"start": first}, volumeClaimTemplates=[template],
                            persistentVolumeClaimRetentionPolicy=retention)
                self.targets += [(CLAIM, f"data-{name}-{first}")] * 3 + [("Pod", f"{name}-{first}")]
            case "DaemonSet":
                del spec["replicas"]
            case "Job":
                spec = job
            case "CronJob":
                spec = {"schedule": "0 0 1 1 *", "suspend": True, "jobTemplate": {"spec": job}}
            case "Pod":
                spec = pod
        self.add(kind, name, spec=spec)
        self.targets += [(kind, name)] * 2

    def choose_steps(self) -> list[Step]:
        targets = list(dict.fromkeys(self.random.choices(self.targets, k=self.random.randint(2, 4))))
        if self.chance(0.6):
            targets.sort(key=lambda target: target[0] not in WORKLOADS)
        # Nothing is left to delete after the namespace.
        targets.sort(key=lambda target: target[0] == "Namespace")
        steps: list[Step] = []
        for kind, name in targets:
            more = {"StatefulSet": ["scale"] * 2, "Deployment": ["scale"], "Secret": ["replace"] * 2}.get(kind, [])
            action = self.random.choice(["Background"] * 4 + ["Foreground"] * 2 + ["Orphan"] + more)
            steps.append(Step(self.random.choice([0, 2, 5, 7]) if steps else 0, action, kind, name))
        return steps


def node(name: str) -> Object:
    return {"metadata": {"name": name, "labels": {"node": name}},
            "status": {"capacity": {"pods": "10000", "cpu": "4", "memory": "4Gi"}}}
