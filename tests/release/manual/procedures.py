"""The steps that scenarios share: procedures of the manual, the clusters that they start from, and checks."""

import re
from pathlib import Path

from machines import Machine, Site, eventually

ETCD_UNIT = """[Service]
Type=notify
User=etcd
StateDirectory=etcd
EnvironmentFile=-/etc/default/etcd
ExecStart=/usr/bin/etcd
"""
# The number of the machine whose replica is down.
DOWN_REPLICA = 9


def ctl(machine: Machine, arguments: str) -> str:
    """Runs gravenctl as the administrator, without changing the operator's shell."""
    return machine.run(f"(. /etc/graven/admin.sh; gravenctl --command-timeout=60s {arguments})")


def expect(machines: list[Machine], key: str, value: str) -> None:
    """Checks that the member on each machine serves this value."""
    for machine in machines:
        get = f"ETCDCTL_ENDPOINTS=$CLIENT_URL gravenctl --command-timeout=60s get {key} --print-value-only"
        found = machine.run(f"(. /etc/graven/admin.sh; {get})").strip()
        assert found == value, f"{machine.name} has {key}={found!r}, not {value!r}"


def metrics(machine: Machine) -> str:
    return machine.run(f"curl -sSf http://{machine.ip}:2381/metrics")


def is_graven(machine: Machine) -> bool:
    return "\ngraven_" in metrics(machine)


def voters(machine: Machine) -> dict[str, str]:
    """Returns the members' ids by name, and checks that all but the replica that is down are started voters."""
    rows = [line.split(", ") for line in ctl(machine, "member list").splitlines() if f", m{DOWN_REPLICA}, " not in line]
    assert all(row[1] == "started" and row[-1] == "false" for row in rows), rows
    return {row[2]: row[0] for row in rows}


def revision(machine: Machine) -> int:
    return int(ctl(machine, "get / -w fields").split('"Revision" : ')[1].split()[0])


def close_shells(machines: list[Machine]) -> None:
    for machine in machines:
        machine.close_shell()


def configure(machine: Machine, section: str = "MACHINES: Configure the members", variables: str = "") -> None:
    """The first block of `section` sets the variables, and `variables` changes some."""
    machine.paste(section, 1)
    machine.run(f"NAME={machine.name} IP={machine.ip} {variables}")
    machine.paste("MACHINES: Configure the members", 2)
    machine.paste("MACHINES: Describe the member for your shell")


def with_certificates(site: Site) -> tuple[Machine, list[Machine]]:
    """Returns the workstation and three machines."""
    workstation, members = site.machine(100), [site.machine(number) for number in (1, 2, 3)]
    workstation.paste("MACHINES: Create the certificates")
    return workstation, members


def add_down_replica(site: Site, workstation: Machine, voter: Machine, peer_ca: str = "peer-ca") -> None:
    """Where the scenario asks for it, a replica joins and serves. Then its machine is lost, and responds to nothing."""
    if not site.has_down_replica:
        return
    replica = site.machine(DOWN_REPLICA)
    client_url, peer_url = (f"https://{replica.ip}:{port}" for port in (2379, 2380))
    workstation.run(f"""(
        cd ~/graven-pki; . ./pki.sh; mkdir replica; cp ca.pem replica; cp {peer_ca}.pem replica/peer-ca.pem
        issue ca replica/server {replica.name} serverAuth {replica.ip}
        issue {peer_ca} replica/peer {replica.name} serverAuth,clientAuth {replica.ip}
        tar -C replica -c . | ssh root@{replica.ip} 'tar -C /var/root -x')""")
    added: list[str] = []
    add_learner = f"member add {replica.name} --learner --peer-urls {peer_url}"
    eventually("the replica is added", lambda: added.extend(ctl(voter, add_learner).splitlines()), "unhealthy cluster")
    variables = " ".join(line for line in added if line.startswith("ETCD_INITIAL_CLUSTER"))
    replica.run(f"""
        env $(cat /etc/systemd/environment) {variables} graven --name {replica.name} --replica \\
            --listen-client-urls {client_url} --advertise-client-urls {client_url} --listen-peer-urls {peer_url} \\
            --initial-advertise-peer-urls {peer_url} --allow-outdated-etcd --cert-file server.pem --key-file server.key \\
            --trusted-ca-file ca.pem --peer-cert-file peer.pem --peer-key-file peer.key \\
            --peer-trusted-ca-file peer-ca.pem 2>>/var/log/journal &
        echo $! >/run/replica.pid""")
    health = f"(. /etc/graven/admin.sh; ETCDCTL_ENDPOINTS={client_url} gravenctl endpoint health)"
    eventually("the replica serves", lambda: voter.run(health))
    replica.run("ip link set eth0 down; kill -9 $(cat /run/replica.pid)")
    assert f", {client_url}, true" in ctl(voter, "member list")


def graven_cluster(site: Site) -> tuple[Machine, list[Machine]]:
    workstation, members = with_certificates(site)
    for member in members:
        member.paste("INSTALL: Install the package")
        configure(member)
    for member in members:
        member.paste("MACHINES: Start the members", 1)
    members[0].paste("MACHINES: Start the members", 2)
    add_down_replica(site, workstation, members[0])
    ctl(members[0], "put greeting hello")
    close_shells([workstation, *members])
    return workstation, members


def smaller_cluster(workstation: Machine, members: list[Machine], section: str, variables: str = "") -> None:
    """Follows MACHINES.md with these machines in `MEMBERS`, and the variables as in `configure`."""
    listed = " ".join(f"{member.name}={member.ip}" for member in members)
    workstation.paste("MACHINES: Create the certificates", 1)
    workstation.run(f"sed -i 's/^MEMBERS=.*/MEMBERS=\"{listed}\"/' ~/graven-pki/pki.sh")
    workstation.paste("MACHINES: Create the certificates", 2)
    for member in members:
        member.paste("INSTALL: Install the package")
        configure(member, section, variables)
    for member in members:
        member.paste("MACHINES: Start the members", 1)
    members[0].paste("MACHINES: Start the members", 2)
    close_shells([workstation, *members])


def etcd_cluster(site: Site) -> list[Machine]:
    """Starts etcd with mutual TLS and users, and follows the manual up to the first step of a migration."""
    workstation, members = with_certificates(site)
    for member in members:
        # etcd gets the settings of MACHINES.md, at its own paths.
        configure(member)
        member.write("/etc/systemd/system/etcd.service", ETCD_UNIT)
        member.run("""
            mv /etc/graven /etc/etcd; rm /etc/etcd/admin.sh; chown -R etcd: /etc/etcd
            cp /etc/etcd/pki/{ca-bundle,ca}.pem
            sed '/AUTO_PROMOTE/d; s,/var/lib/graven/.*,/var/lib/etcd,; s,/graven/,/etcd/,' /etc/default/graven >/etc/default/etcd
            rm /etc/default/graven; systemctl daemon-reload; systemctl enable --now --no-block etcd""")
        member.close_shell()
        member.paste("INSTALL: Install the package")
        member.paste("MIGRATE: Before you start", 1)
        member.run(f"NAME={member.name} IP={member.ip}")
        member.paste("MIGRATE: Before you start", 2)
    eventually("etcd serves", lambda: ctl(members[0], "endpoint health"))
    add_down_replica(site, workstation, members[0])
    members[0].paste("SECURITY: Add users")
    ctl(members[0], "put greeting hello")
    compare_members(members[0])
    close_shells(members)
    return members


def kubeadm_cluster(site: Site, image: str = "etcd:3.6.5-0") -> list[Machine]:
    """Starts the image on three nodes, with the manifest and the certificates that kubeadm gives etcd. Then follows
    the manual's preparation.
    """
    workstation, nodes = with_certificates(site)
    template = (Path(__file__).parent / "kubeadm-etcd.yaml").read_text().replace("etcd:3.6.5-0", image)
    cluster = ",".join(f"{node.name}=https://{node.ip}:2380" for node in nodes)
    for node in nodes:
        workstation.run(f"""
            mkdir -p etcd; cp ca.pem etcd/ca.crt
            for name in server peer healthcheck-client; do
                issue ca etcd/$name $name serverAuth,clientAuth {node.ip},IP:127.0.0.1; mv etcd/$name.{{pem,crt}}
            done
            tar -c etcd | ssh root@{node.ip} 'mkdir -p /etc/kubernetes/pki && tar -C /etc/kubernetes/pki -x'""")
        manifest = template.replace("10.0.0.1", node.ip).replace("--name=m1", f"--name={node.name}")
        node.write("/etc/kubernetes/manifests/etcd.yaml", re.sub("(--initial-cluster=).*", rf"\g<1>{cluster}", manifest))
        # The package starts no service only if etcd listens already.
        node.run("kubelet 2>>/var/log/journal &\nuntil ss -ltn | grep :2380; do sleep 0.2; done")
    for node in nodes:
        node.paste("INSTALL: Install the package")
        node.paste("KUBERNETES: Prepare")
    eventually("the cluster serves", lambda: ctl(nodes[0], "endpoint health --cluster"))
    add_down_replica(site, workstation, nodes[0], peer_ca="ca")
    return nodes


def compare_members(machine: Machine) -> None:
    lines = machine.paste("MIGRATE: Compare the members", repeat_on="future revision").splitlines()
    hashes = [line.split(", ")[1] for line in lines if "is healthy" not in line]
    assert len(hashes) == 3 and len(set(hashes)) == 1, lines


def remove(machine: Machine) -> None:
    machine.paste("MACHINES: Remove a member", repeat_on="unhealthy cluster")


def add(machine: Machine) -> None:
    machine.paste("MACHINES: Add a member", 1, repeat_on="unhealthy cluster")
    machine.paste("MACHINES: Add a member", 2, 3)


def save_snapshot(machine: Machine) -> str:
    machine.paste("BACKUP: Save a snapshot")
    return machine.run('echo "$SNAPSHOT"').strip()


def choose_snapshot(machine: Machine, snapshot: str) -> None:
    machine.paste("BACKUP: Choose the identity")
    machine.paste("BACKUP: Prepare the data from a snapshot", 1)
    machine.run(f"SNAPSHOT={snapshot}")


def switch_to_restored(members: list[Machine]) -> None:
    for number in (1, 2):
        for member in members:
            member.paste("BACKUP: Switch to the restored data", number)
    members[0].paste("BACKUP: Switch to the restored data", 3)
    close_shells(members)


def restore_snapshot(members: list[Machine], snapshot: str) -> None:
    for member in members:
        choose_snapshot(member, snapshot)
        member.paste("BACKUP: Prepare the data from a snapshot", 2)
    switch_to_restored(members)
