"""Runs the commands of docs/BACKUP.md. The tag after `sh` selects how a block is run:

(none)   against Graven
etcd     against etcd
links    against Graven, with etcd's binary names linked to Graven's binaries
three    on each of three machines
member   starts a member, which must contain the saved data
members  the same on each of the three machines
"""

import re
from pathlib import Path

import harness
from harness import BIN, GRAVEN, GRAVENCTL, GRAVENUTL, Member, compare, environments, make_links, member, run, running

GRAVEN_BINARIES = {"etcd": GRAVEN, "etcdctl": GRAVENCTL, "etcdutl": GRAVENUTL}


def check_greeting(what: str, started: Member) -> None:
    compare(what.strip(), "greeting\nhello\n", started.ctl("get", "greeting"))


def machines(programs: Path, count: int) -> list[dict[str, str]]:
    """Returns one environment per machine, with the variables that BACKUP.md uses."""
    envs = environments(programs, count)
    for number, env in enumerate(envs, 1):
        env.update(NAME=f"m{number}", PEER_URL=env["ETCD_LISTEN_PEER_URLS"])
        # Requests are not retried, so a slow sync must not change the leader.
        env.update(ETCD_ELECTION_TIMEOUT="3000", ETCD_DISK_STALL_WARNING="0")
    return [{**env, "CLUSTER": ",".join(f"{env['NAME']}={env['PEER_URL']}" for env in envs)} for env in envs]


def check_restored_cluster(command: str, three: list[dict[str, str]], directory: Path) -> None:
    """Checks that the restored members form one cluster, and that one can be exported to etcd with all data."""
    with running(command, three, directory) as members:
        members[0].ctl("put", "later", "yes")
        for each in members:
            check_greeting(command, each)
            compare("a key written through another member", "later\nyes\n", each.ctl("get", "later"))
    export = f"'{GRAVENUTL}' export --data-dir m2.graven --to m2.etcd"
    assert "the cluster has other members" in run("sh", "-c", f"! {export} 2>&1", cwd=directory)
    run("sh", "-c", f"{export} --force-new-cluster", cwd=directory)
    with member(BIN / "etcd", directory / "m2.etcd") as etcd:
        compare("etcd with one of three directories", "greeting\nhello\nlater\nyes\n", etcd.ctl("get", "", "--prefix"))


def check_added_member(programs: Path, directory: Path) -> None:
    """Checks that a member added after a restore receives the snapshot's keys, which are in no log."""
    first, second = machines(programs, 2)
    flags = "--name $NAME --initial-advertise-peer-urls $PEER_URL --data-dir grown-$NAME"
    run("sh", "-c", f"gravenutl snapshot restore backup.db {flags} --initial-cluster m1=$PEER_URL", env=first, cwd=directory)
    with running(f"graven {flags}", [first], directory) as [restored]:
        restored.ctl("member", "add", "m2", f"--peer-urls={second['PEER_URL']}")
        join = f"graven {flags} --initial-cluster $CLUSTER --initial-cluster-state existing"
        with running(join, [second], directory) as [added]:
            check_greeting("a member added after a restore", added)


def main(directory: Path) -> None:
    both = {program.name: program for program in (*GRAVEN_BINARIES.values(), *(BIN / name for name in GRAVEN_BINARIES))}
    programs, links = make_links(directory / "programs", both), make_links(directory / "links", GRAVEN_BINARIES)
    page = (harness.REPOSITORY / "docs" / "BACKUP.md").read_text()
    blocks = re.findall(r"^```sh ?(\w*)\n(.*?)^```", page, re.MULTILINE | re.DOTALL)
    assert len(blocks) >= 11, "BACKUP.md has too few command blocks"
    own, etcds = environments(programs, 2)
    with running("graven --data-dir=own", [own], directory) as [graven], running("etcd --data-dir=e", [etcds], directory) as [etcd]:
        for origin in (graven, etcd):
            origin.ctl("put", "greeting", "hello")
        envs_by_tag = {"": [own], "etcd": [etcds], "links": [{**own, "PATH": f"{links}:{own['PATH']}"}]}
        for kind, commands in blocks:
            if kind == "three":
                envs_by_tag[kind] = machines(programs, 3)
            if kind == "member":
                with running(commands, environments(programs, 1), directory) as [started]:
                    check_greeting(commands, started)
            elif kind == "members":
                check_restored_cluster(commands, envs_by_tag["three"], directory)
            else:
                for env in envs_by_tag[kind]:
                    run("sh", "-ec", commands, env=env, cwd=directory)
                print(f"{commands.strip()}: done")
    with running("etcd", environments(links, 1), directory) as [started]:
        check_greeting("a restore and a start through the links etcdutl and etcd", started)
    check_added_member(programs, directory)


if __name__ == "__main__":
    with harness.temp_dir() as work:
        main(work)
