#!/usr/bin/env python3
"""Two machines with a witness. As with kubeadm, each has a member and an API server that uses only that member.

Each machine is lost in turn, and no request to the other may fail. Then the one that wrote alone is lost for good, and
the other is forced: its API server keeps running, and watchers must be told to list again.
"""

import argparse
import http.client
import signal
import sys
import tempfile
from pathlib import Path
from typing import Any

from cluster import MAPS, Watcher, Writers, list_objects
from control_plane import ApiServer
from graven_harness.member import Member
from graven_harness.processes import CommandFailed, ProcessGroup, free_url, run, wait_until
from graven_harness.witness import Pair

OBJECTS = 150


class Machine(ApiServer):
    member: Member

    def request(self, method: str, path: str, body: object = None) -> tuple[int, Any]:
        """The status is 0 if there was no response."""
        try:
            return super().request(method, path, body)
        except (OSError, http.client.HTTPException) as error:
            return 0, str(error)

    def send_signal(self, signum: signal.Signals) -> None:
        for process in (self.member.process, self.process):
            process.child.send_signal(signum)

    def kill(self) -> None:
        for process in (self.member.process, self.process):
            process.stop(signal.SIGKILL)

    def version(self) -> str:
        return self.call("GET", f"{MAPS}?limit=1")["metadata"]["resourceVersion"]


def set_up(programs: ProcessGroup, directory: Path, kubernetes: Path, graven: Path) -> tuple[Pair, list[Machine]]:
    machines = [Machine(programs, directory, kubernetes, graven) for _ in range(2)]
    machines[0].run_kubeadm()
    pki, tls = directory / "pki/etcd", machines[0].member_flags()
    client = [f"cacert={pki}/ca.crt", f"cert={pki}/healthcheck-client.crt", f"key={pki}/healthcheck-client.key"]
    hub = Member(graven / "graven", directory / "hub", tls, url=free_url("https"), group=programs)
    hub.start()
    hub.wait_until_ready()
    flags = [*tls, f"--peer-cert-file={pki}/peer.crt", f"--peer-key-file={pki}/peer.key", "--peer-client-cert-auth",
             f"--peer-trusted-ca-file={pki}/ca.crt", "--feature-gates=InitialCorruptCheck=true",
             *(f"--witness-{flag}" for flag in client)]
    for n, machine in enumerate(machines):
        machine.member = Member(graven / "graven", directory / f"m{n}", flags, name=f"m{n}", url=free_url("https"),
                                peer_url=free_url("https"), group=programs)
    pair = Pair([machine.member for machine in machines], f"{hub.url}/sites/1", [f"--{flag}" for flag in client])
    for machine in machines:
        machine.start(f"the API server of {machine.member.name}", machine.member.url)
    for machine in machines:
        machine.wait_until_ready()
    return pair, machines


def write(survivor: Machine, writers: Writers) -> None:
    goal = len(writers.acknowledged) + OBJECTS
    survivor.programs.wait(f"{goal} objects", lambda: len(writers.acknowledged) >= goal)


def lose(pair: Pair, victim: Machine, survivor: Machine, *, freezes: bool) -> None:
    """The victim's member is the leader, which is the harder case."""
    pair.move_leader(victim.member)
    watcher, writers = Watcher(survivor, survivor.version()), Writers(survivor, f"{victim.member.name}-")
    write(survivor, writers)
    if freezes:
        victim.send_signal(signal.SIGSTOP)
        try:
            write(survivor, writers)
        finally:
            victim.send_signal(signal.SIGCONT)
        pair.wait_for_copies(survivor.member, 2)
    else:
        victim.kill()
        write(survivor, writers)
        pair.rejoin(victim.member)
    writers.stop()
    assert writers.errors == 0, f"{writers.errors} requests to the surviving API server have failed"
    if not freezes:
        victim.process.start()
    victim.wait_until_ready()
    for machine in (victim, survivor):
        assert writers.acknowledged.items() <= list_objects(machine).items(), f"{machine.member.name} lacks objects"
    survivor.programs.wait("the watcher has seen everything",
                           lambda: watcher.failure or set(writers.acknowledged) <= watcher.seen)
    assert not watcher.failure and not watcher.duplicates, (watcher.failure, watcher.duplicates[:9])
    watcher.stop()
    print(f"{victim.member.name} {'froze' if freezes else 'was killed'}: {len(writers.acknowledged)} objects, "
          "no failed request", flush=True)


def force(pair: Pair, lost: Machine, survivor: Machine) -> None:
    kept, connected = list_objects(survivor), Watcher(survivor, survivor.version())
    survivor.member.stop(signal.SIGKILL)
    writers = Writers(lost, "lost-")
    write(lost, writers)
    writers.stop()
    newest = lost.version()
    lost.kill()
    pair.start(survivor.member)
    survivor.programs.wait_for_log(survivor.member.process, "this member refuses to lead")
    print(wait_until("the member is forced",
                     lambda: [run(survivor.graven / "gravenutl", "witness", "force", f"--data-dir={survivor.member.data_dir}")],
                     lambda error: isinstance(error, CommandFailed))[0])

    wait_until("the API server writes", lambda: survivor.request("POST", MAPS, {"metadata": {"name": "new"}})[0] in (201, 409))
    # This watcher has seen objects on the lost machine that no longer exist.
    moved = Watcher(survivor, newest)
    for watcher in (connected, moved):
        survivor.programs.wait("a watcher is told to list again", lambda watcher=watcher: watcher.failure)
    assert list_objects(survivor) == kept | {"new": None}, "the objects are not those of the last common write"
    assert int(survivor.version()) > int(newest), "the resource version has gone back"
    relisted = Watcher(survivor, survivor.version())
    survivor.call("POST", MAPS, {"metadata": {"name": "watched"}})
    survivor.programs.wait("a new watcher sees a new object", lambda: "watched" in relisted.seen)
    relisted.stop()
    print(f"{survivor.member.name} was forced: {len(writers.acknowledged)} objects are lost, and watchers listed again")


def main() -> None:
    """Runs the test once, in a temporary directory."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("kubernetes", type=Path, help="the directory of Kubernetes' programs")
    parser.add_argument("graven", type=Path, help="the directory of Graven's programs")
    flags = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory, ProcessGroup() as programs:
        try:
            pair, (first, second) = set_up(programs, Path(directory), flags.kubernetes, flags.graven.resolve())
            lose(pair, first, second, freezes=False)
            lose(pair, second, first, freezes=True)
            force(pair, first, second)
        except AssertionError as error:
            sys.exit(f"{programs.tails()}\ntwo API servers with a witness: FAILED: {error}")
        # An API server waits a minute for its watchers.
        second.kill()
        print("two API servers with a witness: passed")


if __name__ == "__main__":
    main()
