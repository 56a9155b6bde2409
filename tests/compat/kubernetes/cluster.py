#!/usr/bin/env python3
"""Runs a kube-apiserver on one member over mutual TLS, and kills the member while clients write. With
--takeover, three members of ETCD are replaced in place by MEMBER instead, one at a time, and then put back.

Afterwards every acknowledged object must exist unchanged, a resuming watcher must have seen each exactly once, and the
API server must have compacted old history.

usage: cluster.py KUBE-APISERVER MEMBER [--kills N | --takeover ETCD]
"""

import argparse
import http.client
import json
import os
import signal
import ssl
import subprocess
import sys
import tempfile
import threading
from collections.abc import Callable
from functools import partial
from typing import Any

sys.path.insert(0, os.path.join(os.path.dirname(__file__), "..", "programs"))
sys.path.insert(0, os.path.join(os.path.dirname(__file__), "..", "compat", "ctl"))

import certificates
from programs import Process, ProcessGroup, free_ports, metric_values

TOKEN = "letmein"
WRITERS = 8
OBJECTS_PER_OUTAGE = 400
MAPS = "/api/v1/namespaces/default/configmaps"


class Cluster:
    """The members and the API server that uses them."""

    def __init__(self, programs: ProcessGroup, directory: str, member: str, size: int, *flags: str) -> None:
        pki = certificates.make(f"{directory}/pki")
        self.directory, self.pki, self.programs = directory, pki, programs
        self.ports, (self.api,) = free_ports(size), free_ports(1)
        urls = [f"https://127.0.0.1:{port}" for port in self.ports]
        peers = [f"https://127.0.0.1:{port}" for port in free_ports(size)]
        initial = ",".join(f"m{n}={peer}" for n, peer in enumerate(peers))
        # The flags that kubeadm uses, and the variable that Graven's image sets.
        self.members = [programs.start(f"m{n}", [
            member, "--name", f"m{n}", "--data-dir", f"{directory}/m{n}", "--listen-client-urls", url, "--advertise-client-urls", url,
            "--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer, "--initial-cluster", initial,
            "--snapshot-count=10000", "--watch-progress-notify-interval=5s", "--feature-gates=InitialCorruptCheck=true",
            *self.tls_flags(""), *self.tls_flags("peer-"), *flags], env={**os.environ, "ETCD_ADOPT_ETCD_DATA": "true"})
            for n, (url, peer) in enumerate(zip(urls, peers, strict=True))]
        self.urls = urls

    def start_apiserver(self, apiserver: str, *flags: str) -> Process:
        directory, pki, urls = self.directory, self.pki, self.urls
        with open(f"{directory}/tokens.csv", "w", encoding="ascii") as file:
            file.write(f"{TOKEN},admin,admin,system:masters\n")
        accounts = f"{pki}/rsa.key"
        return self.programs.start("the API server", [
            apiserver, "--etcd-servers", ",".join(urls), "--etcd-cafile", f"{pki}/ours.pem", "--etcd-certfile", f"{pki}/client.pem",
            "--etcd-keyfile", f"{pki}/client.key", "--bind-address=127.0.0.1",
            "--advertise-address=127.0.0.1", "--endpoint-reconciler-type=none", f"--secure-port={self.api}",
            f"--cert-dir={directory}/api", f"--token-auth-file={directory}/tokens.csv", "--authorization-mode=RBAC",
            "--service-account-issuer=https://localhost", f"--service-account-key-file={accounts}",
            f"--service-account-signing-key-file={accounts}", "--service-cluster-ip-range=10.0.0.0/24",
            "--disable-admission-plugins=ServiceAccount", *flags])

    def tls_flags(self, kind: str) -> list[str]:
        return [f"--{kind}cert-file={self.pki}/server.pem", f"--{kind}key-file={self.pki}/server.key",
                f"--{kind}trusted-ca-file={self.pki}/ours.pem", f"--{kind}client-cert-auth"]

    def connect(self) -> http.client.HTTPSConnection:
        """Connects to the API server, whose certificate is self-signed."""
        context = ssl.create_default_context(cafile=f"{self.directory}/api/apiserver.crt")
        context.check_hostname = False
        return http.client.HTTPSConnection("127.0.0.1", self.api, timeout=30, context=context)

    def request(self, method: str, path: str, body: object = None) -> tuple[int, Any]:
        """Returns the status and body of the response. The status is 0 if there was no response."""
        try:
            connection = self.connect()
            headers = {"Authorization": f"Bearer {TOKEN}", "Content-Type": "application/json"}
            connection.request(method, path, body and json.dumps(body), headers)
            response = connection.getresponse()
            text = response.read()
            connection.close()
            return response.status, json.loads(text) if text[:1] == b"{" else text.decode()
        except (OSError, http.client.HTTPException) as error:
            return 0, str(error)

    def connect_to_member(self, n: int, timeout: float = 30) -> http.client.HTTPSConnection:
        context = ssl.create_default_context(cafile=f"{self.pki}/ours.pem")
        context.load_cert_chain(f"{self.pki}/client.pem", f"{self.pki}/client.key")
        return http.client.HTTPSConnection("127.0.0.1", self.ports[n], timeout=timeout, context=context)

    def member_page(self, n: int, path: str) -> str:
        """Returns the body of a member's response to a GET."""
        connection = self.connect_to_member(n)
        connection.request("GET", path)
        return connection.getresponse().read().decode()

    def is_healthy(self, n: int) -> bool:
        try:
            return '"health":"true"' in self.member_page(n, "/health")
        except (OSError, http.client.HTTPException):
            return False

    def kill_and_restart(self) -> None:
        self.members[0].stop(signal.SIGKILL)
        self.members[0].start()

    def replace(self, n: int, program: str, gravenutl: str | None = None) -> None:
        """Starts another program on a member's directory. With `gravenutl`, converts it for etcd first."""
        member, directory = self.members[n], f"{self.directory}/m{n}"
        member.stop()
        if gravenutl:
            subprocess.run([gravenutl, "export", "--in-place", "--data-dir", directory], check=True)
        member.args[0] = program
        member.start()
        self.programs.wait(f"m{n} is healthy", lambda: self.is_healthy(n))
        assert os.path.exists(f"{directory}/member/snap/db") == bool(gravenutl), f"m{n} was not converted"

    def compact_revision(self) -> int:
        """Returns the first member's compact revision."""
        return int(metric_values(self.member_page(0, "/metrics"), "etcd_debugging_mvcc_compact_revision")[""])


class Writers:
    """Clients that create objects, retrying each until it exists."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster, self.lock, self.stopping = cluster, threading.Lock(), False
        self.acknowledged: dict[str, str] = {}
        self.errors = 0
        self.threads = [threading.Thread(target=self.write, args=(number,), daemon=True) for number in range(WRITERS)]
        for thread in self.threads:
            thread.start()

    def write(self, writer: int) -> None:
        count = 0
        while not self.stopping:
            name, value = f"w{writer}-{count}", f"{writer}:{count}" * 20
            body = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": {"value": value}}
            status, _ = self.cluster.request("POST", MAPS, body)
            with self.lock:
                # 409 means that an earlier attempt succeeded but its response was lost.
                if status in (201, 409):
                    self.acknowledged[name] = value
                    count += 1
                else:
                    self.errors += 1
            self.cluster.programs.notify()

    def stop(self) -> None:
        self.stopping = True
        for thread in self.threads:
            thread.join()


class Watcher(threading.Thread):
    """Records every added object, and resumes from the last version after a disconnect."""

    def __init__(self, cluster: Cluster, version: str) -> None:
        super().__init__(daemon=True)
        self.cluster, self.version = cluster, version
        self.seen: set[str] = set()
        self.duplicates: list[str] = []
        self.failure: object = None
        self.start()

    def run(self) -> None:
        while not self.failure:
            try:
                self.follow()
            except (OSError, http.client.HTTPException, ValueError):
                continue

    def follow(self) -> None:
        connection = self.cluster.connect()
        path = f"{MAPS}?watch=true&allowWatchBookmarks=true&resourceVersion={self.version}"
        connection.request("GET", path, headers={"Authorization": f"Bearer {TOKEN}"})
        response = connection.getresponse()
        if response.status != 200:
            response.read()
            raise OSError(response.status)
        for line in response:
            event = json.loads(line)
            if event["type"] == "ERROR":
                # Either the missed events were compacted (410), or the API server is still catching up.
                if event["object"].get("code") == 410:
                    self.failure = event["object"]
                    self.cluster.programs.notify()
                raise OSError(event["object"].get("message"))
            metadata = event["object"]["metadata"]
            self.version = metadata["resourceVersion"]
            if event["type"] == "ADDED":
                if metadata["name"] in self.seen:
                    self.duplicates.append(metadata["name"])
                self.seen.add(metadata["name"])
                self.cluster.programs.notify()


def list_objects(cluster: Cluster) -> dict[str, str]:
    """Lists all objects, page by page."""
    found, continue_token = {}, ""
    while True:
        status, page = cluster.request("GET", f"{MAPS}?limit=97&continue={continue_token}")
        assert status == 200, page
        found.update({item["metadata"]["name"]: item.get("data", {}).get("value") for item in page["items"]})
        continue_token = page["metadata"].get("continue")
        if not continue_token:
            return found


def check(cluster: Cluster, outages: list[Callable[[], None]]) -> str:
    """Runs the test and returns a summary. Raises AssertionError on failure."""
    wait = cluster.programs.wait
    wait("the API server has a certificate", lambda: os.path.exists(f"{cluster.directory}/api/apiserver.crt"))
    # The API server logs every failed readiness probe, which wakes this wait.
    wait("the API server is ready", lambda: cluster.request("GET", "/readyz")[0] == 200)
    status, first = cluster.request("GET", MAPS)
    assert status == 200, first
    old = first["metadata"]["resourceVersion"]
    watcher, writers = Watcher(cluster, old), Writers(cluster)
    for outage in [*outages, None]:
        goal = len(writers.acknowledged) + OBJECTS_PER_OUTAGE
        wait(f"{goal} objects", lambda goal=goal: len(writers.acknowledged) >= goal)
        if outage:
            outage()
    revision = wait("the API server compacts", lambda: (found := cluster.compact_revision()) > int(old) and found)
    past = f"{MAPS}?resourceVersion={old}&resourceVersionMatch=Exact&limit=1"
    status, response = wait("old reads fail", lambda: (got := cluster.request("GET", past))[0] != 200 and got)
    assert (status, response["reason"]) == (410, "Expired"), response
    writers.stop()

    stored = list_objects(cluster)
    lost = {name for name, value in writers.acknowledged.items() if stored.get(name) != value}
    assert not lost, f"acknowledged, but missing or changed: {sorted(lost)[:9]}"
    wait("the watcher has seen everything", lambda: watcher.failure or set(stored) <= watcher.seen)
    assert not watcher.failure, watcher.failure
    assert not watcher.duplicates, f"seen twice: {watcher.duplicates[:9]}"
    return f"{len(stored)} objects, {len(outages)} restarts, {writers.errors} calls that failed meanwhile, compacted up to {revision}"


def main() -> None:
    """Runs the test once, in a temporary directory."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("apiserver")
    parser.add_argument("member")
    parser.add_argument("--kills", type=int, default=3)
    parser.add_argument("--takeover", metavar="ETCD")
    flags = parser.parse_args()
    name = os.path.basename(flags.member)
    with tempfile.TemporaryDirectory() as directory, ProcessGroup() as programs:
        try:
            if flags.takeover:
                cluster = Cluster(programs, directory, flags.takeover, 3)
                gravenutl = os.path.join(os.path.dirname(flags.member), "gravenutl")
                outages = [partial(cluster.replace, n, flags.member) for n in range(3)]
                outages += [partial(cluster.replace, n, flags.takeover, gravenutl) for n in range(3)]
            else:
                cluster = Cluster(programs, directory, flags.member, 1)
                outages = [cluster.kill_and_restart] * flags.kills
            cluster.start_apiserver(flags.apiserver, "--etcd-compaction-interval=3s")
            found = check(cluster, outages)
        except AssertionError as error:
            sys.exit(f"{programs.tails()}\nkube-apiserver on {name}: FAILED: {error}")
        print(f"kube-apiserver on {name}: passed: {found}")


if __name__ == "__main__":
    main()
