"""Stands in for the scheduler, the kubelet and the cluster's DNS.

A pod is a process in its own network, mount and PID namespaces. Its root has the three programs and no shell. Command,
environment, user, volumes and probes come from the pod's object. Each pod gets a new address, and its name resolves
only some time after it has started.
"""

import contextlib
import http.client
import itertools
import os
import re
import shlex
import signal
import subprocess
import threading
import time
import traceback
from pathlib import Path
from typing import Any

from control_plane import ADDRESS, PORT, ControlPlane, run
from graven_harness.environment import TEST_ENV

DNS_DELAY = 0.5
RESTART_DELAY = 1
POLL_INTERVAL = 0.1
PROGRAMS = ("graven", "gravenctl", "gravenutl")
# What a dynamically linked build needs.
LIBRARIES = [path for path in ("/lib", "/lib64", "/usr/lib") if os.path.exists(path)]


class Kubelet:
    def __init__(self, api: ControlPlane, directory: Path, programs: Path) -> None:
        self.api, self.directory, self.programs = api, directory, programs
        # All pods that have existed, by UID.
        self.pods: dict[str, Pod] = {}
        # The (namespace, name) of pods that are not scheduled.
        self.held: set[tuple[str, str]] = set()
        self.failures: list[str] = []
        self.numbers, self.hosts_lock = itertools.count(2), threading.Lock()
        (directory / "hosts").touch()
        # No name server listens there, so other names fail at once.
        (directory / "resolv.conf").write_text("nameserver 127.0.0.1\n")
        run("mount", "-t", "tmpfs", "tmpfs", "/run")
        self.spawn(self.follow)

    def spawn(self, task: Any) -> None:
        def guarded() -> None:
            try:
                task()
            except Exception:
                self.failures.append(traceback.format_exc())

        threading.Thread(target=guarded, daemon=True).start()

    def follow(self) -> None:
        for event in self.api.watch("/api/v1/pods"):
            item = event["object"]
            uid = item["metadata"]["uid"]
            if uid not in self.pods:
                self.pods[uid] = Pod(self, item, next(self.numbers))
                self.spawn(self.pods[uid].live)
            if event["type"] == "DELETED" or "deletionTimestamp" in item["metadata"]:
                self.pods[uid].deleted.set()

    def history(self, namespace: str) -> list[Pod]:
        return [pod for pod in list(self.pods.values()) if pod.namespace == namespace]

    def current(self, namespace: str) -> dict[str, Pod]:
        return {pod.name: pod for pod in self.history(namespace) if not pod.is_gone}

    def write_hosts(self) -> None:
        with self.hosts_lock, open(self.directory / "hosts", "r+", encoding="ascii") as file:
            lines = [f"{pod.address} {pod.host}\n" for pod in list(self.pods.values()) if pod.is_in_dns()]
            # The file is mounted and being read, so it is neither replaced nor truncated.
            file.write("".join(lines).ljust(4096, "\n"))


class Pod:
    def __init__(self, kubelet: Kubelet, item: dict[str, Any], number: int) -> None:
        self.kubelet, self.api, self.metadata, self.spec = kubelet, kubelet.api, item["metadata"], item["spec"]
        self.name, self.namespace = self.metadata["name"], self.metadata["namespace"]
        [self.container] = self.spec["containers"]
        self.path = f"/api/v1/namespaces/{self.namespace}/pods/{self.name}"
        self.network, self.address = f"pod{number}", f"10.99.{number // 250}.{number % 250 + 1}"
        self.host = f"{self.spec['hostname']}.{self.spec['subdomain']}.{self.namespace}.svc.cluster.local"
        self.directory = kubelet.directory / f"{self.namespace}.{self.name}.{number}"
        self.directory.mkdir()
        (self.directory / "log").touch()
        self.deleted = threading.Event()
        self.is_ready = self.is_gone = self.has_dns = self.has_dns_when_unready = False
        self.starts = 0
        self.process: subprocess.Popen[bytes] | None = None

    def log(self) -> str:
        return (self.directory / "log").read_text(errors="replace")

    def is_in_dns(self) -> bool:
        is_serving = self.is_ready and not self.deleted.is_set()
        return self.has_dns and not self.is_gone and (is_serving or self.has_dns_when_unready)

    def live(self) -> None:
        while not self.deleted.is_set() and not self.prepare():
            self.deleted.wait(3 * POLL_INTERVAL)
        while not self.deleted.is_set():
            self.run_container()
            self.deleted.wait(RESTART_DELAY)
        self.is_gone = True
        self.kubelet.write_hosts()
        if self.starts:
            run("ip", "link", "delete", self.network)
        self.api.request("DELETE", self.path, {"gracePeriodSeconds": 0, "preconditions": {"uid": self.metadata["uid"]}})

    def prepare(self) -> bool:
        """Schedules the pod, and creates its volumes and network. False if it must wait."""
        if (self.namespace, self.name) in self.kubelet.held:
            return False
        self.volumes = {volume["name"]: self.make_volume(volume) for volume in self.spec["volumes"]}
        service = self.api.get(self.namespace, f"services/{self.spec['subdomain']}")
        if not all(self.volumes.values()) or not service:
            return False
        binding = {"metadata": {"name": self.name, "uid": self.metadata["uid"]}, "target": {"name": "node"}}
        if not self.api.request("POST", f"{self.path}/binding", binding):
            return False
        assert service["spec"]["clusterIP"] == "None"
        assert service["spec"]["selector"].items() <= self.metadata["labels"].items()
        self.has_dns_when_unready = service["spec"].get("publishNotReadyAddresses", False)
        run("ip", "-batch", "-", stdin=f"netns add {self.network}\n"
            f"link add {self.network} type veth peer name eth0 netns {self.network}\n"
            f"link set {self.network} master bridge0 up\n")
        run("ip", "-netns", self.network, "-batch", "-",
            stdin=f"link set lo up\naddr add {self.address}/16 dev eth0\nlink set eth0 up\n")
        threading.Timer(DNS_DELAY, self.publish_name).start()
        return True

    def publish_name(self) -> None:
        self.has_dns = True
        self.kubelet.write_hosts()

    def make_volume(self, volume: dict[str, Any]) -> Path | None:
        if "hostPath" in volume:
            return Path(volume["hostPath"]["path"])
        group = self.spec["securityContext"]["fsGroup"]
        if "persistentVolumeClaim" in volume:
            name = volume["persistentVolumeClaim"]["claimName"]
            claim = self.api.get(self.namespace, f"persistentvolumeclaims/{name}")
            if not claim or "deletionTimestamp" in claim["metadata"]:
                return None
            path = self.kubelet.directory / f"volume-{claim['metadata']['uid']}"
            (path / "lost+found").mkdir(parents=True, exist_ok=True)
            os.chown(path, 0, group)
            path.chmod(0o2770)
            return path
        settings = volume.get("projected") or volume["secret"]
        path = self.directory / volume["name"]
        path.mkdir(exist_ok=True)
        for source in settings.get("sources") or [{"secret": {"name": settings["secretName"]}}]:
            [(kind, source)] = source.items()
            if (files := self.project(kind, source)) is None:
                return None
            for name, text in files.items():
                (path / name).write_text(text)
                os.chown(path / name, 0, group)
                (path / name).chmod(settings["defaultMode"])
        return path

    def project(self, kind: str, source: dict[str, Any]) -> dict[str, str] | None:
        """The files of one source of a volume; None if its object is missing."""
        if kind == "serviceAccountToken":
            path = f"/api/v1/namespaces/{self.namespace}/serviceaccounts/{self.spec['serviceAccountName']}/token"
            pod = {"apiVersion": "v1", "kind": "Pod", "name": self.name, "uid": self.metadata["uid"]}
            token = self.api.request("POST", path, {"spec": {"boundObjectRef": pod}})
            return token and {source["path"]: token["status"]["token"]}
        if kind == "downwardAPI":
            return {item["path"]: self.field(item["fieldRef"]) for item in source["items"]}
        if kind == "secret":
            data = self.api.secret(self.namespace, source["name"])
        else:
            data = (self.api.get(self.namespace, f"configmaps/{source['name']}") or {}).get("data")
        return {item["path"]: data[item["key"]] for item in source["items"]} if data and "items" in source else data

    def field(self, reference: dict[str, str]) -> str:
        path = reference["fieldPath"].removeprefix("metadata.")
        annotation = re.fullmatch(r"annotations\['(.*)'\]", path)
        return self.metadata["annotations"][annotation[1]] if annotation else self.metadata[path]

    def environment(self) -> dict[str, str]:
        found = {"PATH": "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "ETCD_ADOPT_ETCD_DATA": "true",
                 "KUBERNETES_SERVICE_HOST": ADDRESS, "KUBERNETES_SERVICE_PORT": str(PORT), **TEST_ENV}
        for variable in self.container["env"]:
            source = variable.get("valueFrom")
            found[variable["name"]] = self.field(source["fieldRef"]) if source else expand(variable["value"], found)
        return found

    def start_script(self) -> str:
        root, shared, context = self.directory / "root", self.kubelet.directory, self.spec["securityContext"]
        mounts = [(Path(path), path, "ro") for path in LIBRARIES]
        mounts += [(self.kubelet.programs / name, f"/usr/local/bin/{name}", "ro") for name in PROGRAMS]
        mounts += [(shared / name, f"/etc/{name}", "ro") for name in ("hosts", "resolv.conf")]
        mounts += [(Path(path), path, "rw") for path in ("/proc", "/dev/null", "/dev/random", "/dev/urandom")]
        mounts += [(self.volumes[mount["name"]], mount["mountPath"], "ro" if mount.get("readOnly") else "rw")
                   for mount in self.container["volumeMounts"]]
        lines = []
        for source, path, mode in mounts:
            target = root / path.lstrip("/")
            target.parent.mkdir(parents=True, exist_ok=True)
            target.mkdir(exist_ok=True) if source.is_dir() else target.touch()
            lines.append(["mount", "--no-mtab", "-o", f"bind,{mode}", str(source), str(target)])
        command = [expand(word, self.environment()) for word in self.container["command"] + self.container["args"]]
        lines.append(["exec", "chroot", f"--userspec={context['runAsUser']}:{context['runAsGroup']}",
                      f"--groups={context['fsGroup']}", str(root), *command])
        return "\n".join(map(shlex.join, lines))

    def run_container(self) -> None:
        with open(self.directory / "log", "ab") as log:
            self.process = process = subprocess.Popen(
                ["nsenter", f"--net=/run/netns/{self.network}", "unshare", "--mount", "--pid", "--fork", "--kill-child",
                 "--mount-proc", "sh", "-ec", self.start_script()],
                env=self.environment(), stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        self.starts += 1
        self.set_ready(False)
        self.kubelet.spawn(lambda: self.run_probes(process))
        while process.poll() is None and not self.deleted.wait(POLL_INTERVAL):
            pass
        deadline = time.monotonic() + self.spec["terminationGracePeriodSeconds"]
        # PID 1 ignores a signal for which it has no handler yet.
        while process.poll() is None and not self.has_handler():
            time.sleep(POLL_INTERVAL)
        self.signal(signal.SIGTERM)
        try:
            process.wait(deadline - time.monotonic())
        except subprocess.TimeoutExpired:
            raise AssertionError(f"{self.name} did not stop within its grace period") from None
        self.set_ready(False)

    def pid(self) -> int | None:
        """The first process of the container."""
        assert self.process
        try:
            return int(Path(f"/proc/{self.process.pid}/task/{self.process.pid}/children").read_text())
        except (OSError, ValueError):
            return None

    def has_handler(self) -> bool:
        try:
            caught = re.search(r"SigCgt:\s*(\w+)", Path(f"/proc/{self.pid()}/status").read_text())
        except OSError:
            return False
        return bool(caught and int(caught[1], 16) >> (signal.SIGTERM - 1) & 1)

    def signal(self, number: int) -> None:
        if pid := self.pid():
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, number)

    def exec(self, *command: str) -> str:
        """Like `kubectl exec`."""
        context = self.spec["securityContext"]
        variables = [f"{name}={value}" for name, value in self.environment().items()]
        return run("env", "-i", *variables, "nsenter", f"--target={self.pid()}", "--net", "--mount", "--pid", "--root",
                   "--wd", f"--setuid={context['runAsUser']}", f"--setgid={context['runAsGroup']}", *command)

    def get(self, port: str, path: str, timeout: float) -> tuple[int, str]:
        """The status is 0 if there is no response."""
        [number] = [known["containerPort"] for known in self.container["ports"] if known["name"] == port]
        connection = http.client.HTTPConnection(self.address, number, timeout=timeout)
        try:
            connection.request("GET", path)
            response = connection.getresponse()
            return response.status, response.read().decode()
        except (OSError, http.client.HTTPException):
            return 0, ""
        finally:
            connection.close()

    def run_probes(self, process: subprocess.Popen[bytes]) -> None:
        def results(kind: str) -> Any:
            """True for a success, and False whenever the failures reach the threshold."""
            probe, failures = self.container[kind], 0
            while process.poll() is None:
                status, _ = self.get(probe["httpGet"]["port"], probe["httpGet"]["path"], probe["timeoutSeconds"])
                failures = 0 if status == 200 else failures + 1
                if process.poll() is None and not 0 < failures < probe["failureThreshold"]:
                    yield status == 200
                time.sleep(probe["periodSeconds"])

        def check_liveness() -> None:
            assert all(results("livenessProbe")), f"the liveness probe of {self.name} failed"

        assert next(results("startupProbe"), True), f"the startup probe of {self.name} failed"
        self.kubelet.spawn(check_liveness)
        for is_ready in results("readinessProbe"):
            if is_ready != self.is_ready:
                self.set_ready(is_ready)

    def set_ready(self, is_ready: bool) -> None:
        self.is_ready = is_ready
        self.kubelet.write_hosts()
        now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
        condition = {"type": "Ready", "status": str(is_ready), "lastTransitionTime": now}
        status = {"phase": "Running", "conditions": [condition]}
        if not self.is_gone and not self.deleted.is_set():
            self.api.request("PATCH", f"{self.path}/status", {"status": status})


def expand(text: str, variables: dict[str, str]) -> str:
    """Replaces $(NAME) and $$ as the kubelet does."""
    return re.sub(r"\$\$|\$\((\w+)\)", lambda found: variables.get(found[1], found[0]) if found[1] else "$", text)
