"""Carries a member's state from etcd to Graven and back, by snapshots and by its directory, and compares it each time.

Whichever program saves, shows and restores: every revision that can be read has the same keys and the same hash, and
leases, users and roles are the same.

GRAVEN_SNAPSHOT_KEYS     keys that are there before the history, by default 1000; 1000000 before a release
GRAVEN_SNAPSHOT_WRITES   writes that make the history, by default 200; GRAVEN_SNAPSHOT_SEED decides them
GRAVEN_ETCD_3_4          an etcd 3.4, if its directory is to be imported too
"""

import hashlib
import json
import os
import random
import shutil
import signal
import subprocess
from pathlib import Path
from typing import Any

from stage import BIN, GRAVEN, GRAVENCTL, GRAVENUTL, PATIENT, ROOT, Member, compare, encoded, member, run, scratch

KEYS = int(os.environ.get("GRAVEN_SNAPSHOT_KEYS", "1000"))
SEED = int(os.environ.get("GRAVEN_SNAPSHOT_SEED", "5"))
WRITES = int(os.environ.get("GRAVEN_SNAPSHOT_WRITES", "200"))
# Revisions between two of which the hashes are compared too.
HASHED = max(1, WRITES // 12)
# What changes after the compaction: the keys of the history, and the first hundred of the others.
HISTORY = {"key": encoded("key/"), "range_end": encoded("\0")}
HUNDRED = {"key": encoded("key-"), "range_end": encoded(f"key-{100:012}")}


def digest(asked: Member, revision: int) -> str:
    """Of all keys at a revision, with their values, revisions, versions and leases."""
    words = [f"--endpoints={asked.endpoint}", *PATIENT, *ROOT, "get", "", "--prefix", f"--rev={revision}", "-wprotobuf"]
    answer = subprocess.run([BIN / "etcdctl", *words], stdout=subprocess.PIPE, check=True).stdout
    assert answer.count(b"key-") >= KEYS
    # The header comes first, behind its tag and its length.
    return hashlib.sha256(answer[2 + answer[1] :]).hexdigest()


def hash_at(asked: Member, revision: int) -> list[int]:
    found = json.loads(asked.ctl("endpoint", "hashkv", f"--rev={revision}", "-w", "json"))[0]["HashKV"]
    return [found["hash"], found["compact_revision"]]


def state_of(asked: Member, oldest: int) -> dict[str, Any]:
    """Keys at each revision from the oldest on, hashes of some, leases, users and roles."""
    state: dict[str, Any] = {f"all keys at {revision}": digest(asked, revision) for revision in (oldest, 0)}
    for revision in range(oldest, asked.revision() + 1):
        found = asked.ask("kv/range", **HISTORY, revision=revision)
        state[f"revision {revision}"] = found.get("kvs"), found.get("count")
        state[f"hundred at {revision}"] = asked.ask("kv/range", **HUNDRED, revision=revision)["kvs"]
    # etcd 3.5.1 has no hash of the oldest.
    for revision in {*range(oldest + 1, asked.revision(), HASHED), asked.revision()}:
        state[f"hash of {revision}"] = hash_at(asked, revision)
    for lease in sorted(lease["ID"] for lease in asked.ask("lease/leases").get("leases", [])):
        answer = asked.ask("lease/timetolive", ID=lease, keys=True)
        state[f"lease {lease}"] = answer["grantedTTL"], sorted(answer.get("keys", []))
    for user in asked.ask("auth/user/list").get("users", []):
        state[f"user {user}"] = asked.ask("auth/user/get", name=user).get("roles")
    for role in asked.ask("auth/role/list").get("roles", []):
        # etcd 3.5.1 does not say what root may do.
        state[f"role {role}"] = role == "root" or asked.ask("auth/role/get", role=role).get("perm")
    status = json.loads(asked.ctl("auth", "status", "-w", "json"))
    state["auth"] = status.get("enabled"), status.get("authRevision")
    return state


def write(origin: Member, seeded: random.Random, leases: list[str]) -> None:
    """One random change."""
    key = encoded(f"key/{seeded.randrange(25)}")
    match seeded.randrange(10):
        case 0:
            origin.ask("kv/deleterange", key=key)
        case 1:
            origin.ask("kv/deleterange", key=encoded("key/1"), range_end=encoded("key/2"))
        case 2:
            other = encoded(f"other/{seeded.randrange(99)}")
            puts = [{"requestPut": {"key": name, "value": encoded("x")}} for name in (key, other)]
            origin.ask("kv/txn", success=[*puts, {"requestDeleteRange": {"key": encoded("other/5")}}])
        case 3:
            origin.ask("kv/put", key=key, value=encoded("leased"), lease=seeded.choice(leases))
        case 4:
            origin.ask("kv/put", key=key, value=encoded("v" * seeded.randrange(1, 60_000)))
        case _:
            origin.ask("kv/put", key=key, value=encoded(f"value {seeded.random()}"))


def fill(origin: Member) -> int:
    """Stores a history, users and roles, and returns the oldest revision that can be read."""
    seeded = random.Random(SEED)
    leases = [origin.ask("lease/grant", TTL=ttl)["ID"] for ttl in (5000, 6000, 7000)]
    origin.fill(100, 32, "--distribution=sequential")
    origin.fill(KEYS, 32)
    origin.fill(KEYS // 10, 40)
    oldest = 1
    for number in range(WRITES):
        write(origin, seeded, leases)
        if number == WRITES // 2:
            oldest = origin.revision() - WRITES // 10
            origin.ask("kv/compaction", revision=oldest, physical=True)
    origin.fill(100, 48, "--distribution=sequential")
    origin.ask("lease/revoke", ID=leases[0])
    origin.ask("auth/role/add", name="reader")
    permission = {"permType": "READ", "key": encoded("key/"), "range_end": encoded("key0")}
    origin.ask("auth/role/grant", name="reader", perm=permission)
    for user, role in (("root", "root"), ("ann", "reader")):
        if role == "root":
            origin.ask("auth/role/add", name=role)
        origin.ask("auth/user/add", name=user, password="secret")
        origin.ask("auth/user/grant", user=user, role=role)
    origin.ask("auth/enable")
    origin.log_in()
    return oldest


def hash_of(tool: Path, snapshot: Path) -> str:
    """Of a copy, for etcdutl writes to the file."""
    copy = snapshot.with_suffix(".copy")
    shutil.copyfile(snapshot, copy)
    return run(tool, "hashkv", copy)


def there_and_back(origin_program: str, work: Path) -> None:
    """etcd -> Graven -> etcd 3.7.1 and etcd 3.5.1."""
    with member(BIN / origin_program, work / "origin") as origin:
        oldest = fill(origin)
        state = state_of(origin, oldest)
        origin.ctl("snapshot", "save", work / "from-etcd")
    directories(origin_program, work, oldest, state)
    run(GRAVENUTL, "snapshot", "restore", work / "from-etcd", "--data-dir", work / "graven")
    with member(GRAVEN, work / "graven") as graven:
        graven.log_in()
        compare(f"Graven with a snapshot of {origin_program}", state, state_of(graven, oldest))
        seeded = random.Random(SEED + 1)
        leases = [graven.ask("lease/grant", TTL=8000)["ID"]]
        for _ in range(WRITES // 4):
            write(graven, seeded, leases)
        state = state_of(graven, oldest)
        graven.ctl("snapshot", "save", work / "by-etcdctl")
        run(GRAVENCTL, f"--endpoints={graven.endpoint}", *PATIENT, *ROOT, "snapshot", "save", work / "by-gravenctl")
    saved = work / "by-gravenctl"
    # Who logs in raises the index that is in there, too.
    hashes = [hash_of(BIN / "etcdutl", work / name) for name in ("by-etcdctl", "by-gravenctl")]
    compare("snapshots saved by etcdctl and by gravenctl", *hashes)
    compare("its hash", hashes[1], hash_of(GRAVENUTL, saved))
    compare("its status", *(run(tool, "snapshot", "status", saved, "-wjson") for tool in (BIN / "etcdutl", GRAVENUTL)))
    restorers = {"etcd": BIN / "etcdutl", "etcd-3.5.1": BIN / "etcdctl-3.5.1"}
    for program, restorer in restorers.items():
        data_dir = work / f"back-to-{program}"
        run(restorer, "snapshot", "restore", saved, "--data-dir", data_dir, env={**os.environ, "ETCDCTL_API": "3"})
        has(f"{program} with a snapshot of Graven", BIN / program, data_dir, oldest, state)
    newest = max(int(name.removeprefix("revision ")) for name in state if name.startswith("revision "))
    for restorer, program in ((BIN / "etcdutl", BIN / "etcd"), (GRAVENUTL, GRAVEN)):
        data_dir = work / f"raised-{program.name}"
        run(restorer, "snapshot", "restore", saved, "--data-dir", data_dir, "--bump-revision=1000", "--mark-compacted")
        with member(program, data_dir) as raised:
            raised.log_in()
            compare(f"{program.name} with a raised revision", newest + 1000, raised.revision())
            found = raised.ask("kv/range", **HISTORY)
            compare("its keys", state[f"revision {newest}"], (found.get("kvs"), found.get("count")))


def directories(origin_program: str, work: Path, oldest: int, state: dict[str, Any]) -> None:
    """etcd -> Graven -> the same etcd, by import and export."""
    run(GRAVENUTL, "import", "--from", work / "origin", "--data-dir", work / "imported")
    has(f"Graven with the directory of {origin_program}", GRAVEN, work / "imported", oldest, state)
    version = "3.5" if "3.5" in origin_program else "3.7"
    run(GRAVENUTL, "export", "--data-dir", work / "imported", "--to", work / "exported", "--etcd-version", version)
    has(f"{origin_program} with the directory of Graven", BIN / origin_program, work / "exported", oldest, state)


def has(what: str, program: Path, data_dir: Path, oldest: int, state: dict[str, Any]) -> None:
    with member(program, data_dir) as started:
        started.log_in()
        compare(what, state, state_of(started, oldest))


def killed_3_4(program: Path, work: Path) -> None:
    """Its last users are in its log only, with their passwords as they were typed."""
    with member(program, work / "origin", "--backend-batch-interval=1h") as origin:
        oldest = fill(origin)
        origin.ask("auth/user/add", name="late", password="first")
        origin.ask("auth/user/changepw", name="ann", password="second")
        expected = digest(origin, oldest), digest(origin, 0)
        origin.program.end(signal.SIGKILL)
    run(GRAVENUTL, "import", "--from", work / "origin", "--data-dir", work / "imported")
    with member(GRAVEN, work / "imported") as graven:
        graven.ask("auth/authenticate", name="late", password="first")
        graven.ask("auth/authenticate", name="ann", password="second")
        compare("Graven with the directory of a killed etcd 3.4", expected, (digest(graven, oldest), digest(graven, 0)))


def main() -> None:
    print(f"seed {SEED}, {KEYS} keys, {WRITES} writes")
    if old := os.environ.get("GRAVEN_ETCD_3_4"):
        with scratch() as work:
            killed_3_4(Path(old).resolve(), work)
    for origin in ("etcd-3.5.1", "etcd"):
        with scratch() as work:
            there_and_back(origin, work)


if __name__ == "__main__":
    main()
