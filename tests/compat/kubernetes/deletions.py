#!/usr/bin/env python3
"""Makes every kind of deletion at once with kubectl and helm, under a real API server, controller manager and
scheduler, and takes each back by its ID.

`gravenctl deleted` must list each deletion once, and nothing of a rollout. After the undos and again five minutes later,
every object must be equal to what it was, or an undo must have listed it.
"""

import argparse
import json
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from control_plane import ControlPlane
from graven_harness.processes import ProcessGroup, wait_until
from undo import INCOMPLETE, Object, metadata, workload

RESOURCES = ("namespaces,crds,clusterroles,persistentvolumes,persistentvolumeclaims,deployments,replicasets,statefulsets,"
             "controllerrevisions,pods,services,endpoints,endpointslices,configmaps,secrets,resourceclaims,widgets")
# The title in the list, and the command that deletes it.
DELETIONS = {
    "namespace whole": "kubectl delete namespace whole",
    "namespace emptied, and objects just before it":
        "kubectl -n emptied delete deployment,service,secret --all; sleep 5; kubectl delete namespace emptied",
    "crd/widgets.example.com": "kubectl delete crd widgets.example.com",
    "unused/persistentvolumeclaims/data": "kubectl -n unused delete pvc data",
    "used/persistentvolumeclaims/data": "kubectl -n used delete pvc data --wait=false",
    "single/deployments/web": "kubectl -n single delete deployment web --cascade=foreground",
    "Helm release helm/app": "helm -n helm uninstall app",
    "clusterroles/manifest, manifest/secrets/web, manifest/services/web and 2 more": "kubectl delete -f {directory}/manifest.json",
    "namespace gpu": "kubectl delete namespace gpu",
}


def resource(api: str, kind: str, name: str, **fields: object) -> Object:
    return {"apiVersion": api, "kind": kind, "metadata": {"name": name}, **fields}


def controller(kind: str, name: str, replicas: int, **pod: object) -> Object:
    """The scheduler chooses the node."""
    spec = workload(name, replicas)
    spec["template"]["spec"].update(nodeName=None, **pod)
    more = {"progressDeadlineSeconds": 86400} if kind == "Deployment" else {"podManagementPolicy": "Parallel"}
    return resource("apps/v1", kind, name, spec={**spec, **more})


def application() -> list[Object]:
    service = {"selector": {"app": "web"}, "ports": [{"port": 80}], "type": "NodePort"}
    return [resource("v1", "Secret", "web", stringData={"password": "p"}), resource("v1", "Service", "web", spec=service),
            controller("Deployment", "web", 3), controller("StatefulSet", "db", 2)]


def storage(name: str) -> list[Object]:
    spec = {"accessModes": ["ReadWriteOnce"], "storageClassName": name}
    return [resource("v1", "PersistentVolume", name, spec={
                **spec, "capacity": {"storage": "1Gi"}, "persistentVolumeReclaimPolicy": "Delete",
                "csi": {"driver": "example.com", "volumeHandle": name}}),
            resource("v1", "PersistentVolumeClaim", "data", spec={**spec, "resources": {"requests": {"storage": "1Gi"}}})]


def device_user() -> list[Object]:
    requests = [{"name": "one", "exactly": {"deviceClassName": "gpu"}}]
    return [resource("resource.k8s.io/v1", "ResourceClaim", "gpu", spec={"devices": {"requests": requests}}),
            controller("Deployment", "train", 1, resourceClaims=[{"name": "gpu", "resourceClaimName": "gpu"}])]


def apply(plane: ControlPlane, namespace: str, objects: list[Object]) -> None:
    """Objects that are created and deleted together count as one manifest, so a pause comes first."""
    time.sleep(3)
    plane.request("POST", "/api/v1/namespaces", metadata(namespace))
    for one in objects:
        one["metadata"]["namespace"] = namespace
    path = plane.directory / f"{namespace}.json"
    path.write_text(json.dumps({"apiVersion": "v1", "kind": "List", "items": objects}))
    plane.shell(f"kubectl apply --validate=false -f {path}")


def create(plane: ControlPlane) -> None:
    plane.call("POST", "/api/v1/nodes", {**metadata("node"), "status": {"capacity": {"pods": "110", "cpu": "4", "memory": "4Gi"}}})
    plane.define_widgets()
    apply(plane, "default", [
        resource("resource.k8s.io/v1", "DeviceClass", "gpu", spec={}),
        resource("resource.k8s.io/v1", "ResourceSlice", "node", spec={
            "driver": "gpu.example.com", "nodeName": "node", "devices": [{"name": "gpu-0"}],
            "pool": {"name": "node", "generation": 1, "resourceSliceCount": 1}})])
    for namespace in ("whole", "emptied", "single", "rollout"):
        apply(plane, namespace, application())
    apply(plane, "manifest", [resource("rbac.authorization.k8s.io/v1", "ClusterRole", "manifest"), *application()])
    apply(plane, "unused", storage("unused"))
    apply(plane, "used", [*storage("used"), controller("Deployment", "web", 1, volumes=[
        {"name": "data", "persistentVolumeClaim": {"claimName": "data"}}])])
    apply(plane, "gpu", device_user())
    apply(plane, "custom", [resource("example.com/v1", "Widget", name, spec={"size": 1.5}) for name in ("blue", "red")])
    widget = plane.call("GET", "/apis/example.com/v1/namespaces/custom/widgets/blue")
    apply(plane, "custom", [{**controller("Deployment", "web", 2), **metadata("web", widget)}])
    templates = plane.directory / "chart/templates"
    templates.mkdir(parents=True)
    (templates.parent / "Chart.yaml").write_text("{apiVersion: v2, name: app, version: 1.0.0}")
    for number, one in enumerate([resource("rbac.authorization.k8s.io/v1", "ClusterRole", "helm"), *application()]):
        (templates / f"{number}.yaml").write_text(json.dumps(one, indent=1))
    plane.shell(f"helm install app {templates.parent} -n helm --create-namespace")
    for number in range(3):
        plane.ctl(f"put /config/{number} value")


def objects(plane: ControlPlane) -> dict[str, Object]:
    """Without what changes by itself: there is no kubelet, so conditions time out."""
    found = {}
    for one in json.loads(plane.shell(f"kubectl get {RESOURCES} -A -o json 2>/dev/null"))["items"]:
        own = one["metadata"]
        del own["resourceVersion"]
        one.get("status", {}).pop("conditions", None)
        if own.get("namespace") not in ("rollout", "kube-system"):
            found[f"{own.get('namespace', '')}/{one['kind'].lower().removesuffix('s')}s/{own['name']}"] = one
    return found


def stable_objects(plane: ControlPlane) -> dict[str, Object]:
    seen: list[dict[str, Object]] = [{}]

    def is_stable() -> bool:
        seen.append(objects(plane))
        pods = [one for one in seen[-1].values() if one["kind"] == "Pod"]
        return seen[-2] == seen[-1] and all("nodeName" in pod["spec"] for pod in pods)

    wait_until("the controllers are idle", is_stable, interval=4, timeout=300)
    return seen[-1]


def delete(plane: ControlPlane) -> dict[str, str]:
    """Returns the ID of each title."""
    commands = [command.format(directory=plane.directory) for command in DELETIONS.values()]
    with ThreadPoolExecutor(len(commands) + 1) as pool:
        list(pool.map(plane.shell, [*commands, "kubectl -n rollout set image deployment/web app=new; "
                                               "kubectl -n rollout scale deployment/web --replicas 1"]))
    plane.ctl("del /config/ --prefix")
    wait_until("the garbage collector", lambda: not plane.shell(
        "kubectl get pods -A -o name --field-selector metadata.namespace!=rollout,metadata.namespace!=used,"
        "metadata.namespace!=single").strip(), interval=2, timeout=300)
    text = plane.ctl("deleted")
    print(text, flush=True)
    saves = [line for line in text.splitlines() if line.startswith("  kubectl patch")]
    assert len(saves) == 2, saves
    plane.shell(" && ".join(saves))
    listed = [json.loads(line) for line in plane.ctl("deleted -w json 2>/dev/null").splitlines()]
    assert sorted(one["title"] for one in listed) == sorted([*DELETIONS, "keys below /config/"]), listed
    return {one["title"]: one["id"] for one in listed}


def undo(plane: ControlPlane, deletion: str) -> set[str]:
    """Makes a plan and runs its command. Returns the objects that it lists as not restored."""
    plan = json.loads(plane.ctl(f"undo --deletion {deletion} -w json 2>/dev/null").splitlines()[-1])["plan"]
    lines = map(json.loads, plane.shell(plan["command"] + " 2>/dev/null").splitlines())
    return {f"{line['namespace']}/{line['object']}" for line in lines if line.get("action") == "recreated"}


def compare(before: dict[str, Object], now: dict[str, Object], listed: set[str]) -> None:
    assert before.keys() - now.keys() == listed, f"missing, or wrongly listed: {sorted((before.keys() - now.keys()) ^ listed)}"
    new, replaced = (sorted(name.rsplit("/", 1)[0] for name in names) for names in (now.keys() - before.keys(), listed))
    assert new == replaced, f"new: {sorted(now.keys() - before.keys())}"
    # The claim of the device is reserved for the new pod.
    for name in before.keys() & now.keys() - {"gpu/resourceclaims/gpu"}:
        assert now[name] == before[name], f"{name} was\n{before[name]}\nand is\n{now[name]}"
    [pod] = [one for name, one in now.items() if name.startswith("gpu/pods/")]
    assert [user["uid"] for user in now["gpu/resourceclaims/gpu"]["status"]["reservedFor"]] == [pod["metadata"]["uid"]]


def check(plane: ControlPlane, flags: argparse.Namespace) -> None:
    """Raises AssertionError on failure."""
    create(plane)
    before = stable_objects(plane)
    # A healthy control plane causes no warning.
    plane.ctl("doctor --ignore=data-at-risk,backup-at-risk,member-paused,cpu-throttled")
    for name in ("used", "unused"):
        before[f"/persistentvolumes/{name}"]["spec"]["persistentVolumeReclaimPolicy"] = "Retain"
    ids = delete(plane)
    if flags.compact:
        revision = plane.revision()
        wait_until("later writes", lambda: plane.revision() > revision + 5, interval=1)
        plane.ctl(f"compaction {revision + 1}")
        assert plane.ctl("deleted --since 1 --no-backup", INCOMPLETE)
        wait_until("the backup has it", lambda: plane.ctl("deleted --since 1"), lambda error: "lacks" in str(error), interval=1)
        assert all(one in plane.ctl("deleted") for one in ids.values()), "an ID has changed"
    with ThreadPoolExecutor(len(ids)) as pool:
        listed = set().union(*pool.map(lambda one: undo(plane, one), ids.values()))
    assert plane.ctl("get /config/ --prefix --print-value-only") == "value\n" * 3
    for wait in (0, flags.wait):
        time.sleep(wait)
        now = stable_objects(plane)
        for state in (before, now):
            state["/persistentvolumes/unused"]["status"].pop("lastPhaseTransitionTime", None)
        compare(before, now, listed)
        print(f"after {wait} s: {len(before) - len(listed)} objects are back; listed as recreated: {sorted(listed)}", flush=True)


def main() -> None:
    """Runs the test once, in a temporary directory."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("kubernetes", type=Path, help="the directory of Kubernetes' programs, kubectl and helm")
    parser.add_argument("graven", type=Path, help="the directory of Graven's programs")
    parser.add_argument("--wait", type=int, default=300, help="the seconds from the first comparison to the second")
    parser.add_argument("--compact", action="store_true", help="compact before the undos, so that they read the backup")
    parser.add_argument("--cbor", action="store_true", help="store custom resources as CBOR")
    parser.add_argument("--encrypt", default="secrets", help="the resources to encrypt, with commas")
    flags = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory, ProcessGroup() as programs:
        try:
            check(ControlPlane(programs, Path(directory), flags.kubernetes, flags.graven.resolve(), flags.encrypt.split(","),
                               cbor=flags.cbor), flags)
            print("undo --deletion: passed")
        except AssertionError as error:
            sys.exit(f"{programs.tails()}\nundo --deletion: FAILED: {error}")


if __name__ == "__main__":
    main()
