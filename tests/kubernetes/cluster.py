#!/usr/bin/env python3
"""A kube-apiserver on one member, over mutual TLS, whose member is killed while clients write.

Every object whose creation was acknowledged must be there afterwards, as it was written; a watcher that goes on where it was
must have seen each of them once; and the API server must have compacted the history that it no longer needs.

usage: cluster.py KUBE-APISERVER MEMBER [--kills N]
"""

import argparse
import http.client
import json
import os
import re
import signal
import ssl
import sys
import tempfile
import threading
from typing import Any

sys.path.insert(0, os.path.join(os.path.dirname(__file__), "..", "programs"))
sys.path.insert(0, os.path.join(os.path.dirname(__file__), "..", "compat", "ctl"))

import certificates
from programs import Programs, free_ports

TOKEN = "letmein"
WRITERS = 8
OBJECTS_A_KILL = 400
MAPS = "/api/v1/namespaces/default/configmaps"


class Cluster:
    """The member and the API server on it."""

    def __init__(self, programs: Programs, folder: str, apiserver: str, member: str) -> None:
        pki = certificates.make(f"{folder}/pki")
        self.folder, self.pki, self.programs = folder, pki, programs
        self.etcd, peer, self.api = free_ports(3)
        url, peers = f"https://127.0.0.1:{self.etcd}", f"https://127.0.0.1:{peer}"
        # As kubeadm starts it.
        self.member = programs.start("the member", [
            member, "--name", "m1", "--data-dir", f"{folder}/data", "--listen-client-urls", url, "--advertise-client-urls", url,
            "--listen-peer-urls", peers, "--initial-advertise-peer-urls", peers, "--initial-cluster", f"m1={peers}",
            "--snapshot-count=10000", "--watch-progress-notify-interval=5s", "--feature-gates=InitialCorruptCheck=true",
            *self.secrets(""), *self.secrets("peer-")])
        with open(f"{folder}/tokens.csv", "w", encoding="ascii") as file:
            file.write(f"{TOKEN},admin,admin,system:masters\n")
        accounts = f"{pki}/rsa.key"
        programs.start("the API server", [
            apiserver, "--etcd-servers", url, "--etcd-cafile", f"{pki}/ours.pem", "--etcd-certfile", f"{pki}/client.pem",
            "--etcd-keyfile", f"{pki}/client.key", "--etcd-compaction-interval=3s", "--bind-address=127.0.0.1",
            "--advertise-address=127.0.0.1", "--endpoint-reconciler-type=none", f"--secure-port={self.api}",
            f"--cert-dir={folder}/api", f"--token-auth-file={folder}/tokens.csv", "--authorization-mode=RBAC",
            "--service-account-issuer=https://localhost", f"--service-account-key-file={accounts}",
            f"--service-account-signing-key-file={accounts}", "--service-cluster-ip-range=10.0.0.0/24",
            "--disable-admission-plugins=ServiceAccount"])

    def secrets(self, kind: str) -> list[str]:
        return [f"--{kind}cert-file={self.pki}/server.pem", f"--{kind}key-file={self.pki}/server.key",
                f"--{kind}trusted-ca-file={self.pki}/ours.pem", f"--{kind}client-cert-auth"]

    def connect(self) -> http.client.HTTPSConnection:
        """To the API server, whose certificate is its own authority."""
        context = ssl.create_default_context(cafile=f"{self.folder}/api/apiserver.crt")
        context.check_hostname = False
        return http.client.HTTPSConnection("127.0.0.1", self.api, timeout=30, context=context)

    def ask(self, method: str, path: str, body: object = None) -> tuple[int, Any]:
        """The status and what was answered; 0 where nothing was."""
        try:
            connection = self.connect()
            headers = {"Authorization": f"Bearer {TOKEN}", "Content-Type": "application/json"}
            connection.request(method, path, body and json.dumps(body), headers)
            answer = connection.getresponse()
            text = answer.read()
            connection.close()
            return answer.status, json.loads(text) if text[:1] == b"{" else text.decode()
        except (OSError, http.client.HTTPException) as error:
            return 0, str(error)

    def compacted(self) -> int:
        """Up to which revision the member has forgotten its history."""
        context = ssl.create_default_context(cafile=f"{self.pki}/ours.pem")
        context.load_cert_chain(f"{self.pki}/client.pem", f"{self.pki}/client.key")
        connection = http.client.HTTPSConnection("127.0.0.1", self.etcd, timeout=30, context=context)
        connection.request("GET", "/metrics")
        text = connection.getresponse().read().decode()
        found = re.search(r"^etcd_debugging_mvcc_compact_revision (\S+)$", text, re.MULTILINE)
        assert found, "the member does not say what it has compacted"
        return int(float(found[1]))


class Writers:
    """Clients that create objects, each again until it is there."""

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
            status, _ = self.cluster.ask("POST", MAPS, body)
            with self.lock:
                # It may have been stored by an attempt that was not answered.
                if status in (201, 409):
                    self.acknowledged[name] = value
                    count += 1
                else:
                    self.errors += 1
            self.cluster.programs.tell()

    def stop(self) -> None:
        self.stopping = True
        for thread in self.threads:
            thread.join()


class Watcher(threading.Thread):
    """Sees every object that is added, and goes on where it was when its connection ends."""

    def __init__(self, cluster: Cluster, version: str) -> None:
        super().__init__(daemon=True)
        self.cluster, self.version = cluster, version
        self.seen: set[str] = set()
        self.twice: list[str] = []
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
        answer = connection.getresponse()
        if answer.status != 200:
            answer.read()
            raise OSError(answer.status)
        for line in answer:
            event = json.loads(line)
            if event["type"] == "ERROR":
                # What it missed was compacted, or the API server has to catch up itself.
                if event["object"].get("code") == 410:
                    self.failure = event["object"]
                    self.cluster.programs.tell()
                raise OSError(event["object"].get("message"))
            about = event["object"]["metadata"]
            self.version = about["resourceVersion"]
            if event["type"] == "ADDED":
                if about["name"] in self.seen:
                    self.twice.append(about["name"])
                self.seen.add(about["name"])
                self.cluster.programs.tell()


def listed(cluster: Cluster) -> dict[str, str]:
    """All objects, in pages."""
    found, more = {}, ""
    while True:
        status, page = cluster.ask("GET", f"{MAPS}?limit=97&continue={more}")
        assert status == 200, page
        found.update({item["metadata"]["name"]: item.get("data", {}).get("value") for item in page["items"]})
        more = page["metadata"].get("continue")
        if not more:
            return found


def check(cluster: Cluster, kills: int) -> str:
    """Raises what is wrong."""
    wait = cluster.programs.wait
    wait("the API server has a certificate", lambda: os.path.exists(f"{cluster.folder}/api/apiserver.crt"))
    # It logs every question that it answers with no.
    wait("the API server is ready", lambda: cluster.ask("GET", "/readyz")[0] == 200)
    status, first = cluster.ask("GET", MAPS)
    assert status == 200, first
    old = first["metadata"]["resourceVersion"]
    watcher, writers = Watcher(cluster, old), Writers(cluster)
    for kill in range(1, kills + 1):
        wait(f"{kill * OBJECTS_A_KILL} objects", lambda goal=kill * OBJECTS_A_KILL: len(writers.acknowledged) >= goal)
        cluster.member.end(signal.SIGKILL)
        cluster.member.start()
    wait("objects after the last kill", lambda: len(writers.acknowledged) >= (kills + 1) * OBJECTS_A_KILL)
    revision = wait("the API server compacts", lambda: (found := cluster.compacted()) > int(old) and found)
    past = f"{MAPS}?resourceVersion={old}&resourceVersionMatch=Exact&limit=1"
    status, answer = wait("what is compacted is gone", lambda: (answer := cluster.ask("GET", past))[0] != 200 and answer)
    assert (status, answer["reason"]) == (410, "Expired"), answer
    writers.stop()

    there = listed(cluster)
    lost = {name for name, value in writers.acknowledged.items() if there.get(name) != value}
    assert not lost, f"acknowledged, and not there or another: {sorted(lost)[:9]}"
    wait("the watcher has seen everything", lambda: watcher.failure or set(there) <= watcher.seen)
    assert not watcher.failure, watcher.failure
    assert not watcher.twice, f"seen twice: {watcher.twice[:9]}"
    return f"{len(there)} objects, {kills} kills, {writers.errors} calls that failed meanwhile, compacted up to {revision}"


def main() -> None:
    """Once, in a folder of its own."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("apiserver")
    parser.add_argument("member")
    parser.add_argument("--kills", type=int, default=3)
    flags = parser.parse_args()
    name = os.path.basename(flags.member)
    with tempfile.TemporaryDirectory() as folder, Programs() as programs:
        try:
            found = check(Cluster(programs, folder, flags.apiserver, flags.member), flags.kills)
        except AssertionError as error:
            sys.exit(f"{programs.tails()}\nkube-apiserver on {name}: FAILED: {error}")
        print(f"kube-apiserver on {name}: passed: {found}")


if __name__ == "__main__":
    main()
