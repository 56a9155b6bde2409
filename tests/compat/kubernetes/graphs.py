#!/usr/bin/env python3
"""Deletes parts of generated object graphs under real controllers, and undoes each listed deletion, in a random order.

After exit code 0, every key that was deleted around the deletion must be back or listed. No restored object may be
terminating or collected again, or refer to an object that is missing or was created anew. A refusal must change nothing,
and its printed order must work. The undos run in rounds, with at most one for each graph.
"""

import argparse
import collections
import json
import random
import re
import sys
import tempfile
import time
from base64 import b64decode
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path

from control_plane import ControlPlane
from graph_checker import Event, Observation, State, check_planted_faults, is_terminating, uid
from graph_cluster import API_FLAGS, CONTROLLER_FLAGS, GraphCluster
from graph_generator import Graph, seed_of
from graven_harness import size
from graven_harness.processes import ProcessGroup
from undo import INCOMPLETE, Object

REFUSED = 1
# An undo waits most of the time, unlike a plan.
PARALLEL_UNDOS, PARALLEL_PLANS = 32, 4


@dataclass(eq=False)
class Undo:
    """One attempt. `seeds` are the graphs that it touches. `is_advised` if a refusal has printed its command."""

    deletion: Object
    command: str
    seeds: set[int]
    is_advised: bool = False
    code: int | None = None
    actions: dict[str, Object] = field(default_factory=dict)
    messages: list[str] = field(default_factory=list)

    def run(self, plane: ControlPlane, flags: str = "") -> None:
        done = plane.run(f"{self.command} {flags}")
        self.code, self.actions, self.messages = done.returncode, {}, []
        for text in done.stdout.splitlines():
            if text.startswith("{") and "key" in (line := json.loads(text)):
                self.actions[b64decode(line["key"]).decode()] = line
            elif text.startswith("{"):
                self.messages += line.get("result", {}).get("unchecked", [])
            else:
                self.messages.append(text)
        self.seeds |= {seed for key in self.keys("create", "replace", "present") if (seed := seed_of(key)) is not None}
        self.seeds |= set(map(int, re.findall(r"cannot come back yet: its \w+ g(\d+)", done.stdout)))

    def keys(self, *actions: str) -> set[str]:
        return {key for key, line in self.actions.items() if line["action"] in actions and seed_of(key) is not None}

    def __str__(self) -> str:
        lines = [f"{line['action']} {key} {line.get('reason') or ''}" for key, line in self.actions.items()
                 if seed_of(key) in self.seeds or line["action"] == "lost"]
        head = f"undo of {self.deletion['id']} ({self.deletion['title']}): exit {self.code}"
        return "\n    ".join([head, *lines, *self.messages])


class Trial:
    """Deletes on construction. `faults` has those of each graph."""

    def __init__(self, plane: ControlPlane, graphs: list[Graph]) -> None:
        self.plane, self.graphs, self.cluster = plane, graphs, GraphCluster(plane, graphs)
        self.cluster.create()
        self.original = self.cluster.stable_objects()
        self.revision = plane.revision()
        count = self.cluster.delete()
        self.cluster.stable_objects()
        # The operator saves every second volume that is about to be destroyed.
        for command in re.findall(r"kubectl patch .*", plane.ctl(f"deleted --since {self.revision}"))[::2]:
            plane.shell(command)
        self.state = self.cluster.stable_objects()
        lines = plane.ctl(f"deleted --since {self.revision} -w json 2>/dev/null").splitlines()
        self.listed = {one["id"]: one for one in map(json.loads, lines) if self.first_event(one)}
        print(f"{len(graphs)} graphs, {len(self.original)} objects, {count} deletions, listed as {len(self.listed)}", flush=True)
        self.pending = [self.undo(f"gravenctl {plane.ctl_flags} undo --deletion {one} -w json") for one in self.listed]
        self.pending.sort(key=lambda undo: random.Random(undo.deletion["title"]).random())
        self.done: list[Undo] = []
        self.restored: State = {}
        self.faults: dict[int, list[str]] = collections.defaultdict(list)
        self.false_successes = 0

    def first_event(self, deletion: Object) -> Event | None:
        revisions = deletion["first_revision"], deletion["last_revision"]
        return next((event for event in self.cluster.events if event.revision in revisions), None)

    def undo(self, command: str, *, is_advised: bool = False) -> Undo:
        deletion = self.listed.get(re.findall(r"--deletion[ =](\S+)", command)[0])
        assert deletion, f"`deleted` has not listed the ID of: {command}"
        named = map(int, re.findall(r"\bg(\d+)\b", deletion["title"]))
        return Undo(deletion, command, {seed_of(self.first_event(deletion).key), *named}, is_advised)

    def next_undos(self) -> list[Undo]:
        """The first pending one of each graph."""
        chosen, taken = [], set()
        for undo in self.pending:
            if not undo.seeds & taken:
                chosen.append(undo)
            taken |= undo.seeds
        return chosen

    def run_round(self) -> None:
        earlier, before = list(self.cluster.events), self.state
        # One deletion may span several graphs, and its title names only a namespace or the first objects.
        with ThreadPoolExecutor(PARALLEL_PLANS) as pool:
            list(pool.map(lambda undo: undo.run(self.plane),
                          [undo for undo in self.next_undos()
                           if undo.code is None and re.search("^namespace | more$", undo.deletion["title"])]))
        undos = self.next_undos()
        with ThreadPoolExecutor(PARALLEL_UNDOS) as pool:
            list(pool.map(lambda undo: undo.run(self.plane, "--yes"), undos))
        self.state = self.cluster.stable_objects()
        self.pending = [undo for undo in self.pending if undo not in undos]
        self.done += undos
        deleted = {event.key: event for event in earlier if event.change == "deleted"}
        for undo in undos:
            own = [{key: one for key, one in whole.items() if seed_of(key) in undo.seeds}
                   for whole in (self.original, before, self.state, deleted)]
            events = [event for event in self.cluster.events[len(earlier):] if seed_of(event.key) in undo.seeds]
            seen = Observation(*own, events, self.first_event(undo.deletion).time, undo.keys("create", "replace"),
                               undo.keys("left_out", "recreated", "obsolete"))
            if faults := self.judge(undo, seen):
                print(undo, *faults, sep="\n  FAULT: ", flush=True)
            for fault in faults:
                self.faults[min(undo.seeds)].append(f"{undo.deletion['id']} has exit code {undo.code}, but {fault}")
        print(f"{len(self.done)} undos have run, {len(self.pending)} are pending", flush=True)

    def judge(self, undo: Undo, seen: Observation) -> list[str]:
        """Also queues the commands that a refusal has printed."""
        if undo.code == 0:
            faults = list(seen.faults_of_success())
            self.false_successes += bool(faults)
            self.restored |= {key: seen.after[key] for key in seen.restored() & seen.after.keys()}
            return faults
        if undo.code == INCOMPLETE:
            return []
        if undo.code != REFUSED:
            return ["that code is not documented"]
        faults = list(seen.faults_of_refusal())
        order = [line for line in undo.messages if re.match(r"\s+gravenctl .*--deletion", line)]
        if undo.is_advised:
            faults.append("a refusal has printed it as part of the order that works")
        elif order:
            for command in reversed(order):
                advised = self.undo(command, is_advised=True)
                advised.seeds |= undo.seeds
                self.pending = [advised, *(other for other in self.pending if other.deletion is not advised.deletion)]
        elif not any(is_terminating(one) or (key in seen.original and uid(one) != uid(seen.original[key]))
                     for key, one in seen.before.items()):
            faults.append("it prints no order, and nothing is terminating or was created anew")
        return faults

    def check_end(self) -> None:
        """Restored objects stay. If all undos of a graph succeed, it has all objects that the generator created."""
        state = self.cluster.stable_objects()
        last = {undo.deletion["id"]: undo for undo in self.done}.values()
        incomplete = {seed for undo in last if undo.code for seed in undo.seeds}
        for key, one in self.restored.items():
            if uid(state.get(key)) != uid(one):
                self.faults[seed_of(key)].append(f"{key} was restored, and collected later")
        for graph in self.graphs:
            for key in graph.keys() - state.keys() if graph.seed not in incomplete else ():
                self.faults[graph.seed].append(f"all undos have succeeded, but {key} is missing")

    def report(self, graph: Graph) -> str:
        events = [event for event in self.cluster.events if seed_of(event.key) == graph.seed and event.revision > self.revision]
        return "\n  ".join([
            f"seed {graph.seed}: {', '.join(map(str, graph.steps))}",
            *(f"FAULT: {fault}" for fault in self.faults.get(graph.seed, [])),
            *(str(undo) for undo in self.done if graph.seed in undo.seeds),
            *(f"{event.revision} {event.time - events[0].time:5.1f}s {event.change} {event.key}" for event in events)])


def check(plane: ControlPlane, flags: argparse.Namespace) -> bool:
    graphs: list[Graph] = []
    while sum(len(graph.steps) for graph in graphs) < flags.deletions:
        graphs.append(Graph(flags.seed + len(graphs)))
    trial = Trial(plane, graphs)
    while trial.pending:
        trial.run_round()
    time.sleep(flags.wait)
    trial.check_end()
    for graph in graphs:
        if flags.verbose or graph.seed in trial.faults:
            print(trial.report(graph))
    codes = collections.Counter(undo.code for undo in trial.done)
    print(f"{codes[0]} successes, {trial.false_successes} of them false; {codes[INCOMPLETE]} incomplete; "
          f"{codes[REFUSED]} refused; seeds with faults: {sorted(trial.faults)}")
    # An undo that never reports success would pass all other checks.
    if len(graphs) >= 20 and codes[0] <= codes.total() / 2:
        print("FAULT: most undos must succeed")
        return False
    return not trial.faults


def main() -> None:
    """Runs the test once, in a temporary directory."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("kubernetes", type=Path, help="the directory of Kubernetes' programs")
    parser.add_argument("graven", type=Path, help="the directory of Graven's programs")
    parser.add_argument("--deletions", type=int, default=200, help="graphs are added until they have this many")
    parser.add_argument("--seed", type=int, default=size.seed(1), help="the seed of the first graph")
    parser.add_argument("--wait", type=int, default=20, help="the seconds from the last undo to the last check")
    parser.add_argument("--encrypt", default="secrets", help="the resources to encrypt, with commas")
    parser.add_argument("--verbose", action="store_true", help="print the graphs without a fault too")
    flags = parser.parse_args()
    check_planted_faults()
    with tempfile.TemporaryDirectory() as directory, ProcessGroup() as programs:
        plane = ControlPlane(programs, Path(directory), flags.kubernetes, flags.graven.resolve(), flags.encrypt.split(","),
                             api_flags=API_FLAGS, controller_flags=CONTROLLER_FLAGS)
        if not check(plane, flags):
            sys.exit("generated deletions: FAILED")
    print("generated deletions: passed")


if __name__ == "__main__":
    main()
