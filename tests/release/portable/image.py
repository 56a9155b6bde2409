"""Builds the container image, reads it with skopeo and umoci, and runs it with runc, or unpacked where runc is not
permitted.

usage: image.py DIRECTORY-OF-PROGRAMS ETCD

GRAVEN_UNPACKED=1 runs it unpacked in any case.
"""

import contextlib
import itertools
import json
import os
import re
import shutil
import subprocess
import sys
import tarfile
import tempfile
import urllib.request
from pathlib import Path

from graven_harness.environment import TEST_ENV
from graven_harness.paths import REPOSITORY
from graven_harness.processes import TIMEOUT, ProcessGroup, free_ports
from graven_harness.size import skip

# The release build is tested, whose programs are less optimized than those of a published image.
MAX_COMPRESSED_BYTES = 55_000_000
PATIENT = ["--dial-timeout=60s", "--command-timeout=60s"]


def output_of(*command):
    return subprocess.check_output(command, text=True, stdin=subprocess.DEVNULL, timeout=TIMEOUT).strip()


def build(programs, out, *flags, **options):
    command = [REPOSITORY / "tools/package/image", "--programs", programs, "--out", out, *flags]
    return subprocess.run(command, capture_output=True, text=True, **options)


class Image:
    """One tag of the archive. The tags share one unpacked layer."""

    numbers = itertools.count()

    def __init__(self, archive, tag, work, uses_runc):
        self.work, self.root, self.uses_runc = work, work / "rootfs", uses_runc
        layout = f"{work}/layout:{tag}"
        output_of("skopeo", "--insecure-policy", "copy", f"oci-archive:{archive}:{tag}", f"oci:{layout}")
        self.manifest = json.loads(output_of("skopeo", "inspect", "--raw", f"oci:{layout}"))
        self.config = json.loads(output_of("skopeo", "inspect", "--config", f"oci:{layout}"))["config"]
        flags = ["--image", layout] + ([] if os.geteuid() == 0 else ["--rootless"])
        if not self.root.exists():
            output_of("umoci", "raw", "unpack", *flags, self.root)
        self.spec = work / f"{tag}.json"
        output_of("umoci", "raw", "runtime-config", *flags, "--rootfs", self.root, self.spec)
        self.is_read_only = False

    def command(self, *words, mounts=None, **process):
        """Runs `words` as a pod with the host's network would. It mounts the work directory's `volume`, or `mounts`."""
        variables = [f"{name}={value}" for name, value in TEST_ENV.items()]
        if not self.uses_runc:
            variables += [one.replace("PATH=", f"PATH={self.root}") for one in self.config["Env"]]
            program = re.sub("^/usr/local/bin/", "", words[0])
            return ["env", "-i", "-C", f"{self.root}{self.config['WorkingDir']}", *variables, program, *words[1:]]
        spec = json.loads(self.spec.read_text())
        spec["process"] |= {"args": words, "terminal": False, "rlimits": [], **process}
        spec["process"]["env"] += variables
        spec["root"] = {"path": str(self.root), "readonly": self.is_read_only}
        spec["linux"]["namespaces"] = [one for one in spec["linux"]["namespaces"] if one["type"] != "network"]
        volume = str(self.work / "volume")
        spec["mounts"] += [{"source": str(source), "destination": path, "type": "bind", "options": ["rbind"]}
                           for path, source in (mounts or {volume: volume}).items()]
        bundle = self.work / f"graven-{os.getpid()}-{next(self.numbers)}"
        bundle.mkdir()
        (bundle / "config.json").write_text(json.dumps(spec))
        return ["runc", "--root", str(self.work / "runc"), "run", "--bundle", str(bundle), bundle.name]

    @contextlib.contextmanager
    def member(self, *words):
        with ProcessGroup() as group:
            member = group.start("the member", self.command(*words, "--election-timeout=5000"))
            group.wait("it serves", lambda: member.has_logged("serving client traffic"))
            yield member


def is_runc_permitted(work):
    """Tries a container of the host's files, so that a defect of the image cannot look like a lack of permission."""
    if os.geteuid() != 0 or os.environ.get("GRAVEN_UNPACKED"):
        return False
    bundle = work / "probe"
    (bundle / "rootfs").mkdir(parents=True)
    output_of("runc", "spec", "--bundle", bundle)
    spec = json.loads((bundle / "config.json").read_text())
    spec["process"] |= {"args": ["true"], "terminal": False, "rlimits": []}
    spec["mounts"] += [{"source": path, "destination": path, "type": "bind", "options": ["rbind", "ro"]}
                       for path in ["/bin", "/lib", "/lib64", "/usr"] if os.path.exists(path)]
    (bundle / "config.json").write_text(json.dumps(spec))
    command = ["runc", "--root", work / "runc", "run", "--bundle", bundle, f"graven-{os.getpid()}"]
    return subprocess.run(command, stdin=subprocess.DEVNULL).returncode == 0


def check_build(programs, work):
    """Returns the archive and its two tags."""
    first = build(programs, work / "first")
    assert first.returncode == 0, first.stderr
    archive, copies = Path(first.stdout.strip()), work / "copies"
    copies.mkdir()
    for name in ["graven", "gravenctl", "gravenutl", "graven-disk", "graven-bench"]:
        shutil.copyfile(programs / name, copies / name)
    build(copies, work / "second", umask=0o077, cwd=work, env=os.environ | {"TZ": "Asia/Tokyo"}, check=True)
    assert (work / "second" / archive.name).read_bytes() == archive.read_bytes(), "the build is not reproducible"

    shutil.copyfile(shutil.which("env"), copies / "gravenutl")
    for flags, cause in [([], "gravenutl is linked dynamically"), (["--repository=A B"], "--repository must be"),
                         (["--ca-file", REPOSITORY / "LICENSE"], "has no certificates")]:
        rejected = build(copies, work / "rejected", *flags)
        assert rejected.returncode == 2 and cause in rejected.stderr and not (work / "rejected").exists(), rejected

    with tarfile.open(archive) as tar:
        names = [one["annotations"]["io.containerd.image.name"] for one in json.load(tar.extractfile("index.json"))["manifests"]]
    assert re.fullmatch(r"localhost/graven/etcd:3\.\d+\.\d+-graven\.[\d.]+", names[0])
    assert names[1:] == [names[0].replace("-graven.", "-graven.root."), names[0] + "-root",
                         names[0].replace("-graven.", "-graven.bitnami.")]
    check_order(names[1].split(":")[1])
    output_of("skopeo", "inspect", "--config", f"docker-archive:{archive}:{names[1]}")
    return archive, *(name.split(":")[1] for name in names[:2])


def check_order(root_tag):
    """kubeadm ranks tags as semantic versions. It compares the parts after the hyphen, and text is above any number."""
    def rank(tag):
        return [(0, int(part)) if part.isdigit() else (1, part) for part in tag.split("-", 1)[1].split(".")]

    version = re.search(r"graven\D+(\d+\.\d+\.\d+)", root_tag)[1]
    later = [root_tag.replace(version, one) for one in ["0.2.0", "0.2.9", "0.2.10", "0.10.0", "1.0.0"]]
    tags = ["3.7.1-graven.0.2.0-root", *later]
    assert all(rank(old) < rank(new) for old, new in itertools.pairwise(tags)), tags


def check_contents(image, tag):
    size = sum(layer["size"] for layer in image.manifest["layers"])
    print(f"the image has {size / 1e6:.1f} MB compressed")
    assert size < MAX_COMPRESSED_BYTES
    assert (image.root / "etc/ssl/certs/ca-certificates.crt").read_text().count("BEGIN CERTIFICATE") > 100
    listed = json.loads((image.root / "usr/share/doc/graven/dependencies.cdx.json").read_text())["components"]
    names = {component["name"] for component in listed}
    assert names >= {"glibc", "hdrhistogram", "raft", "rustls", "zstd-sys"} and not names & {"shuttle", "protox"}
    assert all(component["licenses"] for component in listed)
    texts = (image.root / "usr/share/doc/graven/THIRD-PARTY-LICENSES.txt").read_text()
    assert names <= {line.split(" ")[0] for line in texts.splitlines()}
    for phrase in ["Permission is hereby granted", "Redistributions in binary form", "GNU LESSER GENERAL PUBLIC LICENSE"]:
        assert phrase in texts, phrase

    containerfile = (REPOSITORY / "tools/package/Containerfile").read_text()
    config = image.config
    expected = [f"ARG USER={config['User']}", "COPY --from=build /rootfs /", *(f"ENV {one}" for one in config["Env"]),
                f"EXPOSE {' '.join(config['ExposedPorts'])}", f"WORKDIR {config['WorkingDir']}", "USER $USER",
                f"CMD {json.dumps(config['Cmd'])}"]
    assert containerfile.split("FROM scratch\n")[1].splitlines() == expected and f"etcd:{tag} " in containerfile


def check_default_command(image):
    url = f"http://localhost:{free_ports(1)[0]}"
    urls = [f"--listen-client-urls={url}", f"--advertise-client-urls={url}", "--listen-peer-urls=http://127.0.0.1:0"]
    with image.member(*image.config["Cmd"], *urls) as member:
        assert output_of(*image.command("etcdctl", *PATIENT, f"--endpoints={url}", "put", "key", "value")) == "OK"
        load = ["graven-bench", "put", f"--endpoints={url}", "--total=10", "--warm-up=0"]
        assert "failures: none" in output_of(*image.command(*load))
    assert output_of(*image.command("etcdutl", "version")).startswith("etcdutl version: 3.")
    output_of(*image.command("gravenutl", "check", "default.etcd"))
    if image.uses_runc:
        assert member.child.returncode == 0, "as process 1, a member exits by itself on SIGTERM"
        assert (image.root / "var/lib/etcd/default.etcd/member").stat().st_uid == 65532


def check_kubeadm_pod(image, root_image, etcd):
    """The pod has kubeadm's flags and files. etcd runs in it first, and then only the image changes."""
    volume, root_image.is_read_only = image.work / "volume", True
    data, key, cert = volume / "data", volume / "server.key", volume / "server.crt"
    data.mkdir(mode=0o700)
    subprocess.run(["openssl", "req", "-x509", "-newkey", "ed25519", "-nodes", "-subj", "/CN=node-1", "-addext",
                    "subjectAltName=IP:127.0.0.1", "-keyout", key, "-out", cert], check=True, capture_output=True)
    key.chmod(0o600)
    client, peer, metrics = (f"127.0.0.1:{port}" for port in free_ports(3))
    flags = [f"--advertise-client-urls=https://{client}", f"--data-dir={data}", "--feature-gates=InitialCorruptCheck=true",
             f"--initial-advertise-peer-urls=https://{peer}", f"--initial-cluster=node-1=https://{peer}",
             f"--listen-client-urls=https://{client}", f"--listen-metrics-urls=http://{metrics}",
             f"--listen-peer-urls=https://{peer}", "--name=node-1", "--snapshot-count=10000",
             "--watch-progress-notify-interval=5s"]
    for side in ["--", "--peer-"]:
        flags += [f"{side}cert-file={cert}", f"{side}key-file={key}", f"{side}trusted-ca-file={cert}", f"{side}client-cert-auth=true"]
    etcdctl = ["etcdctl", *PATIENT, f"--endpoints=https://{client}", f"--cacert={cert}", f"--cert={cert}", f"--key={key}"]

    with root_image.member(shutil.copy(etcd, volume), *flags):
        output_of(*root_image.command(*etcdctl, "put", "written by", "etcd"))
    if image.uses_runc:
        failed = subprocess.run(image.command("etcd", *flags), capture_output=True, text=True, timeout=TIMEOUT)
        assert failed.returncode != 0 and "permission denied" in failed.stderr.lower(), failed
    with root_image.member("etcd", *flags):
        assert output_of(*root_image.command(*etcdctl, "get", "written by", "--print-value-only")) == "etcd"
        for path, expected in [("livez", "ok"), ("readyz", "ok"), ("metrics", "graven_build_info")]:
            with urllib.request.urlopen(f"http://{metrics}/{path}", timeout=TIMEOUT) as response:
                assert expected in response.read().decode(), path


def check_job(image):
    """The Job's command gives a verdict, with the Job's privileges on a read-only root, and leaves the volume empty."""
    job = (REPOSITORY / "tools/package/check-volume.yaml").read_text()
    volume, image.is_read_only = image.work / "volume/job", True
    volume.mkdir()
    uid, gid, fs_group = (int(re.search(rf"{name}: (\d+)", job)[1]) for name in ["runAsUser", "runAsGroup", "fsGroup"])
    if image.uses_runc:
        os.chown(volume, 0, fs_group)
        volume.chmod(0o2775)
    words = [word.replace("/volume", str(volume)) for word in re.search(r"command: \[(.*)\]", job)[1].split(", ")]
    user = {"uid": uid, "gid": gid, "additionalGids": [fs_group]}
    command = image.command(*words, "--duration=10s", user=user, capabilities={}, noNewPrivileges=True)
    ran = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT)
    assert "Graven: " in ran.stdout and "etcd: " in ran.stdout and not list(volume.iterdir()), ran


def main():
    programs, etcd = map(Path, sys.argv[1:])
    with tempfile.TemporaryDirectory() as scratch:
        work = Path(scratch)
        (work / "volume").mkdir()
        archive, tag, root_tag = check_build(programs, work)
        uses_runc = is_runc_permitted(work)
        image, root_image = (Image(archive, one, work, uses_runc) for one in [tag, root_tag])
        assert root_image.manifest["layers"] == image.manifest["layers"]
        assert root_image.config == image.config | {"User": "0:0"}
        check_contents(image, tag)
        check_default_command(image)
        check_kubeadm_pod(image, root_image, etcd)
        check_job(image)
    print("the image ran with runc" if uses_runc else "the image ran unpacked")
    if not uses_runc:
        skip("the checks of the image's user and of process 1 need runc")


if __name__ == "__main__":
    main()
