"""One release of the chart in a namespace of its own, and a client that writes to it."""

import base64
import http.client
import itertools
import json
import re
import socket
import ssl
import tempfile
import threading
import time
from typing import Any

from control_plane import issue, run
from graven_harness.processes import wait_until
from kubelet import Kubelet, Pod
from manifests import CHART

NAME = "graven"
ELECTION_ERRORS = re.compile("etcdserver: (leader changed|no leader|request timed out)")


class Release:
    def __init__(self, kubelet: Kubelet, namespace: str) -> None:
        self.kubelet, self.api, self.namespace = kubelet, kubelet.api, namespace
        self.values: dict[str, Any] = {}
        self.started = time.monotonic()
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        self.api.request("POST", "/api/v1/namespaces", {"metadata": {"name": namespace, "labels": labels}})

    def step(self, text: str) -> None:
        print(f"{time.monotonic() - self.started:5.0f} s  {self.namespace}: {text}", flush=True)

    def wait(self, what: str, ready: Any) -> Any:
        def checked() -> Any:
            assert not self.kubelet.failures, "\n".join(self.kubelet.failures)
            return ready()

        return wait_until(what, checked, interval=0.2)

    def helm(self, *args: str, stdin: str | None = None) -> str:
        return run("helm", "--namespace", self.namespace, *args, stdin=stdin)

    def kubectl(self, *args: str, stdin: str | None = None) -> str:
        return run("kubectl", "--namespace", self.namespace, *args, stdin=stdin)

    def upgrade(self, **values: Any) -> None:
        """Installs or upgrades, with these values in place of the earlier ones."""
        self.values |= values
        self.helm("upgrade", "--install", NAME, CHART, "--values", "-", stdin=json.dumps(self.values))

    def apply_template(self, **values: Any) -> None:
        """What GitOps tools do: for the chart, each time is an installation."""
        self.values |= values
        manifests = self.helm("template", NAME, CHART, "--values", "-", stdin=json.dumps(self.values))
        self.kubectl("apply", "--filename", "-", stdin=manifests)

    def pods(self) -> dict[str, Pod]:
        return self.kubelet.current(self.namespace)

    def pod(self, ordinal: int) -> Pod:
        def running() -> Pod | None:
            pod = self.pods().get(f"{NAME}-{ordinal}")
            return pod if pod and pod.starts and not pod.deleted.is_set() else None

        return self.wait(f"pod {ordinal} runs", running)

    def hold(self, *ordinals: int) -> None:
        """From now on, exactly these pods cannot be scheduled."""
        wanted = {(self.namespace, f"{NAME}-{ordinal}") for ordinal in ordinals}
        self.kubelet.held.update(wanted)
        self.kubelet.held.difference_update({(self.namespace, f"{NAME}-{ordinal}") for ordinal in range(5)} - wanted)

    def delete_pods(self, *ordinals: int, with_volumes: bool = False) -> None:
        pods = [self.pod(ordinal) for ordinal in ordinals]
        # No successor starts while one of them still runs.
        held = {(self.namespace, pod.name) for pod in pods} - self.kubelet.held
        self.kubelet.held.update(held)
        claims = [f"pvc/data-{pod.name}" for pod in pods if with_volumes]
        self.kubectl("delete", "--wait=false", *claims, *(f"pod/{pod.name}" for pod in pods))
        self.wait("the pods are gone", lambda: all(pod.is_gone for pod in pods))
        self.kubelet.held.difference_update(held)

    def evict(self, ordinal: int) -> bool:
        """False if the disruption budget forbids it."""
        pod = self.pod(ordinal)
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod.name}}
        with self.api.send("POST", f"{pod.path}/eviction", eviction) as response:
            assert response.status in (201, 429), response.read()
            return response.status == 201

    def reaches_peer_port(self, secret: str) -> bool:
        """Whether the first member responds to a peer with the certificate in this Secret."""
        pod, tls = self.pod(0), self.client_tls(self.api.secret(self.namespace, secret))
        try:
            with tls.wrap_socket(socket.create_connection((pod.address, 2380), 60), server_hostname=pod.host) as wire:
                wire.sendall(b"GET /members HTTP/1.1\r\nHost: peer\r\n\r\n")
                return wire.recv(100).startswith(b"HTTP/1.1 200")
        except OSError:
            return False

    def client_tls(self, files: dict[str, str]) -> ssl.SSLContext:
        tls = ssl.create_default_context(cadata=files["ca.crt"])
        with tempfile.NamedTemporaryFile("w") as file:
            file.write(files["tls.key"] + files["tls.crt"])
            file.flush()
            tls.load_cert_chain(file.name)
        return tls

    def wait_for_pods(self, count: int) -> None:
        """Waits until the StatefulSet has exactly this many pods, all ready and of its newest template."""
        def is_settled() -> bool:
            pods = self.pods().values()
            if len(pods) != count or not all(pod.is_ready and not pod.deleted.is_set() for pod in pods):
                return False
            found = self.api.request("GET", f"/apis/apps/v1/namespaces/{self.namespace}/statefulsets/{NAME}")
            status = found["status"]
            return status.get("observedGeneration") == found["metadata"]["generation"] and all(
                pod.metadata["labels"]["controller-revision-hash"] == status["updateRevision"] for pod in pods)

        self.wait(f"{count} pods are ready", is_settled)

    def members(self, count: int) -> dict[str, int]:
        """Waits until exactly the first `count` pods are ready and voters. Returns their ids by name."""
        self.wait_for_pods(count)

        def voters() -> dict[str, int] | None:
            listed = json.loads(self.ctl(0, "member", "list", "-w", "json"))["members"]
            ids = {member.get("name"): member["ID"] for member in listed if not member.get("isLearner")}
            return ids if len(listed) == count and set(ids) == set(self.pods()) else None

        return self.wait(f"there are {count} voters", voters)

    def ctl(self, ordinal: int, *args: str) -> str:
        """The command must be idempotent: it is retried if an election interrupts it, as on a busy machine."""
        def attempt() -> list[str]:
            try:
                return [self.pod(ordinal).exec("gravenctl", "--dial-timeout=60s", "--command-timeout=60s", *args)]
            except AssertionError as error:
                if not ELECTION_ERRORS.search(str(error)):
                    raise
                self.step(f"retrying {error}")
                return []

        return self.wait(f"gravenctl {' '.join(args)} succeeds", attempt)[0]

    def expect_waiting(self, ordinal: int, reason: str) -> None:
        pod = self.pod(ordinal)
        self.wait(f"{pod.name} waits: {reason}", lambda: reason in pod.get("metrics", "/readyz", 5)[1])
        assert "opened data directory" not in pod.log() and pod.starts == 1

    def record(self) -> str | None:
        return self.api.get(self.namespace, f"configmaps/{NAME}-founding").get("data", {}).get("clusterID")

    def cluster_ids(self) -> set[str]:
        """The clusters that any pod has ever started in."""
        logs = "".join(pod.log() for pod in self.kubelet.history(self.namespace))
        return set(re.findall(r'"opened data directory".*"cluster-id":"(\w+)"', logs))


class Writer(threading.Thread):
    """Writes new keys as the user `app` through the JSON gateway of the ready pods, as a Service would route them."""

    def __init__(self, release: Release, ca: dict[str, str], password: str) -> None:
        super().__init__(daemon=True)
        self.release, self.password, self.stopping = release, password, threading.Event()
        self.acknowledged: list[str] = []
        self.cluster_ids: set[str] = set()
        self.failures = 0
        # The gateway rejects a certificate that has a common name.
        self.tls = release.client_tls(issue({"usages": ["client auth"]}, ca))
        self.start()

    def run(self) -> None:
        numbers = itertools.count()
        for turn in itertools.count():
            ready = [pod for pod in self.release.pods().values() if pod.is_ready and not pod.deleted.is_set()]
            if ready:
                try:
                    self.write_some(ready[turn % len(ready)], numbers)
                except (OSError, http.client.HTTPException):
                    self.failures += 1
            if self.stopping.wait(0.05):
                return

    def write_some(self, pod: Pod, numbers: Any) -> None:
        service = f"{NAME}.{self.release.namespace}.svc"
        connection = http.client.HTTPConnection(service)
        with self.tls.wrap_socket(socket.create_connection((pod.address, 2379), 10), server_hostname=service) as wire:
            connection.sock = wire

            def call(path: str, body: dict[str, str], headers: dict[str, str]) -> Any:
                connection.request("POST", f"/v3/{path}", json.dumps(body), headers)
                response = connection.getresponse()
                text = response.read()
                if response.status != 200:
                    raise http.client.HTTPException(text)
                return json.loads(text)

            token = call("auth/authenticate", {"name": "app", "password": self.password}, {})["token"]
            for number in itertools.islice(numbers, 10):
                key = f"/app/{number}"
                encoded = base64.b64encode(key.encode()).decode()
                header = call("kv/put", {"key": encoded, "value": encoded}, {"Authorization": token})["header"]
                self.cluster_ids.add(f"{int(header['cluster_id']):x}")
                self.acknowledged.append(key)
                self.stopping.wait(0.04)

    def progress(self) -> None:
        before = len(self.acknowledged)
        self.release.wait("writes are acknowledged", lambda: len(self.acknowledged) > before)

    def finish(self) -> None:
        """Stops, and checks that each member has every acknowledged write, and that there was one cluster."""
        self.progress()
        self.stopping.set()
        self.join()
        for ordinal in range(len(self.release.pods())):
            stored = self.release.ctl(ordinal, "get", "--prefix", "/app/", "--print-value-only").split()
            assert not (lost := set(self.acknowledged) - set(stored)), f"member {ordinal} lacks {lost}"
        assert self.cluster_ids == self.release.cluster_ids() == {self.release.record()}
        self.release.step(f"one cluster, {len(self.acknowledged)} writes, none lost; {self.failures} attempts failed")
