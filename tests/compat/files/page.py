"""Runs the commands of docs/BACKUP.md. The word behind `sh` says how a block is run:

(none)   beside a Graven
etcd     beside an etcd
links    beside a Graven, where etcd's names are links to Graven's programs
three    on each of three machines
member   starts a member, which must have what was saved
members  the same on each of the three machines
"""

import re
from pathlib import Path

from stage import (
    BIN,
    GRAVEN,
    GRAVENCTL,
    GRAVENUTL,
    REPOSITORY,
    Member,
    compare,
    environments,
    linked,
    member,
    run,
    running,
    scratch,
)

OURS = {"etcd": GRAVEN, "etcdctl": GRAVENCTL, "etcdutl": GRAVENUTL}


def greets(what: str, started: Member) -> None:
    compare(what.strip(), "greeting\nhello\n", started.ctl("get", "greeting"))


def machines(programs: Path, count: int) -> list[dict[str, str]]:
    """With the variables that the page speaks of."""
    envs = environments(programs, count)
    for number, env in enumerate(envs, 1):
        env.update(NAME=f"m{number}", PEER_URL=env["ETCD_LISTEN_PEER_URLS"])
    return [{**env, "CLUSTER": ",".join(f"{env['NAME']}={env['PEER_URL']}" for env in envs)} for env in envs]


def cluster(command: str, three: list[dict[str, str]], folder: Path) -> None:
    """The restored members are one cluster, and one of them can be taken to etcd with all that was written."""
    with running(command, three, folder) as members:
        members[0].ctl("put", "later", "yes")
        for each in members:
            greets(command, each)
            compare("what another member was given", "later\nyes\n", each.ctl("get", "later"))
    export = f"'{GRAVENUTL}' export --data-dir m2.graven --to m2.etcd"
    assert "the cluster has other members" in run("sh", "-c", f"! {export} 2>&1", folder=folder)
    run("sh", "-c", f"{export} --force-new-cluster", folder=folder)
    with member(BIN / "etcd", folder / "m2.etcd") as etcd:
        compare("etcd with one of three directories", "greeting\nhello\nlater\nyes\n", etcd.ctl("get", "", "--prefix"))


def grown(programs: Path, folder: Path) -> None:
    """A member that is added to a restored one gets the snapshot's keys, which no log has."""
    first, second = machines(programs, 2)
    who = "--name $NAME --initial-advertise-peer-urls $PEER_URL --data-dir grown-$NAME"
    run("sh", "-c", f"gravenutl snapshot restore backup.db {who} --initial-cluster m1=$PEER_URL", env=first, folder=folder)
    with running(f"graven {who}", [first], folder) as [restored]:
        restored.ctl("member", "add", "m2", f"--peer-urls={second['PEER_URL']}")
        join = f"graven {who} --initial-cluster $CLUSTER --initial-cluster-state existing"
        with running(join, [second], folder) as [added]:
            greets("a member added after a restore", added)


def main(folder: Path) -> None:
    both = {program.name: program for program in (*OURS.values(), *(BIN / name for name in OURS))}
    programs, links = linked(folder / "programs", both), linked(folder / "links", OURS)
    page = (REPOSITORY / "docs" / "BACKUP.md").read_text()
    blocks = re.findall(r"^```sh ?(\w*)\n(.*?)^```", page, re.MULTILINE | re.DOTALL)
    assert len(blocks) >= 11, "the page has lost its commands"
    own, etcds = environments(programs, 2)
    with running("graven --data-dir=own", [own], folder) as [graven], running("etcd --data-dir=e", [etcds], folder) as [etcd]:
        for origin in (graven, etcd):
            origin.ctl("put", "greeting", "hello")
        beside = {"": [own], "etcd": [etcds], "links": [{**own, "PATH": f"{links}:{own['PATH']}"}]}
        for kind, commands in blocks:
            if kind == "three":
                beside[kind] = machines(programs, 3)
            if kind == "member":
                with running(commands, environments(programs, 1), folder) as [started]:
                    greets(commands, started)
            elif kind == "members":
                cluster(commands, beside["three"], folder)
            else:
                for env in beside[kind]:
                    run("sh", "-ec", commands, env=env, folder=folder)
                print(f"{commands.strip()}: done")
    with running("etcd", environments(links, 1), folder) as [started]:
        greets("the link etcd on what the link etcdutl has restored", started)
    grown(programs, folder)


if __name__ == "__main__":
    with scratch() as work:
        main(work)
