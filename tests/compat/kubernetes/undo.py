#!/usr/bin/env python3
"""Deletes namespaces and undoes that, under a real API server and controller manager, while another team works.

Each round has a namespace of 30 Deployments with 240 pods, Services, encrypted Secrets, a volume and a custom resource.
Half of the rounds read the backup after a compaction. After the undo and again five minutes later, all objects must be
equal, and none may have been created or deleted in between. Two more namespaces lose addresses and a volume, and are
stuck on a finalizer.
"""

import argparse
import base64
import collections
import itertools
import json
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from control_plane import ControlPlane
from graven_harness.processes import ProcessGroup, wait_until

REPLICAS = 8
INCOMPLETE = 7
# For work on all pods, in seconds. A controller sends 20 requests a second.
LONG_TIMEOUT = 600
# The API and resource of each kind in a namespace.
KINDS = {kind: (api, kind.lower().removesuffix("s") + "s") for api, kinds in {
    "v1": "Pod Service Endpoints Secret ConfigMap ServiceAccount PersistentVolumeClaim",
    "apps/v1": "Deployment ReplicaSet StatefulSet ControllerRevision", "batch/v1": "Job",
    "discovery.k8s.io/v1": "EndpointSlice", "example.com/v1": "Widget"}.items() for kind in kinds.split()}
NAMESPACES, VOLUMES = "/api/v1/namespaces", "/api/v1/persistentvolumes"
ROLES = "/apis/rbac.authorization.k8s.io/v1/clusterroles"
# A pod whose address another pod has is not restored.
POD_NUMBERS = itertools.count(1)

Object = dict[str, Any]


def metadata(name: str, owner: Object | None = None) -> Object:
    owners = owner and [{"apiVersion": owner["apiVersion"], "kind": owner["kind"], "name": owner["metadata"]["name"],
                         "uid": owner["metadata"]["uid"]}]
    return {"metadata": {"name": name, "ownerReferences": owners}}


def workload(name: str, replicas: int) -> Object:
    """The pods are on a node without a kubelet, so they must tolerate its taints and need no confirmation to end."""
    pod = {"containers": [{"name": "app", "image": "app"}], "nodeName": "node", "tolerations": [{"operator": "Exists"}],
           "terminationGracePeriodSeconds": 0}
    return {"replicas": replicas, "selector": {"matchLabels": {"app": name}},
            "template": {"metadata": {"labels": {"app": name}}, "spec": pod}}


class Namespace:
    """A namespace, and the objects that it had before its deletion."""

    def __init__(self, plane: ControlPlane, name: str, owner: Object | None = None) -> None:
        self.plane, self.name = plane, name
        self.object = plane.call("POST", NAMESPACES, metadata(name, owner))
        self.before: dict[str, Object] = {}
        self.revision_deleted = 0
        wait_until("the default ServiceAccount", lambda: self.items("ServiceAccount"), interval=1)

    def path(self, kind: str, name: str = "") -> str:
        api, resource = KINDS[kind]
        return f"/{'api' if api == 'v1' else 'apis'}/{api}/namespaces/{self.name}/{resource}/{name}".rstrip("/")

    def items(self, kind: str) -> list[Object]:
        return self.plane.call("GET", self.path(kind))["items"]

    def create(self, kind: str, name: str, owner: Object | None = None, **fields: Any) -> Object:
        return self.plane.call("POST", self.path(kind), {"apiVersion": KINDS[kind][0], "kind": kind, **metadata(name, owner), **fields})

    def fill(self, deployments: int) -> None:
        widget = self.create("Widget", "blue", spec={"size": 3})
        self.plane.call("POST", ROLES, metadata(self.name, self.object))
        storage = {"accessModes": ["ReadWriteOnce"], "storageClassName": self.name}
        self.plane.call("POST", VOLUMES, {**metadata(self.name), "spec": {
            **storage, "capacity": {"storage": "1Gi"}, "csi": {"driver": "example.com", "volumeHandle": self.name}}})
        self.create("PersistentVolumeClaim", "data", spec={**storage, "resources": {"requests": {"storage": "1Gi"}}})
        for number in range(deployments):
            name, owner = f"web-{number}", None if number % 2 else widget
            # The pods never become ready, so the default deadline would change the status after ten minutes.
            self.create("Deployment", name, owner, spec={**workload(name, REPLICAS), "progressDeadlineSeconds": 86400})
            if number < 10:
                self.create("Secret", name, owner, stringData={"password": name})
                self.create("Service", name, spec={"selector": {"app": name}, "ports": [{"port": 80}],
                                                   "type": "ClusterIP" if number else "NodePort", "publishNotReadyAddresses": True})
        wait_until("all pods", lambda: all(one["status"].get("replicas") == REPLICAS for one in self.items("Deployment")),
                   interval=4, timeout=LONG_TIMEOUT)
        # In place of a kubelet, so that a Service has endpoints.
        for pod in self.plane.call("GET", self.path("Pod") + "?labelSelector=app=web-0")["items"]:
            self.plane.call("PATCH", self.path("Pod", pod["metadata"]["name"]) + "/status", {"status": {
                "phase": "Running", "podIP": "10.244.{}.{}".format(*divmod(next(POD_NUMBERS), 256))}})
        wait_until("the claim is bound", lambda: self.items("PersistentVolumeClaim")[0]["status"]["phase"] == "Bound", interval=1)

    def objects(self) -> dict[str, Object]:
        found = {f"{kind}/{one['metadata']['name']}": one for kind in KINDS for one in self.items(kind)}
        found["Namespace"] = self.plane.call("GET", f"{NAMESPACES}/{self.name}")
        for one in found.values():
            del one["metadata"]["resourceVersion"]
        return found

    def begin_deletion(self) -> None:
        def is_stable() -> bool:
            previous, self.before = self.before, self.objects()
            return previous == self.before

        wait_until("the controllers are idle", is_stable, interval=4, timeout=LONG_TIMEOUT)
        self.plane.call("DELETE", f"{NAMESPACES}/{self.name}")

    def delete(self) -> None:
        self.begin_deletion()
        for path in (NAMESPACES, ROLES):
            wait_until("the deletion", lambda path=path: self.plane.request("GET", f"{path}/{self.name}")[0] == 404,
                       interval=2, timeout=LONG_TIMEOUT)
        self.revision_deleted = self.plane.revision()

    def undo(self, flags: str = "", code: int = 0) -> str:
        """Makes a plan, and runs its command."""
        plan = self.plane.ctl(f"undo --namespace {self.name} {flags}", code if code == INCOMPLETE else 0)
        return self.plane.shell(plan.splitlines()[-1], code)

    def assert_equal(self) -> None:
        now = self.objects()
        assert now.keys() == self.before.keys(), f"{self.name}: missing or new: {sorted(now.keys() ^ self.before.keys())}"
        for name, before in self.before.items():
            assert now[name] == before, f"{self.name}: {name} was\n{before}\nand is\n{now[name]}"

    def assert_bound(self) -> None:
        """Checks what the namespace has outside of itself."""
        self.plane.call("GET", f"{ROLES}/{self.name}")
        wait_until("the volume is bound", lambda: self.plane.call("GET", f"{VOLUMES}/{self.name}")["status"]["phase"] == "Bound", interval=1)
        spec = self.before["Service/web-0"]["spec"]
        for taken in ({"clusterIP": spec["clusterIP"], "ports": [{"port": 80}]}, {"type": "NodePort", "ports": spec["ports"]}):
            _, response = self.plane.request("POST", f"{NAMESPACES}/default/services", {**metadata("second"), "spec": taken})
            assert "already allocated" in response.get("message", ""), response


def work(team: Namespace, stop: threading.Event) -> int:
    """Creates, updates and deletes objects until `stop` is set. Fails if anybody else has written one."""
    team.create("Deployment", "app", spec=workload("app", 1))
    expected = {"counter": team.create("Secret", "counter")["metadata"]}
    count = 0
    while not stop.wait(1):
        count += 1
        update = {"metadata": expected["counter"], "stringData": {"count": str(count)}}
        expected["counter"] = team.plane.call("PUT", team.path("Secret", "counter"), update)["metadata"]
        expected[f"s{count}"] = team.create("Secret", f"s{count}")["metadata"]
        if count % 5 == 0:
            team.plane.call("DELETE", team.path("Secret", expected.pop(f"s{count - 4}")["name"]))
            team.plane.call("PATCH", team.path("Deployment", "app"), {"spec": {"replicas": 1 + count % 2}})
    assert {one["metadata"]["name"]: one["metadata"] for one in team.items("Secret")} == expected
    assert team.items("Deployment")[0]["metadata"]["generation"] == 1 + count // 5
    return 2 * (count + count // 5)


def check_rounds(plane: ControlPlane, numbers: range, pause: str, *, from_backup: bool) -> list[Namespace]:
    """Runs these rounds at the same time."""
    def undo(shop: Namespace) -> None:
        began = time.monotonic()
        shop.undo(f"{pause and '--pause=' + pause} {plane.backup if from_backup else ''}")
        seconds = time.monotonic() - began
        shop.assert_equal()
        shop.assert_bound()
        print(f"{shop.name}: {len(shop.before)} objects are equal after a plan and an undo of {seconds:.0f} s", flush=True)

    shops = [Namespace(plane, f"shop-{number}" if number else "shop") for number in numbers]
    with ThreadPoolExecutor(len(shops)) as pool:
        list(pool.map(lambda shop: shop.fill(30), shops))
        list(pool.map(Namespace.delete, shops))
        if from_backup:
            revision = plane.revision()
            wait_until("later writes", lambda: plane.revision() > revision + 5, interval=1)
            plane.ctl(f"compaction {revision + 1}")
            assert "compacted" in plane.ctl(f"undo --namespace {shops[0].name} --no-backup", 1)
            wait_until("the backup has it", lambda: plane.ctl(f"changes /registry/ --since {revision - 1} {plane.backup}"),
                       lambda error: "not in the backup" in str(error), interval=1)
        list(pool.map(undo, shops))
    return shops


def check_later(plane: ControlPlane, shops: list[Namespace]) -> None:
    """The history shows duplicates and deletions that a controller has since corrected, too."""
    lines = plane.ctl(f"changes /registry/ --since {min(shop.revision_deleted for shop in shops)} -w json {plane.backup}").splitlines()
    changes = [(base64.b64decode(change["key"]).decode(), change) for change in map(json.loads, lines)]
    for shop in shops:
        shop.assert_equal()
        assert len(shop.items("Pod")) == 30 * REPLICAS
        counts = collections.Counter(change["change"] for key, change in changes if f"/{shop.name}/" in key
                                     and "/events/" not in key and change["revision"] > shop.revision_deleted)
        assert (counts["created"], counts["deleted"]) == (len(shop.before) - 1, 0), f"{shop.name}: {counts}"


def check_losses(plane: ControlPlane, team: Namespace) -> None:
    """A deleted owner, a reused address and node port, and a reclaimed volume."""
    shop = Namespace(plane, "losses", plane.call("POST", ROLES, metadata("tenant")))
    shop.create("StatefulSet", "db", spec={**workload("db", 2), "podManagementPolicy": "Parallel"})
    shop.create("Job", "job", spec={"template": {"spec": {**workload("job", 1)["template"]["spec"], "restartPolicy": "Never"}}})
    shop.fill(3)
    plane.call("PATCH", f"{VOLUMES}/losses", {"spec": {"persistentVolumeReclaimPolicy": "Delete"}})
    shop.delete()
    plane.call("DELETE", f"{VOLUMES}/losses")
    team.create("Service", "new", spec={"type": "NodePort", "ports": shop.before["Service/web-0"]["spec"]["ports"],
                                        "clusterIP": shop.before["Service/web-1"]["spec"]["clusterIP"]})
    plane.call("DELETE", f"{ROLES}/tenant")
    text = shop.undo(code=INCOMPLETE)
    print(text, flush=True)
    for part in ("services/web-0: its node port", "services/web-1: its address", "claim data was reclaimed", " 9 lost"):
        assert part in text, part
    assert plane.call("GET", f"{ROLES}/tenant")["metadata"]["uid"] == shop.object["metadata"]["ownerReferences"][0]["uid"]
    now = shop.objects()
    assert now.keys() <= shop.before.keys() and all(now[name] == one for name, one in shop.before.items() if name.startswith("Pod/"))
    # The controllers still work with the restored objects.
    plane.call("PATCH", shop.path("Deployment", "web-0"), {"spec": {"replicas": REPLICAS + 2}})
    plane.call("DELETE", shop.path("Deployment", "web-1"))
    expected = {"web-0": REPLICAS + 2, "web-2": REPLICAS, "db": 2, None: 1}
    wait_until("the scaling", lambda: collections.Counter(pod["metadata"]["labels"].get("app") for pod in shop.items("Pod")) == expected, interval=1)


def check_stuck(plane: ControlPlane) -> None:
    """A finalizer that no controller removes keeps the namespace terminating."""
    shop = Namespace(plane, "stuck")
    shop.fill(2)
    plane.call("PATCH", shop.path("Widget", "blue"), {"metadata": {"finalizers": ["example.com/operator"]}})
    shop.begin_deletion()
    wait_until("only the Widget is left", lambda: len(shop.objects()) == 2, interval=2)
    assert "still being deleted" in plane.ctl("undo --namespace stuck --yes", 1)
    assert "still renews" in shop.undo("--controllers-stopped", 1)
    plane.controllers.stop()
    shop.undo("--controllers-stopped")
    plane.call("DELETE", "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/kube-controller-manager")
    plane.controllers.start()
    # The new controller manager has run its namespace controller and garbage collector once this is gone.
    probe = Namespace(plane, "probe")
    plane.call("POST", ROLES, metadata(probe.name, probe.object))
    probe.delete()
    shop.assert_bound()
    shop.assert_equal()


def check(plane: ControlPlane, flags: argparse.Namespace) -> None:
    """Raises AssertionError on failure."""
    plane.define_widgets()
    plane.call("POST", "/api/v1/nodes", metadata("node"))
    team, stop = Namespace(plane, "shop-staging"), threading.Event()
    wait_until("Widgets are served", lambda: plane.request("GET", team.path("Widget"))[0] == 200)
    with ThreadPoolExecutor() as pool:
        writes = pool.submit(work, team, stop)
        try:
            shops: list[Namespace] = []
            for group, first in enumerate(range(0, flags.rounds, flags.parallel)):
                shops += check_rounds(plane, range(first, flags.rounds)[:flags.parallel], flags.pause, from_backup=group % 2 == 1)
            losses = pool.submit(check_losses, plane, team)
            time.sleep(flags.wait)
        finally:
            stop.set()
    check_later(plane, shops)
    print(f"{len(shops)} namespaces are equal {flags.wait} s later, beside {writes.result()} writes of another team", flush=True)
    losses.result()
    check_stuck(plane)


def main() -> None:
    """Runs the test once, in a temporary directory."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("kubernetes", type=Path, help="the directory of Kubernetes' programs")
    parser.add_argument("graven", type=Path, help="the directory of Graven's programs")
    parser.add_argument("--rounds", type=int, default=10)
    parser.add_argument("--parallel", type=int, default=1, help="the rounds that run at the same time")
    parser.add_argument("--wait", type=int, default=300, help="the seconds from the last undo to the second comparison")
    parser.add_argument("--pause", default="", help="the undo's --pause")
    parser.add_argument("--encrypt", default="secrets", help="the resources to encrypt, with commas")
    flags = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory, ProcessGroup() as programs:
        try:
            plane = ControlPlane(programs, Path(directory), flags.kubernetes, flags.graven.resolve(), flags.encrypt.split(","))
            check(plane, flags)
            print("undo --namespace: passed")
        except AssertionError as error:
            sys.exit(f"{programs.tails()}\nundo --namespace: FAILED: {error}")


if __name__ == "__main__":
    main()
