"""Creates and deletes generated graphs on a control plane, and records the store's events."""

import contextlib
import http.client
import json
import threading
import time
from base64 import b64decode
from concurrent.futures import ThreadPoolExecutor

from control_plane import ControlPlane
from graph_checker import Event, State, is_terminating, parents
from graph_generator import APIS, FINALIZER, Graph, Step, api_path, node, seed_of, store_key
from graven_harness.member import b64
from graven_harness.processes import wait_until
from undo import LONG_TIMEOUT, Object

# After a compaction each undo would read the backup, which takes much more CPU time.
API_FLAGS = ["--etcd-compaction-interval=0"]
# Without a kubelet, the node lifecycle controller would change every pod after a minute.
CONTROLLER_FLAGS = ["--controllers=*,-node-lifecycle-controller", "--kube-api-qps=200", "--kube-api-burst=400",
                    "--pvclaimbinder-sync-period=3s"]
IDLE_SECONDS = 4
# Objects of different namespaces are one deletion if they were both created and deleted together. So the graphs of one
# group are created together and deleted in turn, and the groups are created in turn and deleted together.
GROUPS, GAP_SECONDS = 12, 3


class GraphCluster:
    """Also acts as the operator that removes `FINALIZER` from a terminating object."""

    def __init__(self, plane: ControlPlane, graphs: list[Graph]) -> None:
        self.plane = plane
        self.events: list[Event] = []
        self.finalized = {store_key(kind, graph.name, name): api_path(kind, graph.name, name) for graph in graphs
                          for (kind, name), one in graph.objects.items() if one["metadata"].get("finalizers")}
        # Kubernetes takes a minute to delete the pods of a deleted node, so those graphs come first.
        graphs = sorted(graphs, key=lambda graph: all(step.kind != "Node" for step in graph.steps))
        self.groups = [graphs[first::GROUPS] for first in range(min(GROUPS, len(graphs)))]
        self.watcher = threading.Thread(target=self.watch, args=(plane.revision(),), daemon=True)
        self.watcher.start()

    def watch(self, revision: int) -> None:
        connection = http.client.HTTPSConnection(self.plane.member.endpoint, context=self.plane.member.tls)
        connection.request("POST", "/v3/watch", json.dumps({"create_request": {
            "key": b64("/registry/"), "range_end": b64("/registry0"), "start_revision": revision}}))
        with ThreadPoolExecutor() as operator, contextlib.suppress(OSError, http.client.HTTPException):
            for line in connection.getresponse():
                for event in json.loads(line).get("result", {}).get("events", []):
                    kv, key = event["kv"], b64decode(event["kv"]["key"]).decode()
                    change = {None: "deleted", "1": "created"}.get(kv.get("version"), "updated")
                    if seed_of(key) is not None:
                        self.events.append(Event(int(kv["mod_revision"]), time.time(), change, key))
                    if change == "updated" and key in self.finalized:
                        operator.submit(self.finalize, self.finalized[key])

    def finalize(self, path: str) -> None:
        """After a conflict, the other write's event causes the next attempt."""
        status, one = self.plane.request("GET", path)
        if status == 200 and is_terminating(one) and FINALIZER in one["metadata"].get("finalizers", []):
            one["metadata"]["finalizers"].remove(FINALIZER)
            self.plane.request("PUT", path, one)

    def objects(self) -> State:
        found = {store_key(kind, one["metadata"].get("namespace", ""), one["metadata"]["name"]): {**one, "kind": kind}
                 for kind in APIS for one in self.plane.call("GET", api_path(kind))["items"]}
        return {key: one for key, one in found.items() if seed_of(key) is not None}

    def stable_objects(self) -> State:
        """Waits until no key changes, no namespace is terminating, and no pod is on a deleted node."""
        def if_stable() -> list[State]:
            assert self.watcher.is_alive(), "the watch has ended"
            last = self.events[-1]
            if time.time() - last.time < IDLE_SECONDS:
                return []
            state = self.objects()
            nodes = {key for one in state.values() for key in parents(one) if key.startswith("/registry/minions/g")}
            if nodes - state.keys() or any(one["kind"] == "Namespace" and is_terminating(one) for one in state.values()):
                time.sleep(IDLE_SECONDS)
                return []
            return [state] if self.events[-1] is last else []

        return wait_until("the controllers are idle", if_stable, interval=0.5, timeout=LONG_TIMEOUT)[0]

    def create(self) -> None:
        plane, probe = self.plane, api_path("Widget", "default", "probe")
        plane.define_widgets()
        plane.call("POST", api_path("Node"), node("node"))
        self.post("default", {"apiVersion": APIS["Widget"], "kind": "Widget", "metadata": {"name": "probe"}})
        plane.call("DELETE", probe, {"propagationPolicy": "Foreground"})
        with ThreadPoolExecutor() as pool:
            for group in self.groups:
                list(pool.map(self.create_graph, group))
                time.sleep(GAP_SECONDS)
        wait_until("the garbage collector knows Widgets", lambda: plane.request("GET", probe)[0] == 404, interval=1)

    def post(self, namespace: str, one: Object) -> Object:
        """A Widget has to wait for its definition, and a pod for its ServiceAccount."""
        return wait_until("the creation", lambda: self.plane.call("POST", api_path(one["kind"], namespace), one),
                          lambda error: "not found" in str(error), interval=0.5)

    def create_graph(self, graph: Graph) -> None:
        uids: dict[str, str] = {}
        for (_, name), one in graph.objects.items():
            for owner in one["metadata"].get("ownerReferences", []):
                owner["uid"] = uids[owner["name"]]
            uids[name] = self.post(graph.name, one)["metadata"]["uid"]

    def delete(self) -> int:
        """Returns the number of steps whose object still existed."""
        def delete_group(group: list[Graph]) -> int:
            count = 0
            for graph in group:
                count += sum(self.run_step(graph, step) for step in graph.steps)
                time.sleep(GAP_SECONDS)
            return count

        with ThreadPoolExecutor(GROUPS) as pool:
            return sum(pool.map(delete_group, self.groups))

    def run_step(self, graph: Graph, step: Step) -> bool:
        time.sleep(step.pause_seconds)
        path = api_path(step.kind, graph.name, step.name)
        if step.action == "scale":
            status, response = self.plane.request("PATCH", path, {"spec": {"replicas": 0}})
        else:
            policy = "Background" if step.action == "replace" else step.action
            status, response = self.plane.request("DELETE", path, {"propagationPolicy": policy})
        assert status in (200, 202, 404), f"{path}: {response}"
        if step.action == "replace":
            wait_until("the deletion", lambda: self.plane.request("GET", path)[0] == 404, interval=0.5)
            # A creationTimestamp has whole seconds, and must be later than the deletion.
            time.sleep(2)
            self.post(graph.name, {"kind": step.kind, "metadata": {"name": step.name}, "stringData": {"new": "yes"}})
        return status != 404
