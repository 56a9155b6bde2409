#!/usr/bin/env python3
"""Times the start of a kube-apiserver on a cold member that holds many pods of 10 KB, for several servers in turns.

A round evicts the member's files from the page cache and starts it, with kubeadm's flags and mutual TLS. Once it is
healthy, the API server starts. The round ends when that is ready and its watch cache has all pods.
"""

import argparse
import base64
import shutil
import signal
import statistics
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pods
from graven_harness.disks import evict
from graven_harness.kubernetes import Cluster
from graven_harness.member import b64, metric_values
from graven_harness.processes import ProcessGroup, wait_until

PODS_PER_TXN = 100
TIMEOUT = 900


@contextmanager
def started_member(program: str, directory: Path) -> Iterator[Cluster]:
    shutil.rmtree(directory / "pki", ignore_errors=True)
    with ProcessGroup() as programs:
        try:
            yield Cluster(programs, str(directory), program, 1, f"--quota-backend-bytes={8 << 30}")
        except AssertionError as error:
            sys.exit(f"{programs.tails()}\nkube-apiserver on {program}: FAILED: {error}")


def assert_running(cluster: Cluster) -> None:
    for process in cluster.programs.processes:
        assert not process.has_exited(), f"{process.name} has exited"


def wait_for_member(cluster: Cluster) -> None:
    wait_until("the member is healthy", lambda: cluster.is_healthy(0) or assert_running(cluster),
               interval=0.05, timeout=TIMEOUT)


def wait_for_page(cluster: Cluster, path: str) -> None:
    wait_until(f"GET {path}", lambda: cluster.request("GET", path)[0] == 200 or assert_running(cluster),
               interval=0.2, timeout=TIMEOUT)


def call(cluster: Cluster, method: str, path: str, body: object = None) -> Any:
    status, response = cluster.request(method, path, body)
    assert status in (200, 201), f"{method} {path}: {response}"
    return response


def pods_path(text: dict[str, str]) -> str:
    return f"/api/v1/namespaces/{text['namespace']}/pods"


def load(apiserver: str, program: str, directory: Path, count: int) -> None:
    """Creates the first pod through the API server, and writes the others directly to the member."""
    with started_member(program, directory) as cluster:
        wait_for_member(cluster)
        server = cluster.start_apiserver(apiserver)
        wait_for_page(cluster, "/readyz")
        for number in range(pods.NAMESPACES):
            call(cluster, "POST", "/api/v1/namespaces", {"metadata": {"name": pods.namespace(number)}})
        text = pods.texts(0)
        pod = call(cluster, "POST", f"{pods_path(text)}?fieldManager=kube-controller-manager", pods.manifest(text))
        pod["status"].update(pods.status(text))
        call(cluster, "PUT", f"{pods_path(text)}/{pods.name_of(text)}/status?fieldManager=kubelet", pod)
        server.stop(signal.SIGKILL)
        text["uid"] = pod["metadata"]["uid"]
        [member] = cluster.members
        member.timeout = TIMEOUT
        stored = base64.b64decode(member.request("kv/range", key=b64(pods.key_of(text)))["kvs"][0]["value"])
        for first in range(1, count, PODS_PER_TXN):
            copies = (pods.copy(stored, text, number) for number in range(first, min(first + PODS_PER_TXN, count)))
            puts = [{"request_put": {"key": b64(key), "value": b64(value)}} for key, value in copies]
            member.request("kv/txn", success=puts)
    size = next(directory.glob("m0/member/**/db")).stat().st_size
    print(f"{program}: {count} pods of {len(stored)} bytes, a database file of {size / 1e6:.0f} MB", file=sys.stderr)


def check_pods(cluster: Cluster, count: int) -> None:
    """Checks that the watch cache has all pods, and that the last copy passes validation."""
    def fetched() -> float:
        series = metric_values(call(cluster, "GET", "/metrics"), "apiserver_cache_list_fetched_objects_total")
        return sum(value for labels, value in series.items() if 'pods"' in labels)

    before = fetched()
    call(cluster, "GET", "/api/v1/pods?resourceVersion=0&labelSelector=absent")
    cached = fetched() - before
    assert cached == count, f"the watch cache has {cached:.0f} of {count} pods"
    text = pods.texts(count - 1)
    path = f"{pods_path(text)}/{pods.name_of(text)}"
    call(cluster, "PUT", f"{path}?dryRun=All", call(cluster, "GET", path))


def measure(apiserver: str, program: str, directory: Path, count: int) -> dict[str, float]:
    evict(directory / "m0")
    with started_member(program, directory) as cluster:
        member, started = cluster.members[0].process, time.monotonic()
        wait_for_member(cluster)
        healthy = time.monotonic()
        server = cluster.start_apiserver(apiserver)
        # Until its watch cache is filled, the API server rejects a list with a selector.
        wait_for_page(cluster, "/api/v1/pods?resourceVersion=0&fieldSelector=spec.nodeName=absent")
        filled = time.monotonic()
        wait_for_page(cluster, "/readyz")
        ready = time.monotonic()
        figures = {
            "member healthy, s": healthy - started,
            "from then until the watch cache is filled, s": filled - healthy,
            "from then until the API server is ready too, s": ready - healthy,
            "total, s": ready - started,
            "member's CPU time, s": member.cpu_seconds(),
            "member's reads from the disk, MB": member.proc_value("read_bytes", "io") / 1e6,
            "member's peak memory with mapped files, MiB": member.proc_value("VmHWM") / 1024,
            "API server's CPU time, s": server.cpu_seconds(),
            "API server's peak memory, MiB": server.proc_value("VmHWM") / 1024,
        }
        check_pods(cluster, count)
        server.stop(signal.SIGKILL)
    print(f"{program}: {' '.join(f'{value:.1f}' for value in figures.values())}", file=sys.stderr)
    return figures


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("apiserver")
    parser.add_argument("programs", nargs="+", metavar="PROGRAM", help="graven, or another server with etcd's flags")
    parser.add_argument("--pods", type=int, default=100_000, help="(%(default)s)")
    parser.add_argument("--rounds", type=int, default=3, help="0 only loads the pods (%(default)s)")
    parser.add_argument("--dir", type=Path, help="keeps the data here for later runs. It must be on a disk")
    flags = parser.parse_args()
    if flags.pods < 1 or flags.rounds < 0:
        parser.error("--pods must be at least 1, and --rounds at least 0")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with tempfile.TemporaryDirectory(dir="/var/tmp") as temporary:
        servers = [(program, Path(flags.dir or temporary, f"{n}-{Path(program).name}-{flags.pods}").resolve())
                   for n, program in enumerate(flags.programs)]
        for program, directory in servers:
            if not (directory / "loaded").exists():
                shutil.rmtree(directory, ignore_errors=True)
                directory.mkdir(parents=True)
                load(flags.apiserver, program, directory, flags.pods)
                (directory / "loaded").touch()
        rounds = [[measure(flags.apiserver, *server, flags.pods) for server in servers] for _ in range(flags.rounds)]
    if rounds:
        print(f"| medians of {len(rounds)} | {' | '.join(Path(program).name for program in flags.programs)} |")
        print("|---|" + "---:|" * len(servers))
        for name in rounds[0][0]:
            medians = [statistics.median(one[name] for one in results) for results in zip(*rounds, strict=True)]
            print(f"| {name} | {' | '.join(f'{median:.1f}' for median in medians)} |")


if __name__ == "__main__":
    main()
