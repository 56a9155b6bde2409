#!/usr/bin/env python3
"""Backs up to MinIO over HTTPS, with a private CA and a versioned bucket under Object Lock, and restores from it.

Needs openssl, and curl 7.75 or later. Installs MinIO from conda-forge with micromamba, unless --minio names it.
Every process gets made-up keys and an endpoint on loopback.
"""

import argparse
import base64
import hashlib
import json
import os
import random
import signal
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path
from xml.etree import ElementTree

from stores import BUCKET, SECRET

ROOT = Path(__file__).resolve().parents[3]
sys.path.insert(0, str(ROOT / "tests/harness/python"))
from programs import Process, ProcessGroup, free_ports, member_flags, metric_values, wait_until  # noqa: E402

KEY_ID = "dummy"
LOCK = (
    "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule><DefaultRetention>"
    "<Mode>COMPLIANCE</Mode><Days>1</Days></DefaultRetention></Rule></ObjectLockConfiguration>"
)
DIRECT = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def is_request_error(error: Exception) -> bool:
    return isinstance(error, OSError | subprocess.CalledProcessError)


@contextmanager
def running(name: str, command: list, environment: dict[str, str]) -> Iterator[Process]:
    process = ProcessGroup().start(name, command, env=environment)
    try:
        yield process
    except Exception:
        print(process.tail(), file=sys.stderr)
        raise
    finally:
        process.stop(signal.SIGKILL)


class Member:
    """A client of the JSON gateway."""

    def __init__(self, process: Process, url: str) -> None:
        self.process, self.url = process, url

    def call(self, method: str, **fields: str) -> dict:
        request = json.dumps({name: base64.b64encode(value.encode()).decode() for name, value in fields.items()})
        return json.load(DIRECT.open(f"{self.url}/v3/kv/{method}", request.encode()))

    def state(self) -> tuple[int, list]:
        found = self.call("range", key="\0", range_end="\0")
        return int(found["header"]["revision"]), found.get("kvs", [])

    def metric(self, name: str) -> float:
        return metric_values(DIRECT.open(f"{self.url}/metrics").read().decode(), f"graven_backup_{name}")[""]

    def wait_for_backup(self) -> None:
        wait_until("the backup", lambda: self.metric("revision") == self.state()[0] and self.metric("healthy"),
                   is_request_error)


class Site:
    def __init__(self, directory: Path, programs: Path) -> None:
        self.directory, self.programs, self.port = directory, programs, free_ports(1)[0]
        self.endpoint, self.ca = f"https://127.0.0.1:{self.port}", directory / "ca.pem"
        self.base = {"PATH": os.environ["PATH"], "HOME": str(directory)}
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
        with running("minio", [*command, self.directory / "objects"], environment):
            wait_until("the bucket", lambda: self.s3("", "-XPUT", "-Hx-amz-bucket-object-lock-enabled: true") == b"",
                       is_request_error)
            md5 = base64.b64encode(hashlib.md5(LOCK.encode()).digest()).decode()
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
        url = f"http://127.0.0.1:{free_ports(1)[0]}"
        command = [(programs or self.programs) / "graven", *member_flags(self.directory / name, url), *flags]
        with running(name, command, self.environment | variables) as process:
            member = Member(process, url)
            wait_until("the member", member.state, is_request_error)
            yield member

    def restore(self, prefix: str, *flags: str) -> subprocess.CompletedProcess:
        command = [self.programs / "gravenutl", "restore", f"--backup-url=s3://{BUCKET}/{prefix}", *flags]
        return subprocess.run(command, env=self.environment, capture_output=True, text=True, check=False)

    def assert_restores(self, prefix: str, target: str, state: tuple[int, list]) -> None:
        name = f"restored-{time.monotonic_ns()}"
        result = self.restore(prefix, f"--backup-ca-file={self.ca}", f"--data-dir={self.directory / name}", target)
        assert result.returncode == 0, result.stderr
        with self.member(name) as restored:
            assert restored.state() == state, target

    def ranges(self, prefix: str) -> list[tuple[int, int]]:
        rows = json.loads(self.restore(prefix, f"--backup-ca-file={self.ca}", "--list", "-w=json").stdout)
        return [(row["from"]["revision"], row["to"]["revision"]) for row in rows]


def write(member: Member, rng: random.Random) -> tuple[str, tuple[int, list]]:
    """Returns a moment between the writes, and its state."""
    for number in range(40):
        member.call("put", key=f"key{rng.randrange(20)}", value=rng.randbytes(100).hex())
        if number == 20:
            moment = datetime.now(UTC).isoformat(), member.state()
    return moment


def restores_across_restarts(site: Site, rng: random.Random) -> None:
    flags = [f"--backup-url=s3://{BUCKET}/restarts", "--backup-max-lag=1s", "--backup-checkpoint-interval=2s"]
    moments = []
    for trust, variables in [([f"--backup-ca-file={site.ca}"], {}), ([], {"AWS_CA_BUNDLE": str(site.ca)})] * 2:
        with site.member("restarts", *flags, *trust, **variables) as member:
            member.wait_for_backup()
            moments.append(write(member, rng))
            member.wait_for_backup()
            newest = member.state()[0]
    assert site.ranges("restarts") == [(1, newest)]
    for moment, state in moments:
        site.assert_restores("restarts", f"--to-time={moment}", state)
        site.assert_restores("restarts", f"--to-revision={state[0]}", state)
    assert set(site.versions("restarts").values()) == {1}, "an object was overwritten"
    assert "--backup-ca-file" in site.restore("restarts", "--list").stderr


def expires_under_the_lock(site: Site, rng: random.Random) -> None:
    flags = [f"--backup-url=s3://{BUCKET}/expiry", "--backup-max-lag=1s", "--backup-retention=2s"]
    with site.member("expiry", *flags, f"--backup-ca-file={site.ca}") as member:
        member.wait_for_backup()
        write(member, rng)
        state = member.state()
        wait_until("expiry", lambda: "deleted expired objects" in "".join(member.process.log))
        member.wait_for_backup()
    assert site.ranges("expiry")[0][0] > 1
    site.assert_restores("expiry", f"--to-revision={state[0]}", state)
    assert set(site.versions("expiry").values()) == {1}, "an object was overwritten"


def continues_an_earlier_release(site: Site, rng: random.Random, earlier: Path) -> None:
    flags, moments = [f"--backup-url=s3://{BUCKET}/upgrade", "--backup-max-lag=1s"], []
    for programs in [earlier, site.programs]:
        variables = {"SSL_CERT_FILE": str(site.ca), "AWS_CHECKSUM_ALGORITHM": "sha256"}
        with site.member("upgrade", *flags, programs=programs, **variables) as member:
            member.wait_for_backup()
            moments.append(write(member, rng))
            member.wait_for_backup()
            newest = member.state()[0]
    assert site.ranges("upgrade") == [(1, newest)]
    for moment, state in moments:
        site.assert_restores("upgrade", f"--to-time={moment}", state)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--programs", type=Path, default=ROOT / "target/release", help="graven and gravenutl")
    parser.add_argument("--earlier", type=Path, help="the programs of an earlier release, whose backup is continued")
    parser.add_argument("--minio", type=Path)
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    minio = options.minio or ROOT / "target/emulators/minio/bin/minio"
    if not options.minio and not minio.exists():
        subprocess.run(["micromamba", "create", "-y", "-p", minio.parents[1], "-c", "conda-forge", "minio-server"], check=True)
    print(f"seed {options.seed}")
    rng = random.Random(options.seed)
    with tempfile.TemporaryDirectory() as directory:
        site = Site(Path(directory), options.programs.resolve())
        with site.store(minio):
            restores_across_restarts(site, rng)
            expires_under_the_lock(site, rng)
            if options.earlier:
                continues_an_earlier_release(site, rng, options.earlier.resolve())
    print("all passed")


if __name__ == "__main__":
    main()
