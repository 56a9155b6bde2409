#!/usr/bin/env python3
"""Backs up to MinIO over HTTPS, with a private CA and a versioned bucket under Object Lock, and restores from it.
Then keeps a witness there.

Needs `tests/build`, openssl, and curl 7.75 or later. Installs MinIO with micromamba, unless --minio names it.
Every process gets made-up keys and an endpoint on loopback.
"""

import argparse
import hashlib
import json
import os
import random
import signal
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path
from xml.etree import ElementTree

from graven_harness import size
from graven_harness.environment import TEST_ENV
from graven_harness.member import Member, b64
from graven_harness.processes import Process, ProcessGroup, free_ports, wait_until
from graven_harness.witness import survive_either_kill
from stores import BUCKET, SECRET, TARGET

PACKAGE = "minio-server=2025.01.20.14.49.07"
KEY_ID = "dummy"
LOCK = (
    "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule><DefaultRetention>"
    "<Mode>COMPLIANCE</Mode><Days>1</Days></DefaultRetention></Rule></ObjectLockConfiguration>"
)


def is_request_error(error: Exception) -> bool:
    return isinstance(error, OSError | subprocess.CalledProcessError)


@contextmanager
def killed_on_exit(process: Process) -> Iterator[None]:
    try:
        yield
    except Exception:
        print(process.tail(), file=sys.stderr)
        raise
    finally:
        process.stop(signal.SIGKILL)


def state_of(member: Member) -> tuple[int, list]:
    found = member.request("kv/range", key=b64("\0"), range_end=b64("\0"))
    return int(found["header"]["revision"]), found.get("kvs", [])


def wait_for_backup(member: Member) -> None:
    wait_until("the backup", lambda: member.metric("graven_backup_revision") == member.revision()
               and member.metric("graven_backup_healthy"), is_request_error)


class Site:
    def __init__(self, directory: Path, programs: Path) -> None:
        self.directory, self.programs, self.port = directory, programs, free_ports(1)[0]
        self.endpoint, self.ca = f"https://127.0.0.1:{self.port}", directory / "ca.pem"
        self.base = {"PATH": os.environ["PATH"], "HOME": str(directory), **TEST_ENV}
        self.environment = self.base | {
            "AWS_ENDPOINT": self.endpoint,
            "AWS_ACCESS_KEY_ID": KEY_ID,
            "AWS_SECRET_ACCESS_KEY": SECRET,
        }

    @contextmanager
    def store(self, minio: Path) -> Iterator[None]:
        (self.directory / "certs").mkdir(exist_ok=True)
        new = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2"
        for rest in [
            "-subj /CN=ca -keyout ca.key -out ca.pem",
            "-subj /CN=store -keyout certs/private.key -out certs/public.crt -CA ca.pem -CAkey ca.key "
            "-addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE",
        ]:
            subprocess.run(f"{new} {rest}".split(), cwd=self.directory, check=True, capture_output=True)
        command = [minio, "server", f"--address=127.0.0.1:{self.port}", f"--certs-dir={self.directory}/certs"]
        settings = {"ROOT_USER": KEY_ID, "ROOT_PASSWORD": SECRET, "BROWSER": "off", "UPDATE": "off"}
        environment = self.base | {f"MINIO_{name}": value for name, value in settings.items()}
        with killed_on_exit(ProcessGroup().start("minio", [*command, self.directory / "objects"], env=environment)):
            wait_until("the bucket", lambda: self.s3("", "-XPUT", "-Hx-amz-bucket-object-lock-enabled: true") == b"",
                       is_request_error)
            md5 = b64(hashlib.md5(LOCK.encode()).digest())
            self.s3("?object-lock=", "-XPUT", f"-HContent-MD5: {md5}", "--data-binary", LOCK)
            yield

    def s3(self, query: str, *flags: str) -> bytes:
        signed = ["--aws-sigv4", "aws:amz:us-east-1:s3", "--user", f"{KEY_ID}:{SECRET}"]
        command = ["curl", "-sf", "--cacert", self.ca, *signed, "-Hx-amz-content-sha256: UNSIGNED-PAYLOAD", *flags]
        return subprocess.check_output([*command, f"{self.endpoint}/{BUCKET}{query}"], env=self.base)

    def versions(self, prefix: str) -> Counter:
        listing = ElementTree.fromstring(self.s3(f"?prefix={prefix}&versions="))
        assert listing.findtext("{*}IsTruncated") == "false"
        return Counter(version.findtext("{*}Key") for version in listing.iterfind("{*}Version"))

    @contextmanager
    def member(self, name: str, *flags: str, programs: Path | None = None, **variables: str) -> Iterator[Member]:
        options = {"env": self.environment | variables}
        member = Member((programs or self.programs) / "graven", self.directory / name, options=options)
        member.start(*flags)
        with killed_on_exit(member.process):
            wait_until("the member", member.revision, is_request_error)
            yield member

    def restore(self, prefix: str, *flags: str) -> subprocess.CompletedProcess:
        command = [self.programs / "gravenutl", "restore", f"--backup-url=s3://{BUCKET}/{prefix}", *flags]
        return subprocess.run(command, env=self.environment, capture_output=True, text=True, check=False)

    def assert_restores(self, prefix: str, target: str, state: tuple[int, list]) -> None:
        name = f"restored-{time.monotonic_ns()}"
        result = self.restore(prefix, f"--backup-ca-file={self.ca}", f"--data-dir={self.directory / name}", target,
                              "--bump-revision=0")
        assert result.returncode == 0, result.stderr
        with self.member(name) as restored:
            assert state_of(restored) == state, target

    def ranges(self, prefix: str) -> list[tuple[int, int]]:
        rows = json.loads(self.restore(prefix, f"--backup-ca-file={self.ca}", "--list", "-w=json").stdout)
        return [(row["from"]["revision"], row["to"]["revision"]) for row in rows]


def write(member: Member, rng: random.Random) -> tuple[str, tuple[int, list]]:
    """Returns a moment between the writes, and its state."""
    for number in range(40):
        member.request("kv/put", key=b64(f"key{rng.randrange(20)}"), value=b64(rng.randbytes(100).hex()))
        if number == 20:
            moment = datetime.now(UTC).isoformat(), state_of(member)
    return moment


def restores_across_restarts(site: Site, rng: random.Random) -> None:
    flags = [f"--backup-url=s3://{BUCKET}/restarts", "--backup-max-lag=1s", "--backup-checkpoint-interval=2s"]
    moments = []
    for trust, variables in [([f"--backup-ca-file={site.ca}"], {}), ([], {"AWS_CA_BUNDLE": str(site.ca)})] * 2:
        with site.member("restarts", *flags, *trust, **variables) as member:
            wait_for_backup(member)
            moments.append(write(member, rng))
            wait_for_backup(member)
            newest = member.revision()
    assert site.ranges("restarts") == [(1, newest)]
    for moment, state in moments:
        site.assert_restores("restarts", f"--to-time={moment}", state)
        site.assert_restores("restarts", f"--to-revision={state[0]}", state)
    assert set(site.versions("restarts").values()) == {1}, "an object was overwritten"
    assert "--backup-ca-file" in site.restore("restarts", "--list").stderr


def expires_under_the_lock(site: Site, rng: random.Random) -> None:
    flags = [f"--backup-url=s3://{BUCKET}/expiry", "--backup-max-lag=1s", "--backup-retention=2s"]
    with site.member("expiry", *flags, f"--backup-ca-file={site.ca}") as member:
        wait_for_backup(member)
        write(member, rng)
        state = state_of(member)
        wait_until("expiry", lambda: member.process.has_logged("deleted expired objects"))
        wait_for_backup(member)
    assert site.ranges("expiry")[0][0] > 1
    site.assert_restores("expiry", f"--to-revision={state[0]}", state)
    assert set(site.versions("expiry").values()) == {1}, "an object was overwritten"


def continues_an_earlier_release(site: Site, rng: random.Random, earlier: Path) -> None:
    flags, moments = [f"--backup-url=s3://{BUCKET}/upgrade", "--backup-max-lag=1s"], []
    for programs in [earlier, site.programs]:
        variables = {"SSL_CERT_FILE": str(site.ca), "AWS_CHECKSUM_ALGORITHM": "sha256"}
        with site.member("upgrade", *flags, programs=programs, **variables) as member:
            wait_for_backup(member)
            moments.append(write(member, rng))
            wait_for_backup(member)
            newest = member.revision()
    assert site.ranges("upgrade") == [(1, newest)]
    for moment, state in moments:
        site.assert_restores("upgrade", f"--to-time={moment}", state)


def keeps_a_witness(site: Site) -> None:
    with ProcessGroup() as group:
        members = [Member(site.programs / "graven", site.directory / name, [f"--witness-cacert={site.ca}"], name=name,
                          group=group, options={"env": site.environment}) for name in ("first", "second")]
        survive_either_kill(members, f"s3://{BUCKET}/witness")
    assert json.loads(site.s3("/witness"))["retired"]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--programs", type=Path, default=TARGET / "release", help="graven and its tools")
    parser.add_argument("--earlier", type=Path, help="the programs of an earlier release, whose backup is continued")
    parser.add_argument("--minio", type=Path)
    parser.add_argument("--seed", type=int, default=size.seed(1))
    options = parser.parse_args()
    minio = options.minio or TARGET / "emulators/minio/bin/minio"
    if not options.minio and not minio.exists():
        subprocess.run(["micromamba", "create", "-y", "-p", minio.parents[1], "-c", "conda-forge", PACKAGE], check=True)
    print(f"seed {options.seed}")
    rng = random.Random(options.seed)
    with tempfile.TemporaryDirectory() as directory:
        site = Site(Path(directory), options.programs.resolve())
        with site.store(minio):
            restores_across_restarts(site, rng)
            expires_under_the_lock(site, rng)
            keeps_a_witness(site)
            if options.earlier:
                continues_an_earlier_release(site, rng, options.earlier.resolve())
    print("all passed")


if __name__ == "__main__":
    main()
