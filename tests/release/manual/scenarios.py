"""What happens to an operator who follows the manual. `paste` is the manual's text; `run` is an accident, a check, or
something that a page asks for in words, such as filling in a variable.
"""

import contextlib
import re
import shutil
from collections.abc import Iterator

from machines import Failed, Machine, Site, eventually
from procedures import (
    add,
    choose_snapshot,
    close_shells,
    compare_members,
    configure,
    ctl,
    etcd_cluster,
    expect,
    graven_cluster,
    is_graven,
    kubeadm_cluster,
    metrics,
    remove,
    restore_snapshot,
    revision,
    save_snapshot,
    smaller_cluster,
    switch_to_restored,
    voters,
)


@contextlib.contextmanager
def rejected(reason: str) -> Iterator[list[str]]:
    """Expects a command to fail with this text. Afterwards the list has its output."""
    output: list[str] = []
    try:
        yield output
    except Failed as failure:
        output.append(failure.output)
        assert reason in failure.output, failure
    else:
        raise AssertionError(f"the commands succeeded, but should fail with {reason!r}")


def lose_disk(machine: Machine) -> None:
    machine.run('(. /etc/graven/admin.sh; systemctl kill "$SERVICE"; rm -r "$DATA_DIR")')


def single_member(site: Site) -> None:
    machine = site.machine(1)
    machine.paste("INSTALL: Install the package")
    machine.run("until gravenctl endpoint health; do sleep 0.2; done")
    assert machine.paste("INSTALL: Try it") == "OK\ngreeting\nhello\n"
    # The package's links are under /usr, which the machines share with their host.
    machine.run(f"PATH={site.work}/links:$PATH")
    machine.paste("INSTALL: Keep scripts and cron jobs")
    machine.run("systemctl stop graven; etcdutl snapshot restore nightly.db; etcd 2>>/var/log/journal &")
    eventually("the links restore a snapshot", lambda: machine.run("etcdctl get greeting") == "greeting\nhello\n")
    assert machine.path("/var/root/default.etcd/member/GRAVEN").exists()


def members(site: Site) -> None:
    workstation, three = graven_cluster(site)
    m1, m2, m3 = three
    before = voters(m1)
    assert "etcd_server_has_leader 1" in m1.paste("MONITOR: Probes")
    m2.paste("MACHINES: Restart a member")
    m3.paste("UPGRADE: Upgrade a member")

    # Pasted on a member that needs neither, these change nothing.
    with rejected("Peer URLs already exists"):
        m1.paste("MACHINES: Add a member", 1, repeat_on="unhealthy cluster")
    lose_disk(m3)
    with rejected("unhealthy"):
        m1.paste("MACHINES: Restart a member")
    expect([m1, m2], "greeting", "hello")

    remove(m3)
    add(m3)
    after = voters(m1)
    assert after.pop("m3") != before.pop("m3") and after == before

    m4 = site.machine(4)
    m4.paste("INSTALL: Install the package")
    workstation.run("sed -i 's/m3=10.0.0.3/& m4=10.0.0.4/' ~/graven-pki/pki.sh")
    workstation.paste("MACHINES: Create the certificates", 2)
    configure(m4)
    add(m4)
    remove(m1)
    assert set(voters(m2)) == {"m2", "m3", "m4"}
    expect([m2, m3, m4], "greeting", "hello")


def security(site: Site) -> None:
    workstation, three = graven_cluster(site)
    three[0].paste("SECURITY: Add users")
    workstation.paste("SECURITY: Issue a client's certificate")
    expect(three, "/app/greeting", "hello")
    app = "gravenctl --endpoints https://10.0.0.1:2379 --cacert ca-bundle.pem --cert {0}.pem --key {0}.key"
    with rejected("permission denied"):
        workstation.run(f"{app.format('app')} get greeting")

    def served_certificate() -> str:
        return workstation.run("openssl s_client -connect 10.0.0.1:2379 -cert app.pem -key app.key </dev/null | openssl x509")

    first = served_certificate()
    workstation.paste("SECURITY: Renew certificates")
    assert served_certificate() == workstation.run("cat m1/server.pem") != first

    workstation.run("cp app.pem old.pem; cp app.key old.key")
    for step in (1, 2):
        workstation.paste("SECURITY: Rotate a CA", step)
        workstation.run(f"{app.format('old')} get /app/greeting")
    workstation.paste("SECURITY: Issue a client's certificate")
    workstation.paste("SECURITY: Rotate a CA", 3)
    with rejected("deadline exceeded"):
        workstation.run(f"ETCDCTL_DIAL_TIMEOUT=1s {app.format('old')} --command-timeout=1s get /app/greeting")
    # A restart opens new connections to the peers.
    three[0].paste("MACHINES: Restart a member")
    workstation.run(f"{app.format('app')} put /app/greeting again")
    expect(three, "/app/greeting", "again")


def full_quota(site: Site) -> None:
    _, three = graven_cluster(site)
    m1 = three[0]
    for member in three:
        member.run("echo ETCD_QUOTA_BACKEND_BYTES=4000000 >>/etc/default/graven")
        member.paste("MACHINES: Restart a member")
    m1.run("head -c 1000000 /dev/urandom >value")
    with rejected("database space exceeded"):
        for _ in range(10):
            ctl(m1, "put large <value")
    assert "NOSPACE" in m1.paste("TROUBLESHOOT: Look at the cluster")
    m1.close_shell()
    m1.paste("TROUBLESHOOT: The database has reached its quota")
    ctl(m1, "put large <value")
    expect(three, "greeting", "hello")


def lost_quorum(site: Site) -> None:
    _, three = graven_cluster(site)
    m1, m2, m3 = three
    expect(three, "greeting", "hello")
    lose_disk(m1)
    lose_disk(m2)
    assert len(m3.paste("TROUBLESHOOT: The quorum is lost", 1).splitlines()) == 2
    assert m3.paste("TROUBLESHOOT: A member's files are corrupt").endswith(": sound\n")
    m3.paste("TROUBLESHOOT: The quorum is lost", 2)
    assert set(voters(m3)) == {"m3"}
    add(m1)
    add(m2)
    m3.paste("MACHINES: Restart a member")
    assert len(voters(m3)) == 3
    expect(three, "greeting", "hello")


def snapshot(site: Site) -> None:
    _, three = graven_cluster(site)
    m1, m2, m3 = three
    file = save_snapshot(m1)
    ctl(m1, "put greeting later")
    close_shells(three)

    # Pasted too early, the switch leaves the member's data alone.
    m1.run(". /etc/graven/admin.sh")
    with rejected(""):
        m1.paste("BACKUP: Switch to the restored data", 2)
    expect(three, "greeting", "later")

    lose_disk(m2)
    lose_disk(m3)
    restore_snapshot(three, file)
    expect(three, "greeting", "hello")
    assert revision(m1) > 1_000_000_000 and m1.path("/var/lib/graven/m1/member.~1~/db").exists()

    # A member that is added later receives the snapshot's keys, which are in no log.
    remove(m3)
    add(m3)
    ctl(m1, "put later yes")
    expect(three, "greeting", "hello")
    expect(three, "later", "yes")

    m2.run("systemctl stop graven")
    export = "gravenutl export --data-dir /var/lib/graven/m2 --to exported"
    with rejected("the cluster has other members"):
        m2.run(export)
    m2.close_shell()
    m2.run(f"{export} --force-new-cluster; etcd --data-dir exported 2>>/var/log/journal &")
    eventually("etcd serves the export", lambda: m2.run("gravenctl get '' --prefix") == "greeting\nhello\nlater\nyes\n")


def continuous_backup(site: Site) -> None:
    workstation, three = graven_cluster(site)
    m1 = three[0]

    def copy_key() -> None:
        for machine in (workstation, *three[1:]):
            machine.path("/etc/graven").mkdir(exist_ok=True)
            shutil.copy(m1.path("/etc/graven/backup.key"), machine.path("/etc/graven/backup.key"))

    def rehearse() -> int:
        """Returns the number of keys that the rehearsal shows."""
        workstation.paste("BACKUP: Back up continuously", 2)
        return int(workstation.paste("BACKUP: Rehearse a restore").split()[-1])

    def wait_for_backup() -> None:
        line = f"\ngraven_backup_revision {revision(m1)}\n"
        eventually("the backup has the last write", lambda: any(line in metrics(member) for member in three))

    m1.paste("SECURITY: Add users")
    m1.paste("BACKUP: Back up continuously", 1)
    copy_key()
    for member in three:
        member.run("echo ETCD_BACKUP_MAX_LAG=1s >>/etc/default/graven")
        member.paste("BACKUP: Back up continuously", 2, 3)
    wait_for_backup()
    ctl(m1, "put greeting precious")
    expect(three, "greeting", "precious")
    before = m1.run("date -u +%FT%T.%NZ").strip()
    ctl(m1, "del greeting")
    ctl(m1, "put other key")
    wait_for_backup()
    m1.paste("BACKUP: Back up continuously", 4)
    assert rehearse() == 1
    close_shells(three)

    for member in three:
        member.paste("BACKUP: Choose the identity")
        member.paste("BACKUP: Or from the continuous backup", 1)
        member.run(f"TIME={before}")
        member.paste("BACKUP: Or from the continuous backup", 2)
    switch_to_restored(three)
    expect(three, "greeting", "precious")
    expect(three, "other", "")

    m1.paste("BACKUP: Rotate the backup's key", 1)
    copy_key()
    for member in three:
        member.paste("BACKUP: Rotate the backup's key", 2)
    ctl(m1, "put second key")
    wait_for_backup()
    with rejected("choose one with --history") as output:
        rehearse()
    [newest] = re.findall(rf"history (\S+) has .* to revision {revision(m1)} ", output[0])
    workstation.run(f"HISTORY={newest}")
    assert rehearse() == 2


def witness(site: Site) -> None:
    m1, m2, hub, workstation, hub_workstation = (site.machine(number) for number in (1, 2, 3, 100, 101))
    smaller_cluster(workstation, [m1, m2], "WITNESS: Start two members")
    smaller_cluster(hub_workstation, [hub], "MACHINES: Configure the members",
                    f"CLUSTER={hub.name}=https://{hub.ip}:2380 ENDPOINTS=https://{hub.ip}:2379")
    hub.paste("SECURITY: Add users")
    hub.paste("WITNESS: Prepare the hub", 1)
    hub_workstation.paste("WITNESS: Prepare the hub", 2)
    for member in (m1, m2):
        member.paste("WITNESS: Add the witness", 1)
    assert "Copies: 2" in m1.paste("WITNESS: Add the witness", 2)
    assert set(voters(m1)) == {"m1", "m2"}

    def pull_plug(machine: Machine) -> None:
        machine.run("ip link set eth0 down; systemctl kill graven")

    def wait_for_two_copies(machine: Machine) -> None:
        machine.close_shell()
        machine.paste("WITNESS: Pull the plug", 2)

    # The first survivor is the leader when its own plug is pulled.
    for victim, survivor in ((m1, m2), (m2, m1)):
        pull_plug(victim)
        assert "Copies: 1" in survivor.paste("WITNESS: Pull the plug", 1)
        survivor.run(f"gravenctl put survivor {survivor.name}")
        victim.run("ip link set eth0 up; systemctl start graven")
        wait_for_two_copies(survivor)
        expect([m1, m2], "survivor", survivor.name)

    m1.paste("MACHINES: Restart a member")
    wait_for_two_copies(m1)
    m2.paste("UPGRADE: Upgrade a member")
    wait_for_two_copies(m2)
    lose_disk(m2)
    remove(m2)
    add(m2)
    wait_for_two_copies(m2)
    with rejected("leader"):
        m2.paste("WITNESS: Force the remaining member")

    pull_plug(m2)
    m1.paste("WITNESS: Pull the plug", 1)
    m1.run("gravenctl put survivor lost")
    pull_plug(m1)
    m2.write("/var/log/journal", "")
    m2.run("ip link set eth0 up; systemctl start --no-block graven")
    eventually("the member refuses", lambda: "refuses to lead" in m2.path("/var/log/journal").read_text())
    m2.paste("WITNESS: Force the remaining member")
    expect([m2], "survivor", "m1")
    assert set(voters(m2)) == {"m2"} and revision(m2) > 1_000_000_000

    m1.run("ip link set eth0 up")
    close_shells([m1, m2])
    add(m1)
    assert "Copies: 2" in m1.paste("WITNESS: Add the witness", 2)
    hub.run("systemctl stop graven")
    m1.paste("WITNESS: Remove the witness")
    assert "No witness" in ctl(m2, "witness status")
    expect([m1, m2], "survivor", "m1")


def replicas(site: Site) -> None:
    workstation, three = graven_cluster(site)
    m1, m4 = three[0], site.machine(4)
    move, lost = "REPLICAS: Move to the replica's site", "REPLICAS: The voters' site is lost"

    def add_replica(machine: Machine) -> None:
        machine.close_shell()
        machine.paste("REPLICAS: Add a replica", 2)
        add(machine)
        machine.close_shell()
        assert "REPLICA LAG" in machine.paste("REPLICAS: See the lag")
        machine.close_shell()

    def point_to(voter: Machine) -> None:
        for machine in (m1, m4):
            machine.run(f"echo ETCDCTL_ENDPOINTS=https://{voter.ip}:2379 >>/etc/graven/admin.sh")

    def move_to(replica: Machine, old: list[Machine]) -> None:
        before = revision(replica)
        replica.paste(move, 1, 2)
        point_to(replica)
        replica.run(f"OLD='{'|'.join(machine.name for machine in old)}'")
        replica.paste(move, 3, repeat_on="unhealthy cluster")
        for machine in old:
            machine.run("systemctl disable --now graven")
        assert set(voters(replica)) == {replica.name} and revision(replica) == before

    m1.paste("SECURITY: Add users")
    lease = ctl(m1, "lease grant 3600").split()[1]
    for member in three:
        member.paste("REPLICAS: Add a replica", 1)
        member.paste("MACHINES: Restart a member")
    m4.paste("INSTALL: Install the package")
    workstation.run("sed -i 's/m3=10.0.0.3/& m4=10.0.0.4/' ~/graven-pki/pki.sh")
    workstation.paste("MACHINES: Create the certificates", 2)
    configure(m4)
    add_replica(m4)
    with rejected("has a leader"):
        m4.paste(lost)
    move_to(m4, three)

    add_replica(m1)
    kept = revision(m1)
    m4.run("ip link set eth0 down")
    ctl(m4, "put greeting lost")
    m4.run("systemctl kill graven")
    eventually("the replica has no leader", lambda: "\netcd_server_has_leader 0" in metrics(m1))
    assert m1.paste("REPLICAS: See the lag").endswith("greeting\nhello\n")
    m1.close_shell()
    assert f"up to revision {kept}" in m1.paste(lost)
    point_to(m1)
    expect([m1], "greeting", "hello")
    assert revision(m1) > 1_000_000_000

    ctl(m1, "put greeting again")
    m4.run("ip link set eth0 up")
    add_replica(m4)
    move_to(m4, [m1])
    m4.paste("MACHINES: Restart a member")
    expect([m4], "greeting", "again")
    assert lease in ctl(m4, "lease list") and m4.path("/var/lib/graven/m4/member.old/db").exists()


def check_migrated(three: list[Machine], graven: bool) -> None:
    """Checks which program serves, and that keys and users are there."""
    assert [is_graven(member) for member in three] == [graven] * 3
    assert len(voters(three[0])) == 3
    expect(three, "greeting", "hello")
    assert "true" in ctl(three[0], "auth status") and "app" in ctl(three[0], "user get app")


def migrate_in_place(site: Site) -> None:
    three = etcd_cluster(site)
    ids = voters(three[0])
    for member in three:
        member.paste("MIGRATE: Switch the service")
        member.paste("MIGRATE: Take over in place")
        ctl(member, f"put {member.name} on-graven")
        compare_members(member)
    check_migrated(three, graven=True)
    close_shells(three)
    for member in three:
        member.paste("MIGRATE: Back to etcd")
        member.paste("MIGRATE: Back in place")
        compare_members(member)
    check_migrated(three, graven=False)
    expect(three, "m3", "on-graven")
    assert voters(three[0]) == ids


def migrate_by_replacing(site: Site) -> None:
    three = etcd_cluster(site)
    for member in three:
        remove(member)
        member.paste("MIGRATE: Switch the service")
        add(member)
        compare_members(member)
    check_migrated(three, graven=True)
    close_shells(three)

    # One member shows the way back; the trial `migration` of tests/cluster goes all the way.
    m1 = three[0]
    remove(m1)
    m1.paste("MIGRATE: Back to etcd")
    m1.paste("MACHINES: Add a member", 1, repeat_on="unhealthy cluster")
    ctl(m1, "endpoint health --cluster")
    m1.paste("MACHINES: Add a member", 2)
    m1.paste("MIGRATE: Back by replacing the members", repeat_on="")
    compare_members(m1)
    assert not is_graven(m1) and len(voters(m1)) == 3


def migrate_by_snapshot(site: Site) -> None:
    three = etcd_cluster(site)
    file = save_snapshot(three[0])
    for member in three:
        member.paste("MIGRATE: Switch the service")
    restore_snapshot(three, file)
    check_migrated(three, graven=True)

    file = save_snapshot(three[0])
    for member in three:
        member.paste("MIGRATE: Back to etcd")
        choose_snapshot(member, file)
        member.paste("MIGRATE: Back with a snapshot")
    switch_to_restored(three)
    check_migrated(three, graven=False)


def migrate_by_import(site: Site) -> None:
    three = etcd_cluster(site)
    for member in three:
        member.run("systemctl stop etcd")
    three[0].paste("MIGRATE: Import a directory")
    three[0].paste("MIGRATE: Switch the service")
    three[0].paste("BACKUP: Switch to the restored data", 1, 2)
    eventually("the imported member serves", lambda: expect(three[:1], "greeting", "hello"))
    for member in three[1:]:
        member.paste("MIGRATE: Switch the service")
        add(member)
    check_migrated(three, graven=True)


def kubeadm(site: Site) -> None:
    three = kubeadm_cluster(site)
    ctl(three[0], "put greeting hello")
    save_snapshot(three[0])
    ids = voters(three[0])
    for node in three:
        node.paste("KUBERNETES: Change the image")
        compare_members(node)
    assert all(node.path("/var/lib/etcd/member/GRAVEN").exists() for node in three)
    assert "    - --allow-outdated-etcd\n" in three[0].path("/etc/kubernetes/manifests/etcd.yaml").read_text()
    ctl(three[0], "put greeting again")
    close_shells(three)
    for node in three:
        node.paste("KUBERNETES: Back to etcd")
        assert "graven_" not in node.run("curl -sSf http://127.0.0.1:2381/metrics")
    expect(three, "greeting", "again")
    assert voters(three[0]) == ids


def kubeadm_disasters(site: Site) -> None:
    m1, m2, m3 = three = kubeadm_cluster(site, "graven/etcd:earlier")
    ctl(m1, "put greeting hello")
    file, before = save_snapshot(m1), voters(m1)
    m2.paste("KUBERNETES: Upgrade")

    def lose_data(node: Machine) -> None:
        node.run("kill -9 $(cat /run/container); mv /var/lib/etcd/member $(mktemp -d)")

    def replace(node: Machine) -> None:
        node.close_shell()
        node.paste("KUBERNETES: Replace a member", repeat_on="unhealthy cluster")

    lose_data(m3)
    eventually("the others have a leader", lambda: ctl(m1, "endpoint health"))
    replace(m3)
    assert [name for name, id in voters(m1).items() if id != before[name]] == ["m3"]

    ctl(m1, "put greeting later")
    expect(three, "greeting", "later")
    lose_data(m2)
    lose_data(m3)
    m1.close_shell()
    m1.paste("KUBERNETES: The quorum is lost")
    assert "force" not in m1.path("/etc/kubernetes/manifests/etcd.yaml").read_text()
    replace(m2)
    expect([m1, m2], "greeting", "later")

    close_shells(three)
    m1.paste("KUBERNETES: Restore", 1)
    m1.run(f"SOURCE=(snapshot restore {file})")
    m1.paste("KUBERNETES: Restore", 2)
    for node in three:
        node.paste("KUBERNETES: Restore", 3)
    m1.paste("KUBERNETES: Restore", 4)
    replace(m2)
    expect([m1, m2], "greeting", "hello")


SCENARIOS = {
    scenario.__name__: scenario
    for scenario in (single_member, members, security, full_quota, lost_quorum, snapshot, continuous_backup, witness,
                     migrate_in_place, migrate_by_replacing, migrate_by_snapshot, migrate_by_import, kubeadm,
                     kubeadm_disasters, replicas)
}
# Each scenario runs again under this suffix, with a replica that is down.
WITH_DOWN_REPLICA = "+down_replica"
# Except these: the package's single member has no peer port for other machines, and a witness allows no third member.
SCENARIOS |= {name + WITH_DOWN_REPLICA: scenario for name, scenario in SCENARIOS.items()
              if scenario not in (single_member, witness)}
