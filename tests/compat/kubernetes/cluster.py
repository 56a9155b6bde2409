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
import subprocess
import sys
import tempfile
import threading
from collections.abc import Callable
from functools import partial
from typing import Any, Protocol

from graven_harness.kubernetes import TOKEN, Cluster
from graven_harness.processes import ProcessGroup

WRITERS = 8
OBJECTS_PER_OUTAGE = 400
MAPS = "/api/v1/namespaces/default/configmaps"


class Api(Protocol):
    """What clients need of an API server."""

    programs: ProcessGroup

    def connect(self) -> http.client.HTTPSConnection: ...

    def request(self, method: str, path: str, body: object = None) -> tuple[int, Any]: ...


def kill_and_restart(cluster: Cluster) -> None:
    cluster.members[0].stop(signal.SIGKILL)
    cluster.members[0].start(cluster=cluster.members)


def replace(cluster: Cluster, n: int, program: str, gravenutl: str | None = None) -> None:
    """Starts another program on a member's directory. With `gravenutl`, converts it for etcd first."""
    member = cluster.members[n]
    member.stop()
    if gravenutl:
        subprocess.run([gravenutl, "export", "--in-place", "--data-dir", member.data_dir], check=True)
    member.program = program
    member.start(cluster=cluster.members)
    cluster.programs.wait(f"m{n} is healthy", lambda: cluster.is_healthy(n))
    assert (member.data_dir / "member/snap/db").exists() == bool(gravenutl), f"m{n} was not converted"


def compact_revision(cluster: Cluster) -> int:
    return int(cluster.members[0].metric("etcd_debugging_mvcc_compact_revision"))


class Writers:
    """Clients that create objects, retrying each until it exists."""

    def __init__(self, cluster: Api, prefix: str = "w") -> None:
        self.cluster, self.prefix, self.lock, self.stopping = cluster, prefix, threading.Lock(), False
        self.acknowledged: dict[str, str] = {}
        self.errors = 0
        self.threads = [threading.Thread(target=self.write, args=(number,), daemon=True) for number in range(WRITERS)]
        for thread in self.threads:
            thread.start()

    def write(self, writer: int) -> None:
        count = 0
        while not self.stopping:
            name, value = f"{self.prefix}{writer}-{count}", f"{writer}:{count}" * 20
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

    def __init__(self, cluster: Api, version: str) -> None:
        super().__init__(daemon=True)
        self.cluster, self.version = cluster, version
        self.seen: set[str] = set()
        self.duplicates: list[str] = []
        self.failure: object = None
        self.stopping = False
        self.start()

    def stop(self) -> None:
        """It does not connect again."""
        self.stopping = True

    def run(self) -> None:
        while not (self.failure or self.stopping):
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


def list_objects(cluster: Api) -> dict[str, str]:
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
    revision = wait("the API server compacts", lambda: (found := compact_revision(cluster)) > int(old) and found)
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
                outages = [partial(replace, cluster, n, flags.member) for n in range(3)]
                outages += [partial(replace, cluster, n, flags.takeover, gravenutl) for n in range(3)]
            else:
                cluster = Cluster(programs, directory, flags.member, 1)
                outages = [partial(kill_and_restart, cluster)] * flags.kills
            cluster.start_apiserver(flags.apiserver, "--etcd-compaction-interval=3s")
            found = check(cluster, outages)
        except AssertionError as error:
            sys.exit(f"{programs.tails()}\nkube-apiserver on {name}: FAILED: {error}")
        print(f"kube-apiserver on {name}: passed: {found}")


if __name__ == "__main__":
    main()
