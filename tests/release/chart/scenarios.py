"""Runs releases of the chart through their life. The scenarios run side by side, each in its own Kubernetes namespace.

usage: scenarios.py PROGRAMS [SCENARIO...]
"""

import json
import re
import signal
import sys
import tempfile
import traceback
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from control_plane import ADDRESS, ControlPlane, issue
from graven_harness.member import metric_values
from graven_harness.processes import ProcessGroup
from kubelet import Kubelet, Pod
from release import NAME, Release, Writer

PASSWORD = "the application's password"
USED = "was founded before"
COMMON = {
    "auth": {
        "enabled": True,
        "rootPassword": {"name": "passwords", "key": "root"},
        "users": [{"name": "app", "password": {"name": "passwords", "key": "app"},
                   "permissions": [{"prefix": "/app/", "access": "readwrite"}]}],
    },
    "extraArgs": ["--bcrypt-cost=4"],
}


def create_passwords(release: Release) -> None:
    release.api.create_secret(release.namespace, "passwords", {"root": "root's password", "app": PASSWORD})


def lifecycle(release: Release) -> None:
    """With cert-manager's certificates and users, under writes."""
    create_passwords(release)
    release.upgrade(members=3, **COMMON)
    writer = Writer(release, release.api.secret(release.namespace, f"{NAME}-client-ca"), PASSWORD)
    three, first_pods = release.members(3), release.pods()
    assert "Authentication Status: true" in release.ctl(0, "auth", "status")
    writer.progress()
    release.step("three members have formed")

    release.upgrade(members=5)
    assert release.members(5).items() > three.items()
    writer.progress()
    release.upgrade(members=3)
    assert release.members(3) == three
    assert release.pods() == first_pods and all(pod.starts == 1 for pod in first_pods.values())
    writer.progress()
    release.step("3 to 5 to 3, without a restart")

    release.delete_pods(0, with_volumes=True)
    replaced = release.members(3)
    assert [name for name in three if replaced[name] != three[name]] == [f"{NAME}-0"]
    writer.progress()
    release.step("the founder has lost its volume, and has rejoined under a new id")

    old_pods = release.pods()
    release.upgrade(image={"tag": "next"})
    assert release.members(3) == replaced and all(pod.is_gone for pod in old_pods.values())
    release.step("a rolling upgrade has kept the members")
    writer.finish()


def scaling(release: Release) -> None:
    """With given Secrets, under writes."""
    create_passwords(release)
    domain = f"{NAME}-peers.{release.namespace}.svc.cluster.local"
    ca = issue({"isCA": True, "commonName": "company"}, None)
    both = ["server auth", "client auth"]
    for name, spec in {
        "server": {"usages": both, "dnsNames": [f"*.{domain}", f"{NAME}.{release.namespace}.svc"]},
        "peer": {"usages": both, "dnsNames": [f"*.{domain}"]},
        "admin": {"usages": ["client auth"], "commonName": "root"},
    }.items():
        release.api.create_secret(release.namespace, name, issue(spec, ca))
    secrets = {name: name for name in ("server", "peer", "admin")}
    release.upgrade(members=1, tls={"mode": "secrets", "secrets": secrets}, **COMMON)
    writer = Writer(release, ca, PASSWORD)
    one = release.members(1)
    # Both certificates are from the peers' CA.
    assert release.reaches_peer_port("peer") and not release.reaches_peer_port("admin")
    release.upgrade(members=3)
    three = release.members(3)
    writer.progress()
    release.step("1 to 3")

    # Kubernetes stops all three pods at once.
    release.upgrade(members=1, image={"tag": "next"})
    assert release.members(1) == one
    writer.progress()
    release.step("3 to 1 together with an upgrade")

    release.helm("rollback", NAME, "2")
    again = release.members(3)
    assert again.items() & three.items() == one.items()
    writer.progress()
    release.step("a rollback to 3, over the volumes of removed members")

    release.hold(2)
    release.pod(2).signal(signal.SIGKILL)
    release.delete_pods(2)
    release.kubectl("scale", f"statefulset/{NAME}", "--replicas=1")
    assert release.members(1) == one
    release.step("3 to 1 by kubectl, while a surplus member is down")
    writer.finish()


def accidents(release: Release) -> None:
    """Evictions, and members that cannot leave in time."""
    release.upgrade(members=5, tls={"mode": "none"})
    five = release.members(5)
    three = {name: five[name] for name in sorted(five)[:3]}
    release.ctl(0, "put", "key", "value")

    release.hold(3, 4)
    release.wait("an eviction is allowed", lambda: release.evict(4))
    assert not release.evict(3)
    release.delete_pods(3)
    assert len(json.loads(release.ctl(0, "member", "list", "-w", "json"))["members"]) == 5
    release.step("the budget allows one eviction, and stopping a pod removes no member")

    release.upgrade(members=3)
    assert release.members(3) == three
    release.step("the leader has removed two surplus members that were down")

    database = release.pod(2).volumes["data"] / "data/member/db"
    release.hold(2)
    release.delete_pods(2)
    database.write_bytes(b"\xff" * database.stat().st_size)
    release.hold()
    assert release.members(3) == three and "storage is damaged" in release.pod(2).log()
    release.step("a member with a corrupt database has repaired itself, and has kept its id")

    release.kubectl("delete", "rolebinding", NAME)
    surplus = [release.pod(1), release.pod(2)]
    release.kubectl("scale", f"statefulset/{NAME}", "--replicas=1")
    release.wait("the quorum is lost", lambda: all(pod.is_gone for pod in surplus) and not release.pod(0).is_ready)
    assert all("stays in the cluster" in pod.log() for pod in surplus)
    release.kubectl("scale", f"statefulset/{NAME}", "--replicas=3")
    assert release.members(3) == three and release.ctl(2, "get", "key").split() == ["key", "value"]
    assert release.cluster_ids() == {release.record()}
    release.step("members that could not read the replicas have stayed, and scaling back has restored the quorum")


def founding(release: Release) -> None:
    """Attempts to provoke a second cluster."""
    release.hold(2)
    release.upgrade(members=3, tls={"mode": "none"})
    release.expect_waiting(0, f"{NAME}-2 has not confirmed that it is empty")
    assert release.record() is None
    release.hold()
    three, cluster = release.members(3), release.record()
    release.ctl(0, "put", "key", "value")
    release.step("the founder has waited for a pod that could not be scheduled")

    release.helm("uninstall", NAME)
    release.wait("the pods are gone", lambda: not release.pods())
    release.upgrade()
    assert release.members(3) == three and release.ctl(1, "get", "key").split() == ["key", "value"]
    release.step("a reinstallation over the volumes is the same cluster")

    release.delete_pods(0, 1, 2, with_volumes=True)
    release.expect_waiting(0, USED)
    release.upgrade(members=1)
    release.helm("rollback", NAME, "1")
    release.helm("uninstall", NAME)
    release.wait("the pods are gone", lambda: not release.pods())
    release.upgrade(members=1)
    release.expect_waiting(0, USED)
    assert release.cluster_ids() == {cluster} == {release.record()}
    release.step("after the loss of all volumes, neither upgrade, rollback nor reinstallation founds a cluster")

    release.kubectl("patch", "configmap", f"{NAME}-founding", "--patch", '{"data": null}')
    release.members(1)
    assert release.cluster_ids() == {cluster, release.record()} and release.record() != cluster
    release.step("emptying the record does")


def gitops(release: Release) -> None:
    """A single member, from manifests that are applied again and again."""
    release.apply_template(members=1, tls={"mode": "none"})
    release.members(1)
    cluster = release.record()
    release.apply_template()
    release.delete_pods(0, with_volumes=True)
    release.apply_template()
    release.expect_waiting(0, USED)
    assert release.cluster_ids() == {cluster} == {release.record()}
    release.step("a single member that has lost its volume waits")

    release.kubectl("delete", "statefulset", NAME)
    release.kubectl("delete", "pvc,configmap", "-l", f"app.kubernetes.io/instance={NAME}")
    release.apply_template()
    release.members(1)
    assert release.record() not in (cluster, None)
    release.step("the manual's command for deleting the data permits a new cluster")


def changes(release: Release) -> None:
    """Upgrades that the manual forbids, and its way to larger volumes."""
    release.upgrade(members=3, tls={"mode": "none"}, persistence={"size": "1.5Gi"})
    three, pods, values = release.members(3), release.pods(), dict(release.values)
    for change, reason in [
        ({"fullnameOverride": "other"}, "fullnameOverride cannot change"),
        ({"clusterDomain": "other.local"}, "changes the members' addresses"),
        ({"tls": {"mode": "secrets", "secrets": {"server": "a", "peer": "b"}}}, "changes the members' addresses"),
        ({"persistence": {"directory": "other"}}, "only while the release is suspended"),
        ({"persistence": {"storageClass": "other"}}, "persistence.storageClass differs"),
        ({"persistence": {"size": "20Gi"}}, "persistence.size is installed as 1536Mi"),
    ]:
        try:
            release.upgrade(**change)
        except AssertionError as error:
            assert reason in str(error), error
        else:
            raise AssertionError(f"{change} was accepted")
        release.values = dict(values)
    release.upgrade(persistence={})
    release.step("forbidden changes are rejected, and the default size is the installed one")

    release.kubectl("delete", "statefulset", NAME, "--cascade=orphan")
    release.upgrade(persistence={"size": "20Gi"})
    assert release.members(3) == three and release.pods() == pods
    assert "storage: 20Gi" in release.kubectl("get", "statefulset", NAME, "--output=yaml")
    release.step("the StatefulSet has a new volume size, and no pod has restarted")


def suspend(release: Release) -> None:
    release.upgrade(suspended=True)
    release.wait("the pods are gone", lambda: not release.pods())


def restore(release: Release, ordinal: int, directory: str, *command: str, scheme: str = "http") -> None:
    suspend(release)
    release.upgrade(suspended=False, persistence={"directory": directory})
    release.expect_waiting(0, USED)
    release.expect_waiting(ordinal, "no member of a cluster responds")
    pod = release.pod(ordinal)
    url = f"{scheme}://{pod.host}:2380"
    pod.exec("gravenutl", *command, "--data-dir", f"/var/lib/graven/{directory}", "--name", pod.name,
             "--initial-cluster", f"{pod.name}={url}", "--initial-advertise-peer-urls", url)
    release.delete_pods(ordinal)
    release.members(3)
    assert all(release.ctl(ordinal, "get", "key").split() == ["key", "value"] for ordinal in range(3))


def disasters(release: Release) -> None:
    """The procedures of the manual: from a survivor, and from the backup."""
    # A host path stands in for the shared volume.
    release.kubectl("label", "namespace", release.namespace, "pod-security.kubernetes.io/enforce-")
    backups = release.kubelet.directory / "backups"
    backups.mkdir()
    backups.chmod(0o777)
    release.api.create_secret(release.namespace, "backup", {"key": "ab" * 32})
    release.upgrade(
        members=3, tls={"mode": "none"},
        extraVolumes=[{"name": "shared", "hostPath": {"path": str(backups)}}],
        extraVolumeMounts=[{"name": "shared", "mountPath": "/backups"}],
        backup={"url": "/backups/graven", "maxLag": "1s", "encryptionKey": {"name": "backup", "key": "key"}})
    three = release.members(3)
    release.ctl(2, "put", "key", "value")

    suspend(release)
    release.upgrade(suspended=False)
    assert release.members(3) == three
    release.step("a suspension has kept the members")

    release.delete_pods(0, 1, with_volumes=True)
    release.expect_waiting(0, "no leader")
    restore(release, 2, "rescued", "snapshot", "restore", "/var/lib/graven/data/member/db", "--skip-hash-check")
    release.step("a majority has lost its volumes; the cluster continues from the survivor")

    def is_backed_up() -> bool:
        pages = [pod.get("metrics", "/metrics", 5)[1] for pod in release.pods().values()]
        return any(metric_values(page, "graven_backup_revision").get("", 0) >= 10**9 for page in pages)

    release.wait("the new cluster has a backup", is_backed_up)
    release.delete_pods(0, 1, 2, with_volumes=True)
    history = max(path.name for path in (backups / "graven").iterdir())
    restore(release, 0, "restored", "restore", "--backup-url", "/backups/graven",
            "--backup-key-file", "/etc/graven/backup/key", "--history", history)
    release.step("all volumes are lost; the cluster is restored from its backup")


def bitnami(release: Release) -> None:
    """The manual's way from Bitnami's chart. A member with a root password and without TLS stands in for that release."""
    programs, url, user = release.kubelet.programs, f"http://{ADDRESS}:12379", f"--user=root:{PASSWORD}"
    with ProcessGroup() as group:
        old = group.start("the old release", [
            "env", f"ETCD_ROOT_PASSWORD={PASSWORD}", str(programs / "graven"), "--bcrypt-cost=4",
            f"--data-dir={release.kubelet.directory}/bitnami", f"--listen-client-urls={url}",
            f"--advertise-client-urls={url}", "--listen-peer-urls=http://127.0.0.1:0"])
        group.wait_for_log(old, "serving client traffic")
        release.upgrade(members=3, extraEnv=[{"name": "ETCDCTL_ENDPOINTS", "value": url}])
        release.wait_for_pods(3)
        release.ctl(0, user, "put", "key", "value")
        release.ctl(0, user, "snapshot", "save", "/var/lib/graven/bitnami.db")
    del release.values["extraEnv"]
    restore(release, 0, "migrated", "snapshot", "restore", "/var/lib/graven/bitnami.db", "--bump-revision", "0",
            scheme="https")
    assert "Authentication Status: true" in release.ctl(1, user, "auth", "status")
    release.step("the keys and the root password of another cluster are taken over")


SCENARIOS = {scenario.__name__: scenario
             for scenario in (lifecycle, scaling, disasters, accidents, founding, gitops, changes, bitnami)}


def end_of_log(pod: Pod) -> str:
    lines = [line[:400] for line in pod.log().splitlines() if not re.search(r'"caller":"(peer|shared|node)/', line)]
    return "\n".join([f"--- {pod.directory.name}", *lines[-10:]])


def run_scenario(kubelet: Kubelet, name: str) -> bool:
    release = Release(kubelet, name)
    try:
        SCENARIOS[name](release)
    except Exception:
        ends = map(end_of_log, kubelet.history(name)[-6:])
        print(*ends, f"{name} FAILED\n{traceback.format_exc()}", sep="\n", flush=True)
        return False
    finally:
        # Frees the processors for the other scenarios.
        kubelet.api.request("DELETE", f"/apis/apps/v1/namespaces/{name}/statefulsets/{NAME}")
    return True


def main() -> None:
    programs, names = Path(sys.argv[1]), sys.argv[2:] or list(SCENARIOS)
    if unknown := set(names) - set(SCENARIOS):
        sys.exit(f"unknown: {', '.join(unknown)}; the scenarios are {', '.join(SCENARIOS)}")
    scratch = tempfile.TemporaryDirectory(prefix="graven-chart-", ignore_cleanup_errors=True)
    with scratch as directory, ProcessGroup() as group:
        try:
            kubelet = Kubelet(ControlPlane(group, Path(directory), programs / "graven"), Path(directory), programs)
        except AssertionError:
            print(group.tails())
            raise
        with ThreadPoolExecutor(3) as pool:
            results = list(pool.map(lambda name: run_scenario(kubelet, name), names))
        failures = list(kubelet.failures)
        for process in reversed(group.processes):
            process.stop(signal.SIGKILL)
    sys.exit("\n".join(failures) or not all(results))


if __name__ == "__main__":
    main()
