#!/usr/bin/env python3
"""Two sites, each with an API server that uses only its own member: a voter at home, and a replica far away.

The voter is lost with writes that the replica lacks, and the replica is forced. An empty replica then joins at home, and
the cluster moves back. Neither API server restarts, so the one at home must forget the lost writes: in its watch cache,
and in the informers that authorize requests.
"""

import argparse
import json
import shutil
import signal
import sys
import tempfile
from pathlib import Path

from cluster import MAPS, Watcher, Writers, list_objects
from graven_harness.member import TIMEOUTS, Member
from graven_harness.processes import CommandFailed, ProcessGroup, free_url, run, wait_until
from witness import Machine, write

USERS = {"kept", "lost", "new"}


class Site(Machine):
    def prepare_member(self, name: str) -> None:
        pki = self.directory / "pki/etcd"
        flags = [*self.member_flags(), f"--peer-cert-file={pki}/peer.crt", f"--peer-key-file={pki}/peer.key",
                 "--peer-client-cert-auth", f"--peer-trusted-ca-file={pki}/ca.crt",
                 "--feature-gates=InitialCorruptCheck=true"]
        self.member = Member(self.graven / "graven", self.directory / name, flags, name=name, url=free_url("https"),
                             peer_url=free_url("https"), group=self.programs)

    def ctl(self, *words: str) -> str:
        """Repeats the command, because a membership change is refused until the members are connected and current."""
        pki = self.directory / "pki/etcd"
        command = [self.graven / "gravenctl", f"--endpoints={self.member.url}", *TIMEOUTS, f"--cacert={pki}/ca.crt",
                   f"--cert={pki}/healthcheck-client.crt", f"--key={pki}/healthcheck-client.key", *words]
        return wait_until(" ".join(words), lambda: run(*command), lambda error: isinstance(error, CommandFailed),
                          interval=1)

    def member_id(self) -> str:
        return f"{json.loads(self.ctl('endpoint', 'status', '-w=json'))[0]['Status']['header']['member_id']:x}"

    def join(self, voter: Site) -> None:
        voter.ctl("member", "add", self.member.name, "--learner", f"--peer-urls={self.member.peer_url}")
        self.member.start("--replica", "--initial-cluster-state=existing", cluster=[voter.member, self.member])
        self.member.wait_until_ready()

    def authorize(self, user: str) -> None:
        path = "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings"
        binding = {"metadata": {"name": user}, "subjects": [{"kind": "User", "name": user}],
                   "roleRef": {"kind": "ClusterRole", "name": "cluster-admin"}}
        wait_until(f"{user} gets a role", lambda: self.request("POST", path, binding)[0] in (201, 409))

    def is_authorized(self, user: str) -> bool:
        review = {"spec": {"user": user, "resourceAttributes": {"verb": "get", "resource": "pods"}}}
        return self.call("POST", "/apis/authorization.k8s.io/v1/subjectaccessreviews", review)["status"]["allowed"]

    def cached_objects(self) -> dict[str, str] | None:
        status, found = self.request("GET", f"{MAPS}?resourceVersion=0")
        return {item["metadata"]["name"]: item["data"]["value"] for item in found["items"]} if status == 200 else None

    def converge(self, objects: dict[str, str], users: set[str]) -> None:
        name = self.member.name
        wait_until(f"the watch cache of {name} has the objects", lambda: self.cached_objects() == objects, interval=1)
        wait_until(f"the informers of {name} know exactly {users}",
                   lambda: set(filter(self.is_authorized, USERS)) == users, interval=1)
        assert list_objects(self) == objects, f"{name} lists other objects"


def create_objects(site: Site, prefix: str) -> dict[str, str]:
    writers = Writers(site, prefix)
    write(site, writers)
    writers.stop()
    return writers.acknowledged


def add_replica(home: Site, far: Site) -> dict[str, str]:
    home.run_kubeadm()
    home.prepare_member("home")
    far.prepare_member("far")
    home.member.start(cluster=[home.member])
    home.start("the API server at home", home.member.url)
    home.wait_until_ready()
    far.join(home)
    far.start("the far API server", far.member.url)
    far.wait_until_ready()
    far.authorize("kept")
    objects = create_objects(far, "kept-")
    for site in (home, far):
        site.converge(objects, {"kept"})
    print(f"{len(objects)} objects were written through the replica", flush=True)
    return objects


def lose_and_rejoin(home: Site, far: Site, kept: dict[str, str]) -> dict[str, str]:
    watchers = [Watcher(site, site.version()) for site in (home, far)]
    far.member.stop(signal.SIGKILL)
    home.authorize("lost")
    lost = create_objects(home, "lost-")
    home.converge(kept | lost, {"kept", "lost"})
    newest = home.version()
    home.member.stop(signal.SIGKILL)
    far.member.process.start()
    print(wait_until("the replica is forced",
                     lambda: run(far.graven / "gravenutl", "force", f"--data-dir={far.member.data_dir}"),
                     lambda error: isinstance(error, CommandFailed), interval=1))
    far.authorize("new")
    objects = kept | create_objects(far, "new-")
    far.converge(objects, {"kept", "new"})
    assert int(far.version()) > int(newest), "the resource version has gone back"
    # This watcher comes from the lost site.
    watchers.append(Watcher(far, newest))

    shutil.rmtree(home.member.data_dir)
    home.join(far)
    home.converge(objects, {"kept", "new"})
    home.programs.wait("all watchers are told to list again", lambda: all(each.failure for each in watchers))
    print(f"{len(lost)} objects are lost, and both API servers have converged", flush=True)
    return objects


def move_back(home: Site, far: Site, objects: dict[str, str]) -> None:
    home_id, far_id = home.member_id(), far.member_id()
    watcher, writers = Watcher(home, home.version()), Writers(home, "moved-")
    write(home, writers)
    far.ctl("member", "promote", home_id)
    far.ctl("move-leader", home_id)
    home.ctl("member", "remove", far_id)
    far.kill()
    write(home, writers)
    writers.stop()
    assert writers.errors == 0, f"{writers.errors} requests have failed in the planned move"
    home.programs.wait("the watcher has seen everything",
                       lambda: watcher.failure or set(writers.acknowledged) <= watcher.seen)
    assert not watcher.failure and not watcher.duplicates, (watcher.failure, watcher.duplicates[:9])
    watcher.stop()
    home.converge(objects | writers.acknowledged, {"kept", "new"})
    print(f"the cluster has moved back: {len(writers.acknowledged)} objects, no failed request", flush=True)


def main() -> None:
    """Runs the test once, in a temporary directory."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("kubernetes", type=Path, help="the directory of Kubernetes' programs")
    parser.add_argument("graven", type=Path, help="the directory of Graven's programs")
    flags = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory, ProcessGroup() as programs:
        home, far = (Site(programs, Path(directory), flags.kubernetes, flags.graven.resolve()) for _ in range(2))
        try:
            objects = add_replica(home, far)
            objects = lose_and_rejoin(home, far, objects)
            move_back(home, far, objects)
        except AssertionError as error:
            sys.exit(f"{programs.tails()}\ntwo API servers with a replica: FAILED: {error}")
        # An API server waits a minute for its watchers.
        home.kill()
        print("two API servers with a replica: passed")


if __name__ == "__main__":
    main()
