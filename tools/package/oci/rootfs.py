"""The files of the image."""

import io
import os
import subprocess
import tarfile
import tempfile
from pathlib import Path, PurePosixPath

from . import licenses
from .machines import MACHINES, tool

PROGRAMS = ["graven", "gravenctl", "gravenutl", "graven-disk", "graven-bench"]
LINKS = {"etcd": "graven", "etcdctl": "gravenctl", "etcdutl": "gravenutl"}
USER_ID = 65532
DATA_DIR = "/var/lib/etcd"
MOZILLA_ROOTS = Path("/usr/share/ca-certificates/mozilla")

SETTINGS = {
    "etc/passwd": f"root:x:0:0::/:/sbin/nologin\ngraven:x:{USER_ID}:{USER_ID}::{DATA_DIR}:/sbin/nologin\n",
    "etc/group": f"root:x:0:\ngraven:x:{USER_ID}:\n",
    "etc/hosts": "127.0.0.1 localhost\n::1 localhost\n",
    "etc/nsswitch.conf": "hosts: files dns\n",
}


def architecture(directory: Path) -> str:
    """The architecture of the programs in `directory`. Fails unless all are static and have the same one."""
    found = set()
    for path in (directory / name for name in PROGRAMS):
        read = subprocess.run(["readelf", "--file-header", "--program-headers", "--dynamic", path.absolute()],
                              capture_output=True, text=True, env=os.environ | {"LC_ALL": "C"})
        if read.returncode != 0:
            raise ValueError(f"{path} is not a program: {read.stderr.strip()}")
        if "INTERP" in read.stdout or "NEEDED" in read.stdout:
            raise ValueError(f"{path} is linked dynamically; build it with tools/package/static")
        found.add(next((arch for arch, (_, name) in MACHINES.items() if name in read.stdout), None))
    if len(found) > 1 or None in found:
        raise ValueError(f"the programs in {directory} must all be for one of: {', '.join(MACHINES)}")
    return found.pop()


def ca_roots(file: Path | None) -> bytes:
    """The default is not this machine's bundle, because that may contain private CAs."""
    roots = b"".join(path.read_bytes().strip() + b"\n" for path in ([file] if file else sorted(MOZILLA_ROOTS.glob("*.crt"))))
    if b"-----BEGIN CERTIFICATE-----" not in roots:
        raise ValueError(f"{file or MOZILLA_ROOTS} has no certificates; name a PEM file with --ca-file")
    if b"PRIVATE KEY-----" in roots:
        raise ValueError(f"--ca-file: {file} contains a private key")
    return roots


def stripped(program: Path, arch: str) -> bytes:
    with tempfile.TemporaryDirectory() as scratch:
        subprocess.run([tool("strip", arch), "-o", f"{scratch}/program", program.absolute()], check=True)
        return Path(scratch, "program").read_bytes()


def layer(programs: Path, arch: str, roots: bytes, sbom: bytes, license_text: bytes, time: int) -> bytes:
    """The layer of all tags, as an uncompressed tar file."""
    files = {path: text.encode() for path, text in SETTINGS.items()} | {
        "etc/ssl/certs/ca-certificates.crt": roots,
        "usr/share/doc/graven/LICENSE": license_text,
        "usr/share/doc/graven/dependencies.cdx.json": sbom,
        f"usr/share/doc/graven/{licenses.FILE}": licenses.texts(arch),
    }
    entries = {path: {"mode": 0o644} for path in files}
    for name in PROGRAMS:
        files[f"usr/local/bin/{name}"] = stripped(programs / name, arch)
        entries[f"usr/local/bin/{name}"] = {"mode": 0o755}
    for link, name in LINKS.items():
        entries[f"usr/local/bin/{link}"] = {"mode": 0o777, "type": tarfile.SYMTYPE, "linkname": name}
    entries["tmp"] = {"mode": 0o1777, "type": tarfile.DIRTYPE}
    entries[DATA_DIR[1:]] = {"mode": 0o700, "type": tarfile.DIRTYPE, "uid": USER_ID, "gid": USER_ID}
    for parent in {parent for path in entries for parent in PurePosixPath(path).parents[:-1]}:
        entries.setdefault(str(parent), {"mode": 0o755, "type": tarfile.DIRTYPE})
    return as_tar(entries, files, time)


def as_tar(entries: dict[str, dict], contents: dict[str, bytes], time: int) -> bytes:
    """`entries` has the fields of each path's `TarInfo`."""
    out = io.BytesIO()
    with tarfile.open(fileobj=out, mode="w", format=tarfile.USTAR_FORMAT) as tar:
        for path, fields in sorted(entries.items()):
            info, content = tarfile.TarInfo(path), contents.get(path, b"")
            for name, value in (fields | {"mtime": time, "size": len(content)}).items():
                setattr(info, name, value)
            tar.addfile(info, io.BytesIO(content))
    return out.getvalue()
