"""Moves a member's state from etcd to Graven and back, by snapshot and by data directory, and compares it at each step.

Whichever tool saves, inspects and restores it, every readable revision must have the same keys and hash, and leases,
users and roles must match.

GRAVEN_SNAPSHOT_KEYS     keys stored before the history, by default 1000; 1000000 before a release
GRAVEN_SNAPSHOT_WRITES   writes that make the history, by default 200
GRAVEN_ETCD_3_4          an etcd 3.4 binary, to also test the import of its data directory
"""

import hashlib
import json
import os
import random
import shutil
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

from graven_harness import size
from graven_harness.arguments import GRAVEN, GRAVENCTL, GRAVENUTL, member
from graven_harness.member import AS_ROOT, TIMEOUTS, Member, b64
from graven_harness.paths import ETCD_BIN
from graven_harness.processes import run, temp_dir

KEYS = int(os.environ.get("GRAVEN_SNAPSHOT_KEYS", "1000"))
SEED = size.seed(5)
WRITES = int(os.environ.get("GRAVEN_SNAPSHOT_WRITES", "200"))
# Hashes are compared at every Nth revision.
HASH_INTERVAL = max(1, WRITES // 12)
# The ranges that change after the compaction: the history keys and the first hundred prefilled keys.
HISTORY = {"key": b64("key/"), "range_end": b64("\0")}
FIRST_HUNDRED = {"key": b64("key-"), "range_end": b64(f"key-{100:012}")}


def compare(what: str, expected: Any, found: Any) -> None:
    if expected == found:
        print(f"{what}: the same")
        return
    if isinstance(expected, dict):
        names = [name for name in expected | found if expected.get(name) != found.get(name)]
        sys.exit(f"{what}: DIFFERENCE in {names}\n{str(expected.get(names[0]))[:500]}\n{str(found.get(names[0]))[:500]}")
    sys.exit(f"{what}: DIFFERENCE\n{str(expected)[:500]}\n{str(found)[:500]}")


def digest(target: Member, revision: int) -> str:
    """Hashes all keys at a revision, with their values, revisions, versions and leases."""
    args = [f"--endpoints={target.endpoint}", *TIMEOUTS, *AS_ROOT, "get", "", "--prefix", f"--rev={revision}", "-wprotobuf"]
    response = subprocess.run([ETCD_BIN / "etcdctl", *args], stdout=subprocess.PIPE, check=True).stdout
    assert response.count(b"key-") >= KEYS
    # Skip the response header, which follows its tag and length bytes.
    return hashlib.sha256(response[2 + response[1] :]).hexdigest()


def hash_at(target: Member, revision: int) -> list[int]:
    found = json.loads(target.etcdctl("endpoint", "hashkv", f"--rev={revision}", "-w", "json"))[0]["HashKV"]
    return [found["hash"], found["compact_revision"]]


def state_of(target: Member, oldest: int) -> dict[str, Any]:
    """Collects the keys at each revision since `oldest`, sampled hashes, leases, users and roles."""
    state: dict[str, Any] = {f"all keys at {revision}": digest(target, revision) for revision in (oldest, 0)}
    for revision in range(oldest, target.revision() + 1):
        found = target.request("kv/range", **HISTORY, revision=revision)
        state[f"revision {revision}"] = found.get("kvs"), found.get("count")
        state[f"hundred at {revision}"] = target.request("kv/range", **FIRST_HUNDRED, revision=revision)["kvs"]
    # etcd 3.5.1 cannot hash the oldest revision.
    for revision in {*range(oldest + 1, target.revision(), HASH_INTERVAL), target.revision()}:
        state[f"hash of {revision}"] = hash_at(target, revision)
    for lease in sorted(lease["ID"] for lease in target.request("lease/leases").get("leases", [])):
        response = target.request("lease/timetolive", ID=lease, keys=True)
        state[f"lease {lease}"] = response["grantedTTL"], sorted(response.get("keys", []))
    for user in target.request("auth/user/list").get("users", []):
        state[f"user {user}"] = target.request("auth/user/get", name=user).get("roles")
    for role in target.request("auth/role/list").get("roles", []):
        # etcd 3.5.1 does not list root's permissions.
        state[f"role {role}"] = role == "root" or target.request("auth/role/get", role=role).get("perm")
    status = json.loads(target.etcdctl("auth", "status", "-w", "json"))
    state["auth"] = status.get("enabled"), status.get("authRevision")
    return state


def write(origin: Member, rng: random.Random, leases: list[str]) -> None:
    """Makes one random change."""
    key = b64(f"key/{rng.randrange(25)}")
    match rng.randrange(10):
        case 0:
            origin.request("kv/deleterange", key=key)
        case 1:
            origin.request("kv/deleterange", key=b64("key/1"), range_end=b64("key/2"))
        case 2:
            other = b64(f"other/{rng.randrange(99)}")
            puts = [{"requestPut": {"key": name, "value": b64("x")}} for name in (key, other)]
            origin.request("kv/txn", success=[*puts, {"requestDeleteRange": {"key": b64("other/5")}}])
        case 3:
            origin.request("kv/put", key=key, value=b64("leased"), lease=rng.choice(leases))
        case 4:
            origin.request("kv/put", key=key, value=b64("v" * rng.randrange(1, 60_000)))
        case _:
            origin.request("kv/put", key=key, value=b64(f"value {rng.random()}"))


def fill(origin: Member) -> int:
    """Stores a history, users and roles, and returns the oldest revision that can be read."""
    rng = random.Random(SEED)
    leases = [origin.request("lease/grant", TTL=ttl)["ID"] for ttl in (5000, 6000, 7000)]
    origin.fill(100, 32, "--distribution=sequential")
    origin.fill(KEYS, 32)
    origin.fill(KEYS // 10, 40)
    oldest = 1
    for number in range(WRITES):
        write(origin, rng, leases)
        if number == WRITES // 2:
            oldest = origin.revision() - WRITES // 10
            origin.request("kv/compaction", revision=oldest, physical=True)
    origin.fill(100, 48, "--distribution=sequential")
    origin.request("lease/revoke", ID=leases[0])
    origin.request("auth/role/add", name="reader")
    permission = {"permType": "READ", "key": b64("key/"), "range_end": b64("key0")}
    origin.request("auth/role/grant", name="reader", perm=permission)
    for user, role in (("root", "root"), ("ann", "reader")):
        if role == "root":
            origin.request("auth/role/add", name=role)
        origin.request("auth/user/add", name=user, password="secret")
        origin.request("auth/user/grant", user=user, role=role)
    origin.request("auth/enable")
    origin.log_in()
    return oldest


def hash_of(tool: Path, snapshot: Path) -> str:
    """Hashes a copy of the snapshot, because etcdutl writes to the file."""
    copy = snapshot.with_suffix(".copy")
    shutil.copyfile(snapshot, copy)
    return run(tool, "hashkv", copy)


def snapshot_round_trip(origin_program: str, work: Path) -> None:
    """etcd -> Graven -> etcd 3.7.1 and etcd 3.5.1."""
    with member(ETCD_BIN / origin_program, work / "origin") as origin:
        oldest = fill(origin)
        state = state_of(origin, oldest)
        origin.etcdctl("snapshot", "save", work / "from-etcd")
    data_dir_round_trip(origin_program, work, oldest, state)
    run(GRAVENUTL, "snapshot", "restore", work / "from-etcd", "--data-dir", work / "graven", "--bump-revision=0")
    with member(GRAVEN, work / "graven") as graven:
        graven.log_in()
        compare(f"Graven with a snapshot of {origin_program}", state, state_of(graven, oldest))
        rng = random.Random(SEED + 1)
        leases = [graven.request("lease/grant", TTL=8000)["ID"]]
        for _ in range(WRITES // 4):
            write(graven, rng, leases)
        state = state_of(graven, oldest)
        graven.etcdctl("snapshot", "save", work / "by-etcdctl")
        run(GRAVENCTL, f"--endpoints={graven.endpoint}", *TIMEOUTS, *AS_ROOT, "snapshot", "save", work / "by-gravenctl")
    saved = work / "by-gravenctl"
    # Compare hashes, not files: each login advances the consistent index in the snapshot.
    hashes = [hash_of(ETCD_BIN / "etcdutl", work / name) for name in ("by-etcdctl", "by-gravenctl")]
    compare("snapshots saved by etcdctl and by gravenctl", *hashes)
    compare("its hash", hashes[1], hash_of(GRAVENUTL, saved))
    compare("its status", *(run(tool, "snapshot", "status", saved, "-wjson") for tool in (ETCD_BIN / "etcdutl", GRAVENUTL)))
    restorers = {"etcd": ETCD_BIN / "etcdutl", "etcd-3.5.1": ETCD_BIN / "etcdctl-3.5.1"}
    for program, restorer in restorers.items():
        data_dir = work / f"back-to-{program}"
        run(restorer, "snapshot", "restore", saved, "--data-dir", data_dir, env={**os.environ, "ETCDCTL_API": "3"})
        check_state(f"{program} with a snapshot of Graven", ETCD_BIN / program, data_dir, oldest, state)
    newest = max(int(name.removeprefix("revision ")) for name in state if name.startswith("revision "))
    for restorer, program in ((ETCD_BIN / "etcdutl", ETCD_BIN / "etcd"), (GRAVENUTL, GRAVEN)):
        data_dir = work / f"raised-{program.name}"
        run(restorer, "snapshot", "restore", saved, "--data-dir", data_dir, "--bump-revision=1000", "--mark-compacted")
        with member(program, data_dir) as bumped:
            bumped.log_in()
            # For gravenutl the bump is a minimum.
            raised = min(bumped.revision(), newest + 1000) if restorer == GRAVENUTL else bumped.revision()
            compare(f"{program.name} with a raised revision", newest + 1000, raised)
            found = bumped.request("kv/range", **HISTORY)
            compare("its keys", state[f"revision {newest}"], (found.get("kvs"), found.get("count")))


def data_dir_round_trip(origin_program: str, work: Path, oldest: int, state: dict[str, Any]) -> None:
    """etcd -> Graven -> the same etcd, by import and export."""
    run(GRAVENUTL, "import", "--from", work / "origin", "--data-dir", work / "imported")
    check_state(f"Graven with the directory of {origin_program}", GRAVEN, work / "imported", oldest, state)
    version = "3.5" if "3.5" in origin_program else "3.7"
    run(GRAVENUTL, "export", "--data-dir", work / "imported", "--to", work / "exported", "--etcd-version", version)
    check_state(f"{origin_program} with the directory of Graven", ETCD_BIN / origin_program, work / "exported", oldest, state)


def check_state(what: str, program: Path, data_dir: Path, oldest: int, state: dict[str, Any]) -> None:
    with member(program, data_dir) as started:
        started.log_in()
        compare(what, state, state_of(started, oldest))


def import_killed_3_4(program: Path, work: Path) -> None:
    """Imports a killed etcd 3.4, whose latest users exist only in its WAL, with plaintext passwords."""
    with member(program, work / "origin", "--backend-batch-interval=1h") as origin:
        oldest = fill(origin)
        origin.request("auth/user/add", name="late", password="first")
        origin.request("auth/user/changepw", name="ann", password="second")
        expected = digest(origin, oldest), digest(origin, 0)
        origin.stop(signal.SIGKILL)
    run(GRAVENUTL, "import", "--from", work / "origin", "--data-dir", work / "imported")
    with member(GRAVEN, work / "imported") as graven:
        graven.request("auth/authenticate", name="late", password="first")
        graven.request("auth/authenticate", name="ann", password="second")
        compare("Graven with the directory of a killed etcd 3.4", expected, (digest(graven, oldest), digest(graven, 0)))


def main() -> None:
    print(f"seed {SEED}, {KEYS} keys, {WRITES} writes")
    if old := os.environ.get("GRAVEN_ETCD_3_4"):
        with temp_dir() as work:
            import_killed_3_4(Path(old).resolve(), work)
    for origin in ("etcd-3.5.1", "etcd"):
        with temp_dir() as work:
            snapshot_round_trip(origin, work)


if __name__ == "__main__":
    main()
