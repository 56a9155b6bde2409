#!/usr/bin/env python3
"""Runs `gravenctl doctor` beside a healthy control plane, and fails if it gives a warning.

Every ten minutes there are rollouts, a large installation and its removal, and a restart of the API server, which
compacts every five. `doctor` runs every 20 s, so that it also sees each of them in progress.
"""

import argparse
import itertools
import json
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from control_plane import ControlPlane
from graven_harness.processes import ProcessGroup
from undo import NAMESPACES, metadata, workload

DEPLOYMENTS = "/apis/apps/v1/namespaces/default/deployments"
APPS = [f"app-{number}" for number in range(5)]
# The test has one disk.
DOCTOR = "doctor --ignore=data-at-risk,backup-at-risk,cpu-throttled -w json || true"
INTERVAL = 20


def roll_out(plane: ControlPlane, version: int) -> None:
    for name in APPS:
        plane.call("PATCH", f"{DEPLOYMENTS}/{name}", {"spec": {"template": {"metadata": {"annotations": {"v": str(version)}}}}})


def install(plane: ControlPlane, name: str) -> None:
    """Creates 1,000 objects with 50 MB."""
    plane.call("POST", NAMESPACES, metadata(name))
    for number in range(1000):
        plane.call("POST", f"{NAMESPACES}/{name}/configmaps", {**metadata(f"part-{number}"), "data": {"a": "x" * 50_000}})


def restart(plane: ControlPlane) -> None:
    plane.process.stop()
    plane.process.start()
    plane.wait_until_ready()


def work(plane: ControlPlane, step_seconds: float, end: float) -> None:
    for step in itertools.takewhile(lambda _: time.monotonic() < end, itertools.count()):
        began, name = time.monotonic(), f"release-{step // 5}"
        match step % 5:
            case 1:
                install(plane, name)
            case 2:
                restart(plane)
            case 4:
                plane.call("DELETE", f"{NAMESPACES}/{name}")
            case _:
                roll_out(plane, step)
        time.sleep(max(0, min(began + step_seconds, end) - time.monotonic()))


def count_warnings(plane: ControlPlane, flags: argparse.Namespace) -> int:
    plane.call("POST", "/api/v1/nodes", metadata("node"))
    for name in APPS:
        # No pod becomes ready, so a rolling update would not end.
        plane.call("POST", DEPLOYMENTS, {**metadata(name), "spec": {**workload(name, 4), "strategy": {"type": "Recreate"}}})
    end, runs, warnings = time.monotonic() + 60 * flags.minutes, 0, 0
    with ThreadPoolExecutor() as pool:
        working = pool.submit(work, plane, flags.step, end)
        while not working.done():
            runs += 1
            for finding in json.loads(plane.ctl(DOCTOR))["findings"]:
                if finding["severity"] != "note":
                    warnings += 1
                    print(f"{time.strftime('%T')} {finding['code']}: {finding['cause']}", flush=True)
            time.sleep(INTERVAL)
        working.result()
    print(plane.ctl(DOCTOR.replace("-w json", "")))
    print(f"{warnings} warnings in {runs} runs")
    return warnings


def main() -> None:
    """Runs the test once, in a temporary directory."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("kubernetes", type=Path, help="the directory of Kubernetes' programs")
    parser.add_argument("graven", type=Path, help="the directory of Graven's programs")
    parser.add_argument("--minutes", type=float, default=60)
    parser.add_argument("--step", type=float, default=120, help="the seconds from one piece of work to the next")
    flags = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory, ProcessGroup() as programs:
        plane = ControlPlane(programs, Path(directory), flags.kubernetes, flags.graven.resolve(), ["secrets"])
        if count_warnings(plane, flags) > 0:
            sys.exit("doctor on a healthy control plane: FAILED")


if __name__ == "__main__":
    main()
