"""Runs the variant for Bitnami's users as Compose would: each container has an address, variables and a named volume.
It needs root, and network and mount namespaces of its own.

usage: bitnami.py DIRECTORY-OF-PROGRAMS DIRECTORY-OF-ETCD
"""

import json
import os
import re
import subprocess
import sys
from pathlib import Path

from graven_harness.paths import REPOSITORY
from graven_harness.processes import TIMEOUT, ProcessGroup, run, temp_dir
from graven_harness.size import skip
from image import PATIENT, Image, build, is_runc_permitted

ADDRESSES = {name: f"192.0.2.{number}" for number, name in enumerate(["client", "etcd1", "etcd2", "etcd3"], 1)}
MEMBERS = list(ADDRESSES)[1:]
OPEN = {"ALLOW_NONE_AUTHENTICATION": "yes"}
PASSWORD = "planted-password"
AS_ROOT = f"--user=root:{PASSWORD}"
CONF = "/opt/bitnami/etcd/conf"
MANUAL = (REPOSITORY / "docs/reference/IMAGE.md").read_text()
# What Bitnami's scripts give to etcd.
SCRIPT_DEFAULTS = {"ETCD_DATA_DIR": "/bitnami/etcd/data", "ETCD_LISTEN_CLIENT_URLS": "http://0.0.0.0:2379",
                   "ETCD_ADVERTISE_CLIENT_URLS": "http://127.0.0.1:2379"}


def create_network():
    run("mount", "-t", "tmpfs", "tmpfs", "/run")
    run("ip", "link", "add", "bridge0", "up", "type", "bridge")
    for name, address in ADDRESSES.items():
        run("ip", "-batch", "-", input=f"netns add {name}\nlink add {name} type veth peer name eth0 netns {name}\n"
                                       f"link set {name} master bridge0 up\n")
        run("ip", "-netns", name, "-batch", "-", input=f"link set lo up\naddr add {address}/24 dev eth0\nlink set eth0 up\n")


class Project:
    """The containers and volumes of one Compose file."""

    def __init__(self, image, group, directory, etcds):
        self.image, self.group, self.directory, self.mounts = image, group, directory, {"/etcds": etcds}
        self.add_file("/etc/hosts", "127.0.0.1 localhost\n" + "".join(f"{ip} {name}\n" for name, ip in ADDRESSES.items()))
        for name in ADDRESSES:
            run("cp", "-a", image.root / "bitnami/etcd", directory / name)

    def add_file(self, path, text):
        self.mounts[path] = self.directory / Path(path).name
        self.mounts[path].write_text(text)

    def command(self, name, variables, *words):
        mounts = self.mounts | {"/bitnami/etcd": self.directory / name}
        env = self.image.config["Env"] + [f"{key}={value}" for key, value in variables.items()]
        command = self.image.command(*words or self.image.config["Cmd"], mounts=mounts, env=env, capabilities={})
        return ["nsenter", f"--net=/run/netns/{name}", *command]

    def stop(self):
        for process in self.group.processes:
            process.stop()

    def up(self, services, *words):
        self.stop()
        started = [self.group.start(name, self.command(name, variables, *words)) for name, variables in services.items()]
        for process in started:
            self.group.wait_for_log(process, "serving client traffic")
        return started[0]

    def ctl(self, name, *words):
        return run(*self.command("client", {}, "etcdctl", *PATIENT, f"--endpoints={name}:2379", *words), timeout=TIMEOUT)

    def expect_failure(self, cause, variables, *words):
        ran = subprocess.run(self.command("client", variables, *words), capture_output=True, text=True, timeout=TIMEOUT)
        assert ran.returncode == 1 and cause in ran.stderr, ran

    def expect_closed(self, name):
        self.expect_failure("user name is empty", {}, "etcdctl", *PATIENT, f"--endpoints={name}:2379", "get", "key")


def three(variables):
    return {name: variables | {
        "ETCD_NAME": name,
        "ETCD_ADVERTISE_CLIENT_URLS": f"http://{name}:2379",
        "ETCD_LISTEN_PEER_URLS": "http://0.0.0.0:2380",
        "ETCD_INITIAL_ADVERTISE_PEER_URLS": f"http://{name}:2380",
        "ETCD_INITIAL_CLUSTER": ",".join(f"{one}=http://{one}:2380" for one in MEMBERS),
        "ETCD_INITIAL_CLUSTER_STATE": "new",
        "ETCD_ELECTION_TIMEOUT": "5000",
    } for name in MEMBERS}


def one_member(project):
    project.expect_failure("ALLOW_NONE_AUTHENTICATION=yes", {})
    project.up({"etcd1": OPEN})
    project.ctl("etcd1", "put", "key", "value")
    run(*project.command("etcd1", OPEN, "/opt/bitnami/etcd/bin/etcdctl", *PATIENT, "endpoint", "health"))
    assert (project.directory / "etcd1/data/member").stat().st_uid == 1001

    unused = re.findall(r"\w+", "".join(re.findall(r"(.*)\| Only a warning", MANUAL))) + ["ETCD_DATA_DIR"]
    member = project.up({"etcd1": OPEN | dict.fromkeys([*unused, "ETCD_START_FROM_SNAPSHOT"], "true")})
    warnings = "".join(line for line in list(member.log) if '"warn"' in line)
    assert len(unused) > 10 and all(name in warnings for name in unused), warnings
    assert project.ctl("etcd1", "get", "key").split() == ["key", "value"]


def three_members(project):
    project.up(three(OPEN))
    project.ctl("etcd1", "put", "key", "value")
    assert all(project.ctl(name, "get", "key").split() == ["key", "value"] for name in MEMBERS)


def password(project):
    member = project.up({"etcd1": {"ETCD_ROOT_PASSWORD": PASSWORD}})
    project.expect_closed("etcd1")
    project.ctl("etcd1", AS_ROOT, "put", "key", "value")
    run(*project.command("etcd1", {"ETCDCTL_USER": f"root:{PASSWORD}"}, "etcdctl", *PATIENT, "endpoint", "health"))
    assert not member.has_logged(PASSWORD)


def takeover(project):
    """Three members with users, of an outdated release, and their way back."""
    def member_ids():
        return {one["ID"] for one in json.loads(project.ctl("etcd1", AS_ROOT, "member", "list", "-w=json"))["members"]}

    project.up(three(SCRIPT_DEFAULTS), "/etcds/etcd-3.5.1")
    for words in ["put key etcd", f"user add root:{PASSWORD}", "user grant-role root root", "auth enable"]:
        project.ctl("etcd1", *words.split())
    for left_by_scripts in ["member_id", "new_member_envs"]:
        (project.directory / "etcd1/data" / left_by_scripts).touch()
    before = member_ids()
    assert project.up(three({"ETCD_ROOT_PASSWORD": "outdated"})).has_logged("took over etcd's data")
    assert member_ids() == before
    for name in MEMBERS:
        project.expect_closed(name)
        assert project.ctl(name, AS_ROOT, "get", "key").split() == ["key", "etcd"]

    project.ctl("etcd1", AS_ROOT, "put", "key", "graven")
    project.stop()
    for name in MEMBERS:
        run(*project.command(name, {}, "gravenutl", "export", "--in-place", "--data-dir", "/bitnami/etcd/data"))
    project.up(three(SCRIPT_DEFAULTS), "/etcds/etcd-3.5.1")
    assert project.ctl("etcd2", AS_ROOT, "get", "key").split() == ["key", "graven"]


def configuration_file(project):
    """It runs last, because the mount points stay in the unpacked image."""
    settings = "name: filed\nlisten-client-urls: http://0.0.0.0:2379\ninitial-cluster: other=http://localhost:1\n"
    project.add_file(f"{CONF}/etcd.conf.yml", settings)
    assert project.up({"etcd2": OPEN}).has_logged("etcd.conf.yml is read only if")
    project.add_file(f"{CONF}/etcd.yaml", settings)
    project.add_file("/secret", f"{PASSWORD}\n")
    project.up({"etcd1": {"ETCD_ROOT_PASSWORD_FILE": "/secret", "ETCD_INITIAL_CLUSTER": "filed=http://localhost:2380"}})
    project.expect_closed("etcd1")
    assert "filed" in project.ctl("etcd1", AS_ROOT, "member", "list")
    assert (project.directory / "etcd1/data/member").is_dir()


def main():
    programs, etcds = map(Path, sys.argv[1:])
    os.umask(0o022)
    with temp_dir() as work:
        if not is_runc_permitted(work):
            skip("the variant for Bitnami's users needs runc")
            return
        create_network()
        archive = build(programs, work, check=True).stdout.strip()
        image = Image(archive, re.search(r"The tag `(.*?)`", MANUAL)[1], work, uses_runc=True)
        image.is_read_only = True
        for scenario in [one_member, three_members, password, takeover, configuration_file]:
            with temp_dir(work) as directory, ProcessGroup() as group:
                scenario(Project(image, group, directory, etcds))
            print(f"the variant for Bitnami's users: {scenario.__name__} passed")


if __name__ == "__main__":
    main()
